//! Converts a stored user for authentication.

use mast_base::model::client_type::ClientType;
use mast_base::model::records::UserObject;
use mast_core::identity::Enrolled;
use mast_net::auth::StoredUser;
use mast_net::auth::hash::StoredHash;

/// The form that authentication uses. `None` if the user cannot log in.
pub(crate) fn login_of(user: &UserObject, enrolled: Option<Enrolled>) -> Option<StoredUser> {
    if !user.enabled {
        return None;
    }
    // Parsing should not fail: the hash was validated before it was stored.
    let Ok(hash) = StoredHash::parse(&user.hash) else {
        mast_base::error!(tenant = user.tenant, user = user.name, "the stored hash is invalid");
        return None;
    };
    Some(StoredUser {
        tenant: user.tenant.as_str().into(),
        name: user.name.clone(),
        hash,
        client_id: user.client_id.clone(),
        attributes: user
            .attributes
            .clone()
            .into_iter()
            .chain(user.client_type.map(ClientType::attribute))
            .chain(enrolled.map(Enrolled::attribute).map(|(name, value)| (name.to_owned(), value.to_owned())))
            .collect(),
        superuser: user.superuser,
        groups: user.groups.clone(),
    })
}
