//! `mast nats login|resize`: direct access to a cluster's NATS, with a node's configuration instead of an admin token.

use super::{ConfigArgs, Failure, print};
use clap::Subcommand;
use mast_cluster::credentials::{Credentials, User};
use mast_cluster::{conf, size_limit};
use mast_config::kind::show_size;
use mast_config::{Config, EXIT_CONFIG, FlagValue, Role, Sources};

#[derive(Debug, Subcommand)]
pub enum NatsCommand {
    /// Print the environment with which the `nats` CLI logs in to this node's server. It contains a password.
    Login {
        #[command(flatten)]
        config: ConfigArgs,
        /// Use the system account, which `nats server` needs.
        #[arg(long)]
        system: bool,
    },
    /// Set the size limit of a cluster on external NATS. A limit near or below the usage deletes queued messages.
    Resize {
        /// The new limit, such as 4GiB.
        size: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
}

/// Runs the command. `before` holds the flags given before the subcommand.
pub fn run(command: NatsCommand, before: ConfigArgs) -> Result<(), Failure> {
    match command {
        NatsCommand::Login { config, system } => {
            let user = if system { User::System } else { User::Client };
            login(&load(&config.merged_with(before).sources())?, user)
        }
        NatsCommand::Resize { size, config } => {
            let mut sources = config.merged_with(before).sources();
            sources.flags.push(FlagValue { flag: "<SIZE>", path: &["cluster", "max_bytes"], value: size });
            resize(&load(&sources)?)
        }
    }
}

fn load(sources: &Sources) -> Result<Config, Failure> {
    let config = sources.load().map_err(|error| Failure { message: error.to_string(), code: EXIT_CONFIG })?;
    if config.cluster.role == Role::AllInOne {
        return Err(Failure::new("a single node has no NATS; name a cluster node's configuration with -c"));
    }
    Ok(config)
}

fn login(config: &Config, user: User) -> Result<(), Failure> {
    let cluster = &config.cluster;
    if cluster.nats.is_some() {
        return Err(Failure::new("this edge uses external NATS; log in with that server's own credentials"));
    }
    if !cluster.role.is_core() {
        return Err(Failure::new("an edge has no NATS server; run this on a core node"));
    }
    let (name, password) = Credentials::of(cluster).map_err(Failure::new)?.login(user);
    let url = conf::own_url(cluster);
    print(format!("export NATS_URL='{url}' NATS_USER={name} NATS_PASSWORD={password}\n").as_bytes())
}

fn resize(config: &Config) -> Result<(), Failure> {
    if config.cluster.nats.is_none() {
        return Err(Failure::new(
            "the core nodes set this cluster's limit: change cluster.max_bytes on all of them, restart them in turn, \
             and then restart one edge",
        ));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(error.to_string()))?;
    let previous = runtime.block_on(size_limit::store(config)).map_err(Failure::new)?;
    let limit = show_size(config.cluster.max_bytes);
    let text = if previous == config.cluster.max_bytes {
        format!("the size limit is already {limit}\n")
    } else {
        format!(
            "changed the size limit from {} to {limit}; an edge that starts with a higher cluster.max_bytes raises it\n",
            show_size(previous)
        )
    };
    print(text.as_bytes())
}
