//! Makes a commit conditional on a topic having no newer retained message. The writer knows only the updates since the last
//! checkpoint began, so the condition can also fail for an unchanged topic, and then has to be tried again.

use super::state::Changes;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Append, Expect, Write};
use mast_core::store::position::Seq;

/// No record has a key of this space under this tenant name.
const SPACE: Space = Space::Window;
const TENANT: &str = "_retained";

fn check(expect: Expect) -> Write {
    Write::Check { key: Key::new(SPACE, TENANT, &[]), expect }
}

/// A commit that changes nothing. Its result has the sequence for [`unless_updated`].
#[must_use]
pub fn probe() -> Vec<Write> {
    vec![check(Expect::Any)]
}

/// A commit of a retained update that conflicts if its topic has got a retained message after `since`.
#[must_use]
pub fn unless_updated(since: Seq, append: Append) -> Vec<Write> {
    vec![check(Expect::Revision(since)), Write::Append(append)]
}

/// The arguments of [`unless_updated`], if it has built this commit.
pub(super) fn parse(writes: &[Write]) -> Option<(Seq, &Append)> {
    let [Write::Check { key, expect: Expect::Revision(since) }, Write::Append(append)] = writes else {
        return None;
    };
    matches!(key.split(), Some((SPACE, TENANT, _))).then_some((*since, append))
}

/// Whether the condition holds, given the changes since the last checkpoint and the appends that are not among them yet.
pub(super) fn holds<'a>(
    since: Seq,
    tenant: &str,
    Append { message, .. }: &Append,
    changes: &Changes,
    mut staged: impl Iterator<Item = &'a Append>,
) -> bool {
    let latest = changes.retained.get(&(tenant.into(), message.topic().into())).and_then(Option::as_ref);
    latest.map_or(changes.covers, |(seq, _)| *seq) <= since.0
        && !staged.any(|other| {
            other.retain && other.message.tenant == message.tenant && other.message.topic() == message.topic()
        })
}
