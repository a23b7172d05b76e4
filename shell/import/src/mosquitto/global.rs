//! Converts Mosquitto's global options. Where Mosquitto has no limit, mast's default limit is raised to its maximum.

use super::line::{Line, Options};
use super::plan::Plan;
use super::store::Contents;
use crate::report::Outcome;

/// A message must fit into one commit of the store.
pub(super) const MAX_PACKET_SIZE: i64 = 30 << 20;
/// Room for the topic and the properties, which `message_size_limit` does not count.
const HEADER_ROOM_BYTES: i64 = 4096;
const UNLIMITED: i64 = 1 << 50;
const MAX_EXPIRY_SECS: i64 = u32::MAX as i64 - 1;

const OTHER_OPTIONS: &[(&[&str], Outcome, &str)] = &[
    (
        &[
            "log_dest",
            "log_facility",
            "log_timestamp",
            "log_timestamp_format",
            "log_type",
            "connection_messages",
            "websockets_log_level",
        ],
        Outcome::NotNeeded,
        "mast logs to standard error; see node.log_level",
    ),
    (&["user"], Outcome::NotNeeded, "a task for the service manager"),
    (&["autosave_on_changes"], Outcome::NotNeeded, "mast stores each change before it acknowledges it"),
    (
        &["retry_interval", "store_clean_interval", "max_log_entries"],
        Outcome::NotNeeded,
        "retired in Mosquitto",
    ),
    (&["allow_duplicate_messages"], Outcome::NotNeeded, "mast sends one copy for overlapping subscriptions"),
    (
        &[
            "set_tcp_nodelay",
            "websockets_headers_size",
            "packet_buffer_size",
            "retain_expiry_interval",
            "max_inflight_bytes",
            "auth_plugin_deny_special_chars",
        ],
        Outcome::NotNeeded,
        "",
    ),
    (&["enable_control_api"], Outcome::Changed, "use the admin API in place of $CONTROL topics"),
    (
        &["memory_limit"],
        Outcome::Changed,
        "mast takes its limit from the control group; see limits.memory_budget",
    ),
];

/// Boolean options: the Mosquitto option, and mast's table and key.
const FLAG_OPTIONS: &[(&str, &str, &str)] =
    &[("retain_available", "mqtt", "retain_available"), ("queue_qos0_messages", "offline", "keep_qos0")];

pub(super) fn convert(plan: &mut Plan<'_>, mut options: Options, contents: &Contents) {
    for (option, table, key) in FLAG_OPTIONS {
        if let Some((line, on)) = options.flag(plan, &[option]) {
            plan.table(table).set(key, on);
            plan.note(&line, Outcome::CarriedOver, format!("{table}.{key}"));
        }
    }
    packet_size(plan, &mut options);
    queues(plan, &mut options, contents);
    let keep_alive =
        limit(plan, &mut options, "max_keepalive", "mqtt.keep_alive_max").filter(|secs| *secs < 65_535);
    plan.table("mqtt")
        .set("keep_alive_max", format!("{}s", keep_alive.unwrap_or(65_535)))
        .set("keep_alive_off", keep_alive.is_none());
    if options.get("max_inflight_messages").is_some() {
        let window = limit(plan, &mut options, "max_inflight_messages", "mqtt.max_inflight");
        plan.table("mqtt").set("max_inflight", window.unwrap_or(65_535).min(65_535));
    }
    if let Some(count) = limit(plan, &mut options, "global_max_connections", "limits.max_connections") {
        plan.table("limits").set("max_connections", count);
    }
    if let Some(count) = limit(plan, &mut options, "global_max_clients", "tenant_limits.persistent_sessions")
    {
        plan.table("tenant_limits").set("persistent_sessions", count).set("connections", count);
    }
    if let Some((line, secs)) = options.number(plan, &["sys_interval"]) {
        plan.table("mqtt").set("sys_interval", format!("{}s", secs.clamp(0, 86_400)));
        plan.note(&line, Outcome::CarriedOver, "mqtt.sys_interval");
    }
    if let Some((line, _)) = options.number(plan, &["autosave_interval"]) {
        plan.note(&line, Outcome::NotNeeded, "mast stores each change before it acknowledges it");
    }
    match options.flag(plan, &["upgrade_outgoing_qos"]) {
        Some((line, true)) => plan.note(&line, Outcome::Decision, "mast never raises the QoS of a message"),
        Some((line, false)) => plan.note(&line, Outcome::NotNeeded, ""),
        None => {}
    }
    options.finish(plan, OTHER_OPTIONS);
}

