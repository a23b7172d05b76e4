//! Runs the simulation over many seeds, or repeats one; see docs/simulation.md.

use clap::Parser;
use mast_core::planted::ClusterBug;
use mast_sim::jobs::{COVERAGE, Job};
use mast_sim::marks::{JOINT, Marks, OPERATED, RARELY, SOMETIMES};
use mast_sim::scenario::Scenario;
use mast_sim::scenario::declared::{declared, declared_joint};
use mast_sim::scenario::generate::generate;
use mast_sim::scenario::joint::joint;
use mast_sim::scenario::new_groups::new_groups;
use mast_sim::scenario::operated::operated;
use mast_sim::scenario::pipelined::pipelined;
use mast_sim::scenario::quiet::quiet;
use mast_sim::shrink::shrink;
use mast_sim::world::{Failure, run};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::SystemTime;

/// The maximum number of runs for minimizing a scenario.
const SHRINK_RUNS: u32 = 1500;
/// One seed in this many also runs as a quiet scenario.
const QUIET_EVERY: u64 = 10;
/// The directory for minimized scenarios, which the tests replay.
const REGRESSIONS: &str = "sim/regressions";

/// Runs the broker's core in a simulated world, for one seed or many. Set MAST_SIM_TRACE=1 to trace every event to standard
/// error.
#[derive(Parser)]
#[command(name = "mast-sim")]
struct Options {
    /// Number of seeds. Every tenth also runs as a quiet scenario, which is compared with the reference broker.
    #[arg(long, default_value_t = 100, value_name = "N")]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 0, value_name = "SEED")]
    start: u64,
    /// Run only this seed.
    #[arg(long, conflicts_with_all = ["seeds", "start"])]
    seed: Option<u64>,
    /// Number of nodes. A comma-separated list runs each seed with each number.
    #[arg(long, default_value = "1", value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Vec<u16>,
    /// Maximum number of shards per node.
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    shards: u16,
    /// Number of parallel runs. Defaults to the number of CPU cores.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Run only the directed scenarios: quiet, pipelined and new groups.
    #[arg(long)]
    quiet: bool,
    /// Run three edges on the real cluster store, over the JetStream model.
    #[arg(long, conflicts_with_all = ["nodes", "quiet"])]
    joint: bool,
    /// Run only the scenarios with declared groups and a stream.
    #[arg(long, conflicts_with_all = ["quiet", "all_marks", "replay"])]
    declared: bool,
    /// Run only the scenarios with erasures, purges, rewinds, an authorization service and memory pressure.
    #[arg(long, conflicts_with_all = ["quiet", "joint", "declared", "presence", "replay"])]
    operated: bool,
    /// Run only the state machines of the background jobs, against their models.
    #[arg(long, conflicts_with_all = ["nodes", "quiet", "joint", "declared", "operated", "presence", "replay", "shrink"])]
    background: bool,
    /// Turn presence on in the scenarios.
    #[arg(long, conflicts_with_all = ["quiet", "declared", "replay"])]
    presence: bool,
    /// Turn receipts on in the scenarios.
    #[arg(long, conflicts_with_all = ["quiet", "declared", "operated", "background", "presence", "replay"])]
    receipts: bool,
    /// Add a full store, a long outage, byte limits and delayed publishes to the scenarios.
    #[arg(long, conflicts_with_all = ["quiet", "declared", "operated", "background", "presence", "receipts", "replay"])]
    strained: bool,
    /// Inject a cluster bug, which the run is then expected to find. Needs a debug build or the feature `planted`.
    #[arg(long, value_name = "NAME", value_parser = cluster_bug)]
    inject: Option<ClusterBug>,
    /// Run the scenario saved in a file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "start", "seed", "nodes", "shards", "jobs", "quiet", "joint", "all_marks"])]
    replay: Option<PathBuf>,
    /// Minimize the failing scenario and save it in sim/regressions/.
    #[arg(long)]
    shrink: bool,
    /// Continue after a failure, and list all failures.
    #[arg(long, conflicts_with = "shrink")]
    keep_going: bool,
    /// Fail if a required coverage point was never reached.
    #[arg(long)]
    all_marks: bool,
    /// Inject one of the bugs in core/src/planted.rs.
    #[cfg(any(debug_assertions, feature = "planted"))]
    #[arg(long, value_name = "NAME")]
    plant: Option<mast_core::planted::Planted>,
}

fn cluster_bug(name: &str) -> Result<ClusterBug, String> {
    let found = ClusterBug::ALL.iter().find(|bug| format!("{bug:?}") == name);
    found.copied().ok_or_else(|| format!("expected one of {:?}", ClusterBug::ALL))
}

fn print_failure(options: &Options, name: &str, failure: &Failure) {
    println!("FAILED {name}: {}: {}", failure.oracle, failure.how);
    for line in &failure.tail {
        println!("    {line}");
    }
    let (feature, fault) = planted_args(options);
    let bug = options.inject.map(|bug| format!(" --inject {bug:?}")).unwrap_or_default();
    let feature = if bug.is_empty() { feature } else { "--features planted " };
    println!("repeat with: cargo run --release -p mast-sim {feature}-- {name}{fault}{bug}");
}

