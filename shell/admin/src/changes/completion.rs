//! Fills in the fields of a user that follow from the stored users, whichever request has written it.

use super::bare_names::OtherLogins;
use super::batch::BatchEntry;
use crate::{Admin, Batch};
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, UserObject, decode, fingerprint, kind_of};
use mast_core::store::port::Write;
use mast_net::auth::hash::StoredHash;
use std::collections::BTreeSet;

const MAX_REPLACED_HASHES: usize = 16;
/// Each costs a verification when a file changes the password.
const MAX_PASSWORD_HISTORY: usize = 3;

/// The replaced hashes of a user once it has `hash`.
fn replaced_hashes(former: &UserObject, hash: &str) -> Vec<String> {
    let mut replaced = former.replaced_hashes.clone();
    if former.hash != hash {
        replaced.push(fingerprint(&former.hash));
    }
    replaced.split_off(replaced.len().saturating_sub(MAX_REPLACED_HASHES))
}

/// The password history of a user once it has `hash`. A weak hash is not kept, because its password may still be the current one.
fn password_history(former: &UserObject, hash: &str) -> Vec<String> {
    let mut history = former.password_history.clone();
    if former.hash != hash && StoredHash::parse(&former.hash).is_ok_and(|parsed| !parsed.is_weak()) {
        history.push(former.hash.clone());
    }
    history.split_off(history.len().saturating_sub(MAX_PASSWORD_HISTORY))
}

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
            let replaced_hashes =
                former.map(|former| replaced_hashes(former, &user.hash)).unwrap_or_default();
            let password_history =
                former.map(|former| password_history(former, &user.hash)).unwrap_or_default();
            if needs_prefix != user.needs_prefix
                || replaced_hashes != user.replaced_hashes
                || password_history != user.password_history
            {
                entry.amend(UserObject { needs_prefix, replaced_hashes, password_history, ..user })?;
            }
        }
        Ok(())
    }
}
