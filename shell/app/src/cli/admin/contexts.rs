//! `mast context`: named brokers, each with its address, token file and tenant.

use super::{Access, Failure, print, show};
use clap::{Args, Subcommand};
use mast_base::user_file::Limit;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

#[derive(Debug, Args)]
pub struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Debug, Subcommand)]
enum ContextCommand {
    /// List the contexts.
    List,
    /// Show a context.
    Show {
        /// The context's name.
        name: String,
    },
    /// Create or replace a context. The first one becomes the current one.
    #[command(visible_alias = "create")]
    Set {
        /// The context's name.
        name: String,
        #[command(flatten)]
        context: Context,
    },
    /// Choose the context of the commands that name no broker.
    Use {
        /// The context's name.
        name: String,
    },
    /// Delete a context. Its token stays valid.
    Delete {
        /// The context's name.
        name: String,
    },
}

#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub(super) struct Context {
    /// HOST:PORT or URL of the admin API.
    #[arg(long)]
    pub address: String,
    /// File containing the API token.
    #[arg(long, value_name = "FILE")]
    pub token_file: PathBuf,
    /// The tenant of the commands that name none.
    #[arg(short, long)]
    pub tenant: Option<String>,
    /// CA certificate of an HTTPS address.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

#[derive(Default, Serialize, Deserialize)]
struct Contexts {
    current: Option<String>,
    contexts: BTreeMap<String, Context>,
}

static ACTIVE: OnceLock<Context> = OnceLock::new();

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn path() -> Option<PathBuf> {
    let dir = variable("XDG_CONFIG_HOME").or_else(|| Some(format!("{}/.config", variable("HOME")?)))?;
    Some(Path::new(&dir).join("mast/contexts.json"))
}

pub(super) fn failed(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("{}: {error}", path.display()))
}

impl Contexts {
    fn load() -> Result<Contexts, Failure> {
        let Some(path) = path().filter(|path| path.exists()) else { return Ok(Contexts::default()) };
        let text = Limit::SMALL.read_text(&path).map_err(|error| failed(&path, &error))?;
        serde_json::from_str(&text).map_err(|error| failed(&path, &error))
    }

    fn save(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| Failure::new("neither XDG_CONFIG_HOME nor HOME is set"))?;
        let write = || -> std::io::Result<()> {
            let dir = path.parent().unwrap_or(&path);
            std::fs::create_dir_all(dir)?;
            let mut file = tempfile::NamedTempFile::new_in(dir)?;
            writeln!(file, "{:#}", json!(self))?;
            Ok(file.persist(&path).map(|_| ())?)
        };
        write().map_err(|error| failed(&path, &error))
    }

    fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts
            .get(name)
            .ok_or_else(|| Failure::usage(format!("there is no context {name:?}; see `mast context list`")))
    }
}

/// Selects the command's context. Any other way to name a broker rules out the current one, so that no broker is sent
/// another one's token.
pub(super) fn select(access: &Access) -> Result<Option<&'static Context>, Failure> {
    let by_flag = access.address.is_some() || access.config.is_some();
    let named = access.context.clone().or_else(|| variable("MAST_CONTEXT").filter(|_| !by_flag));
    let by_variable = ["MAST_ADMIN", "MAST_TOKEN"].into_iter().any(|name| variable(name).is_some());
    if named.is_none() && (by_flag || by_variable || access.token_file.is_some()) {
        return Ok(None);
    }
    let all = Contexts::load()?;
    let context = named.or_else(|| all.current.clone()).map(|name| all.get(&name).cloned()).transpose()?;
    Ok(context.map(|context| ACTIVE.get_or_init(|| context)))
}

/// The context that [`select`] chose.
pub(super) fn active() -> Option<&'static Context> {
    ACTIVE.get()
}

pub fn run(args: ContextArgs) -> Result<(), Failure> {
    let mut all = Contexts::load()?;
    let sentence = match args.command {
        ContextCommand::List => {
            let row = |(name, context): (&String, &Context)| {
                let current = if all.current.as_ref() == Some(name) { "*" } else { "" };
                json!({ "current": current, "name": name, "address": context.address, "tenant": context.tenant })
            };
            let rows = Vec::from_iter(all.contexts.iter().map(row));
            return print(show::table(&rows, &["name", "address", "tenant", "current"]).as_bytes());
        }
        ContextCommand::Set { name, mut context } => {
            for file in context.ca.iter_mut().chain([&mut context.token_file]) {
                *file = std::fs::metadata(&*file)
                    .and_then(|_| std::path::absolute(&*file))
                    .map_err(|error| failed(file, &error))?;
            }
            if all.contexts.is_empty() {
                all.current = Some(name.clone());
            }
            all.contexts.insert(name.clone(), context);
            if all.current.as_ref() == Some(&name) {
                format!("saved the current context {name}")
            } else {
                format!("saved the context {name}; select it with `mast context use`")
            }
        }
        ContextCommand::Show { name } => return print(show::object(&json!(all.get(&name)?)).as_bytes()),
        ContextCommand::Use { name } => {
            all.get(&name)?;
            all.current = Some(name.clone());
            format!("the current context is {name}")
        }
        ContextCommand::Delete { name } => {
            all.get(&name)?;
            all.contexts.remove(&name);
            all.current.take_if(|current| *current == name);
            format!("deleted the context {name}")
        }
    };
    all.save()?;
    eprintln!("mast: {sentence}");
    Ok(())
}
