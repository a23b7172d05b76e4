//! Converts each listener's authentication and authorization, from Mosquitto's security options and plugins. A listener
//! whose access control cannot be converted is locked: it refuses every client.

use super::conf::{Conf, Plugin, Scope};
use super::dynsec::{self, Publishers};
use super::go_auth::GoAuth;
use super::line::{Line, Options};
use super::listener::{self, Converted};
use super::plan::Plan;
use super::retain_source::{Authorizer, SourceCheck};
use crate::document::Document;
use crate::report::{Outcome, Place};
use mast_base::model::records::UserObject;
use mast_core::authz::{Acl, Subject};
use mast_net::auth::acl_file;
use mast_net::auth::hash::HashProblem;
use mast_net::auth::password_file::{self, LineProblem, Mistake};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;

const OTHER_OPTIONS: &[(&[&str], Outcome, &str)] = &[
    (&["auto_id_prefix"], Outcome::Changed, "assigned client IDs have mast's own format"),
    (&["psk_file"], Outcome::Decision, "mast has no TLS-PSK; use certificates or passwords"),
];

#[derive(Default)]
pub(super) struct Users {
    /// The users to create in the store.
    pub stored: Vec<UserObject>,
    /// The names of all users, in the store and in password files.
    pub names: BTreeSet<String>,
}

