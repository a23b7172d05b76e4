//! Converts banned clients, users and addresses.

use super::TENANT;
use super::format::term::Term::{self, Atom};
use super::installation::{Tables, UNKNOWN_RECORD};
use super::pattern::{self, Pattern};
use super::plan::Plan;
use crate::report::Outcome;
use mast_admin::objects::bans::BanObject;
use mast_base::clock::Clock;
use std::net::IpAddr;

pub(super) fn convert(plan: &mut Plan<'_>, tables: &mut Tables) {
    let now = Clock::wall().0;
    for table in ["emqx_banned", "emqx_banned_rules"] {
        let place = tables.place(table);
        let mut count = 0;
        let mut expired = 0;
        tables.read(plan, table, |plan, fields| {
            let [who, _by, reason, _at, until] = fields else { return Err(UNKNOWN_RECORD) };
            let until = until.integer::<u64>().and_then(|seconds| seconds.checked_mul(1000));
            if until.is_some_and(|until| until <= now) {
                expired += 1;
                return Ok(());
            }
            let mut ban = BanObject {
                id: format!("{}-{}", table.replace('_', "-"), count + 1),
                tenant: Some(TENANT.into()),
                client_id: None,
                user: None,
                address: None,
                until,
                reason: reason
                    .text()
                    .unwrap_or_default()
                    .chars()
                    .filter(|c| !c.is_control())
                    .take(200)
                    .collect(),
            };
            let Some(is_exact) = set_target(&mut ban, who) else {
                plan.close_listeners(&place, "ban", "its form is unknown; ban each name or address in EMQX");
                return Ok(());
            };
            if ban.ban().is_err() {
                plan.close_listeners(
                    &place,
                    "ban",
                    "mast cannot ban user names by a pattern; ban each name in EMQX",
                );
                return Ok(());
            }
            if !is_exact {
                let note = format!(
                    "widened to the client IDs {:.100}",
                    ban.client_id.as_deref().unwrap_or_default()
                );
                plan.report.add(Outcome::Decision, &place, &format!("ban {}", ban.id), note);
            }
            if ban.user.is_some() {
                plan.note_user_ban();
            }
            count += 1;
            plan.store(&place, &ban);
            Ok(())
        });
        if count > 0 {
            plan.report.add(Outcome::CarriedOver, &place, "bans", count.to_string());
        }
        if expired > 0 {
            plan.report.add(Outcome::NotNeeded, &place, "expired bans", expired.to_string());
        }
    }
}

/// Returns whether the ban matches exactly the same clients, or `None` for an unknown form. It gets no target if mast has
/// no such ban.
fn set_target(ban: &mut BanObject, who: &Term<'_>) -> Option<bool> {
    let [Atom(kind), value] = who.fields() else { return None };
    match (*kind, value.fields()) {
        ("clientid", _) => return Some(!ban.client_id.insert(value.text()?).contains('*')),
        ("username", _) => ban.user = Some(value.text()?),
        ("peerhost", _) => ban.address = Some(address(value)?.to_string()),
        ("peerhost_net", [first, _last, bits]) => {
            ban.address = Some(format!("{}/{}", address(first)?, bits.integer::<u8>()?));
        }
        ("clientid_re", [_compiled, regex]) => {
            let Pattern { text, is_exact } = pattern::from_regex(&regex.text()?);
            ban.client_id = Some(text);
            return Some(is_exact);
        }
        ("username_re", [_compiled, regex]) => {
            ban.user = Some(pattern::from_regex(&regex.text()?).text).filter(|name| !name.contains('*'));
        }
        _ => return None,
    }
    Some(true)
}

fn address(term: &Term<'_>) -> Option<IpAddr> {
    if let [a, b, c, d] = term.fields() {
        return Some(IpAddr::from([a.integer::<u8>()?, b.integer()?, c.integer()?, d.integer()?]));
    }
    let groups: Vec<u16> = term.fields().iter().map(Term::integer).collect::<Option<_>>()?;
    <[u16; 8]>::try_from(groups).ok().map(IpAddr::from)
}
