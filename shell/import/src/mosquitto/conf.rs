//! Sorts the lines of mosquitto.conf and its `include_dir` files into the global scope, listeners, bridges and plugins.

use super::line::{Line, Options};
use super::plan::Plan;
use crate::report::{Outcome, Place};
use std::path::Path;

const LISTENER_OPTIONS: &[&str] = &[
    "accept_protocol_versions",
    "bind_interface",
    "cafile",
    "capath",
    "certfile",
    "ciphers",
    "ciphers_tls1.3",
    "crlfile",
    "dhparamfile",
    "disable_client_cert_date_checks",
    "enable_proxy_protocol",
    "http_dir",
    "keyfile",
    "listener_allow_anonymous",
    "listener_auto_id_prefix",
    "max_connections",
    "max_qos",
    "max_topic_alias",
    "max_topic_alias_broker",
    "mount_point",
    "plugin_use",
    "protocol",
    "proxy_protocol_v2_require_tls",
    "psk_hint",
    "require_certificate",
    "socket_domain",
    "tls_engine",
    "tls_engine_kpass_sha1",
    "tls_keyform",
    "tls_version",
    "use_identity_as_username",
    "use_subject_as_username",
    "use_username_as_clientid",
    "websockets_origin",
];

/// These belong to a listener with `per_listener_settings true`, and are global otherwise.
const SECURITY_OPTIONS: &[&str] = &[
    "acl_file",
    "allow_anonymous",
    "allow_zero_length_clientid",
    "auto_id_prefix",
    "password_file",
    "psk_file",
];

/// Bridge options, besides those that start with `bridge_`, `local_` or `remote_`.
const BRIDGE_OPTIONS: &[&str] = &[
    "address",
    "addresses",
    "cleansession",
    "clientid",
    "idle_timeout",
    "keepalive_interval",
    "notification_topic",
    "notifications",
    "notifications_local_only",
    "password",
    "restart_timeout",
    "round_robin",
    "start_type",
    "threshold",
    "topic",
    "try_private",
    "username",
];

#[derive(Default)]
pub(super) struct Conf {
    pub global: Options,
    /// The security options of all listeners, unless `per_listener` is set.
    pub security: Options,
    pub per_listener: bool,
    /// The first entry holds the options that precede any `listener` line.
    pub listeners: Vec<Listener>,
    /// The options of each bridge, starting with its `connection` line.
    pub bridges: Vec<Options>,
    pub plugins: Vec<Plugin>,
}

#[derive(Default)]
pub(super) struct Listener {
    pub options: Options,
    pub security: Options,
}

pub(super) struct Plugin {
    pub line: Line,
    /// The library's file name.
    pub library: String,
    pub scope: Scope,
    /// The plugin's options, with `auth_opt_` normalized to `plugin_opt_`.
    pub options: Options,
}

#[derive(PartialEq, Eq)]
pub(super) enum Scope {
    Global,
    Listener(usize),
    /// The listeners that name it in `plugin_use`.
    Named(String),
}

/// The sections that further lines of the same file belong to.
#[derive(Default)]
struct Current {
    listener: usize,
    bridge: Option<usize>,
}

pub(super) fn read(plan: &mut Plan<'_>) -> Conf {
    let mut conf = Conf { listeners: vec![Listener::default()], ..Conf::default() };
    let main = plan.main.clone();
    let mut current = Current::default();
    for line in lines_of(plan, &main.file) {
        if line.option == "include_dir" {
            conf.include(plan, &line);
        } else {
            conf.add(plan, &mut current, line);
        }
    }
    conf
}

fn lines_of(plan: &mut Plan<'_>, path: &Path) -> Vec<Line> {
    let place = Place::file(path);
    let text = plan.source.text(path).unwrap_or_else(|error| {
        plan.report.add(Outcome::Error, &place, "cannot be read", error.to_string());
        String::new()
    });
    if text.trim_start().starts_with(['{', '[']) {
        plan.report.add(
            Outcome::Error,
            &place,
            "not a Mosquitto configuration file",
            "it starts like JSON or TOML",
        );
        return Vec::new();
    }
    let mut lines = Line::all(&place, &text);
    lines.retain(|line| plan.checked(line, line.check_visible()).is_some());
    lines
}

