//! Tests that a shard's recording replays with identical results from any starting point, whatever faults the shard
//! met.

use crate::parts::{Part, test_in_parts};
use mast_core::codec::cut;
use mast_core::ids::TenantId;
use mast_core::recording::{End, Payloads, Played, Player};
use mast_sim::scenario::generate::generate;
use mast_sim::world::{Probe, run_probed};

/// Pairs of seed and node count: `single_node` seeds with one node, then `cluster` seeds with three.
fn seeds(single_node: u64, cluster: u64) -> impl Iterator<Item = (u64, u16)> {
    (0..single_node).map(|seed| (seed, 1)).chain((0..cluster).map(|seed| (seed, 3)))
}

/// Replays a whole recording. Returns its number of steps, and whether another recording follows it.
fn play(name: &str, recording: &[u8]) -> (u64, bool) {
    let mut rest = recording;
    let mut player = Player::new(&mut rest).unwrap_or_else(|| panic!("{name}: cannot read the header"));
    for present in player.present() {
        assert!(cut(present.received, u32::MAX).is_ok(), "{name}: {present:?} does not begin with a packet");
    }
    let mut has_next = false;
    while !rest.is_empty() {
        let mut last = String::new();
        let played = player.step(&mut rest, &mut |_, seen| last = format!("{seen:?}"));
        let is_valid = matches!(played, Some(Played::Step | Played::End(End::Next)));
        assert!(is_valid, "{name}, step {}, {played:?}: {last}", player.steps());
        assert_eq!(player.difference(), None, "{name}, step {}: {last}", player.steps());
        has_next = played == Some(Played::End(End::Next));
    }
    (player.steps(), has_next)
}

/// Asserts that a recording contains only the payloads that `payloads` allows. A payload starts with `M|<tenant>|`.
fn assert_no_unwanted_payloads(name: &str, recording: &[u8], payloads: Payloads) {
    for rest in recording.split(|byte| *byte == b'M').skip(1) {
        let [b'|', digit @ b'0'..=b'9', b'|', ..] = rest else { continue };
        let tenant = TenantId(u32::from(digit - b'0'));
        let wanted = payloads == Payloads::All || payloads == Payloads::Of(tenant);
        assert!(wanted, "{name}: a payload of {tenant:?}");
    }
}

/// The payloads to record for a seed.
fn payloads(seed: u64) -> Payloads {
    [Payloads::All, Payloads::None, Payloads::Of(TenantId(0))][seed as usize % 3]
}

fn recordings_of_all_shards_replay_identically(part: Part) {
    for (seed, nodes) in part.of(seeds(30, 15)) {
        let scenario = generate(seed, nodes, 3);
        let probe = Probe { record: Some(payloads(seed)), ..Probe::NONE };
        let (report, shard_runs) = run_probed(&scenario, probe);
        let plain = run_probed(&scenario, Probe::NONE).0;
        assert_eq!(report.hash, plain.hash, "seed {seed}: recording must not change the run");
        assert!(shard_runs.len() >= usize::from(nodes * scenario.topology.shards));
        for (number, recording) in shard_runs.iter().flatten().enumerate() {
            let name = format!("seed {seed} of {nodes} nodes, recording {number}, {probe:?}");
            assert!(play(&name, recording).0 > 10, "{name}");
            assert_no_unwanted_payloads(&name, recording, payloads(seed));
        }
    }
}
test_in_parts!(recordings_of_all_shards_replay_identically);

#[test]
fn recordings_with_receipts_replay_identically() {
    for (seed, nodes) in seeds(3, 1) {
        let probe = Probe { record: Some(payloads(seed)), ..Probe::NONE };
        let (_, shard_runs) = run_probed(&generate(seed, nodes, 3).with_receipts(), probe);
        for recording in shard_runs.iter().flatten() {
            assert!(play(&format!("seed {seed} of {nodes} nodes"), recording).0 > 10);
        }
    }
}

