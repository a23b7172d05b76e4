//! Settings for client bans (`[[ban]]`) and for automatic bans of flapping clients (`[flapping]`).

use std::time::Duration;

use mast_core::{authz::Network, time::Wall};
use toml_datetime::{Datetime, Offset};

use super::{invalid, kind::Kind, layers::Layers, mistyped, table::section};

/// The clients that a ban applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Banned {
    /// One client ID.
    Client(String),
    /// A pattern of client IDs, in which `*` matches any text.
    Pattern(String),
    User(String),
    Address(Network),
}

/// The most bytes of a ban's target, and of its reason.
const MAX_TEXT_BYTES: usize = 1024;

/// The key at fault, and what is wrong with it.
pub type BanMistake = (&'static str, String);

/// What the configuration file, the API and `mast apply` say about a ban, apart from its tenant and its expiry.
#[derive(Debug, Clone, Copy)]
pub struct BanSpec<'a> {
    /// With `*`, it is a pattern.
    pub client_id: Option<&'a str>,
    pub user: Option<&'a str>,
    pub address: Option<&'a str>,
    pub reason: &'a str,
}

impl BanSpec<'_> {
    /// The clients that it applies to. A stored ban needs only this, so it still loads when the checks become stricter.
    pub fn target(self) -> Result<Banned, BanMistake> {
        match (self.client_id, self.user, self.address) {
            (Some(pattern), None, None) if pattern.contains('*') => Ok(Banned::Pattern(pattern.to_owned())),
            (Some(id), None, None) => Ok(Banned::Client(id.to_owned())),
            (None, Some(user), None) => Ok(Banned::User(user.to_owned())),
            (None, None, Some(text)) => {
                Network::parse(text).map(Banned::Address).map_err(|e| ("address", format!("\"{text}\": {e}")))
            }
            _ => Err(("client_id", "specify exactly one of client_id, user and address".to_owned())),
        }
    }

    /// Checks a ban that a user has written. A name that looks mistyped passes only if `target_exists`.
    pub fn check(self, target_exists: bool) -> Result<Banned, BanMistake> {
        let is_plain = |text: &str| text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control);
        for (key, text) in [("client_id", self.client_id), ("user", self.user), ("address", self.address)] {
            if text.is_some_and(|text| text.is_empty() || !is_plain(text)) {
                return Err((key, format!("must be 1 to {MAX_TEXT_BYTES} bytes without control characters")));
            }
        }
        if !is_plain(self.reason) {
            return Err((
                "reason",
                format!("must be at most {MAX_TEXT_BYTES} bytes without control characters"),
            ));
        }
        let target = self.target()?;
        match self.mistyped_name() {
            Some(mistake) if !target_exists => Err(mistake),
            Some(_) | None => Ok(target),
        }
    }

    /// Why its client ID or user would probably match nobody.
    pub fn mistyped_name(self) -> Option<BanMistake> {
        let names = [("client_id", self.client_id), ("user", self.user)];
        names.into_iter().find_map(|(key, name)| Some((key, mistyped::in_name(name?)?)))
    }
}

/// One ban. `mast-net` enforces it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ban {
    /// Unique among the active bans.
    pub id: String,
    /// `None` applies to all tenants.
    pub tenant: Option<String>,
    pub who: Banned,
    /// When the ban expires; `None` for a permanent ban.
    pub until: Option<Wall>,
    /// Free text for operators.
    pub reason: String,
}

section! {
    /// Client bans, as an array of tables (`[[ban]]`). Each sets one of `client_id`, `user` and `address`. Bans added
    /// by a reload disconnect matching clients.
    BanKeys {
        /// The tenant. Empty: all tenants.
        tenant: Option<String> = "", Kind::Text;
        /// A client id, or a pattern with `*` for any text.
        client_id: Option<String> = "", Kind::Text;
        /// A user.
        user: Option<String> = "", Kind::Text;
        /// An address, or a network such as "192.0.2.0/24".
        address: Option<String> = "", Kind::Text;
        /// Expiry time, such as "2027-01-31T12:00:00Z". Empty: never.
        until: Option<String> = "", Kind::Text;
        /// Reason for the ban, shown in the log.
        reason: Option<String> = "", Kind::Text;
    }
}