impl Conf {
    fn include(&mut self, plan: &mut Plan<'_>, line: &Line) {
        let Some(dir) = plan.checked(line, line.text()) else { return };
        let listed = plan.source.list(dir.as_ref()).map_err(|error| format!("{dir}: {error}"));
        let Some(mut paths) = plan.checked(line, listed) else { return };
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "conf"));
        // Mosquitto sorts A.conf, a.conf, B.conf.
        paths.sort_by_cached_key(|path| {
            path.as_os_str()
                .as_encoded_bytes()
                .iter()
                .map(|byte| (byte.to_ascii_lowercase(), *byte))
                .collect::<Vec<_>>()
        });
        plan.note(line, Outcome::CarriedOver, format!("files named *.conf: {}", paths.len()));
        for path in paths {
            let mut current = Current::default();
            for line in lines_of(plan, &path) {
                self.add(plan, &mut current, line);
            }
        }
    }

    fn add(&mut self, plan: &mut Plan<'_>, current: &mut Current, line: Line) {
        let option = &*line.option;
        let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| option.starts_with(prefix));
        match option {
            _ if option[line.name().len()..].starts_with('=') || line.word() == "=" => {
                plan.note(&line, Outcome::Error, "separate an option from its value with a space, not `=`");
            }
            "include_dir" => plan.note(&line, Outcome::NotNeeded, "Mosquitto ignores it in an included file"),
            "per_listener_settings" => self.set_per_listener(plan, &line),
            "listener" => {
                current.listener = self.listeners.len();
                self.listeners.push_mut(Listener::default()).options.push(line);
            }
            "connection" => {
                current.bridge = Some(self.bridges.len());
                self.bridges.push_mut(Options::default()).push(line);
            }
            "port" | "bind_address" => self.listeners[0].options.push(line),
            "plugin" | "auth_plugin" | "global_plugin" | "plugin_load" => self.add_plugin(current, line),
            _ if has_prefix(&["plugin_opt_", "auth_opt_"]) => match self.plugins.last_mut() {
                Some(plugin) => plugin
                    .options
                    .push(Line { option: option.replacen("auth_opt_", "plugin_opt_", 1), ..line }),
                None => plan.note(&line, Outcome::Error, "must follow a plugin"),
            },
            _ if LISTENER_OPTIONS.contains(&option) => self.listeners[current.listener].options.push(line),
            _ if SECURITY_OPTIONS.contains(&option) && self.per_listener => {
                self.listeners[current.listener].security.push(line);
            }
            _ if SECURITY_OPTIONS.contains(&option) => self.security.push(line),
            _ if BRIDGE_OPTIONS.contains(&option) || has_prefix(&["bridge_", "local_", "remote_"]) => {
                match current.bridge {
                    Some(bridge) => self.bridges[bridge].push(line),
                    None => {
                        plan.note(&line, Outcome::Error, "must follow a `connection` line in the same file")
                    }
                }
            }
            _ => self.global.push(line),
        }
    }

    fn set_per_listener(&mut self, plan: &mut Plan<'_>, line: &Line) {
        let Some(per_listener) = plan.checked(line, line.flag()) else { return };
        let secured = |options: &Options| !options.lines().is_empty();
        let late =
            secured(&self.security) || self.listeners.iter().any(|listener| secured(&listener.security));
        if late && per_listener != self.per_listener {
            return plan.note(line, Outcome::Error, "must precede all security options");
        }
        self.per_listener = per_listener;
        plan.note(line, Outcome::CarriedOver, "");
    }

    fn add_plugin(&mut self, current: &Current, line: Line) {
        let scope = match &*line.option {
            "plugin_load" => Scope::Named(line.word().into()),
            "plugin" | "auth_plugin" if self.per_listener => Scope::Listener(current.listener),
            _ => Scope::Global,
        };
        let library = line.value.rsplit(['/', '\\', ' ', '\t']).next().unwrap_or_default().into();
        self.plugins.push(Plugin { line, library, scope, options: Options::default() });
    }
}

impl Plugin {
    /// Whether it is Mosquitto's own plugin of this name.
    pub fn is(&self, name: &str) -> bool {
        self.library.strip_prefix("mosquitto_").and_then(|rest| rest.split('.').next()) == Some(name)
    }
}
