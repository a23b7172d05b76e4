//! Reads the configuration files and variables, and combines them in EMQX's order of precedence.

use super::Preference;
use super::format::node::Node;
use super::format::variables::{self, Variable};
use super::format::{MAX_TEXT_BYTES, SyntaxError, TOO_LONG, hocon};
use super::includes::Includes;
use super::plan::Plan;
use super::version::Version;
use crate::report::{Outcome, Place};
use mast_base::user_file;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(super) const EMPTY_FILE: &str =
    "the file is empty, so it restricts nothing; check that it was copied completely";
/// The files that EMQX loads from its `etc` directory.
const ETC_FILES: [&str; 2] = ["base.hocon", "emqx.conf"];
/// The variables that EMQX's start script loads from that directory since 6.3.0. They override the environment.
const BOOT_FILE: &str = "emqx.env";
/// Variables for EMQX's start script, which are not settings.
const SCRIPT_VARIABLES: [&str; 8] = [
    "EMQX_ETC_DIR",
    "EMQX_HOME",
    "EMQX_HOST",
    "EMQX_LOG_DIR",
    "EMQX_NAME",
    "EMQX_NODE_COOKIE",
    "EMQX_NODE_NAME",
    "EMQX_VERSION",
];

/// A later layer overrides an earlier one. Variables come between `Main` and `ClusterOverride`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    Base,
    Cluster,
    Export,
    Main,
    /// EMQX 5.0 stored the dashboard's changes in these two files, and later versions still load them.
    ClusterOverride,
    LocalOverride,
}

#[derive(Default)]
pub(super) struct Layers {
    files: Vec<(Layer, Node)>,
    /// By name, which is the order in which EMQX applies them.
    variables: BTreeMap<String, Variable>,
    includes: Includes,
    /// Set if it exists and the operator did not name it.
    boot_file: Option<PathBuf>,
}

impl Layers {
    /// Adds the files in EMQX's `etc` directory that the operator did not name. Without `--etc`, a named file locates it.
    pub fn add_unnamed_files(&mut self, plan: &mut Plan<'_>) {
        let inputs = plan.inputs;
        let named = |name: &str| inputs.files.iter().find(|path| path.ends_with(name));
        let beside = named("emqx.conf").or(named("base.hocon")).and_then(|path| path.parent());
        let Some(etc) = inputs.etc.as_deref().or(beside) else { return };
        let etc = if etc.as_os_str().is_empty() { Path::new(".") } else { etc };
        let listing = plan.source.list(etc);
        let Some(paths) = plan.checked(&Place::file(etc), "cannot be read", listing) else { return };
        let unnamed = |name: &str| paths.iter().find(|path| path.ends_with(name) && named(name).is_none());
        for path in ETC_FILES.into_iter().filter_map(unnamed) {
            self.add_found_file(plan, path);
        }
        self.boot_file = unnamed(BOOT_FILE).cloned();
    }

    /// Must follow all other files of variables, which it overrides.
    pub fn add_boot_file(&mut self, plan: &mut Plan<'_>, version: Option<Version>) {
        if let Some(path) = self.boot_file.take()
            && version.is_none_or(|version| !version.is_before([6, 3, 0]))
        {
            self.add_found_file(plan, &path);
        }
    }

    fn add_found_file(&mut self, plan: &mut Plan<'_>, path: &Path) {
        let place = Place::file(path);
        let bytes = plan.source.read_small(path);
        let Some(bytes) = plan.checked(&place, "cannot be read", bytes) else { return };
        plan.report.add(Outcome::CarriedOver, &place, "configuration", "found in EMQX's etc directory");
        self.add_file(plan, path, &bytes);
    }

    pub fn add_export(&mut self, config: Node) {
        self.files.push((Layer::Export, config));
    }

    pub fn add_file(&mut self, plan: &mut Plan<'_>, path: &Path, bytes: &[u8]) {
        let place = Place::file(path);
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(text) = decode(plan, &place, bytes) else { return };
        if text.trim().is_empty() {
            plan.report.add(Outcome::Decision, &place, "configuration", EMPTY_FILE);
        }
        if name == BOOT_FILE || variables::is_variable_file(&text) {
            let found = checked_syntax(plan, &place, "variables", variables::parse(&text, &place));
            for variable in found.unwrap_or_default() {
                self.variables.insert(variable.name.clone(), variable);
            }
            return;
        }
        if is_for_emqx_4(&text) {
            let note = "it is for EMQX 4; convert it to EMQX 5 first";
            return plan.report.add(Outcome::Error, &place, "configuration", note);
        }
        let Some(node) = self.includes.parse(plan, path, &text) else {
            if [".csv", ".json"].iter().any(|end| name.to_ascii_lowercase().ends_with(end)) {
                let note = "if this file lists users, pass it with --users, beside emqx.conf or an export";
                plan.report.add(Outcome::Error, &place, "file", note);
            }
            return;
        };
        if let Some(place) = node.find_text(variables::is_variable) {
            let note = "EMQX_ variables are not read here; put them into a file of their own, as NAME=VALUE";
            plan.report.add(Outcome::Error, place, "configuration", note);
        }
        let layer = match &*name {
            "base.hocon" => Layer::Base,
            "cluster.hocon" => Layer::Cluster,
            "cluster-override.conf" => Layer::ClusterOverride,
            "local-override.conf" => Layer::LocalOverride,
            _ => Layer::Main,
        };
        self.files.push((layer, node));
    }

