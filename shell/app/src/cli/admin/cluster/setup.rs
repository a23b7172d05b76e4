//! `mast cluster init|join|token`: create a cluster token, and configure this machine's node with it.
//!
//! Standard output carries only the token, so that it can be redirected. Everything else goes to standard error.

use super::local_config::{LocalConfig, Outcome};
use crate::cli::admin::args::Access;
use crate::cli::{Failure, print};
use crate::identity::Setup;
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use mast_base::user_file::{self, Limit};
use mast_config::cluster::with_port;
use mast_config::cluster_token::{Rotation, Token, TokenError};
use serde_json::json;
use std::io::IsTerminal;
use std::path::PathBuf;

const DEFAULT_NAME: &str = "mast";

#[derive(Debug, clap::Subcommand)]
pub(super) enum SetupCommand {
    /// Create a cluster: print its token, and configure the node on this machine. A stopped single node brings its data.
    Init {
        /// Addresses of all core nodes: HOST, or HOST:PORT with their cluster.route_port.
        #[arg(required = true, value_name = "ADDRESS", value_delimiter = ',')]
        cores: Vec<String>,
        /// Name of the cluster. Default: cluster.name.
        #[arg(long)]
        name: Option<String>,
        /// Only print a new token; read and write no files.
        #[arg(long, conflicts_with_all = ["node_role", "node_data_dir"])]
        print: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Configure the node on this machine with the cluster token on standard input, or update its token.
    Join(NodeArgs),
    /// Print this node's cluster token, or a changed one to give to `mast cluster join` on every node.
    Token(TokenArgs),
}

#[derive(Debug, clap::Args)]
pub(super) struct NodeArgs {
    /// Role of this node. Default: cluster.role if it is set, else core,edge.
    #[arg(id = "node_role", long = "role", value_name = "ROLE", value_parser = ["core,edge", "core", "edge"])]
    role: Option<String>,
    /// Data directory of the node. Default: node.data_dir.
    #[arg(id = "node_data_dir", long = "data-dir", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[group(id = "cluster_token")]
pub(super) struct TokenArgs {
    /// Add a core node's address.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    add: Vec<String>,
    /// Remove a core node's address.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    remove: Vec<String>,
    /// Take the next of the three steps that replace the secret.
    #[arg(long)]
    rotate: bool,
    /// Read the token from standard input instead of this node's configuration.
    #[arg(long)]
    stdin: bool,
}

fn failed(error: TokenError) -> Failure {
    Failure::new(format!("nothing changed: {error}"))
}

fn random_secret() -> Result<[u8; 32], Failure> {
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).map_err(|_| Failure::new("no random bytes from the system"))?;
    Ok(secret)
}

fn read_token() -> Result<Token, Failure> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        eprintln!("paste the cluster token, and press Enter and Ctrl-D");
    }
    let text = Limit::SMALL.read_from(stdin.lock()).and_then(|bytes| Ok(user_file::decode(&bytes)?));
    let text = text.map_err(|error| Failure::new(format!("nothing changed: standard input: {error}")))?;
    if text.trim().is_empty() {
        return Err(Failure::new(
            "nothing changed: expected the cluster token on standard input, which is empty",
        ));
    }
    Token::parse(&text).map_err(failed)
}

fn print_token(token: &Token, access: &Access) -> Result<(), Failure> {
    let text = if access.json { json!({ "token": token.expose() }).to_string() } else { token.expose() };
    print(format!("{text}\n").as_bytes())
}

fn warn_of_even_count(token: &Token) {
    let count = token.cores().len();
    if count.is_multiple_of(2) {
        eprintln!(
            "warning: {count} core nodes tolerate no more failures than {}; use three or five",
            count - 1
        );
    }
}

pub(super) fn run(command: &SetupCommand, access: &Access) -> Result<(), Failure> {
    if access.address.is_some() || access.context.is_some() || access.token_file.is_some() {
        return Err(Failure::usage(
            "this command works on local files, and reads a cluster token only from standard input or the \
             configuration: omit --address, --context and --token-file",
        ));
    }
    match command {
        SetupCommand::Init { cores, name, print: true, .. } => {
            let name = name.as_deref().unwrap_or(DEFAULT_NAME);
            let token = Token::new(name, cores.clone(), random_secret()?).map_err(failed)?;
            warn_of_even_count(&token);
            print_token(&token, access)
        }
        SetupCommand::Init { cores, name, print: false, node } => init(cores, name.as_deref(), node, access),
        SetupCommand::Join(node) => join(node, access),
        SetupCommand::Token(args) => token(args, access),
    }
}

