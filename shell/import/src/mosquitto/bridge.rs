//! Converts a bridge to a connector.

use super::TENANT;
use super::line::{Line, Options};
use super::plan::{PemKind, Plan};
use crate::report::Outcome;
use mast_core::connector::{Direction, Route};
use mast_core::message::QoS;

const OTHER_OPTIONS: &[(&[&str], Outcome, &str)] = &[
    (
        &["local_username", "local_password"],
        Outcome::NotNeeded,
        "a connector does not log in to its own broker",
    ),
    (&["local_cleansession"], Outcome::NotNeeded, "a connector always keeps its backlog"),
    (&["idle_timeout", "threshold"], Outcome::NotNeeded, "a connector stays connected"),
    (
        &["bridge_tls_version", "bridge_ciphers", "bridge_ciphers_tls1.3"],
        Outcome::Changed,
        "mast uses TLS 1.2 or 1.3 with AEAD cipher suites",
    ),
    (&["bridge_bind_address"], Outcome::Decision, "the routing table selects the source address"),
    (&["bridge_require_ocsp"], Outcome::Decision, "mast does not check OCSP responses"),
    (
        &[
            "bridge_attempt_unsubscribe",
            "bridge_reload_type",
            "bridge_receive_maximum",
            "bridge_max_topic_alias",
            "bridge_tcp_keepalive",
            "bridge_tcp_user_timeout",
        ],
        Outcome::NotNeeded,
        "",
    ),
];

/// Text options: the Mosquitto option with its aliases, and the connector key.
const TEXT_OPTIONS: &[(&[&str], &str)] = &[
    (&["remote_username", "username"], "username"),
    (&["remote_password", "password"], "password"),
    (&["bridge_alpn"], "alpn"),
];
const FLAG_OPTIONS: &[(&str, &str)] = &[
    ("cleansession", "clean_start"),
    ("try_private", "bridge_flag"),
    ("bridge_outgoing_retain", "retain"),
    ("round_robin", "round_robin"),
];
/// Numeric options: the Mosquitto option, and the connector key with its unit and range.
const NUMBER_OPTIONS: &[(&str, &str, &str, (i64, i64))] = &[
    ("keepalive_interval", "keep_alive", "s", (5, 65_535)),
    ("bridge_session_expiry_interval", "session_expiry", "s", (0, u32::MAX as i64)),
    ("bridge_max_packet_size", "max_message_size", "B", (128, 268_435_455)),
];

/// The details needed to move a bridge's stored queue to its connector.
pub(super) struct Bridge {
    pub connector: String,
    /// The session that holds its queue in Mosquitto.
    pub local_client_id: String,
    /// If that ID is derived from Mosquitto's host name, which may differ from this machine's, the part after the host
    /// name.
    pub id_suffix: Option<String>,
}

impl Bridge {
    /// Whether `id` is its client ID in the local broker.
    pub fn has_client_id(&self, id: &str) -> bool {
        self.local_client_id == id
            || self.id_suffix.as_ref().is_some_and(|end| id.starts_with("local.") && id.ends_with(end))
    }
}

