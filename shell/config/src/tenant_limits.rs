//! The sections `[tenant_limits]` and `[tenant.<name>.limits]`. They have one key for each row of the limits table in
//! `mast-core`, plus `observe`, which lists the limits that are counted but not enforced.

use mast_core::tenant::limits::{LIMITS, Limit, Row, TenantLimits};

use super::{
    invalid,
    kind::{Kind, Raw, Value},
    layers::Layers,
    nearest::nearest,
    share_limits::{ShareLimit, ShareLimits},
    table::Key,
};

/// Description of the section for all tenants.
pub const DOC_ALL: &str = "Default limits for tenants that do not set their own. `docs/limits.md` describes how \
     each affects clients. They can only tighten the rest of the configuration, except for \
     the storage limits of offline sessions (`offline_*`, `log_bytes`). \"none\" means \
     unlimited.";

/// Description of a tenant's own section.
pub const DOC_OWN: &str = "Limits of one tenant; unset keys are inherited from `[tenant_limits]`. \
     \"none\" removes an inherited limit.";

const OBSERVE_DOC: &str = "Limits to observe without enforcing: nothing is refused or throttled, and \
     `mast_tenant_limit_hits_total{mode=\"observed\"}` counts the violations.";

const KEY_COUNT: usize = LIMITS.len() + 1;

/// The keys that both sections have.
pub const KEYS: [Key; KEY_COUNT] = {
    let mut keys = [Key { name: "observe", kind: Kind::List, default: "", doc: OBSERVE_DOC }; KEY_COUNT];
    let mut row = 0;
    while row < LIMITS.len() {
        let def = &LIMITS[row];
        keys[row] = Key { name: def.name, kind: Kind::Limit(def.unit), default: "", doc: def.meaning };
        row += 1;
    }
    keys
};

/// The keys of a tenant's own section. A weight or reservation that all tenants have would mean nothing.
pub(super) const OWN_KEYS: [Key; KEY_COUNT + ShareLimit::ALL.len()] = {
    let mut keys = [KEYS[0]; KEY_COUNT + ShareLimit::ALL.len()];
    let mut at = 0;
    while at < keys.len() {
        keys[at] = if at < KEY_COUNT {
            KEYS[at]
        } else {
            let limit = ShareLimit::ALL[at - KEY_COUNT];
            Key { name: limit.name(), kind: Kind::Limit(limit.unit()), default: "", doc: limit.meaning() }
        };
        at += 1;
    }
    keys
};

/// The limits that a section with these keys sets.
pub(super) fn build(layers: &mut Layers, path: &[&str], keys: &'static [Key]) -> (TenantLimits, ShareLimits) {
    let values = layers.section(path, keys);
    let mut shares = ShareLimits::default();
    for limit in ShareLimit::ALL {
        let Some(Value::Limit(_, Some(value))) = values.get(limit.name()) else { continue };
        match limit.check(*value) {
            Ok(()) => shares.set(limit, *value),
            Err(what) => invalid(layers, &[path, &[limit.name()]].concat(), what),
        }
    }
    let mut limits = TenantLimits::default();
    let observed = match values.get("observe") {
        Some(Value::List(names)) => names.clone(),
        Some(_) | None => Vec::new(),
    };
    for row in Row::all() {
        if let Some(Value::Limit(_, Some(value))) = values.get(row.name()) {
            let observe = observed.iter().any(|name| name == row.name());
            limits.rows[row as usize] = Some(Limit { value: *value, observe });
        }
    }
    let at: Vec<&str> = path.iter().copied().chain(["observe"]).collect();
    for name in &observed {
        match Row::named(name) {
            None => {
                let names = LIMITS.iter().map(|l| l.name);
                let suggestion = nearest(name, names).map_or_else(
                    || "`mast limits reference` lists them".to_owned(),
                    |near| format!("did you mean \"{near}\"?"),
                );
                invalid(layers, &at, format!("\"{}\" is not a limit; {suggestion}", name.escape_debug()));
            }
            Some(row) if limits.rows[row as usize].is_none() => {
                let what = format!("{name} is listed in observe, but this section sets no value for it");
                invalid(layers, &at, what);
            }
            Some(_) => {}
        }
    }
    (limits, shares)
}

/// Parses a value of the limit `name` in configuration syntax, such as "64KiB" or "none".
///
/// # Errors
/// The limit does not exist, or the value is invalid for it.
pub fn value_of(name: &str, text: &str) -> Result<u64, String> {
    let unit = Row::named(name).map(|row| LIMITS[row as usize].unit);
    let Some(unit) = unit.or(ShareLimit::named(name).map(ShareLimit::unit)) else {
        let suggestion =
            nearest(name, LIMITS.iter().map(|l| l.name).chain(ShareLimit::ALL.map(ShareLimit::name)));
        let suggestion = suggestion.map(|near| format!("; did you mean \"{near}\"?")).unwrap_or_default();
        return Err(format!("\"{}\" is not a limit{suggestion}", name.escape_debug()));
    };
    let kind = Kind::Limit(unit);
    match kind.parse(&Raw::Untyped(text.to_owned())) {
        Some(Value::Limit(_, Some(value))) => Ok(value),
        Some(_) | None => Err(format!("{name} takes {}, not \"{}\"", kind.accepts(), text.escape_debug())),
    }
}

