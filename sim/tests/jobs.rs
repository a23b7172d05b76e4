//! Runs the background jobs' state machines: their guarantees hold, a seed repeats, and injected bugs are found.

use mast_jobs::bug::{Bug, inject};
use mast_sim::jobs::{COVERAGE, Job};
use mast_sim::marks::Marks;

const SEEDS: u64 = 300;

#[test]
fn fixed_seeds_keep_every_guarantee_and_reach_all_coverage_points() {
    let mut marks = Marks::default();
    for job in Job::ALL {
        for seed in 0..SEEDS {
            let report = job.run(seed);
            assert_eq!(report.failure, None, "{job:?}, seed {seed}");
            marks.add(&report.marks);
        }
    }
    let missed = Vec::from_iter(COVERAGE.iter().filter(|what| marks.count(what) == 0));
    assert!(missed.is_empty(), "never reached: {missed:?}");
}

/// A tenant is deleted between two commits of a round, and the node then crashes.
#[test]
fn a_deleted_tenants_alarm_is_not_raised_without_its_record() {
    for seed in [500_499, 500_704] {
        assert_eq!(Job::Alarms.run(seed).failure, None, "seed {seed}");
    }
}

#[test]
fn a_seed_repeats() {
    for job in Job::ALL {
        assert_eq!(format!("{:?}", job.run(7)), format!("{:?}", job.run(7)));
    }
}

#[test]
#[cfg_attr(not(any(debug_assertions, feature = "planted")), ignore = "this build contains no bugs")]
fn every_injected_bug_is_found() {
    for bug in Bug::ALL {
        let (job, guarantee) = match bug {
            Bug::SilentEdgesNotFenced => (Job::Tenants, "nothing inherited"),
            Bug::LateEdgeKeepsSessions => (Job::Tenants, "jobs finish"),
            Bug::StaleEdgePurges => (Job::Tenants, "only what was asked"),
            Bug::DeletionSkipsErasures | Bug::RestartSkipsRetained | Bug::FailedRoundFinishes => {
                (Job::Tenants, "erased from the disk")
            }
            Bug::LeavingDropsBacklog => (Job::Readers, "accepted is delivered"),
            Bug::ReturnForgetsGap => (Job::Readers, "nothing in between"),
            Bug::RestartNotAnnounced => (Job::Ownership, "stable owner"),
            Bug::ClaimAnnouncedLate | Bug::TakenConnectorReclaimed => (Job::Ownership, "one claim"),
            Bug::CutOffEdgeDelivers => (Job::Ownership, "cut-off edge"),
            Bug::ClearedBeforePublished | Bug::RestartSkipsOpenAlarms => (Job::Alarms, "last event"),
            Bug::RestoreSkipsDeletion
            | Bug::FailedLoadOpens
            | Bug::FailedLoadRepeated
            | Bug::LoadNotGuarded => (Job::Restores, "whole or closed"),
            Bug::RunningRestoreReplaced => (Job::Restores, "one at a time"),
        };
        inject(Some(bug));
        let found = (0..SEEDS).find_map(|seed| job.run(seed).failure);
        assert_eq!(found.map(|(guarantee, _)| guarantee), Some(guarantee), "{bug:?}");
    }
}
