//! Finds access settings in which the export and the files disagree. A change in the dashboard applies at once, but
//! `emqx.conf` and variables override it at the next start, so the inputs do not show which of them EMQX enforced.

use super::format::consult;
use super::format::node::Node;
use super::format::term::Term;
use super::http;
use super::plan::Plan;
use crate::report::Outcome;

pub(super) const DEFAULT_ACL_FILE: &str = "etc/acl.conf";
const CAUSE: &str = "the export and the files disagree; choose with --prefer export or --prefer files";

/// A setting, and the value that restricts most, if there is one.
type Setting = (&'static str, Option<&'static str>);

const GLOBAL_SETTINGS: [Setting; 6] = [
    ("schema_validation.validations", None),
    ("message_transformation.transformations", None),
    ("exhook.servers", None),
    ("plugins.states", None),
    ("multi_tenancy.allow_only_managed_namespaces", Some("true")),
    ("mqtt.namespace_as_mountpoint", Some("true")),
];
const ZONE_SETTINGS: [Setting; 10] = [
    ("mqtt.client_attrs_init", None),
    ("mqtt.clientid_override", None),
    ("mqtt.max_clientid_len", None),
    ("mqtt.max_qos_allowed", Some("0")),
    ("mqtt.peer_cert_as_clientid", None),
    ("mqtt.peer_cert_as_username", None),
    ("mqtt.retain_available", Some("false")),
    ("mqtt.shared_subscription", Some("false")),
    ("mqtt.use_username_as_clientid", None),
    ("mqtt.wildcard_subscription", Some("false")),
];
const LISTENER_SETTINGS: [Setting; 15] = [
    ("access_rules", None),
    ("authentication", None),
    ("enable_authn", None),
    ("mountpoint", None),
    ("proxy_protocol", Some("true")),
    ("ssl_options.cacertfile", None),
    ("ssl_options.depth", None),
    ("ssl_options.enable_crl_check", Some("true")),
    ("ssl_options.fail_if_no_peer_cert", Some("true")),
    ("ssl_options.partial_chain", None),
    ("ssl_options.verify", Some("verify_peer")),
    ("ssl_options.verify_peer_ext_key_usage", None),
    ("ssl_options.versions", None),
    ("websocket.check_origin_enable", Some("true")),
    ("zone", None),
];

/// Settings of an authenticator or source that do not affect its decisions. The dashboard stores their defaults.
const TUNING: [&str; 4] = ["connect_timeout", "enable_pipelining", "pool_size", "request_timeout"];
const DEFAULT_HEADERS: [(&str, &str); 3] =
    [("accept", "application/json"), ("cache-control", "no-cache"), ("content-type", "application/json")];

/// The disputed parts of authorization. Any other conflict closes the listeners.
#[derive(Clone, Copy, Default)]
pub(super) struct Conflicts {
    pub sources: bool,
    pub no_match: bool,
}

/// Compares the dashboard's settings with the merged configuration.
pub(super) fn find(plan: &mut Plan<'_>, dashboard: &Node, config: &Node) -> Conflicts {
    // Reading the original would hide its settings from the list of those that were not converted.
    let merged = config.clone();
    for subject in admission_conflicts(dashboard, &merged) {
        plan.close_listeners(dashboard.place(), &subject, CAUSE);
    }
    let conflicts = Conflicts {
        sources: has_other_sources(plan, dashboard, &merged),
        no_match: is_overridden(dashboard, &merged, "authorization.no_match", Some("deny")),
    };
    if conflicts.sources {
        let note = format!("everything is denied: {CAUSE}");
        plan.report.add(Outcome::Decision, dashboard.place(), "authorization.sources", note);
    }
    if conflicts.no_match {
        let note = format!("mast denies what no rule matches: {CAUSE}");
        plan.report.add(Outcome::Decision, dashboard.place(), "authorization.no_match", note);
    }
    conflicts
}

/// The rules that an export has put into a file source, unless a later layer has named a file again.
pub(super) fn inline_rules(source: &Node) -> Option<&Node> {
    let rules = source.get("rules")?;
    let is_replaced = source.get("path").is_some_and(|path| path.place().file != rules.place().file);
    if is_replaced { None } else { Some(rules) }
}

