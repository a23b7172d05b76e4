//! `mast import mosquitto`. The result never grants more than the original: a listener whose access control cannot be
//! converted refuses every client.

mod access;
mod bridge;
mod conf;
mod database;
mod dynsec;
mod global;
mod go_auth;
mod line;
mod listener;
mod plan;
mod retain_source;
mod store;

use super::report::{Outcome, Place, Report};
use super::source::Source;
use super::staging::{self, CONFIG_FILE, DATA_DIR};
use plan::Plan;
use std::io;
use std::path::Path;

/// Mosquitto has one topic space, so everything goes to one tenant.
const TENANT: &str = "default";

/// The progress of a long-running step.
pub struct Progress {
    pub what: &'static str,
    pub done: u64,
    pub total: u64,
}

/// A converted installation, in memory.
pub struct Import {
    report: Report,
    files: Vec<(String, Vec<u8>)>,
    contents: store::Contents,
}

impl Import {
    /// Converts the configuration `conf` and everything that it refers to, for the absolute directory `out`.
    pub fn read(source: &dyn Source, conf: &Path, out: &Path, progress: &mut dyn FnMut(Progress)) -> Import {
        let mut plan = Plan::new(source, out, Place::file(conf));
        if out.to_str().is_none() {
            plan.report.add(Outcome::Error, &Place::file(out), "--out", "the path is not valid UTF-8");
        }
        let mut conf = conf::read(&mut plan);
        plan.table("node").set_path("data_dir", &out.join(DATA_DIR));
        let database = database::locate(&mut plan, &mut conf);
        let (users, source_check) = access::convert(&mut plan, &mut conf);
        let source_check = global::checks_retain_source(&mut plan, &mut conf.global).then_some(&source_check);
        let bridges = conf.bridges.into_iter().map(|options| bridge::convert(&mut plan, options)).collect();
        let stored = database.map(|file| file.read(&mut plan, progress)).unwrap_or_default();
        let contents = store::Contents::new(&mut plan, stored, users, bridges, source_check);
        global::convert(&mut plan, conf.global, &contents);
        let (report, files) = plan.finish();
        Import { report, files, contents }
    }

    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Creates the directory `out`, completely or not at all.
    pub fn write(&self, out: &Path, progress: &mut dyn FnMut(Progress)) -> io::Result<()> {
        staging::write(out, &self.files, |data_dir| self.contents.write(data_dir, progress))
    }
}