pub(super) fn convert(plan: &mut Plan<'_>, mut options: Options) -> Option<Bridge> {
    let connection = options.take(plan, &["connection"])?;
    plan.checked(&connection, connection.text());
    let name = connection.word();
    let stem: String =
        name.chars().take(60).map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' }).collect();
    let table_of = |name: &str| format!("tenant.{TENANT}.connector.{name}");
    let mut names = (1..).map(|n| if n == 1 { stem.clone() } else { format!("{stem}-{n}") });
    let connector = names.find(|name| !plan.document.has_table(&table_of(name)))?;
    let table = &table_of(&connector);
    plan.document.table(table, &connection.place);
    plan.note(&connection, Outcome::CarriedOver, format!("[{table}]"));
    plan.note(
        &connection,
        Outcome::Changed,
        "the backlog is kept on disk, up to offline.application_max_bytes (1 GiB)",
    );

    let scheme = if tls(plan, &mut options, table) { "mqtts" } else { "mqtt" };
    let address = options.take(plan, &["address", "addresses"]);
    if let Some(line) = plan.checked(&connection, address.ok_or("the bridge has no address")) {
        let urls: Vec<String> =
            line.words().take_while(|word| !word.starts_with('#')).map(|word| url(scheme, word)).collect();
        plan.table(table).set("url", urls);
        plan.note(&line, Outcome::CarriedOver, "");
    }
    let protocol = protocol(plan, &mut options);
    plan.table(table).set("protocol", protocol);
    // Mosquitto's default, unless `keepalive_interval` replaces it.
    plan.table(table).set("keep_alive", "60s");
    let topics = options.take_all(&["topic"]);
    plan.checked(&connection, topics.first().ok_or("the bridge has no topic"));
    let routes = routes(plan, &topics, protocol);
    plan.table(table).set("topics", routes);
    // Mosquitto forwards a QoS 0 message at QoS 0.
    plan.table(table).set("keep_qos0", false);

    let given_id = options.take(plan, &["remote_clientid", "clientid"]);
    let local_id = options.take(plan, &["local_clientid"]);
    given_id.iter().chain(&local_id).for_each(|line| plan.note(line, Outcome::CarriedOver, ""));
    let client_id = given_id.as_ref().map_or_else(
        || format!("{}.{name}", mast_config::Place::default().node_name()),
        |line| line.value.clone(),
    );
    plan.table(table).set("client_id", &client_id);
    notifications(plan, &mut options, table, &client_id);
    simple_options(plan, &mut options, table);
    options.finish(plan, OTHER_OPTIONS);
    Some(Bridge {
        connector,
        id_suffix: (given_id.is_none() && local_id.is_none()).then(|| format!(".{name}")),
        local_client_id: local_id.map_or_else(|| format!("local.{client_id}"), |line| line.value),
    })
}

/// The port follows the last colon, even in an IPv6 address. It is 1883 by default, even with TLS.
fn url(scheme: &str, address: &str) -> String {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "1883"));
    let host = host.trim_matches(['[', ']']);
    if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    }
}