const INTRODUCTION: &str = "\
# Tenant limits

Generated by `mast limits reference`; a test fails when this file differs.

All limits are optional. `[tenant_limits]` sets them for every tenant and `[tenant.<name>.limits]` for one; a reload applies
them. A limit can only tighten the rest of the configuration, except that `offline_messages`, `offline_bytes`,
`application_bytes` and `log_bytes` replace the node's values. `\"none\"` exempts one tenant from a limit in `[tenant_limits]`.

A limit listed in `observe = [\"connections\", ...]` in the same section is not enforced or advertised. Its counter shows how
often it would have applied.

Counts are exact, also after a crash. Resuming a session, taking one over or replacing a filter adds nothing. Lowering a
limit below the current usage disconnects nobody, but blocks further growth. Rates are token buckets that hold one second of
traffic; the excess waits in its socket or queue.

A tenant runs on all shards, unless `tenant.<name>.spread` is false. Its home shard
tracks usage, and the other shards consult it only for limits that are set.

Metrics, by tenant and limit: `mast_tenant_limit` (the configured value), `mast_tenant_usage` (the current usage, where listed
below), and `mast_tenant_limit_hits_total` with the mode, `enforced` or `observed`.
";

/// Generates `docs/limits.md`.
pub fn reference() -> String {
    let mut out = String::from(INTRODUCTION);
    out.push_str("\n| limit | default | unit | meaning | an MQTT 5 client sees | a 3.1 or 3.1.1 client sees | metric |\n");
    out.push_str("| --- | --- | --- | --- | --- | --- | --- |\n");
    for def in &LIMITS {
        let default = if def.default == "none" { "none".to_owned() } else { format!("`{}`", def.default) };
        let usage = if def.usage { ", `mast_tenant_usage`" } else { "" };
        out.push_str(&format!(
            "| `{0}` | {default} | {1} | {2} | {3} | {4} | `mast_tenant_limit_hits_total{{limit=\"{0}\"}}`{usage} |\n",
            def.name,
            def.unit.name(),
            def.meaning,
            def.v5,
            def.v3,
        ));
    }
    out.push_str(
        "\nThese set one tenant's [fair share](tenants.md#fair-shares), and cannot be observed:\n\n",
    );
    for limit in ShareLimit::ALL {
        out.push_str(&format!("- `{}`: {}\n", limit.name(), limit.meaning()));
    }
    out
}

/// The value of the node setting that the table names as a limit's default.
pub fn node_default(config: &super::Config, row: Row) -> Option<u64> {
    let settings = super::core_settings::settings_of(config);
    let value = match LIMITS[row as usize].default {
        "limits.max_subscriptions_per_session" => settings.max_filters_per_session.into(),
        "limits.max_group_members" => settings.max_group_members.into(),
        "limits.max_offline_bytes_per_tenant" => config.limits.max_offline_bytes_per_tenant,
        "offline.max_messages" => settings.offline.max_messages,
        "offline.max_bytes" => settings.offline.max_bytes,
        "offline.application_max_bytes" => settings.application_max_bytes,
        "mqtt.max_packet_size" => settings.max_packet.into(),
        "mqtt.max_topic_bytes" => settings.topic_limits.max_bytes.into(),
        "mqtt.max_topic_levels" => settings.topic_limits.max_levels.into(),
        "mqtt.max_qos" => settings.max_qos as u64,
        "mqtt.session_expiry_max" if settings.session_expiry_max < u32::MAX => {
            settings.session_expiry_max.into()
        }
        "mqtt.keep_alive_max" if settings.keep_alive_max > 0 => settings.keep_alive_max.into(),
        "mqtt.receive_maximum" => settings.receive_maximum.into(),
        "mqtt.topic_alias_max" => settings.topic_alias_max.into(),
        "mqtt.wildcard_available" => settings.wildcard_available.into(),
        "mqtt.shared_available" => settings.shared_available.into(),
        "mqtt.retain_available" => settings.retain_available.into(),
        _ => return None,
    };
    Some(value).filter(|value| *value < u64::MAX)
}

/// The limits that a tenant can have of its own.
pub fn own_keys() -> impl Iterator<Item = &'static Key> {
    OWN_KEYS.iter().filter(|key| matches!(key.kind, Kind::Limit(_)))
}