/// The arguments that reproduce an injected bug: those for cargo, and those for this program.
#[cfg(any(debug_assertions, feature = "planted"))]
fn planted_args(options: &Options) -> (&'static str, String) {
    options.plant.map(|fault| ("--features planted ", format!(" --plant {fault:?}"))).unwrap_or_default()
}

#[cfg(not(any(debug_assertions, feature = "planted")))]
fn planted_args(_: &Options) -> (&'static str, String) {
    ("", String::new())
}

/// Without this cfg, tokio seeds `select!` from the operating system and ignores a task's panic. A joint run could then neither
/// be repeated nor trusted.
fn check_joint_build() -> Result<(), &'static str> {
    if cfg!(tokio_unstable) {
        return Ok(());
    }
    Err("joint runs need a build with `--cfg tokio_unstable`: unset RUSTFLAGS, or add the flag to it")
}

fn replay(options: &Options, path: &Path) -> Result<ExitCode, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let scenario = Scenario::read(&text).map_err(|e| format!("{}: {e}", path.display()))?;
    if scenario.joint.is_some() {
        check_joint_build()?;
    }
    let report = run(&scenario);
    println!("hash {:016x}, {} events", report.hash, report.events);
    let Some(failure) = &report.failure else {
        println!("{}", report.marks);
        return Ok(ExitCode::SUCCESS);
    };
    print_failure(options, &format!("--replay {}", path.display()), failure);
    if options.shrink {
        save_minimized(options, &scenario, failure);
    }
    Ok(ExitCode::FAILURE)
}

/// Returns an unused path in the regressions directory, based on `name`.
fn unused_path(name: &str) -> String {
    let names = (1..).map(|n| if n == 1 { name.to_owned() } else { format!("{name}-{n}") });
    let mut paths = names.map(|name| format!("{REGRESSIONS}/{name}.json"));
    paths.find(|path| !Path::new(path).exists()).unwrap_or_default()
}

fn save_minimized(options: &Options, scenario: &Scenario, failure: &Failure) {
    let small = shrink(scenario, &failure.oracle, SHRINK_RUNS);
    let name: String = failure.oracle.chars().map(|c| if c.is_alphanumeric() { c } else { '-' }).collect();
    let path = unused_path(&format!("{name}-{}", scenario.seed));
    let written = small.to_json().and_then(|text| std::fs::write(&path, text).map_err(|e| e.to_string()));
    if let Some(failure) = run(&small).failure {
        print_failure(options, &format!("--replay {path}"), &failure);
    }
    match written {
        Ok(()) => println!("minimized to {} ops, {} faults: {path}", small.ops.len(), small.faults.len()),
        Err(error) => println!("could not write {path}: {error}"),
    }
}

/// The combined results of several runs.
#[derive(Default)]
struct Totals {
    marks: Marks,
    /// The seed, run number and hash of each run. They are sorted at the end, so thread scheduling does not affect the total
    /// hash.
    hashes: Vec<(u64, usize, u64)>,
    /// Each failure with its seed and the arguments that reproduce it.
    failures: Vec<(u64, String, Failure)>,
    events: u64,
    deliveries: u64,
    seconds: f64,
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Totals { hashes, failures, events, deliveries, seconds, .. } = self;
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

/// Runs all seeds in parallel. Every seed that has started also finishes, so the lowest failing seed is always the same.
fn run_seeds(options: &Options) -> Totals {
    let (start, count) = options.seed.map_or((options.start, options.seeds), |seed| (seed, 1));
    #[expect(clippy::disallowed_methods, reason = "only used to report the speed of the runs")]
    let began = SystemTime::now();
    let (next, stop) = (AtomicU64::new(start), AtomicBool::new(false));
    let work = || {
        let mut totals = Totals::default();
        while !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed - start >= count {
                break;
            }
            run_seed(options, seed, &mut totals);
            if !totals.failures.is_empty() && !options.keep_going {
                stop.store(true, Ordering::Relaxed);
            }
        }
        totals
    };
    let mut all = Totals::default();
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
        print_failure(options, name, failure);
        if options.shrink {
            let runs = scenarios_of(options, *seed);
            let failing = runs.into_iter().find(|(of, _)| of == name);
            failing.into_iter().for_each(|(_, scenario)| save_minimized(options, &scenario, failure));
        }
    }
    all
}

/// All scenarios of a seed, each with the arguments that reproduce it.
fn scenarios_of(options: &Options, seed: u64) -> Vec<(String, Scenario)> {
    let mut runs = plain_scenarios_of(options, seed);
    if options.presence || options.receipts || options.strained {
        runs.retain(|(name, _)| {
            !["--quiet", "--declared", "--operated"].iter().any(|kind| name.contains(kind))
        });
        return runs
            .into_iter()
            .map(|(name, scenario)| {
                if options.strained {
                    (format!("--strained {name}"), scenario.strained())
                } else if options.receipts {
                    (format!("--receipts {name}"), scenario.with_receipts())
                } else {
                    (format!("--presence {name}"), scenario.with_presence())
                }
            })
            .collect();
    }
    runs
}

