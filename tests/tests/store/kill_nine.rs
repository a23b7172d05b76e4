//! Kills the broker with SIGKILL under load and checks its delivery guarantees. `MAST_KILL_ROUNDS` sets the number of
//! rounds.

use mast_tests::kill;

#[test]
fn kill_9_under_load_causes_no_loss_duplication_or_reordering() {
    let rounds = std::env::var("MAST_KILL_ROUNDS").ok().and_then(|n| n.parse().ok()).unwrap_or(5);
    let report = kill::run(rounds, |_| {});
    println!("{report:?}");
    assert!(report.acknowledged > 0, "{report:?}");
    assert!(report.is_clean(), "{report:?}");
}
