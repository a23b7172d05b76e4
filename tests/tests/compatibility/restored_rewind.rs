//! A rewind that 0.1.4 began in a restored group.

use super::fixture::{Fixture, Kind, Release};

/// The group has read entries 1 and 2 from the history. Only its cursor's optional field keeps it from also delivering their
/// restored copies.
#[test]
fn a_restored_group_continues_a_rewind_of_0_1_4_without_duplicates() {
    let fixture = Fixture::unpack_archive(Release::V0_1_4, Kind::Single, "restored-rewind.tar.gz").launch();
    let mut member = fixture.broker.client("member");
    assert_eq!(member.subscribe("$share/restored/ledger/#", 1), 1);
    fixture.broker.client("writer").publish("ledger/7", "new", 1);
    for payload in ["entry 3", "entry 4", "new"] {
        assert_eq!(member.message().text(), payload);
    }
}
