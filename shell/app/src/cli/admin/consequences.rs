//! Shows the consequences of a change, and gets the user's consent to them.

use super::{Failure, confirm, show};
use mast_base::model::consequences::{Consequences, NEEDS_CONFIRMATION};
use std::io::IsTerminal;

/// The lines that list consequences.
pub(super) fn text<'a>(all: impl IntoIterator<Item = &'a Consequences>) -> String {
    let sentences = all.into_iter().flat_map(|consequences| consequences.sentences(usize::MAX));
    sentences.map(|sentence| format!("! {}\n", show::printable(&sentence))).collect()
}

pub(super) fn can_ask() -> bool {
    std::io::stdin().is_terminal()
}

/// Fails unless the user accepts the consequences that were just shown: with `--yes`, or in a terminal.
pub(super) fn get_consent(yes: bool) -> Result<(), Failure> {
    if yes {
        Ok(())
    } else if can_ask() {
        confirm("Accept these consequences?")
    } else {
        Err(Failure::new(format!(
            "the change was not made; to accept these consequences, repeat the command with --yes ({NEEDS_CONFIRMATION})"
        )))
    }
}
