//! Gives [origins](crate::origin) to the subscribers that ask for them.

use crate::codec::{Connect, Place, Property, Props, PropsBuf};
use crate::identity::Claims;
use crate::origin::{self, Origin};
use crate::settings::Settings;
use crate::topic::escape::escape;
use alloc::string::ToString;

/// The User Property of a CONNECT that asks for origins, and the start of the names under which they arrive.
pub(crate) const PROPERTY: &str = "mast-origin";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnOrigin {
    is_wanted: bool,
    hides_username: bool,
}

crate::field::fields! { ConnOrigin { is_wanted, hides_username } }

impl ConnOrigin {
    pub fn of(connect: &Connect<'_>, claims: &Claims, settings: &Settings) -> ConnOrigin {
        let is_wanted = connect.props.user_properties().any(|property| property == (PROPERTY, "true"));
        let mut origin = ConnOrigin { is_wanted, hides_username: false };
        origin.follow(claims, settings);
        origin
    }

    /// A user name can be a token, so only superusers get it. Services and the admin API's callers are superusers too.
    pub fn follow(&mut self, claims: &Claims, settings: &Settings) {
        self.hides_username = self.is_wanted && !(claims.superuser && settings.show_usernames);
    }

    /// Whether the client receives origins as User Properties.
    #[inline]
    pub const fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// A message's properties for a client that wants origins. Those with which its publisher imitates one are removed.
    #[cold]
    pub fn with_user_properties(&self, stored: &[u8]) -> PropsBuf {
        let is_imitation = |property: &Property<'_>| {
            let Property::UserProperty(name, _) = property else { return false };
            name.get(..PROPERTY.len()).is_some_and(|start| start.eq_ignore_ascii_case(PROPERTY))
        };
        let (mut out, own) = (PropsBuf::new(), Props::parse(origin::split(stored).1, Place::Publish));
        for property in own.unwrap_or(Props::EMPTY).iter().filter(|property| !is_imitation(property)) {
            out.push(&property).unwrap_or_default();
        }
        let Some(origin) = Origin::decode(stored) else { return out };
        let time = origin.time.0.to_string();
        for (name, value) in [
            ("mast-origin-time", Some(&*time)),
            ("mast-origin-client-id", Some(origin.client_id)),
            ("mast-origin-username", if self.hides_username { None } else { origin.username }),
        ] {
            value.into_iter().for_each(|value| {
                out.push(&Property::UserProperty(name, &escape(value, &[]))).unwrap_or_default()
            });
        }
        out
    }
}
