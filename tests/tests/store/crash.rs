//! Simulated power cuts: unsynced writes may be lost, kept or torn. The recovered state must be a prefix of the commit
//! order that includes every acknowledged commit.

use mast_core::rng::Rng;
use mast_tests::store::history::{History, read_image};

/// Crashes `history` at `cuts` points and checks each recovery. One point is the end; the others are random.
fn crash_everywhere(history: &History, seed: u64, cuts: u64) {
    let mut rng = Rng::new(seed);
    let files = &history.under.files;
    let ops = files.ops();
    for cut in 0..cuts {
        let at = if cut == 0 { ops } else { rng.below(ops as u64 + 1) as usize };
        let acked = files.notes(at).into_iter().max().unwrap_or(0);
        let mut draw = |n| rng.below(n);
        let disk = files.crash(at, &mut draw);
        if let Err(error) = history.judge(&disk, acked) {
            panic!("seed {seed}, cut {cut} at {at} of {ops}: {error}");
        }
        // Crash again during the recovery.
        let again = rng.below(disk.ops() as u64 + 1) as usize;
        let mut draw = |n| rng.below(n);
        let disk = disk.crash(again, &mut draw);
        if let Err(error) = history.judge(&disk, acked) {
            panic!("seed {seed}, cut {cut} at {at} of {ops}, then at {again} of opening: {error}");
        }
    }
}

#[test]
fn after_a_power_cut_the_store_recovers_every_acknowledged_commit_without_gaps() {
    for seed in 0..12 {
        let mut history = History::start(seed, false);
        for _ in 0..60 {
            history.step();
        }
        crash_everywhere(&history, seed, 60);
    }
}

#[test]
fn a_power_cut_during_trimming_and_compaction_loses_no_needed_data() {
    for seed in 100..108 {
        let mut history = History::start(seed, true);
        for _ in 0..150 {
            history.step();
        }
        let stats = history.under.client.stats();
        assert!(stats.segments_freed > 0, "seed {seed} frees no segment");
        crash_everywhere(&history, seed, 40);
    }
}

#[test]
fn a_crash_at_every_single_operation_of_a_short_history_loses_nothing_acknowledged() {
    let mut history = History::start(7, false);
    for _ in 0..8 {
        history.step();
    }
    let files = &history.under.files;
    let mut rng = Rng::new(7);
    for at in 0..=files.ops() {
        let acked = files.notes(at).into_iter().max().unwrap_or(0);
        for _ in 0..3 {
            let mut draw = |n| rng.below(n);
            let disk = files.crash(at, &mut draw);
            if let Err(error) = history.judge(&disk, acked) {
                panic!("cut at {at}: {error}");
            }
        }
    }
}

#[test]
fn a_killed_process_loses_nothing_it_wrote() {
    let mut history = History::start(9, false);
    for _ in 0..40 {
        history.step();
    }
    let files = &history.under.files;
    for at in (0..=files.ops()).rev().step_by(7) {
        let acked = files.notes(at).into_iter().max().unwrap_or(0);
        if let Err(error) = history.judge(&files.kill(at), acked) {
            panic!("killed at {at}: {error}");
        }
    }
}

#[test]
fn a_recovered_store_keeps_working_and_survives_further_crashes() {
    for seed in 200..206 {
        let mut rng = Rng::new(seed);
        let mut history = History::start(seed, seed % 2 == 0);
        for _ in 0..6 {
            for _ in 0..20 {
                history.step();
            }
            let files = &history.under.files;
            let ops = files.ops();
            let acked = files.notes(ops).into_iter().max().unwrap_or(0);
            let mut draw = |n| rng.below(n);
            let disk = files.crash(ops, &mut draw);
            // The store continues from the recovered state, so discard the expected states after it.
            let recovered = read_image(&disk.copy(), &history.under.options, &history.under.clock)
                .expect("the store opens");
            let n = history.images.iter().rposition(|i| i.head == recovered.head).expect("a prefix");
            assert!(n as u64 >= acked || history.images[acked as usize].head <= recovered.head);
            history.images.truncate(n + 1);
            history.reopen_on(disk);
        }
    }
}