/// The names of the disputed settings that decide who connects, and under which name.
fn admission_conflicts(dashboard: &Node, merged: &Node) -> Vec<String> {
    let mut names = Vec::new();
    let mut compare = |prefix: &str, settings: &[Setting]| {
        for &(key, strictest) in settings {
            let path = format!("{prefix}{key}");
            if is_overridden(dashboard, merged, &path, strictest) {
                names.push(format!("{path:.100}"));
            }
        }
    };
    compare("", &GLOBAL_SETTINGS);
    compare("", &ZONE_SETTINGS);
    for (zone, _) in dashboard.entries("zones") {
        compare(&format!("zones.{zone}."), &ZONE_SETTINGS);
    }
    let mut reopened = Vec::new();
    for kind in ["tcp", "ssl", "ws", "wss"] {
        for (name, listener) in dashboard.entries(&format!("listeners.{kind}")) {
            let path = format!("listeners.{kind}.{name}");
            if merged.get(&path).is_some_and(is_turned_off) {
                continue;
            }
            if is_turned_off(listener) {
                reopened.push(format!("{path:.100}"));
            } else {
                compare(&format!("{path}."), &LISTENER_SETTINGS);
            }
        }
    }
    names.extend(reopened);
    // Without an authenticator, EMQX accepts everyone, so the files can only restrict that.
    let own = enabled_items(dashboard, "authentication");
    let later = enabled_items(merged, "authentication");
    let is_same = own.len() == later.len() && own.iter().zip(&later).all(|(a, b)| is_kept(a, b, &["enable"]));
    if !own.is_empty() && !is_same {
        names.push("authentication".to_owned());
    }
    names
}

fn is_turned_off(listener: &Node) -> bool {
    listener.scalar() == Some("marked_for_deletion") || !listener.is_enabled()
}

fn is_overridden(dashboard: &Node, merged: &Node, path: &str, strictest: Option<&str>) -> bool {
    let later = merged.get(path);
    let is_strictest = strictest.is_some() && later.and_then(Node::scalar) == strictest;
    !is_strictest && dashboard.get(path).is_some_and(|own| !own.is_kept_in(later))
}

fn enabled_items<'a>(config: &'a Node, path: &str) -> Vec<&'a Node> {
    config.items(path).into_iter().filter(|node| node.is_enabled()).collect()
}

/// Whether `later` has all settings of `own` that affect its decisions, apart from those that are `ignored`.
fn is_kept(own: &Node, later: &Node, ignored: &[&str]) -> bool {
    let mut keys = own.keys().filter(|key| !ignored.contains(key) && !TUNING.contains(key));
    keys.all(|key| match key {
        "headers" => are_headers_kept(own, later),
        "ssl" if own.flag("ssl.enable") == Some(false) => later.flag("ssl.enable") != Some(true),
        _ => own.get(key).is_none_or(|value| value.is_kept_in(later.get(key))),
    })
}

fn are_headers_kept(own: &Node, later: &Node) -> bool {
    let later = http::headers(later);
    http::headers(own).iter().all(|(name, value)| match later.get(name) {
        Some(other) => other == value,
        None => DEFAULT_HEADERS.contains(&(name, value)),
    })
}

fn has_other_sources(plan: &Plan<'_>, dashboard: &Node, merged: &Node) -> bool {
    let path = "authorization.sources";
    let own = enabled_items(dashboard, path);
    let allows_everything = own.is_empty() && dashboard.text("authorization.no_match") == Some("allow");
    if dashboard.get(path).is_none() || allows_everything {
        return false;
    }
    let later = enabled_items(merged, path);
    merged.get(path).is_none()
        || own.len() != later.len()
        || !own.iter().zip(&later).all(|(a, b)| is_same_source(plan, a, b))
}

fn is_same_source(plan: &Plan<'_>, own: &Node, later: &Node) -> bool {
    let Some(exported) = inline_rules(own) else { return is_kept(own, later, &["enable"]) };
    if !is_kept(own, later, &["enable", "rules", "path"]) {
        return false;
    }
    let exported = exported.scalar().unwrap_or_default();
    let text = match (inline_rules(later), &plan.inputs.acl) {
        (Some(rules), _) => Some(rules.scalar().unwrap_or_default().to_owned()),
        (None, Some(path)) => plan.source.text(path).ok(),
        (None, None) => {
            plan.read_from_etc(later.text("path").unwrap_or(DEFAULT_ACL_FILE)).ok().map(|(_, text)| text)
        }
    };
    text.is_some_and(|text| has_same_rules(exported, &text))
}

/// Ignores comments and layout.
fn has_same_rules<'a>(first: &'a str, second: &'a str) -> bool {
    first == second || terms(first).is_some_and(|rules| terms(second) == Some(rules))
}

fn terms(text: &str) -> Option<Vec<Term<'_>>> {
    Some(consult::parse(text).ok()?.into_iter().map(|(_, term)| term).collect())
}
