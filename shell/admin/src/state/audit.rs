//! Size limits of the audit log. Each record is bounded, and so is their number. At the limit, the tenant with the most
//! records loses its oldest, so that one tenant cannot push out the records of others.

use super::Table;
use mast_base::model::excerpt::TEXT_MAX;
use mast_base::model::records::AuditObject;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// The most records in the audit log.
const RECORDS_MAX: usize = 10_000;
/// The most bytes of names in a record that stands for several users.
const NAMES_MAX: usize = 4 * TEXT_MAX;

/// Truncates a long object name: client IDs and topics can be up to 64 KiB.
#[must_use]
pub fn short_name(mut name: String) -> String {
    if name.len() > TEXT_MAX {
        let len = name.len();
        name.truncate(name.floor_char_boundary(TEXT_MAX));
        name.push_str(&format!("... ({len} bytes)"));
    }
    name
}

/// Combines the records of one commit that do the same to many users, so that they do not evict the tenant's others.
pub(crate) fn combine(drafts: Vec<AuditObject>) -> Vec<AuditObject> {
    let name_bytes = |record: &AuditObject| record.subjects().iter().map(String::len).sum::<usize>();
    let mut combined = Vec::<AuditObject>::new();
    for draft in drafts {
        match combined.last_mut() {
            Some(last) if last.is_like(&draft) && name_bytes(last) + name_bytes(&draft) <= NAMES_MAX => {
                last.absorb(&draft)
            }
            _ => combined.push(draft),
        }
    }
    combined
}

/// The names of the records to delete, to make room for `new` more.
#[must_use]
pub fn surplus(records_by_name: &Table<AuditObject>, new: usize) -> Vec<Vec<String>> {
    let mut index = AuditIndex::default();
    records_by_name.values().for_each(|stored| index.update(&stored.value, true));
    index.surplus(new)
}

/// A tenant's number of records and its oldest one. The greatest loses a record first.
type Rank = (usize, Reverse<u64>);

/// The numbers of the audit records by tenant.
#[derive(Debug, Default)]
pub(crate) struct AuditIndex {
    count: usize,
    tenants: BTreeMap<Option<String>, BTreeSet<u64>>,
    ranking: BTreeMap<Rank, Option<String>>,
}

fn rank(numbers: &BTreeSet<u64>) -> Option<Rank> {
    Some((numbers.len(), Reverse(*numbers.first()?)))
}

impl AuditIndex {
    /// Adds or removes a record.
    pub fn update(&mut self, record: &AuditObject, adds: bool) {
        let numbers = self.tenants.entry(record.tenant.clone()).or_default();
        if let Some(former) = rank(numbers) {
            self.ranking.remove(&former);
        }
        match adds {
            true => self.count += usize::from(numbers.insert(record.number)),
            false => self.count -= usize::from(numbers.remove(&record.number)),
        }
        match rank(numbers) {
            Some(rank) => drop(self.ranking.insert(rank, record.tenant.clone())),
            None => drop(self.tenants.remove(&record.tenant)),
        }
    }

    /// The names of the records to delete, to make room for `new` more.
    pub fn surplus(&self, new: usize) -> Vec<Vec<String>> {
        let surplus = (self.count + new).saturating_sub(RECORDS_MAX);
        // No more tenants than that can lose a record.
        let largest = self.ranking.iter().rev().take(surplus);
        let mut queue: BinaryHeap<_> = largest.map(|(rank, tenant)| (*rank, tenant)).collect();
        let oldest = |_| {
            let ((count, Reverse(number)), tenant) = queue.pop()?;
            let next = self.tenants.get(tenant)?.range(number + 1..).next();
            queue.extend(next.map(|next| ((count - 1, Reverse(*next)), tenant)));
            Some(AuditObject::name_of(number))
        };
        (0..surplus).filter_map(oldest).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Stored;
    use mast_base::model::records::Object as _;

    fn record(number: u64, tenant: Option<&str>) -> AuditObject {
        AuditObject {
            number,
            at: 0,
            who: "t".into(),
            action: "update".into(),
            object: "rules".into(),
            tenant: tenant.map(str::to_owned),
            ..AuditObject::default()
        }
    }

    #[test]
    fn a_long_object_name_is_truncated_in_the_audit_record() {
        assert!(short_name("é".repeat(TEXT_MAX)).ends_with("é... (4096 bytes)"));
    }

    #[test]
    fn deleted_users_share_records_of_a_bounded_size() {
        let deleted =
            |object: String| AuditObject { action: "delete".into(), object, ..record(0, Some("a")) };
        let users = |count: u32, width: usize| {
            Vec::from_iter((0..count).map(|n| deleted(format!("user/a/{n:0width$}"))))
        };
        let combined = combine(users(150, 3));
        assert_eq!(combined.len(), 1);
        assert_eq!((&*combined[0].object, &*combined[0].objects[149]), ("user/a/(150 users)", "user/a/149"));
        let sizes = Vec::from_iter(combine(users(150, 93)).iter().map(|record| record.objects.len()));
        assert_eq!(sizes, [81, 69]);
        assert_eq!(combine(vec![deleted("token/1".into()), deleted("token/2".into())]).len(), 2);
    }

    #[test]
    fn the_tenant_with_the_most_audit_records_loses_its_oldest() {
        let of = |number: u64| match number {
            0..10 => None,
            10..20 => Some("quiet"),
            _ => Some("loud"),
        };
        let records = (0..RECORDS_MAX as u64).map(|number| record(number, of(number)));
        let records_by_name: Table<AuditObject> =
            records.map(|value| (value.name(), Stored { value, revision: 0 })).collect();
        assert!(surplus(&records_by_name, 0).is_empty());
        assert_eq!(surplus(&records_by_name, 2), [record(20, None).name(), record(21, None).name()]);
    }
}
