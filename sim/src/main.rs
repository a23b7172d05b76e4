//! Runs the simulation over many seeds, or repeats one; see docs/simulation.md.

use clap::Parser;
use mast_core::planted::ClusterBug;
use mast_sim::marks::{JOINT, Marks, RARELY, SOMETIMES};
use mast_sim::scenario::Scenario;
use mast_sim::scenario::generate::generate;
use mast_sim::scenario::joint::joint;
use mast_sim::scenario::new_groups::new_groups;
use mast_sim::scenario::pipelined::pipelined;
use mast_sim::scenario::quiet::quiet;
use mast_sim::shrink::shrink;
use mast_sim::world::{Failure, run};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::SystemTime;

/// Runs that shrinking may take.
const SHRINK_RUNS: u32 = 1500;
/// Of so many seeds one is run as a quiet scenario too.
const QUIET_EVERY: u64 = 10;
/// Where shrunken scenarios go, and the tests look for them.
const REGRESSIONS: &str = "sim/regressions";

/// Runs the broker's core in a simulated world, over many seeds or one. With MAST_SIM_TRACE=1 standard error has all that
/// happens.
#[derive(Parser)]
#[command(name = "mast-sim")]
struct Options {
    /// How many seeds. Every tenth one is run as a quiet scenario too, which the reference broker judges.
    #[arg(long, default_value_t = 100, value_name = "N")]
    seeds: u64,
    /// The first of them.
    #[arg(long, default_value_t = 0, value_name = "SEED")]
    start: u64,
    /// Just this one.
    #[arg(long, conflicts_with_all = ["seeds", "start"])]
    seed: Option<u64>,
    /// Nodes that share a store; several numbers, with a comma between them, are run one after the other.
    #[arg(long, default_value = "1", value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Vec<u16>,
    /// Most shards of each node.
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    shards: u16,
    /// Runs at the same time; as many as there are processors without it.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Run only the directed scenarios: quiet, pipelined and new groups.
    #[arg(long)]
    quiet: bool,
    /// Run three edges on the real cluster store, over the JetStream model.
    #[arg(long, conflicts_with_all = ["nodes", "quiet"])]
    joint: bool,
    /// Inject a bug of the cluster, which the run is then expected to find. Needs a debug build or the feature `planted`.
    #[arg(long, value_name = "NAME", value_parser = cluster_bug)]
    inject: Option<ClusterBug>,
    /// Run the scenario of a file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "start", "seed", "nodes", "shards", "jobs", "quiet", "joint", "all_marks"])]
    replay: Option<PathBuf>,
    /// Make the scenario that fails as small as it still does, and write it to sim/regressions/.
    #[arg(long)]
    shrink: bool,
    /// Show all failures and not the first alone.
    #[arg(long, conflicts_with = "shrink")]
    keep_going: bool,
    /// Fail if a situation that has to come never came.
    #[arg(long)]
    all_marks: bool,
    /// Plant a fault: one of those in core/src/planted.rs.
    #[cfg(feature = "planted")]
    #[arg(long, value_name = "NAME")]
    plant: Option<mast_core::planted::Planted>,
}

fn cluster_bug(name: &str) -> Result<ClusterBug, String> {
    let found = ClusterBug::ALL.iter().find(|bug| format!("{bug:?}") == name);
    found.copied().ok_or_else(|| format!("expected one of {:?}", ClusterBug::ALL))
}

fn show(options: &Options, name: &str, failure: &Failure) {
    println!("FAILED {name}: {}: {}", failure.oracle, failure.how);
    for line in &failure.tail {
        println!("    {line}");
    }
    let (feature, fault) = planted(options);
    let bug = options.inject.map(|bug| format!(" --inject {bug:?}")).unwrap_or_default();
    let feature = if bug.is_empty() { feature } else { "--features planted " };
    println!("repeat with: cargo run --release -p mast-sim {feature}-- {name}{fault}{bug}");
}

/// What repeats a planted fault: for cargo, and for this program.
#[cfg(feature = "planted")]
fn planted(options: &Options) -> (&'static str, String) {
    options.plant.map(|fault| ("--features planted ", format!(" --plant {fault:?}"))).unwrap_or_default()
}

#[cfg(not(feature = "planted"))]
fn planted(_: &Options) -> (&'static str, String) {
    ("", String::new())
}

fn replay(options: &Options, path: &Path) -> Result<ExitCode, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let scenario = Scenario::read(&text).map_err(|e| format!("{}: {e}", path.display()))?;
    let report = run(&scenario);
    println!("hash {:016x}, {} events", report.hash, report.events);
    let Some(failure) = &report.failure else {
        println!("{}", report.marks);
        return Ok(ExitCode::SUCCESS);
    };
    show(options, &format!("--replay {}", path.display()), failure);
    if options.shrink {
        write_shrunken(options, &scenario, failure);
    }
    Ok(ExitCode::FAILURE)
}

/// A name that no file has yet.
fn free(name: &str) -> String {
    let names = (1..).map(|n| if n == 1 { name.to_owned() } else { format!("{name}-{n}") });
    let mut paths = names.map(|name| format!("{REGRESSIONS}/{name}.json"));
    paths.find(|path| !Path::new(path).exists()).unwrap_or_default()
}

fn write_shrunken(options: &Options, scenario: &Scenario, failure: &Failure) {
    let small = shrink(scenario, &failure.oracle, SHRINK_RUNS);
    let name: String = failure.oracle.chars().map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
    let path = free(&format!("{name}-{}", scenario.seed));
    let written = serde_json::to_string_pretty(&small)
        .map_err(|e| e.to_string())
        .and_then(|text| std::fs::write(&path, text).map_err(|e| e.to_string()));
    if let Some(failure) = run(&small).failure {
        show(options, &format!("--replay {path}"), &failure);
    }
    match written {
        Ok(()) => println!("shrunken to {} ops, {} faults: {path}", small.ops.len(), small.faults.len()),
        Err(error) => println!("could not write {path}: {error}"),
    }
}