    pub fn has_main_file(&self) -> bool {
        self.has(Layer::Main)
    }

    fn has(&self, wanted: Layer) -> bool {
        self.files.iter().any(|(layer, _)| *layer == wanted)
    }

    /// A copy of the settings that were made through the dashboard or the API.
    pub fn dashboard_settings(&self) -> Option<Node> {
        let stored = self.files.iter().filter(|(layer, _)| matches!(layer, Layer::Cluster | Layer::Export));
        stored.max_by_key(|(layer, _)| *layer).map(|(_, node)| node.clone())
    }

    /// Removes the variable that selects EMQX's security profile. Returns its place if that is not the default one.
    pub fn take_hardened_profile(&mut self) -> Option<Place> {
        let value = self.variables.remove("EMQX_SECURITY_PROFILE")?.value;
        if matches!(value.scalar(), Some("" | "legacy")) { None } else { Some(value.place().clone()) }
    }

    pub fn merge(mut self, plan: &mut Plan<'_>, version: Option<Version>) -> Node {
        let reads_base = version.is_none_or(Version::reads_base_file) && !self.has(Layer::ClusterOverride);
        let preferred =
            if plan.inputs.prefer == Some(Preference::Export) { self.dashboard_settings() } else { None };
        self.files.sort_by_key(|(layer, _)| *layer);
        let overrides = self.files.split_off(self.files.partition_point(|(layer, _)| *layer <= Layer::Main));
        let mut config = Node::empty(Place::file(&plan.inputs.files.first().cloned().unwrap_or_default()));
        for (layer, node) in self.files {
            if layer == Layer::Base && !reads_base {
                leave_out_base(plan, &node);
            } else {
                merge_file(plan, &mut config, node);
            }
        }
        for variable in self.variables.into_values() {
            apply(plan, &mut config, variable);
        }
        for (_, node) in overrides {
            merge_file(plan, &mut config, node);
        }
        if let Some(node) = preferred {
            config.merge(node);
        }
        config
    }
}

fn sets_chain(layer: &Node) -> bool {
    layer.keys().any(|key| key == "authentication")
}

fn merge_file(plan: &mut Plan<'_>, config: &mut Node, file: Node) {
    if sets_chain(config) && sets_chain(&file) {
        let note = "overrides that of an earlier file; built-in users can log in only if both name the same hash settings";
        let place = file.peek("authentication").unwrap_or(&file).place();
        plan.report.add(Outcome::Changed, place, "authentication", note);
    }
    config.merge(file);
}

fn leave_out_base(plan: &mut Plan<'_>, file: &Node) {
    let reason =
        "EMQX does not load it before 5.8.4, or beside cluster-override.conf; move its settings to emqx.conf";
    if sets_chain(file) {
        plan.close_listeners(file.place(), "base.hocon", reason);
    } else if file.keys().next().is_some() {
        plan.leave_out(file, "base.hocon", reason);
    }
}

fn apply(plan: &mut Plan<'_>, config: &mut Node, variable: Variable) {
    let Variable { name, path, value } = variable;
    let place = value.place().clone();
    let subject = format!("{name:.100}");
    if SCRIPT_VARIABLES.contains(&name.as_str()) {
        plan.report.add(Outcome::NotNeeded, &place, &subject, "it configures EMQX's own operation");
        return;
    }
    // EMQX ignores a variable that its schema lacks. These two forms could turn off a check that it kept.
    let keys = Vec::from_iter(path.iter().map(String::as_str));
    let result = match keys[..] {
        ["authentication", number, ..] if number.parse::<usize>().is_err() => {
            Err("EMQX ignores it; number the authenticator, as in EMQX_AUTHENTICATION__1__BACKEND")
        }
        ["authentication" | "authorization", .., "enabled"] => Err("EMQX ignores it; the key is ENABLE"),
        _ => config.set(&path, value),
    };
    plan.checked(&place, &subject, result);
}

pub(super) fn parse(plan: &mut Plan<'_>, place: &Place, bytes: &[u8]) -> Option<Node> {
    let text = decode(plan, place, bytes)?;
    checked_syntax(plan, place, "configuration", hocon::parse(&text, place, None))
}

pub(super) fn decode(plan: &mut Plan<'_>, place: &Place, bytes: &[u8]) -> Option<String> {
    if bytes.len() > MAX_TEXT_BYTES {
        return plan.checked(place, "configuration", Err(TOO_LONG));
    }
    plan.checked(place, "configuration", user_file::decode(bytes))
}

/// An upgraded file often keeps old keys, for which EMQX 5 only warns.
fn is_for_emqx_4(text: &str) -> bool {
    let has_any = |keys: &[&str]| text.lines().any(|line| keys.iter().any(|key| line.starts_with(key)));
    !has_any(&["listeners", "authentication", "authorization"])
        && has_any(&["listener.tcp.", "allow_anonymous"])
}

pub(super) fn checked_syntax<T>(
    plan: &mut Plan<'_>,
    file: &Place,
    subject: &str,
    result: Result<T, SyntaxError>,
) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(SyntaxError { line, problem }) => plan.checked(&file.at(line), subject, Err(problem)),
    }
}
