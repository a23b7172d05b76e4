//! The recovery steps that run on a node itself, because a cluster that needs them may have no working API.

use crate::cli::admin::args::Access;
use crate::cli::{Failure, print};
use crate::identity::{self, Forgotten};
use crate::ownership::KeepOwner;
use mast_cluster::recovery::Recovery;
use serde_json::{Value, json};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(super) struct LocalNode {
    /// Data directory of the node. Default: node.data_dir.
    #[arg(id = "core_data_dir", long = "data-dir", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

fn failed(error: std::io::Error) -> Failure {
    Failure::new(format!("cannot use the core node's data directory: {error}"))
}

fn report(access: &Access, value: &Value, text: &str) -> Result<(), Failure> {
    let line = if access.json { format!("{value}\n") } else { format!("{text}\n") };
    print(line.as_bytes())
}

impl LocalNode {
    fn directory(&self, access: &Access) -> Result<PathBuf, Failure> {
        if access.address.is_some() || access.context.is_some() {
            return Err(Failure::usage(
                "this command works on local files: run it on the node itself, without --address or --context",
            ));
        }
        match &self.data_dir {
            Some(directory) => Ok(directory.clone()),
            None => Ok(access.config()?.data_dir),
        }
    }

    fn open(&self, access: &Access) -> Result<Recovery, Failure> {
        let directory = self.directory(access)?;
        Recovery::open(&directory).map_err(|error| {
            Failure::new(format!(
                "no core node's data found in {}: {error}; run this on the core node, with its --config or --data-dir",
                directory.display()
            ))
        })
    }

    pub(super) fn forget(&self, access: &Access) -> Result<(), Failure> {
        let directory = self.directory(access)?;
        let _owner = KeepOwner::of(&directory);
        let forgotten = identity::forget(&directory).map_err(|error| Failure::new(error.to_string()))?;
        let directory = directory.display();
        let text = match &forgotten {
            Forgotten::Node(place) => format!(
                "moved the identity and the data of {directory} to {}; the node starts empty next time, in any role",
                place.display()
            ),
            Forgotten::RefusedStore(place) => format!(
                "moved the single node's store of {directory} to {}; the node keeps its replicas of the cluster's data, and \
                 joins that cluster at its next start. To set those aside too, repeat this command",
                place.display()
            ),
            Forgotten::Nothing => format!("nothing changed: {directory} has no identity and no data"),
        };
        let set_aside = match forgotten {
            Forgotten::Node(place) | Forgotten::RefusedStore(place) => Some(place),
            Forgotten::Nothing => None,
        };
        report(access, &json!({ "set_aside": set_aside.map(|place| place.display().to_string()) }), &text)
    }

    pub(super) fn accept_damage(&self, access: &Access) -> Result<(), Failure> {
        let damage = self.open(access)?.accept_damage().map_err(failed)?;
        let text = match &damage {
            Some(damage) => format!("this core node will start once with what is left, although {damage}"),
            None => {
                "nothing changed: this core node is not staying out because of damaged replicas".to_owned()
            }
        };
        report(access, &json!({ "accepted": damage }), &text)
    }

    pub(super) fn delete_damaged(&self, access: &Access, force: bool) -> Result<(), Failure> {
        let recovery = self.open(access)?;
        let directories = recovery.set_aside().map_err(failed)?;
        if !force && !directories.is_empty() && !recovery.rebuilding().map_err(failed)?.is_empty() {
            return Err(Failure::new(
                "nothing deleted: the rebuild is unfinished; run `mast cluster verify` first, or pass --force if it needs the space",
            ));
        }
        let mut deleted = Vec::new();
        for directory in directories {
            let name = directory.display().to_string();
            std::fs::remove_dir_all(&directory)
                .map_err(|error| Failure::new(format!("cannot delete {name}: {error}")))?;
            deleted.push(name);
        }
        let text = if deleted.is_empty() {
            "nothing deleted: this core node has set no replicas aside".to_owned()
        } else {
            format!("deleted {}", deleted.join(", "))
        };
        report(access, &json!({ "deleted": deleted }), &text)
    }
}
