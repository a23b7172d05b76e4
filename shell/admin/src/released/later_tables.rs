//! Fits [`LaterTables`] into the released [`State`]. Programs pass a `State` from `State::read` to `Admin::new`, so it has
//! to hold every table, yet they can name all its fields. They cannot name the type of a claim, so one claim carries the tables.

use crate::objects::tenant_identity::ClaimObject;
use crate::state::{Kind, LaterTables, State, Stored};
use mast_config::tenant_identity::Part;
use std::sync::LazyLock;

/// The name of that claim. It sorts first, and is never stored.
const CARRIER: &str = "\0";

/// Empty in every real claim.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attachment(LaterTables);

impl State {
    pub(crate) fn later(&self) -> &LaterTables {
        static EMPTY: LazyLock<LaterTables> = LazyLock::new(LaterTables::default);
        self.claims.values().next().map_or(&EMPTY, |first| &first.value.attachment.0)
    }

    pub(crate) fn later_mut(&mut self) -> &mut LaterTables {
        let attachment = Attachment::default();
        let value = ClaimObject { part: Part::Http, value: String::new(), tenant: String::new(), attachment };
        let carrier = self.claims.entry(vec![CARRIER.to_owned()]).or_insert(Stored { value, revision: 0 });
        &mut carrier.value.attachment.0
    }

    /// All objects of a kind.
    pub(crate) fn all<'a, T: Kind + 'a>(&'a self) -> impl Iterator<Item = &'a Stored<T>> {
        T::table(self).iter().filter(|(name, _)| **name != [CARRIER]).map(|(_, stored)| stored)
    }
}
