//! Converts the settings that apply to the whole broker.

use super::format::node::Node;
use super::plan::Plan;
use crate::report::Outcome;

/// The largest packet that mast's store takes by default.
pub(super) const MAX_PACKET_SIZE: u64 = 30 << 20;
const DEFAULT_MAX_INFLIGHT: u16 = 32;
/// Sections about running EMQX itself.
const NOT_NEEDED: [&str; 13] = [
    "alarm",
    "api_key",
    "cluster",
    "dashboard",
    "force_gc",
    "force_shutdown",
    "license",
    "log",
    "node",
    "prometheus",
    "rpc",
    "sysmon",
    "telemetry",
];
/// Keys of EMQX 4, each with the setting that has replaced it.
const OBSOLETE: [(&str, &str); 4] = [
    ("acl_deny_action", "authorization.deny_action"),
    ("acl_file", "authorization.sources"),
    ("acl_nomatch", "authorization.no_match"),
    ("allow_anonymous", "authentication"),
];
const FLAGS: [(&str, &str); 3] = [
    ("mqtt.retain_available", "retain_available"),
    ("mqtt.wildcard_subscription", "wildcard_available"),
    ("mqtt.shared_subscription", "shared_available"),
];
const NUMBERS: [(&str, &str); 3] = [
    ("mqtt.max_qos_allowed", "max_qos"),
    ("mqtt.max_inflight", "max_inflight"),
    ("mqtt.max_topic_levels", "max_topic_levels"),
];

pub(super) fn convert(plan: &mut Plan<'_>, config: &Node) {
    let mqtt = plan.document.table("mqtt", config.get("mqtt").unwrap_or(config).place());
    mqtt.set("emqx_prefixes", true);
    mqtt.set("keep_alive_off", true);
    // EMQX passes such payloads on.
    mqtt.set("payload_format_check", false);
    for (from, to) in FLAGS {
        if let Some(value) = config.flag(from) {
            mqtt.set(to, value);
        }
    }
    if config.get("mqtt.max_inflight").is_none() {
        mqtt.set("max_inflight", DEFAULT_MAX_INFLIGHT);
    }
    for (from, to) in NUMBERS {
        let Some(node) = config.get(from) else { continue };
        let number = node.scalar().and_then(|text| text.parse::<u16>().ok());
        if let Some(number) = number.or_else(|| node.expected("a number up to 65535")) {
            mqtt.set(to, number);
        }
    }
    if let Some(node) = config.get("mqtt.max_packet_size")
        && let Some(size) = node.scalar().and_then(bytes).or_else(|| node.expected("a size such as 1MB"))
    {
        mqtt.set("max_packet_size", format!("{}B", size.min(MAX_PACKET_SIZE)));
        if size > MAX_PACKET_SIZE {
            plan.report.add(Outcome::Changed, node.place(), "mqtt.max_packet_size", "lowered to 30 MiB");
        }
    }
    convert_qos0_queueing(plan, config);
    let failures = "authentication_settings.ignore_backend_failures";
    if config.flag(failures) == Some(true) {
        plan.report.add(
            Outcome::Decision,
            config.place(),
            failures,
            "mast refuses a login while an authenticator fails",
        );
    }
    for (name, successor) in OBSOLETE {
        if let Some(node) = config.get(name) {
            node.mark_reported();
            let note = format!("EMQX ignores it since version 5; only `{successor}` applies");
            plan.report.add(Outcome::Changed, node.place(), name, note);
        }
    }
    for name in NOT_NEEDED {
        if let Some(node) = config.get(name) {
            node.mark_reported();
            plan.report.add(Outcome::NotNeeded, node.place(), name, "it configures EMQX's own operation");
        }
    }
    for key in config.keys() {
        for section in ["authentication", "authorization", "listeners"] {
            // A variable with `_` in place of `__` gives a longer key.
            let is_longer = key.starts_with(section) && key != "authentication_settings";
            if key != section && (is_longer || strsim::levenshtein(&key.to_lowercase(), section) <= 2) {
                plan.close_listeners(config.place(), key, &format!("did you mean `{section}`?"));
            }
        }
        // Every section of EMQX is an object or a list. Such a key is often a variable for another program.
        if let Some(node) = config.peek(key).filter(|node| node.scalar().is_some())
            && !node.is_reported()
            && !plan.is_closed()
        {
            node.mark_reported();
            plan.report.add(
                Outcome::NotNeeded,
                node.place(),
                &format!("{key:.64}"),
                "EMQX has no such setting",
            );
        }
    }
    for path in ["exhook.servers", "plugins.states"] {
        for node in config.items(path).into_iter().filter(|node| node.is_enabled()) {
            node.mark_reported();
            plan.close_listeners(
                node.place(),
                path,
                "an extension may refuse clients; disable it if it does not",
            );
        }
    }
    for path in ["schema_validation.validations", "message_transformation.transformations"] {
        for node in config.items(path).into_iter().filter(|node| node.is_enabled()) {
            node.mark_reported();
            plan.close_listeners(
                node.place(),
                path,
                "it may drop or redact messages; disable it if it does not",
            );
        }
    }
    for path in ["multi_tenancy.allow_only_managed_namespaces", "mqtt.namespace_as_mountpoint"] {
        if config.flag(path) == Some(true) {
            plan.close_listeners(config.place(), path, "namespaces are not converted to tenants");
        }
    }
    if config.flag("retainer.enable") == Some(false) {
        plan.report.add(Outcome::Changed, config.place(), "retainer.enable", "mast stores retained messages");
    }
}

/// Unlike mast, EMQX queues QoS 0 messages for offline sessions by default.
fn convert_qos0_queueing(plan: &mut Plan<'_>, config: &Node) {
    let path = "mqtt.mqueue_store_qos0";
    if config.flag(path) != Some(false) {
        plan.document.table("offline", config.place()).set("keep_qos0", true);
        let note = "an offline session gets QoS 0 messages only if it subscribed with QoS 1 or 2";
        plan.report.add(Outcome::Changed, config.place(), path, note);
    }
}

/// EMQX's units are powers of 1024.
pub(super) fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit = unit.to_ascii_lowercase();
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit.trim_end_matches('b'))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}