/// Takes `check_retain_source`, which is on by default according to Mosquitto's manual.
pub(super) fn checks_retain_source(plan: &mut Plan<'_>, options: &mut Options) -> bool {
    let Some((line, on)) = options.flag(plan, &["check_retain_source"]) else { return true };
    if on {
        let note = "checked only by the import; in mast, a retained message stays when its publisher loses the permission";
        plan.note(&line, Outcome::Changed, note);
    } else {
        plan.note(&line, Outcome::CarriedOver, "");
    }
    on
}

/// Takes a limit option. `None` if it is unset, zero or negative, which all mean no limit.
fn limit(plan: &mut Plan<'_>, options: &mut Options, option: &str, key: &str) -> Option<i64> {
    let (line, value) = options.number(plan, &[option])?;
    plan.note(&line, Outcome::CarriedOver, if value > 0 { key } else { "no limit" });
    (value > 0).then_some(value)
}

fn packet_size(plan: &mut Plan<'_>, options: &mut Options) {
    let mut size = MAX_PACKET_SIZE;
    for (option, room) in [("max_packet_size", 0), ("message_size_limit", HEADER_ROOM_BYTES)] {
        let Some((line, value)) = options.number(plan, &[option]) else { continue };
        let wanted = if value > 0 { value.saturating_add(room).max(128) } else { i64::MAX };
        size = size.min(wanted);
        if wanted > MAX_PACKET_SIZE {
            plan.note(
                &line,
                Outcome::Changed,
                format!("{}mast keeps a limit of 30 MiB", if value > 0 { "" } else { "no limit, but " }),
            );
        } else if wanted == value {
            plan.note(&line, Outcome::CarriedOver, "mqtt.max_packet_size");
        } else {
            plan.note(
                &line,
                Outcome::Changed,
                format!(
                    "mast limits the whole packet, to {wanted} bytes, so a payload of almost that size passes"
                ),
            );
        }
    }
    if size == MAX_PACKET_SIZE {
        plan.report.add(
            Outcome::Changed,
            &plan.main.clone(),
            "packet size",
            "at most 30 MiB (mqtt.max_packet_size)",
        );
    }
    plan.table("mqtt").set("max_packet_size", format!("{size}B"));
}

fn queues(plan: &mut Plan<'_>, options: &mut Options, contents: &Contents) {
    let has_limit = options.get("max_queued_messages").is_some();
    let messages = limit(plan, options, "max_queued_messages", "offline.max_messages, for all sessions");
    let messages = messages.unwrap_or(if has_limit { UNLIMITED } else { 10_000 });
    let bytes =
        limit(plan, options, "max_queued_bytes", "offline.max_bytes, for all sessions").unwrap_or(UNLIMITED);
    // Mosquitto does not count messages in flight, so a stored queue can be longer than its limit.
    let (longest, largest) = contents.largest_queue();
    let bytes = bytes.max(largest);
    let bytes = if bytes == UNLIMITED { "1024TiB".to_owned() } else { format!("{bytes}B") };
    plan.table("offline")
        .set("max_messages", messages.max(longest))
        .set("max_bytes", bytes)
        .set("max_age", "3650d");
    let note =
        "a full queue drops its oldest message, where Mosquitto drops the newest; see offline.when_full";
    plan.report.add(Outcome::Changed, &plan.main.clone(), "offline queues", note);

    let expiry = options.take(plan, &["persistent_client_expiration"]).and_then(|line| {
        let secs = plan
            .checked(&line, duration_secs(&line).ok_or("expected a number followed by s, h, d, w, m or y"))?;
        let days =
            if secs % 86_400 == 0 { format!("{} days", secs / 86_400) } else { format!("{secs} seconds") };
        plan.note(&line, Outcome::CarriedOver, format!("mqtt.session_expiry_max: {days}"));
        Some(secs)
    });
    plan.table("mqtt")
        .set("session_expiry_max", format!("{}s", expiry.unwrap_or(MAX_EXPIRY_SECS).min(MAX_EXPIRY_SECS)));
}

fn duration_secs(line: &Line) -> Option<i64> {
    const DAY: i64 = 86_400;
    // `m` is a month.
    let units = [('s', 1), ('h', 3600), ('d', DAY), ('w', 7 * DAY), ('m', 30 * DAY), ('y', 365 * DAY)];
    let (count, unit) =
        units.into_iter().find_map(|(letter, unit)| Some((line.word().strip_suffix(letter)?, unit)))?;
    count.parse::<i64>().ok().filter(|count| *count > 0)?.checked_mul(unit)
}