/// What came of runs.
#[derive(Default)]
struct Tally {
    marks: Marks,
    /// By seed and number of the run; their order does not depend on who ran them.
    hashes: Vec<(u64, usize, u64)>,
    /// With what repeats it.
    failures: Vec<(u64, String, Failure)>,
    events: u64,
    deliveries: u64,
    seconds: f64,
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Tally { hashes, failures, events, deliveries, seconds, .. } = self;
        let mut seeds: Vec<u64> = hashes.iter().map(|(seed, ..)| *seed).collect();
        seeds.dedup();
        let (seeds, failed) = (seeds.len(), failures.len());
        let hash = hashes.iter().fold(0u64, |all, (.., hash)| all.rotate_left(5) ^ hash);
        let rate = seeds as f64 / seconds;
        write!(
            f,
            "{seeds} seeds, {failed} failed, {rate:.1} seeds/s, {events} events, {deliveries} deliveries, hash {hash:016x}"
        )
    }
}

/// Runs all seeds, several at the same time. Each that was begun is ended, so the first that fails is always the same.
fn sweep(options: &Options) -> Tally {
    let (start, count) = options.seed.map_or((options.start, options.seeds), |seed| (seed, 1));
    #[expect(clippy::disallowed_methods, reason = "the speed of the runs is told, nothing depends on it")]
    let began = SystemTime::now();
    let (next, stop) = (AtomicU64::new(start), AtomicBool::new(false));
    let work = || {
        let mut tally = Tally::default();
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed - start >= count {
                break;
            }
            run_seed(options, seed, &mut tally);
            if !tally.failures.is_empty() && !options.keep_going {
                stop.store(true, Ordering::Relaxed);
            }
        }
        tally
    };
    let mut all = Tally::default();
    thread::scope(|scope| {
        let jobs =
            options.jobs.map_or_else(|| thread::available_parallelism().map_or(1, usize::from), usize::from);
        let jobs: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        for job in jobs {
            let part = job.join().expect("a run catches its panics");
            all.marks.add(&part.marks);
            all.hashes.extend(part.hashes);
            all.failures.extend(part.failures);
            all.events += part.events;
            all.deliveries += part.deliveries;
        }
    });
    all.seconds = began.elapsed().map_or(0.0, |took| took.as_secs_f64()).max(0.001);
    all.hashes.sort_unstable();
    all.failures.sort_by_key(|(seed, ..)| *seed);
    if let (Some((seed, name, failure)), false) = (all.failures.first(), options.keep_going) {
        show(options, name, failure);
        if options.shrink {
            let runs = runs_of(options, *seed);
            let failing = runs.into_iter().find(|(of, _)| of == name);
            failing.into_iter().for_each(|(_, scenario)| write_shrunken(options, &scenario, failure));
        }
    }
    all
}

/// All scenarios of a seed, with what repeats them.
fn runs_of(options: &Options, seed: u64) -> Vec<(String, Scenario)> {
    let both = options.seed.is_none() && seed.is_multiple_of(QUIET_EVERY);
    let shards = options.shards;
    if options.joint {
        return vec![(format!("--joint --shards {shards} --seed {seed}"), joint(seed, shards))];
    }
    let mut runs = Vec::new();
    for nodes in &options.nodes {
        let name = format!("--nodes {nodes} --shards {shards}");
        if !options.quiet {
            runs.push((format!("{name} --seed {seed}"), generate(seed, *nodes, shards)));
        }
        if options.quiet || both {
            runs.push((format!("{name} --quiet --seed {seed}"), quiet(seed, *nodes, shards)));
            runs.push((format!("{name} --quiet --seed {seed}"), pipelined(seed, *nodes, shards)));
            runs.push((format!("{name} --quiet --seed {seed}"), new_groups(seed, *nodes, shards)));
        }
    }
    runs
}

fn run_seed(options: &Options, seed: u64, tally: &mut Tally) {
    for (number, (name, scenario)) in runs_of(options, seed).into_iter().enumerate() {
        let report = run(&scenario);
        tally.marks.add(&report.marks);
        tally.hashes.push((seed, number, report.hash));
        tally.events += report.events;
        tally.deliveries += report.deliveries;
        let Some(failure) = report.failure else { continue };
        if options.keep_going {
            println!("FAILED {name}: {}: {}", failure.oracle, failure.how);
        }
        tally.failures.push((seed, name, failure));
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    #[cfg(feature = "planted")]
    mast_core::planted::plant(options.plant);
    if options.inject.is_some_and(|bug| !bug.inject()) {
        eprintln!("--inject needs a debug build or the feature `planted`");
        return ExitCode::from(2);
    }
    if let Some(path) = &options.replay {
        return replay(&options, path).unwrap_or_else(|error| {
            eprintln!("{error}");
            ExitCode::from(2)
        });
    }
    // A panic is a failure like others; its backtrace is asked for with the seed alone.
    if options.seed.is_none() {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let all = sweep(&options);
    if !all.failures.is_empty() && !options.keep_going {
        // What repeats it was said last.
        return ExitCode::FAILURE;
    }
    println!("{}", all.marks);
    let wanted = if options.joint { JOINT.to_vec() } else { [SOMETIMES, RARELY].concat() };
    let never: Vec<_> = wanted.iter().filter(|what| all.marks.count(what) == 0).collect();
    for what in &never {
        println!("    never  {what}");
    }
    println!("{all}");
    let met = !options.all_marks || never.is_empty();
    if all.failures.is_empty() && met { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
