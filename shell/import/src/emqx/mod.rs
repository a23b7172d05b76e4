//! `mast import emqx`. The result never grants more than the original. A grant that cannot be converted is left out, a
//! denial is widened, and a listener whose access control cannot be converted refuses every client.

mod authentication;
mod authorization;
mod bans;
mod condition;
mod conflicts;
mod connectors;
mod database;
mod differences;
mod format;
mod global;
mod http;
mod includes;
mod installation;
mod jwt;
mod layers;
mod listeners;
mod pattern;
mod plan;
mod query;
mod republish;
mod retained;
mod rule;
mod template;
mod users;
mod version;
mod zone;

use crate::mosquitto::Progress;
use crate::report::{Outcome, Place, Report};
use crate::source::Source;
use crate::staging::{self, DATA_DIR};
use conflicts::Conflicts;
use installation::Installation;
use mast_core::store::port::Write;
use mast_core::tenant::registry::Registry;
use mast_store::loader::Loader;
use plan::Plan;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

pub use version::Version;

/// EMQX 5 has one topic space, so everything goes to one tenant.
const TENANT: &str = "default";

/// The files that the operator named.
#[derive(Default)]
pub struct Inputs {
    /// At most one export, configuration files, and files of variables.
    pub files: Vec<PathBuf>,
    pub acl: Option<PathBuf>,
    pub users: Vec<PathBuf>,
    /// The directory that replaces EMQX's `etc` in the paths of the configuration.
    pub etc: Option<PathBuf>,
    /// EMQX's version, if no export names it.
    pub version: Option<Version>,
    pub prefer: Option<Preference>,
}

/// The settings that apply if the export and the files disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preference {
    /// As in EMQX after a change in the dashboard.
    Export,
    /// As in EMQX after a restart.
    Files,
}

impl FromStr for Preference {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Preference, &'static str> {
        match text {
            "export" => Ok(Preference::Export),
            "files" => Ok(Preference::Files),
            _ => Err("expected export or files"),
        }
    }
}

/// A converted installation, in memory.
pub struct Import {
    report: Report,
    files: Vec<(String, Vec<u8>)>,
    writes: Vec<Write>,
}

impl Import {
    /// Converts the inputs, for the absolute directory `out`.
    pub fn read(source: &dyn Source, inputs: &Inputs, out: &Path) -> Import {
        let mut plan = Plan::new(source, inputs, out);
        if out.to_str().is_none() {
            plan.report.add(Outcome::Error, &Place::file(out), "--out", "the path is not valid UTF-8");
        }
        let mut emqx = Installation::read(&mut plan);
        if plan.report.errors() == 0 {
            plan.document.table("node", emqx.config.place()).set_path("data_dir", &out.join(DATA_DIR));
            let conflicts = match (&emqx.dashboard, inputs.prefer) {
                (Some(dashboard), None) => conflicts::find(&mut plan, dashboard, &emqx.config),
                _ => Conflicts::default(),
            };
            global::convert(&mut plan, &emqx.config);
            differences::report(&mut plan, &emqx.config, emqx.version);
            bans::convert(&mut plan, &mut emqx.tables);
            retained::convert(&mut plan, &mut emqx.tables);
            let mut database = None;
            let chain = authentication::convert(&mut plan, &mut emqx, &mut database);
            let has_anonymous = listeners::convert(&mut plan, &emqx.config, &chain);
            connectors::convert(&mut plan, &emqx.config, has_anonymous);
            authorization::convert(
                &mut plan,
                &mut emqx,
                has_anonymous,
                conflicts,
                database.as_ref().filter(|_| !has_anonymous),
            );
            emqx.report_rest(&mut plan);
        }
        plan.finish()
    }

    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Creates the directory `out`, completely or not at all.
    pub fn write(&self, out: &Path, progress: &mut dyn FnMut(Progress)) -> io::Result<()> {
        staging::write(out, &self.files, |data_dir| {
            let registry = Registry::new(&[TENANT]).map_err(|_| io::Error::other("invalid tenant name"))?;
            let mut loader = Loader::create(&data_dir.join("store"), registry)?;
            for (done, write) in (1..).zip(&self.writes) {
                progress(Progress { what: "writing the store", done, total: self.writes.len() as u64 });
                loader.add(vec![write.clone()])?;
            }
            loader.finish()
        })
    }
}