fn plain_scenarios_of(options: &Options, seed: u64) -> Vec<(String, Scenario)> {
    let also_quiet = options.seed.is_none() && seed.is_multiple_of(QUIET_EVERY);
    let shards = options.shards;
    if options.declared && options.joint {
        return vec![(
            format!("--declared --joint --shards {shards} --seed {seed}"),
            declared_joint(seed, shards),
        )];
    }
    if options.joint {
        return vec![(format!("--joint --shards {shards} --seed {seed}"), joint(seed, shards))];
    }
    let mut runs = Vec::new();
    for nodes in &options.nodes {
        let name = format!("--nodes {nodes} --shards {shards}");
        if options.operated || also_quiet && !options.declared && !options.quiet {
            runs.push((format!("{name} --operated --seed {seed}"), operated(seed, *nodes, shards)));
        }
        if options.operated {
            continue;
        }
        if options.declared || also_quiet {
            runs.push((format!("{name} --declared --seed {seed}"), declared(seed, *nodes, shards)));
        }
        if options.declared {
            continue;
        }
        if !options.quiet {
            runs.push((format!("{name} --seed {seed}"), generate(seed, *nodes, shards)));
        }
        if options.quiet || also_quiet {
            runs.push((format!("{name} --quiet --seed {seed}"), quiet(seed, *nodes, shards)));
            runs.push((format!("{name} --quiet --seed {seed}"), pipelined(seed, *nodes, shards)));
            runs.push((format!("{name} --quiet --seed {seed}"), new_groups(seed, *nodes, shards)));
        }
    }
    runs
}

fn run_seed(options: &Options, seed: u64, totals: &mut Totals) {
    for (number, (name, scenario)) in scenarios_of(options, seed).into_iter().enumerate() {
        let report = run(&scenario);
        totals.marks.add(&report.marks);
        totals.hashes.push((seed, number, report.hash));
        totals.events += report.events;
        totals.deliveries += report.deliveries;
        let Some(failure) = report.failure else { continue };
        if options.keep_going {
            println!("FAILED {name}: {}: {}", failure.oracle, failure.how);
        }
        totals.failures.push((seed, name, failure));
    }
}

/// Runs each job for each seed. A run takes milliseconds, so one thread is enough.
fn run_background_jobs(options: &Options) -> ExitCode {
    let (start, count) = options.seed.map_or((options.start, options.seeds), |seed| (seed, 1));
    let mut marks = Marks::default();
    let mut failed = 0;
    for (seed, job) in (start..start + count).flat_map(|seed| Job::ALL.map(|job| (seed, job))) {
        let report = job.run(seed);
        marks.add(&report.marks);
        let Some((guarantee, how)) = report.failure else { continue };
        println!("FAILED --background --seed {seed}: {job:?}: {guarantee}: {how}");
        if !options.keep_going {
            return ExitCode::FAILURE;
        }
        failed += 1;
    }
    println!("{marks}");
    let never = Vec::from_iter(COVERAGE.iter().filter(|what| marks.count(what) == 0));
    for what in &never {
        println!("    never  {what}");
    }
    println!("{count} seeds, {failed} failed");
    if failed == 0 && (never.is_empty() || !options.all_marks) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    #[cfg(any(debug_assertions, feature = "planted"))]
    mast_core::planted::plant(options.plant);
    if options.inject.is_some_and(|bug| !bug.inject()) {
        eprintln!("--inject needs a debug build or the feature `planted`");
        return ExitCode::from(2);
    }
    if options.joint
        && let Err(error) = check_joint_build()
    {
        eprintln!("{error}");
        return ExitCode::from(2);
    }
    if options.background {
        return run_background_jobs(&options);
    }
    if let Some(path) = &options.replay {
        return replay(&options, path).unwrap_or_else(|error| {
            eprintln!("{error}");
            ExitCode::from(2)
        });
    }
    // Panics are reported like other failures. Only a run with `--seed` prints the backtrace.
    if options.seed.is_none() {
        std::panic::set_hook(Box::new(|_| {}));
    }
    let all = run_seeds(&options);
    if !all.failures.is_empty() && !options.keep_going {
        // Print nothing more, so that the command that reproduces the failure stays last.
        return ExitCode::FAILURE;
    }
    println!("{}", all.marks);
    let wanted = if options.joint {
        JOINT.to_vec()
    } else if options.operated {
        OPERATED.to_vec()
    } else {
        [SOMETIMES, OPERATED, RARELY].concat()
    };
    let never: Vec<_> = wanted.iter().filter(|what| all.marks.count(what) == 0).collect();
    for what in never.iter().filter(|_| !options.declared) {
        println!("    never  {what}");
    }
    println!("{all}");
    let coverage_ok = !options.all_marks || never.is_empty();
    if all.failures.is_empty() && coverage_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