fn init(cores: &[String], name: Option<&str>, node: &NodeArgs, access: &Access) -> Result<(), Failure> {
    let local = LocalConfig::read(access.config.clone(), node.data_dir.as_deref())?;
    let token = match local.token()? {
        Some(token) if token.cores() == cores && name.is_none_or(|name| name == token.name()) => token,
        Some(token) => {
            return Err(Failure::new(format!(
                "nothing changed: this node already has the token of the cluster {} with the core nodes {}; change the \
                 addresses with `mast cluster token --add` or `--remove`. {}",
                token.name(),
                token.cores().join(", "),
                local.how_to_leave(),
            )));
        }
        None => {
            let name = name.or(local.cluster_name()).unwrap_or(DEFAULT_NAME);
            Token::new(name, cores.to_vec(), random_secret()?).map_err(failed)?
        }
    };
    warn_of_even_count(&token);
    let outcome = local.install(&token, node.role.as_deref(), Setup::Init)?;
    print_token(&token, access)?;
    if outcome != Outcome::Unchanged {
        eprintln!(
            "give the token to `mast cluster join` on the other nodes; keep it secret, because it opens all data"
        );
    }
    Ok(())
}

fn join(node: &NodeArgs, access: &Access) -> Result<(), Failure> {
    let token = read_token()?;
    let local = LocalConfig::read(access.config.clone(), node.data_dir.as_deref())?;
    // A damaged token is replaced. The data directory still keeps the node out of another cluster.
    if let Ok(Some(own)) = local.token()
        && !own.is_related_to(&token)
    {
        return Err(Failure::new(format!(
            "nothing changed: this is the token of another cluster, or a whole rotation lies between it and this node's \
             token. {}",
            local.how_to_leave(),
        )));
    }
    let outcome = local.install(&token, node.role.as_deref(), Setup::Join)?;
    if access.json {
        let report = json!({
            "changed": outcome != Outcome::Unchanged,
            "configured": outcome != Outcome::Incomplete,
        });
        print(format!("{report}\n").as_bytes())?;
    }
    Ok(())
}

fn token(args: &TokenArgs, access: &Access) -> Result<(), Failure> {
    let current = if args.stdin {
        read_token()?
    } else {
        LocalConfig::read(access.config.clone(), None)?.token()?.ok_or_else(|| {
            Failure::new(
                "this node has no cluster token; `mast cluster init` creates one, and --stdin reads one",
            )
        })?
    };
    let is_same = |one: &str, other: &str| with_port(one, 6222) == with_port(other, 6222);
    let mut cores = current.cores().to_vec();
    for address in &args.remove {
        if !cores.iter().any(|core| is_same(core, address)) {
            return Err(Failure::new(format!(
                "nothing changed: the token does not list {address}, only {}",
                cores.join(", ")
            )));
        }
        cores.retain(|core| !is_same(core, address));
    }
    for address in &args.add {
        if cores.iter().any(|core| is_same(core, address)) {
            eprintln!("the token already lists {address}");
        } else {
            cores.push(address.clone());
        }
    }
    let mut token = current.clone().with_cores(cores).map_err(failed)?;
    if args.rotate {
        token = token.rotated(random_secret()?);
        eprintln!(
            "{}",
            match token.rotation() {
                Rotation::Announced => "step 1 of 3: this token adds a new secret",
                Rotation::Switched => "step 2 of 3: this token switches to the new secret",
                Rotation::Idle => "step 3 of 3: this token drops the old secret",
            }
        );
    }
    print_token(&token, access)?;
    if token != current {
        let next =
            if token.rotation() == Rotation::Idle { "" } else { "; then run `mast cluster token --rotate`" };
        eprintln!(
            "no node has this token yet: give it to `mast cluster join` on every node, including this one, and restart \
             them one at a time{next}"
        );
    }
    Ok(())
}