section! {
    /// Temporary bans for clients that reconnect too often.
    Flapping {
        /// Number of connections by one client id within `window` that triggers a ban; 0 disables it.
        max_connects: u32 = "0", Kind::Int { min: 0, max: 1_000_000 };
        /// Period over which connections are counted.
        window: Duration = "1m", Kind::Time { min_ms: 1000, max_ms: 86_400_000 };
        /// Ban duration.
        ban: Duration = "5m", Kind::Time { min_ms: 1000, max_ms: 2_592_000_000 };
    }
}

/// Builds the configured bans. Errors are added to `layers`.
pub(super) fn bans(layers: &mut Layers) -> Vec<Ban> {
    let mut bans: Vec<Ban> = Vec::new();
    for name in layers.names("ban") {
        let path = ["ban", name.as_str()];
        let read = match BanKeys::build(&layers.section(&path, BanKeys::KEYS)) {
            Ok(keys) => ban(&name, &keys),
            Err(key) => Err((key, "invalid value for this key".to_owned())),
        };
        match read {
            Ok(ban) => bans.push(ban),
            Err((key, problem)) => invalid(layers, &[path[0], path[1], key], problem),
        }
    }
    bans
}

fn ban(name: &str, keys: &BanKeys) -> Result<Ban, BanMistake> {
    if let Some(Err(what)) = keys.tenant.as_deref().map(crate::identity::check_reference) {
        return Err(("tenant", what));
    }
    let spec = BanSpec {
        client_id: keys.client_id.as_deref(),
        user: keys.user.as_deref(),
        address: keys.address.as_deref(),
        reason: keys.reason.as_deref().unwrap_or_default(),
    };
    Ok(Ban {
        id: format!("ban.{name}"),
        tenant: keys.tenant.clone(),
        who: spec.check(false)?,
        until: keys.until.as_deref().map(expiry).transpose().map_err(|problem| ("until", problem))?,
        reason: spec.reason.to_owned(),
    })
}

/// Like [`wall`], with the message for an invalid expiry time in a file.
pub fn expiry(text: &str) -> Result<Wall, String> {
    wall(text).ok_or_else(|| {
        let text = text.escape_debug();
        format!("\"{text}\" needs a date, a time and a UTC offset, such as \"2027-01-31T12:00:00Z\"")
    })
}

/// Parses a time with a UTC offset, such as "2027-01-31T12:00:00Z".
pub fn wall(text: &str) -> Option<Wall> {
    let Datetime { date: Some(date), time: Some(time), offset: Some(offset) } = text.parse().ok()? else {
        return None;
    };
    let minutes = match offset {
        Offset::Z => 0,
        Offset::Custom { minutes } => i64::from(minutes),
    };
    let day = time::Date::from_calendar_date(date.year.into(), date.month.try_into().ok()?, date.day).ok()?;
    let second = i64::from(time.second.unwrap_or(0));
    let seconds = day.midnight().as_utc().unix_timestamp()
        + i64::from(time.hour) * 3600
        + i64::from(time.minute) * 60
        + second
        - minutes * 60;
    u64::try_from(seconds).ok().map(|s| Wall(s * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_parsed_with_its_utc_offset() {
        for (text, seconds) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2000-02-29T12:34:56Z", Some(951_827_696)),
            ("2027-01-31T12:00:00+02:00", Some(1_801_389_600)),
            ("2024-03-01T00:00:00Z", Some(1_709_251_200)),
            ("2027-01-31", None),
            ("2027-01-31T12:00:00", None),
            ("tomorrow", None),
        ] {
            assert_eq!(wall(text), seconds.map(|s: u64| Wall(s * 1000)), "{text}");
        }
    }
}
