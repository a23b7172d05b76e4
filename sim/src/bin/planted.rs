//! Checks that the simulator detects each injected bug of `mast_core::planted`. It enables one bug at a time and runs
//! normal and quiet scenarios on one and three nodes, and compares the topic trie with the naive matcher. It fails if a
//! bug is not detected within the given number of seeds.

use mast_core::planted::{Planted, plant};
use mast_sim::draw::Draw;
use mast_sim::fuzz::topic_match;
use mast_sim::scenario::Scenario;
use mast_sim::scenario::generate::generate;
use mast_sim::scenario::quiet::quiet;
use mast_sim::world::run;
use std::panic::catch_unwind;
use std::process::ExitCode;

type Generator = fn(u64, u16, u16) -> Scenario;

/// Size of the random input for the topic trie comparison.
const TOPIC_INPUT_BYTES: usize = 400;

/// Runs all checks with one seed, and returns the name of the first that fails.
fn detected_by(seed: u64) -> Option<String> {
    let runs: [(u16, Generator); 4] = [(1, generate), (3, generate), (1, quiet), (3, quiet)];
    for (nodes, generator) in runs {
        let topology = if nodes == 1 { "1 node" } else { "3 nodes" };
        let found = catch_unwind(|| run(&generator(seed, nodes, 4)).failure);
        match found {
            Ok(None) => {}
            Ok(Some(failure)) => return Some(format!("{} ({topology})", failure.oracle)),
            Err(_) => return Some(format!("a panic ({topology})")),
        }
    }
    let mut draw = Draw::new(seed, 0);
    let data: Vec<u8> = (0..TOPIC_INPUT_BYTES).map(|_| draw.bits() as u8).collect();
    catch_unwind(|| topic_match(&data)).err().map(|_| "the naive matcher".to_owned())
}

/// Counts the seeds needed to detect each injected bug.
#[derive(clap::Parser)]
struct Options {
    /// Maximum number of seeds to try for each bug.
    #[arg(default_value_t = 1000)]
    seeds: u64,
    /// Check only these bugs. `mast-sim --plant NAME` shows how a bug is detected.
    names: Vec<Planted>,
}

fn main() -> ExitCode {
    let Options { seeds, names } = clap::Parser::parse();
    let wanted = |fault: &Planted| names.is_empty() || names.contains(fault);
    // A panic counts as a detection, so do not print it.
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = 0;
    println!("| bug | detected by | seeds needed |\n| --- | --- | --- |");
    for fault in Planted::ALL.into_iter().filter(wanted) {
        plant(Some(fault));
        match (0..seeds).find_map(|seed| Some((seed, detected_by(seed)?))) {
            Some((seed, by)) => println!("| `{fault:?}` | {by} | {} |", seed + 1),
            None => {
                println!("| `{fault:?}` | not detected | {seeds} |");
                missed += 1;
            }
        }
    }
    plant(None);
    if missed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