fn protocol(plan: &mut Plan<'_>, options: &mut Options) -> &'static str {
    let version = options.take(plan, &["bridge_protocol_version"]).and_then(|line| {
        let known = [("mqttv31", "3.1"), ("mqttv311", "3.1.1"), ("mqttv50", "5")]
            .into_iter()
            .find(|(word, _)| *word == line.word());
        let (_, version) = plan.checked(&line, known.ok_or("expected mqttv31, mqttv311 or mqttv50"))?;
        plan.note(&line, Outcome::CarriedOver, "");
        Some(version)
    });
    version.unwrap_or("3.1.1")
}

fn routes(plan: &mut Plan<'_>, lines: &[Line], protocol: &str) -> Vec<String> {
    let mut routes = Vec::new();
    for line in lines {
        // Mosquitto ignores words after the fifth, and a prefix that starts with `#`.
        let words =
            line.words().take(5).enumerate().take_while(|(index, word)| *index < 2 || !word.starts_with('#'));
        let text = if line.value.contains("\"\"") || !line.value.contains('"') {
            words.map(|(_, word)| word).collect::<Vec<_>>().join(" ")
        } else {
            line.value.clone()
        };
        let Some(route) = plan.checked(line, Route::parse(&text, QoS::AtMostOnce)) else { continue };
        if route.qos() == QoS::ExactlyOnce {
            plan.note(
                line,
                Outcome::Changed,
                "forwarded with QoS 1, so a message can be repeated after an interruption",
            );
        } else if route.direction() == Direction::Both && protocol != "5" {
            plan.note(
                line,
                Outcome::CarriedOver,
                "a two-way route can loop with MQTT 3.x; prefer protocol = \"5\"",
            );
        } else {
            plan.note(line, Outcome::CarriedOver, "");
        }
        routes.push(route);
    }
    // Mosquitto applies the first route with a prefix, even if an earlier route without one matches.
    routes.sort_by_key(|route| !route.renames());
    routes.iter().map(Route::to_string).collect()
}

/// Converts the TLS options, and returns whether the bridge uses TLS.
fn tls(plan: &mut Plan<'_>, options: &mut Options, table: &str) -> bool {
    let [ca_file, ca_dir, psk] =
        [&["bridge_cafile"][..], &["bridge_capath"], &["bridge_psk", "bridge_identity"]]
            .map(|names| options.take(plan, names));
    let system = options.flag(plan, &["bridge_tls_use_os_certs"]).is_some_and(|(line, on)| {
        plan.note(&line, Outcome::CarriedOver, "");
        on
    });
    let secure = system || ca_file.is_some() || ca_dir.is_some() || psk.is_some();
    if let Some(line) = &psk {
        plan.table(table).set("enabled", false);
        plan.note(
            line,
            Outcome::Decision,
            "mast has no TLS-PSK; the connector is disabled and keeps its backlog",
        );
    }
    match &ca_dir {
        Some(line) if ca_file.is_none() && line.value.trim_end_matches('/') == "/etc/ssl/certs" => {
            plan.note(line, Outcome::CarriedOver, "the system's CAs");
        }
        _ => {
            if let Some(path) = plan.ca_file(ca_file.as_ref(), ca_dir.as_ref()) {
                plan.table(table).set_path("ca_file", &path);
            }
        }
    }
    for (option, key, pem_kind) in [
        ("bridge_certfile", "cert_file", PemKind::Certificates),
        ("bridge_keyfile", "key_file", PemKind::Key),
    ] {
        match options.take(plan, &[option]) {
            Some(line) if !secure => {
                plan.note(&line, Outcome::NotNeeded, "the bridge has no CA, so it does not use TLS")
            }
            Some(line) => {
                if let Some(path) = plan.pem_file(&line, pem_kind) {
                    plan.table(table).set_path(key, &path);
                }
            }
            None => {}
        }
    }
    if secure {
        // OpenSSL accepts all of these, and Mosquitto uses no proxy.
        plan.table(table).set("tls_allow", mast_config::connector::TLS_EXCEPTIONS).set("use_proxy", false);
    }
    if let Some((line, insecure)) = options.flag(plan, &["bridge_insecure"]) {
        if secure && insecure {
            plan.table(table).set("verify_host", false);
        }
        plan.note(&line, Outcome::CarriedOver, "");
    }
    secure
}

fn notifications(plan: &mut Plan<'_>, options: &mut Options, table: &str, client_id: &str) {
    let [on, local_only] =
        [("notifications", true), ("notifications_local_only", false)].map(|(option, default)| {
            options.flag(plan, &[option]).map_or(default, |(line, on)| {
                plan.note(&line, Outcome::CarriedOver, "");
                on
            })
        });
    let line = options.take(plan, &["notification_topic"]);
    let topic = line
        .as_ref()
        .map_or_else(|| format!("$SYS/broker/connection/{client_id}/state"), |line| line.value.clone());
    let reserved = topic.starts_with("$SYS") && !topic.starts_with("$SYS/broker/connection/");
    match &line {
        Some(line) if on && reserved => {
            plan.note(line, Outcome::Decision, "under $SYS, mast allows only $SYS/broker/connection/")
        }
        Some(line) => plan.note(line, Outcome::CarriedOver, ""),
        None => {}
    }
    if on && !reserved {
        plan.table(table).set("state_topic", &topic);
    }
    if on && !local_only {
        plan.table(table).set("remote_state_topic", &topic);
    }
}

fn simple_options(plan: &mut Plan<'_>, options: &mut Options, table: &str) {
    for (names, key) in TEXT_OPTIONS {
        if let Some(line) = options.take(plan, names) {
            plan.table(table).set(key, &line.value);
            plan.note(&line, Outcome::CarriedOver, "");
        }
    }
    for (option, key) in FLAG_OPTIONS {
        if let Some((line, on)) = options.flag(plan, &[option]) {
            plan.table(table).set(key, on);
            plan.note(&line, Outcome::CarriedOver, "");
        }
    }
    for (option, key, unit, (min, max)) in NUMBER_OPTIONS {
        if let Some((line, value)) = options.number(plan, &[option]) {
            if value > 0 || *min == 0 {
                plan.table(table).set(key, format!("{}{unit}", value.clamp(*min, *max)));
            }
            plan.note(&line, Outcome::CarriedOver, "");
        }
    }
    if let Some(line) = options.take(plan, &["restart_timeout"]) {
        let secs: Vec<u32> = line.words().take(2).map_while(|word| word.parse().ok()).collect();
        if let Some(first) = plan.checked(&line, secs.first().ok_or("expected one or two numbers")) {
            let first = (*first).clamp(1, 3600);
            let last = secs.get(1).map_or(first, |last| (*last).clamp(first, 86_400));
            plan.table(table).set("retry_min", format!("{first}s")).set("retry_max", format!("{last}s"));
            plan.note(&line, Outcome::CarriedOver, "");
        }
    }
    match options.take(plan, &["start_type"]) {
        Some(line) if line.word() == "automatic" => plan.note(&line, Outcome::NotNeeded, ""),
        Some(line) => {
            plan.note(&line, Outcome::Changed, "a connector stays connected, and reconnects after a failure")
        }
        None => {}
    }
}
