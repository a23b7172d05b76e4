//! `mast-lab`: benchmarks and long failure tests with real broker processes.

mod admin_scale;
mod commands;
mod many_tenants;
mod noisy_neighbour;
mod noisy_tenant;
mod raw_nats;

use clap::builder::PossibleValuesParser;
use clap::{Parser, value_parser};
use std::num::{NonZeroU32, NonZeroUsize};
use std::process::ExitCode;

/// Benchmarks and long failure tests. Set MAST_BIN to choose the broker binary.
#[derive(Parser)]
#[command(name = "mast-lab")]
enum Command {
    /// Measure the cost of admin changes at two sizes
    AdminScale {
        /// Divide all sizes by this number
        #[arg(default_value_t = 1, value_parser = value_parser!(u16).range(1..=1000))]
        divisor: u16,
        /// The jobs to run; all by default
        #[arg(value_parser = PossibleValuesParser::new(admin_scale::JOBS.map(|job| job.name)))]
        jobs: Vec<String>,
    },
    /// Inject mixed faults and check each run with the simulator's oracles
    Chaos(commands::chaos::Args),
    /// Compare a cluster with plain NATS
    ClusterBench {
        /// The scenarios to run; all by default
        scenarios: Vec<String>,
    },
    /// Run a cluster with a slow link or a full store
    ClusterPressure {
        /// Any of mbit=1,4,20, partitions=1,4, size=1 and prefixes of scenario names
        selection: Vec<String>,
    },
    /// Upgrade a cluster of an earlier release under load
    ClusterUpgrade {
        /// The binary of that release
        former: std::path::PathBuf,
    },
    /// Measure what verifying replicas, restarting core nodes and losing one cost
    ClusterUpkeep,
    /// Inject failures into a cluster under load; partitions need root
    ClusterRounds {
        /// Rounds of each failure
        #[arg(default_value_t = 50)]
        rounds: u32,
        /// The failures to inject; all by default
        failures: Vec<String>,
    },
    /// Measure how a cluster's costs grow
    ClusterScale {
        /// The quantity that grows
        #[arg(value_enum)]
        dimension: commands::cluster_scale::Dimension,
    },
    /// Measure how fast each connector type drains a backlog
    ConnectorBench {
        /// Run only the scenarios whose name contains this text
        name: Option<String>,
    },
    /// Measure the console's requests with 100,000 sessions
    ConsoleBench,
    /// Measure declared groups and reads of a stream's history
    HistoryBench {
        /// Run only the scenarios whose name contains this text
        name: Option<String>,
    },
    /// Crash a single node under load
    KillRounds {
        /// Number of crashes
        #[arg(default_value_t = 200)]
        rounds: u32,
    },
    /// Measure memory, start time and CPU per message with many tenants
    ManyTenants {
        /// Number of tenants
        #[arg(default_value = "1000")]
        tenants: NonZeroUsize,
        /// Persistent sessions per tenant
        #[arg(default_value = "10")]
        sessions: NonZeroUsize,
    },
    /// Let one tenant abuse each shared resource
    NoisyNeighbour {
        /// Any of node, cluster, seconds=6 and parts of abuse names
        selection: Vec<String>,
    },
    /// Measure a tenant's latency while another floods at its rate limit
    NoisyTenant {
        /// Pairs of runs with and without the flood
        #[arg(default_value = "5")]
        pairs: NonZeroU32,
    },
    /// Measure what presence adds to a reconnect storm
    PresenceBench,
    /// Measure the cost of a stalled consumer
    SlowConsumer {
        /// Rounds of two minutes each
        #[arg(default_value = "5")]
        rounds: NonZeroU32,
    },
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::AdminScale { divisor, jobs } => {
            return commands::admin_scale::execute(divisor.into(), &jobs);
        }
        Command::Chaos(args) => return commands::chaos::execute(args),
        Command::ClusterBench { scenarios } => return commands::cluster_bench::execute(&scenarios),
        Command::ClusterPressure { selection } => return commands::cluster_pressure::execute(selection),
        Command::ClusterRounds { rounds, failures } => {
            return commands::cluster_rounds::execute(rounds, failures);
        }
        Command::ClusterScale { dimension } => commands::cluster_scale::execute(dimension),
        Command::ClusterUpgrade { former } => return commands::cluster_upgrade::execute(&former),
        Command::ClusterUpkeep => commands::cluster_upkeep::execute(),
        Command::ConnectorBench { name } => commands::connector_bench::execute(&name.unwrap_or_default()),
        Command::ConsoleBench => commands::console_bench::execute(),
        Command::HistoryBench { name } => commands::history_bench::execute(&name.unwrap_or_default()),
        Command::KillRounds { rounds } => return commands::kill_rounds::execute(rounds),
        Command::ManyTenants { tenants, sessions } => {
            return commands::many_tenants::execute(tenants.get(), sessions.get());
        }
        Command::NoisyNeighbour { selection } => return commands::noisy_neighbour::execute(selection),
        Command::NoisyTenant { pairs } => return commands::noisy_tenant::execute(pairs.get()),
        Command::PresenceBench => commands::presence_bench::execute(),
        Command::SlowConsumer { rounds } => return commands::slow_consumer::execute(rounds.get()),
    }
    ExitCode::SUCCESS
}
