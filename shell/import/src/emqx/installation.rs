//! Loads the export and the configuration files.

use super::format::node::Node;
use super::format::term::Term;
use super::format::{MAX_TEXT_BYTES, SyntaxError, TOO_LONG, archive, hocon, mnesia};
use super::plan::Plan;
use crate::report::{Outcome, Place};
use mast_base::user_file;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(super) const EMPTY_FILE: &str =
    "the file is empty, so it restricts nothing; check that it was copied completely";
pub(super) const UNKNOWN_RECORD: &str = "a record does not have the form of EMQX 5";

/// A later layer overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    Base,
    Cluster,
    Main,
}

pub(super) struct Installation {
    pub config: Node,
    pub tables: Tables,
    /// Without `emqx.conf`, a setting that is absent need not have its default.
    pub has_main_file: bool,
}

/// The files of the export that have not been converted yet.
#[derive(Default)]
pub(super) struct Tables {
    export: Option<PathBuf>,
    files: BTreeMap<String, Vec<u8>>,
}

impl Tables {
    pub fn place(&self, table: &str) -> Place {
        self.place_of_file(&format!("mnesia/{table}"))
    }

    pub fn export(&self) -> Option<&Path> {
        self.export.as_deref()
    }

    pub fn has_records(&self, table: &str) -> bool {
        let file = self.files.get(&format!("mnesia/{table}"));
        file.is_some_and(|bytes| mnesia::rows(table, bytes).is_ok_and(|rows| !rows.is_empty()))
    }

    fn place_of_file(&self, name: &str) -> Place {
        Place::file(&self.export.clone().unwrap_or_default().join(name))
    }

    /// Passes the fields of each record to `convert`, until the first error. Returns whether the table exists.
    pub fn read(
        &mut self,
        plan: &mut Plan<'_>,
        table: &str,
        mut convert: impl FnMut(&mut Plan<'_>, &[Term<'_>]) -> Result<(), &'static str>,
    ) -> bool {
        let Some(bytes) = self.files.remove(&format!("mnesia/{table}")) else { return false };
        let result = mnesia::rows(table, &bytes)
            .and_then(|rows| rows.iter().try_for_each(|row| convert(plan, &row.fields()?)));
        plan.checked(&self.place(table), "table", result);
        true
    }

    /// Unpacks the export, and returns its configuration.
    fn load(&mut self, plan: &mut Plan<'_>, path: &Path, bytes: &[u8]) -> Option<Node> {
        let files = match self.export.replace(path.to_owned()) {
            Some(_) => Err("only one export can be imported".to_owned()),
            None => archive::unpack(bytes),
        };
        self.files = plan.checked(&Place::file(path), "export", files)?;
        let place = self.place_of_file("META.hocon");
        let meta = parse(plan, &place, &self.files.remove("META.hocon")?)?;
        if !meta.text("version").is_some_and(|version| version.starts_with("5.")) {
            plan.close_listeners(&place, "version", "only the access control of EMQX 5 is known");
        }
        parse(plan, &self.place_of_file("cluster.hocon"), &self.files.remove("cluster.hocon")?)
    }
}

impl Installation {
    pub fn read(plan: &mut Plan<'_>) -> Installation {
        let mut tables = Tables::default();
        let mut layers = Vec::new();
        for path in &plan.inputs.files {
            let place = Place::file(path);
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_export = [".gz", ".tgz", ".tar"].iter().any(|end| name.ends_with(end));
            let bytes = if is_export { plan.source.read_archive(path) } else { plan.source.read_small(path) };
            let Some(bytes) = plan.checked(&place, "cannot be read", bytes) else { continue };
            if is_export || archive::is_archive(&bytes) {
                layers.push((Layer::Cluster, tables.load(plan, path, &bytes)));
                continue;
            }
            if bytes.trim_ascii().is_empty() {
                plan.report.add(Outcome::Decision, &place, "configuration", EMPTY_FILE);
            }
            let layer = match &*name {
                "base.hocon" => Layer::Base,
                "cluster.hocon" => Layer::Cluster,
                _ => Layer::Main,
            };
            let node = parse(plan, &place, &bytes);
            if node.is_none() && [".csv", ".json"].iter().any(|end| name.to_ascii_lowercase().ends_with(end))
            {
                let note = "if this file lists users, pass it with --users, beside emqx.conf or an export";
                plan.report.add(Outcome::Error, &place, "file", note);
            }
            layers.push((layer, node));
        }
        layers.sort_by_key(|(layer, _)| *layer);
        let has_main_file = layers.iter().any(|(layer, _)| *layer == Layer::Main);
        let mut config = Node::empty(Place::file(&plan.inputs.files.first().cloned().unwrap_or_default()));
        for node in layers.into_iter().filter_map(|(_, node)| node) {
            let sets_chain = |layer: &Node| layer.keys().any(|key| key == "authentication");
            if sets_chain(&config) && sets_chain(&node) {
                let note = "overrides that of an earlier file; passwords work only if both name the same hash settings";
                plan.report.add(Outcome::Changed, node.place(), "authentication", note);
            }
            config.merge(node);
        }
        Installation { config, tables, has_main_file }
    }

    /// Reports everything that no conversion has used.
    pub fn report_rest(&self, plan: &mut Plan<'_>) {
        let unseen = if self.has_main_file { "EMQX_ variables" } else { "emqx.conf and EMQX_ variables" };
        let note = "not read; if they change access control, pass their settings in a further file";
        plan.report.add(Outcome::Changed, self.config.place(), unseen, note);
        plan.report.add(Outcome::Changed, self.config.place(), "sessions", "EMQX does not export them");
        if self.tables.export.is_none() {
            let subject = "bans and retained messages";
            plan.report.add(Outcome::Changed, self.config.place(), subject, "they are only in an export");
        }
        self.config.report_rest("", false, &mut plan.report);
        for (name, bytes) in &self.tables.files {
            let place = self.tables.place_of_file(name);
            let Some(table) = name.strip_prefix("mnesia/").filter(|table| !table.contains(['.', '~'])) else {
                plan.report.add(Outcome::Changed, &place, "file", "not imported");
                continue;
            };
            let count =
                plan.checked(&place, "table", mnesia::rows(table, bytes)).map_or(0, |rows| rows.len());
            let (outcome, what) = match table {
                "emqx_admin" => (Outcome::Changed, "dashboard accounts"),
                "emqx_app" => (Outcome::Changed, "API keys"),
                "emqx_psk" => (Outcome::Decision, "pre-shared TLS keys"),
                _ => (Outcome::Decision, "records that no converted setting uses"),
            };
            if count > 0 {
                plan.report.add(outcome, &place, "not imported", format!("{what}: {count}"));
            }
        }
    }
}

fn parse(plan: &mut Plan<'_>, place: &Place, bytes: &[u8]) -> Option<Node> {
    if bytes.len() > MAX_TEXT_BYTES {
        return plan.checked(place, "configuration", Err(TOO_LONG));
    }
    let text = plan.checked(place, "configuration", user_file::decode(bytes))?;
    if text.lines().any(|line| line.starts_with("listener.tcp.") || line.starts_with("allow_anonymous")) {
        return plan.checked(place, "configuration", Err("it is for EMQX 4; convert it to EMQX 5 first"));
    }
    match hocon::parse(&text, place) {
        Ok(node) => Some(node),
        Err(SyntaxError { line, problem }) => plan.checked(&place.at(line), "configuration", Err(problem)),
    }
}