#[test]
fn recording_segments_replay_both_separately_and_concatenated() {
    let (mut segments, mut steps) = (0, 0);
    for (seed, nodes) in seeds(12, 6) {
        let scenario = generate(seed, nodes, 3);
        let probe = Probe { record: Some(payloads(seed)), segment: 500, ..Probe::NONE };
        let (report, shard_runs) = run_probed(&scenario, probe);
        assert_eq!(
            report.hash,
            run_probed(&scenario, Probe::NONE).0.hash,
            "seed {seed}: segments must not change the run"
        );
        for (shard_run, recordings) in shard_runs.iter().enumerate() {
            let name = format!("seed {seed} of {nodes} nodes, shard run {shard_run}, {probe:?}");
            let mut sum = 0;
            for (number, recording) in recordings.iter().enumerate() {
                let (steps, has_next) = play(&format!("{name}, recording {number}"), recording);
                assert_eq!(has_next, number + 1 < recordings.len(), "{name}, recording {number}");
                sum += steps;
                assert_no_unwanted_payloads(&name, recording, payloads(seed));
            }
            if !recordings.is_empty() {
                assert_eq!(
                    play(&name, &recordings.concat()).0,
                    sum,
                    "{name}: no step may be missing between segments"
                );
            }
            segments += recordings.len();
            steps += sum;
        }
    }
    assert!(segments > 300 && steps > 100_000, "{segments} recordings of {steps} steps");
}

fn repeatedly_saving_and_restoring_shard_state_does_not_change_a_run(part: Part) {
    for (seed, nodes) in part.of(seeds(12, 6)) {
        let scenario = generate(seed, nodes, 3);
        let plain = run_probed(&scenario, Probe::NONE).0;
        // The snapshots do not appear in the recording, which must still replay identically.
        let probe = Probe { reread: 20, record: Some(Payloads::None), segment: 0 };
        let (report, shard_runs) = run_probed(&scenario, probe);
        assert!(report.failure.is_none(), "seed {seed} of {nodes} nodes: {:?}", report.failure);
        assert_eq!((report.hash, report.events), (plain.hash, plain.events), "seed {seed} of {nodes} nodes");
        for recording in shard_runs.iter().flatten() {
            play(&format!("seed {seed} of {nodes} nodes"), recording);
        }
    }
}
test_in_parts!(repeatedly_saving_and_restoring_shard_state_does_not_change_a_run);

/// One recording from the start of a shard, and one that may start later.
fn two_recordings() -> [Vec<u8>; 2] {
    [0, 2_000].map(|segment| {
        let probe = Probe { record: Some(Payloads::None), segment, ..Probe::NONE };
        let (_, shard_runs) = run_probed(&generate(3, 1, 2), probe);
        shard_runs.into_iter().flatten().max_by_key(Vec::len).expect("a recording")
    })
}

#[test]
fn a_truncated_recording_is_replayed_or_rejected_without_a_panic() {
    for recording in two_recordings() {
        for cut in (0..recording.len()).step_by(recording.len() / 50) {
            let mut rest = &recording[..cut];
            let Some(mut player) = Player::new(&mut rest) else { continue };
            while !rest.is_empty() && player.step(&mut rest, &mut |_, _| {}).is_some() {}
            assert_eq!(player.difference(), None, "cut at {cut}");
        }
    }
}

#[test]
fn a_corrupted_recording_header_is_read_or_rejected_without_a_panic() {
    for recording in two_recordings() {
        let mut rest = &recording[..];
        assert!(Player::new(&mut rest).is_some());
        let header_len = recording.len() - rest.len();
        for at in (0..header_len).step_by(header_len / 2_000 + 1) {
            for bit in [0x01, 0x10, 0x80] {
                let mut damaged = recording[..header_len].to_vec();
                damaged[at] ^= bit;
                // Either result is valid, depending on which byte was changed.
                drop(Player::new(&mut &damaged[..]));
            }
        }
    }
}
