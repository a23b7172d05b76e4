//! `mast import emqx`. The result never grants more than the original. A grant that cannot be converted is left out, a
//! denial is widened, and a listener whose access control cannot be converted refuses every client.

mod authentication;
mod authorization;
mod bans;
mod condition;
mod connectors;
mod format;
mod global;
mod http;
mod installation;
mod jwt;
mod listeners;
mod pattern;
mod plan;
mod republish;
mod retained;
mod rule;
mod users;

use crate::mosquitto::Progress;
use crate::report::{Outcome, Place, Report};
use crate::source::Source;
use crate::staging::{self, DATA_DIR};
use installation::Installation;
use mast_core::store::port::Write;
use mast_core::tenant::registry::Registry;
use mast_store::loader::Loader;
use plan::Plan;
use std::io;
use std::path::{Path, PathBuf};

/// EMQX 5 has one topic space, so everything goes to one tenant.
const TENANT: &str = "default";

/// The files that the operator named.
#[derive(Default)]
pub struct Inputs {
    /// At most one export, and configuration files.
    pub files: Vec<PathBuf>,
    pub acl: Option<PathBuf>,
    pub users: Vec<PathBuf>,
    /// The directory that replaces EMQX's `etc` in the paths of the configuration.
    pub etc: Option<PathBuf>,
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
            global::convert(&mut plan, &emqx.config);
            bans::convert(&mut plan, &mut emqx.tables);
            retained::convert(&mut plan, &mut emqx.tables);
            let chain = authentication::convert(&mut plan, &mut emqx);
            let has_anonymous = listeners::convert(&mut plan, &emqx.config, &chain);
            connectors::convert(&mut plan, &emqx.config);
            authorization::convert(&mut plan, &mut emqx, has_anonymous);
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
