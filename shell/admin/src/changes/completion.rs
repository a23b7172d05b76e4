//! Fills in the fields of a user that follow from the stored users, whichever request has written it.

use super::bare_names::OtherLogins;
use super::batch::BatchEntry;
use crate::{Admin, Batch};
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, UserObject, decode, kind_of};
use mast_core::store::port::Write;
use std::collections::BTreeSet;

/// The user that an entry writes. An entry that is charged to no tenant, such as a restore's, is complete already.
fn written_user(entry: &BatchEntry) -> Option<UserObject> {
    let Write::Put { value, .. } = &entry.write else { return None };
    if entry.tenant.is_none() || kind_of(&entry.key) != Some(UserObject::KIND) {
        return None;
    }
    decode(value).ok()
}

impl Admin {
    pub(super) fn complete_users(&self, batch: &mut Batch) -> Result<(), Problem> {
        let others = OtherLogins::of(self);
        let state = self.state();
        let mut new_names = BTreeSet::new();
        for entry in &mut batch.entries {
            let Some(user) = written_user(entry) else { continue };
            let former = state.users.get(&user.name()).map(|stored| &stored.value);
            let needs_prefix = match former {
                Some(former) => former.needs_prefix,
                None => {
                    !new_names.insert(user.name.clone())
                        || self.catalog().namesakes(&user.name).next().is_some()
                        || others.include(&user.tenant, &user.name)
                }
            };
            if needs_prefix != user.needs_prefix {
                entry.amend(UserObject { needs_prefix, ..user })?;
            }
        }
        Ok(())
    }
}