/// An access control mechanism: a file or plugin that decides who may connect or what a client may do.
#[derive(Clone)]
enum Control {
    Passwords(PathBuf),
    Acl {
        path: PathBuf,
        names_users: bool,
        list: Rc<Acl>,
    },
    DynamicSecurity(Rc<Publishers>),
    /// The node's `[postgres_auth]`.
    Database,
    /// mast has no equivalent. Holds advice for the operator.
    Unsupported(&'static str),
}

#[derive(Clone, Default)]
struct Security {
    allow_anonymous: Option<bool>,
    controls: Vec<(Line, Control)>,
}

/// The imported dynamic security plugin. Its rules become tenant rules.
struct Dynamic {
    line: Line,
    /// It may not apply to every listener, so its rules require [`DYNAMIC_ACCESS`].
    is_partial: bool,
}

/// The attributes of the clients of a listener with dynamic security, and of one without any rules.
const DYNAMIC_ACCESS: &str = "access=dynamic-security";
const OPEN_ACCESS: &str = "access=open";

/// The files that a listener uses in the new configuration.
#[derive(Clone, Default, PartialEq, Eq)]
struct Files {
    passwords: Option<PathBuf>,
    acl: Option<PathBuf>,
}

pub(super) fn convert(plan: &mut Plan<'_>, conf: &mut Conf) -> (Users, SourceCheck) {
    let mut users = Users::default();
    let mut source_check = SourceCheck {
        listeners: Vec::new(),
        per_listener: conf.per_listener,
        checks_bridges: conf.global.get("check_retain_source").is_some(),
    };
    let mut global = security(plan, std::mem::take(&mut conf.security), &mut users);
    if let Some(line) = conf.global.take(plan, &["clientid_prefixes"]) {
        global
            .controls
            .push((line, Control::Unsupported("bind users to client ID patterns with `mast user`")));
    }
    let first = &conf.listeners[0];
    let has_default = listener::opens_default(&first.options, &first.security)
        || conf.plugins.iter().any(|plugin| plugin.scope == Scope::Listener(0));
    let local_only = !has_default && conf.listeners.len() == 1;
    let (mut dynamic, has_several) = (None, conf.listeners.len() > if has_default { 1 } else { 2 });
    let mut database = None;
    let has_one_plugin = conf.plugins.len() == 1;
    let mut plugins = Vec::new();
    for mut plugin in std::mem::take(&mut conf.plugins) {
        let control = match GoAuth::recognize(&plugin.options).filter(|_| has_one_plugin) {
            Some(go_auth) => Some(database_control(plan, &plugin, &go_auth, &mut database)),
            None => control_of(plan, &mut plugin, &mut users, (&mut dynamic, has_several)),
        };
        plugins.push((control, plugin));
    }
    let mut is_database_used = false;

    let mut listeners = Vec::new();
    for (index, mut scope) in std::mem::take(&mut conf.listeners).into_iter().enumerate() {
        if index == 0 && !has_default && !local_only {
            for line in scope.options.lines().iter().chain(scope.security.lines()) {
                plan.note(
                    line,
                    Outcome::NotNeeded,
                    "has no effect before the first `listener` line of its file",
                );
            }
            continue;
        }
        let mut own = security(plan, scope.security, &mut users);
        own.controls.extend(global.controls.iter().cloned());
        if let Some((line, allow)) = scope.options.flag(plan, &["listener_allow_anonymous"]) {
            plan.note(&line, Outcome::CarriedOver, "");
            own.allow_anonymous = Some(allow);
        }
        let mut scopes = vec![Scope::Global, Scope::Listener(index)];
        for line in scope.options.take_all(&["plugin_use"]) {
            let named = scopes.push_mut(Scope::Named(line.word().into()));
            match plugins.iter().any(|(_, plugin)| plugin.scope == *named) {
                true => plan.note(&line, Outcome::CarriedOver, ""),
                false => plan.note(&line, Outcome::Error, "no plugin_load has this name"),
            }
        }
        let used = plugins.iter().filter(|(_, plugin)| scopes.contains(&plugin.scope));
        own.controls
            .extend(used.filter_map(|(control, plugin)| Some((plugin.line.clone(), control.clone()?))));
        let Some(mut listener) = listener::convert(plan, scope.options, local_only) else { continue };
        let files = files_of(plan, &mut listener, &own.controls, dynamic.as_ref());
        source_check.listeners.push((listener.port, authorizers(&own.controls)));
        let uses_database = database.is_some() && scope_database(plan, &mut listener, &files, &own.controls);
        is_database_used |= uses_database;
        // The plugin refuses a client without a user name.
        let anonymous =
            own.allow_anonymous.or(global.allow_anonymous).unwrap_or(local_only) && !uses_database;
        listeners.push((listener, files, anonymous));
    }
    write(plan, &listeners);
    if is_database_used && let Some(section) = database {
        plan.document.append(section);
    }
    (users, source_check)
}

/// Converts mosquitto-go-auth, and puts its section into `database`.
fn database_control(
    plan: &mut Plan<'_>,
    plugin: &Plugin,
    go_auth: &GoAuth,
    database: &mut Option<Document>,
) -> Control {
    match go_auth.convert(plan, &plugin.line) {
        Ok(section) => {
            go_auth.report(plan, &plugin.line);
            *database = Some(section);
            Control::Database
        }
        Err(advice) => unsupported(plan, plugin, advice),
    }
}

fn unsupported(plan: &mut Plan<'_>, plugin: &Plugin, advice: &'static str) -> Control {
    for line in plugin.options.lines() {
        plan.note(line, Outcome::NotNeeded, format!("belongs to the plugin at {}", plugin.line.place));
    }
    Control::Unsupported(advice)
}

/// Makes the database apply to a listener only if it has used the plugin. Returns whether it applies.
fn scope_database(
    plan: &mut Plan<'_>,
    listener: &mut Converted,
    files: &Files,
    controls: &[(Line, Control)],
) -> bool {
    match controls.iter().find(|(_, control)| matches!(control, Control::Database)) {
        Some((line, _)) if *files != Files::default() || listener.certificate_users => {
            listener.lock(
                plan,
                line,
                "cannot be combined with a password file, an ACL file or certificate users",
            );
        }
        Some(_) => return !listener.locked,
        // A listener's own password file excludes the database.
        None if files.passwords.is_some() || listener.certificate_users || listener.locked => {}
        None => _ = plan.table(&listener.table).set("authenticators", ["none"]),
    }
    false
}

/// The controls that decide who may publish.
fn authorizers(controls: &[(Line, Control)]) -> Vec<Authorizer> {
    controls
        .iter()
        .filter_map(|(line, control)| match control {
            Control::Passwords(_) => None,
            Control::Acl { list, .. } => Some(Authorizer::Acl(Rc::clone(list))),
            Control::DynamicSecurity(publishers) => Some(Authorizer::DynamicSecurity(Rc::clone(publishers))),
            Control::Unsupported(_) if line.option == "clientid_prefixes" => None,
            Control::Database | Control::Unsupported(_) => Some(Authorizer::Unknown),
        })
        .collect()
}

/// Writes the listeners' access settings. Each entry has a listener, its files and whether it allows anonymous clients.
fn write(plan: &mut Plan<'_>, listeners: &[(Converted, Files, bool)]) {
    let Some(max_qos) = listeners.iter().map(|(listener, ..)| listener.max_qos).min() else {
        return plan.report.add(Outcome::Error, &plan.main.clone(), "listener", "no listener serves MQTT");
    };
    if max_qos < 2 {
        plan.table("mqtt").set("max_qos", max_qos);
    }
    let mut open = listeners.iter().filter(|(listener, ..)| !listener.locked).map(|(_, files, _)| files);
    let shared = open.next().filter(|first| open.all(|files| files == *first));
    for (listener, files, anonymous) in listeners {
        plan.table(&listener.table).set("allow_anonymous", *anonymous && !listener.locked);
        if listener.locked {
            let nobody = plan.add_file(
                "nobody",
                "passwd",
                "# A listener with this password file refuses every client.\n".into(),
            );
            plan.table(&listener.table)
                .set_path("password_file", &nobody)
                .set("authenticators", ["password"]);
        } else if listener.certificate_users {
            plan.table(&listener.table).set("authenticators", ["certificate"]).set("allow_anonymous", false);
        }
        // If all listeners use the same files, put them in `[auth]`: users added later in the console apply only to
        // listeners without their own file.
        let table = if shared == Some(files) && !listener.locked { "auth" } else { &listener.table };
        let passwords = files.passwords.as_ref().filter(|_| !listener.locked);
        for (key, path) in [("password_file", passwords), ("acl_file", files.acl.as_ref())] {
            if let Some(path) = path {
                plan.table(table).set_path(key, path);
            }
        }
    }
}

/// Selects a listener's password and ACL files, and locks it if its controls cannot be converted.
fn files_of(
    plan: &mut Plan<'_>,
    listener: &mut Converted,
    controls: &[(Line, Control)],
    dynamic: Option<&Dynamic>,
) -> Files {
    let mut files = Files::default();
    for (line, control) in controls {
        let replaced = match control {
            Control::Passwords(path) => {
                files.passwords.replace(path.clone()).is_some_and(|other| other != *path)
            }
            Control::Acl { path, .. } => files.acl.replace(path.clone()).is_some_and(|other| other != *path),
            Control::DynamicSecurity(_) | Control::Database => false,
            Control::Unsupported(advice) => {
                listener.lock(plan, line, advice);
                false
            }
        };
        if replaced {
            listener.lock(plan, line, "a listener can have only one file of this kind; merge them");
        }
    }
    if let Some(dynamic) = dynamic {
        let is_used = controls.iter().any(|(_, control)| matches!(control, Control::DynamicSecurity(_)));
        scope_dynamic_security(plan, listener, &files, dynamic, is_used);
    }
    let by_user =
        controls.iter().find(|(_, control)| matches!(control, Control::Acl { names_users: true, .. }));
    if let Some((line, _)) =
        by_user.filter(|_| files.passwords.is_none() && !listener.certificate_users && !listener.locked)
    {
        let note = "mast ignores user names that nothing verifies, so clients get the anonymous rules; add a password file";
        plan.note(line, Outcome::Decision, note);
    }
    files
}

/// Makes the rules of dynamic security apply to a listener only if it has used the plugin.
fn scope_dynamic_security(
    plan: &mut Plan<'_>,
    listener: &mut Converted,
    files: &Files,
    dynamic: &Dynamic,
    is_used: bool,
) {
    let (line, table) = (&dynamic.line, format!("{}.clients", listener.table));
    if is_used && (*files != Files::default() || listener.certificate_users) {
        listener.lock(
            plan,
            line,
            "cannot be combined with a password file, an ACL file or certificate users",
        );
    } else if !dynamic.is_partial && !is_used {
        listener.lock(
            plan,
            line,
            "its rules apply to all listeners in mast, including one that did not use it",
        );
    } else if dynamic.is_partial && is_used {
        plan.document.table(&table, &listener.place).set("attributes", [DYNAMIC_ACCESS]);
    } else if dynamic.is_partial && files.acl.is_none() {
        let name = format!("open {}", listener.table);
        let rule = plan.document.element(&format!("tenant.{}.rule", super::TENANT), &listener.place);
        rule.set("name", name).set("effect", "allow").set("attributes", [OPEN_ACCESS]);
        plan.document.table(&table, &listener.place).set("attributes", [OPEN_ACCESS]);
    }
    if !is_used && files.passwords.is_none() && !listener.certificate_users && !listener.locked {
        // The plugin's users are stored users, which would make this listener check passwords.
        plan.table(&listener.table).set("authenticators", ["none"]);
    }
}

fn security(plan: &mut Plan<'_>, mut options: Options, users: &mut Users) -> Security {
    let mut security = Security::default();
    if let Some((line, allow)) = options.flag(plan, &["allow_anonymous"]) {
        plan.note(&line, Outcome::CarriedOver, "");
        security.allow_anonymous = Some(allow);
    }
    if let Some((line, allow)) = options.flag(plan, &["allow_zero_length_clientid"]) {
        if !allow {
            plan.table("mqtt").set("assign_client_id", false);
        }
        plan.note(&line, Outcome::CarriedOver, if allow { "" } else { "applies to all listeners" });
    }
    if let Some(line) = options.take(plan, &["password_file"]) {
        security.controls.extend(passwords(plan, &line, users).map(|control| (line, control)));
    }
    if let Some(line) = options.take(plan, &["acl_file"]) {
        security.controls.extend(acl(plan, &line).map(|control| (line, control)));
    }
    options.finish(plan, OTHER_OPTIONS);
    security
}

/// Converts a plugin. It is recognised by its file name and never loaded.
fn control_of(
    plan: &mut Plan<'_>,
    plugin: &mut Plugin,
    users: &mut Users,
    (dynamic, has_several_listeners): (&mut Option<Dynamic>, bool),
) -> Option<Control> {
    let known =
        [("password_file", "password_file"), ("acl_file", "acl_file"), ("dynamic_security", "config_file")];
    let Some((name, option)) = known.into_iter().find(|(name, _)| plugin.is(name)) else {
        let advice = "mast loads no plugins; HTTP authentication ([http_auth]) replaces most";
        return Some(unsupported(plan, plugin, advice));
    };
    let file = plugin.options.take(plan, &[&format!("plugin_opt_{option}")]);
    plugin.options.lines().iter().for_each(|line| plan.note(line, Outcome::NotNeeded, ""));
    let file = plan.checked(&plugin.line, file.ok_or(format!("plugin_opt_{option} is missing")))?;
    plan.note(&plugin.line, Outcome::CarriedOver, "built into mast");
    match name {
        "password_file" => passwords(plan, &file, users),
        "acl_file" => acl(plan, &file),
        _ if dynamic.is_some() => {
            Some(Control::Unsupported("only the first dynamic security file is imported"))
        }
        _ => {
            let is_partial = has_several_listeners && plugin.scope != Scope::Global;
            *dynamic = Some(Dynamic { line: plugin.line.clone(), is_partial });
            let (stored, publishers) = dynsec::convert(plan, &file, is_partial.then_some(DYNAMIC_ACCESS));
            users.stored = stored;
            users.names.extend(users.stored.iter().map(|user| user.name.clone()));
            Some(Control::DynamicSecurity(Rc::new(publishers)))
        }
    }
}

/// Copies a password file to the output, leaving out and reporting the lines that mast cannot use.
fn passwords(plan: &mut Plan<'_>, option: &Line, users: &mut Users) -> Option<Control> {
    let (path, text) = plan.text_of(option)?;
    let (mut kept, mut names) = (String::new(), BTreeSet::new());
    for (number, line) in (1..).zip(text.lines()) {
        let place = Place::file(&path).at(number);
        match password_file::parse_line(line) {
            Ok(entry) => {
                if entry.is_some_and(|(user, _)| !names.insert(user.to_owned())) {
                    plan.report.add(
                        Outcome::NotNeeded,
                        &place,
                        "repeated user",
                        "this line replaces the earlier one",
                    );
                }
                kept.extend([line, "\n"]);
            }
            Err(Mistake::Syntax(
                problem @ (LineProblem::Hash(HashProblem::UnknownScheme) | LineProblem::NoColon),
            )) => {
                plan.report.add(Outcome::Decision, &place, "user left out", problem.to_string());
            }
            Err(problem) => plan.report.add(Outcome::Error, &place, "password", problem.to_string()),
        }
    }
    let copy = plan.add_file("users", "passwd", kept);
    plan.note(option, Outcome::CarriedOver, format!("copied to {}; users: {}", copy.display(), names.len()));
    users.names.append(&mut names);
    Some(Control::Passwords(copy))
}

/// Validates an ACL file and copies it to the output.
fn acl(plan: &mut Plan<'_>, option: &Line) -> Option<Control> {
    let (path, text) = plan.text_of(option)?;
    for (number, line) in (1..).zip(text.lines()) {
        if let Err(problem) = acl_file::parse_line(line) {
            plan.report.add(Outcome::Error, &Place::file(&path).at(number), "rule", problem.to_string());
        }
    }
    let list = acl_file::parse(&text).ok()?;
    let names_users = list.rules().iter().any(|rule| match rule.subject {
        Subject::User(_) => true,
        Subject::Pattern => rule.filter.contains("%u"),
        Subject::Anonymous => false,
    });
    let copy = plan.add_file("rules", "acl", text);
    plan.note(
        option,
        Outcome::CarriedOver,
        format!("copied to {}; rules: {}", copy.display(), list.rules().len()),
    );
    plan.note(
        option,
        Outcome::Changed,
        "mast refuses a subscription that could never deliver; Mosquitto grants it",
    );
    Some(Control::Acl { path: copy, names_users, list: Rc::new(list) })
}
