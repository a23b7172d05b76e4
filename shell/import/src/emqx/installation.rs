//! Loads the export and the configuration files.

use super::format::node::Node;
use super::format::term::Term;
use super::format::{archive, mnesia};
use super::layers::{self, Layers};
use super::plan::Plan;
use super::version::Version;
use crate::report::{Outcome, Place};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(super) const UNKNOWN_RECORD: &str = "a record does not have the form of EMQX 5";
/// The users and ACL rules of EMQX 6's namespaces, which take the place of the global ones.
const NAMESPACE_TABLES: [&str; 2] = ["emqx_authn_mnesia_ns", "emqx_acl_ns"];

pub(super) struct Installation {
    pub config: Node,
    /// The part of the configuration that was made through the dashboard or the API.
    pub dashboard: Option<Node>,
    pub tables: Tables,
    /// If it is unknown, the strictest behaviour of any version applies.
    pub version: Option<Version>,
    /// Whether EMQX runs with its security profile `hardened`.
    pub is_hardened: bool,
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

    /// Unpacks the export. Returns whether that succeeded.
    fn load(&mut self, plan: &mut Plan<'_>, path: &Path, bytes: &[u8]) -> bool {
        let files = match self.export.replace(path.to_owned()) {
            Some(_) => Err("only one export can be imported".to_owned()),
            None => archive::unpack(bytes),
        };
        let Some(files) = plan.checked(&Place::file(path), "export", files) else { return false };
        self.files = files;
        for table in NAMESPACE_TABLES {
            if self.has_records(table) {
                plan.close_listeners(&self.place(table), "table", "namespaces are not converted to tenants");
            }
        }
        true
    }

    /// The export's version, or else the one that the operator named.
    fn take_version(&mut self, plan: &mut Plan<'_>) -> Option<Version> {
        let place = self.place_of_file("META.hocon");
        let meta = layers::parse(plan, &place, &self.files.remove("META.hocon")?)?;
        match (meta.text("version").unwrap_or_default().parse::<Version>(), plan.inputs.version) {
            (Ok(own), Some(named)) if !own.is_same_release(named) => {
                plan.checked(&place, "version", Err("it differs from --emqx-version; leave that out"))
            }
            (Ok(version), _) | (Err(_), Some(version)) => Some(version),
            (Err(reason), None) => {
                plan.close_listeners(&place, "version", reason);
                None
            }
        }
    }

    fn take_config(&mut self, plan: &mut Plan<'_>) -> Option<Node> {
        let place = self.place_of_file("cluster.hocon");
        let Some(bytes) = self.files.remove("cluster.hocon") else {
            plan.close_listeners(
                &place,
                "configuration",
                "the export lacks it; export the whole installation",
            );
            return None;
        };
        layers::parse(plan, &place, &bytes)
    }
}

impl Installation {
    pub fn read(plan: &mut Plan<'_>) -> Installation {
        let inputs = plan.inputs;
        let mut tables = Tables::default();
        let mut version = inputs.version;
        let mut layers = Layers::default();
        layers.add_unnamed_files(plan);
        for path in &inputs.files {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_export = [".gz", ".tgz", ".tar"].iter().any(|end| name.ends_with(end));
            let bytes = if is_export { plan.source.read_archive(path) } else { plan.source.read_small(path) };
            let Some(bytes) = plan.checked(&Place::file(path), "cannot be read", bytes) else { continue };
            if !is_export && !archive::is_archive(&bytes) {
                layers.add_file(plan, path, &bytes);
            } else if tables.load(plan, path, &bytes) {
                version = tables.take_version(plan);
                if let Some(config) = tables.take_config(plan) {
                    layers.add_export(config);
                }
            }
        }
        layers.add_boot_file(plan, version);
        let hardened = layers.take_hardened_profile();
        if let Some(place) = &hardened {
            plan.close_listeners(place, "EMQX_SECURITY_PROFILE", "only the profile `legacy` is converted");
        }
        let has_main_file = layers.has_main_file();
        let dashboard = layers.dashboard_settings();
        let config = layers.merge(plan, version);
        Installation { config, dashboard, tables, version, is_hardened: hardened.is_some(), has_main_file }
    }

    /// Reports everything that no conversion has used.
    pub fn report_rest(&self, plan: &mut Plan<'_>) {
        let unseen = if self.has_main_file { "EMQX_ variables" } else { "emqx.conf and EMQX_ variables" };
        let note = "read only from the given files; pass all that change access control";
        plan.report.add(Outcome::Changed, self.config.place(), unseen, note);
        if self.version.is_none() {
            let note =
                "unknown, so topics that start with $ get the strictest reading; name it with --emqx-version";
            plan.report.add(Outcome::Changed, self.config.place(), "version", note);
        }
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
