//! Converts a listener's address, transport and limits.

use super::line::{Line, Options};
use super::plan::{PemKind, Plan};
use crate::report::{Outcome, Place};
use std::net::IpAddr;

const LOCKED: &str = "the listener refuses every client until you change it";

const OTHER_OPTIONS: &[(&[&str], Outcome, &str)] = &[
    (
        &["ciphers", "ciphers_tls1.3", "dhparamfile"],
        Outcome::Changed,
        "mast offers only AEAD cipher suites with ECDHE",
    ),
    (&["listener_auto_id_prefix"], Outcome::Changed, "assigned client IDs have mast's own format"),
    (&["http_dir"], Outcome::Decision, "mast does not serve files; use a web server"),
    (
        &["disable_client_cert_date_checks"],
        Outcome::Changed,
        "mast always checks the dates of client certificates",
    ),
    (
        &["tls_engine", "tls_engine_kpass_sha1", "tls_keyform"],
        Outcome::Changed,
        "mast reads keys only from PEM files",
    ),
    (
        &["proxy_protocol_v2_require_tls"],
        Outcome::Changed,
        "mast does not check this; enforce TLS at the proxy",
    ),
    (
        &["max_topic_alias", "max_topic_alias_broker"],
        Outcome::Changed,
        "mast allows 16; see mqtt.topic_alias_max",
    ),
    (&["socket_domain"], Outcome::NotNeeded, "the listener has its own address"),
];

/// Options that mast lacks, each with advice. Ignoring one would widen access, so it locks the listener.
const RESTRICTIONS: &[(&str, &str)] = &[
    ("psk_hint", "mast has no TLS-PSK; use certificates or passwords"),
    ("bind_interface", "put the interface's addresses in `bind`"),
    ("accept_protocol_versions", "see mqtt.accept_v3 and mqtt.accept_v5, which apply to all listeners"),
    ("enable_proxy_protocol", "name the proxy's network in the listener's `proxy.trusted`"),
    ("use_subject_as_username", "map subjects to users with [[certificate]] rules"),
    ("use_username_as_clientid", "bind each user to its client ID with `mast user`"),
];

/// A listener in the new configuration, without its users and rules.
pub(super) struct Converted {
    /// The name of its table.
    pub table: String,
    pub place: Place,
    /// 0 for a unix socket.
    pub port: u16,
    /// The client certificate's common name is the user.
    pub certificate_users: bool,
    /// The listener refuses every client, because its access control could not be converted.
    pub locked: bool,
    pub max_qos: i64,
}

impl Converted {
    /// Makes the listener refuse every client, and reports `line` as the reason.
    pub fn lock(&mut self, plan: &mut Plan<'_>, line: &Line, advice: &str) {
        self.locked = true;
        plan.note(line, Outcome::Decision, format!("{advice}; {LOCKED} ([{}])", self.table));
    }
}

/// Whether options that precede any `listener` line make Mosquitto open its default listener.
pub(super) fn opens_default(options: &Options, security: &Options) -> bool {
    let opens = |line: &Line| match &*line.option {
        "protocol" => line.word() != "mqtt",
        "max_connections" => line.word() != "-1",
        "max_qos" => line.word() != "2",
        "require_certificate" | "use_identity_as_username" | "use_subject_as_username" => {
            line.flag() == Ok(true)
        }
        "port" | "bind_address" | "cafile" | "capath" | "certfile" | "keyfile" | "crlfile" | "psk_hint" => {
            true
        }
        "mount_point" | "socket_domain" | "password_file" | "psk_file" => true,
        _ => false,
    };
    options.lines().iter().chain(security.lines()).any(opens)
}

/// Converts a listener. Returns `None` if it does not serve MQTT. `local_only` is Mosquitto's mode without any
/// configured listener.
pub(super) fn convert(plan: &mut Plan<'_>, mut options: Options, local_only: bool) -> Option<Converted> {
    let protocol = options.take(plan, &["protocol"]);
    let websocket = protocol.as_ref().is_some_and(|line| line.word() == "websockets");
    if let Some(line) = &protocol {
        match line.word() {
            "mqtt" | "websockets" => plan.note(line, Outcome::CarriedOver, ""),
            "http_api" => {
                for line in options.lines().iter().chain([line]) {
                    plan.note(line, Outcome::NotNeeded, "mast serves its API and console at admin.bind");
                }
                return None;
            }
            _ => plan.note(line, Outcome::Error, "expected mqtt or websockets"),
        }
    }
    let mut listener = address(plan, &mut options, websocket, local_only);
    tls(plan, &mut options, &mut listener);
    if let Some((line, limit)) = options.number(plan, &["max_connections"]) {
        if limit == 0 {
            listener.lock(plan, &line, "0 allows no connections");
        } else {
            plan.table(&listener.table).set("max_connections", limit.max(0));
            plan.note(&line, Outcome::CarriedOver, if limit < 0 { "no limit" } else { "" });
        }
    }
    if let Some((line, qos)) = options.number(plan, &["max_qos"]) {
        listener.max_qos = qos;
        plan.checked(&line, (0..=2).contains(&qos).then_some(()).ok_or("expected 0, 1 or 2"));
        plan.note(&line, Outcome::Changed, "the lowest value applies to all listeners, as mqtt.max_qos");
    }
    let origins = options.take_all(&["websockets_origin"]);
    if websocket && !origins.is_empty() {
        plan.table(&listener.table)
            .set("origins", origins.iter().map(|line| &*line.value).collect::<Vec<_>>());
    }
    origins.iter().for_each(|line| plan.note(line, Outcome::CarriedOver, ""));
    if let Some(line) = options.take(plan, &["mount_point"]) {
        plan.document
            .table(&format!("{}.clients", listener.table), &line.place)
            .set("mount_point", &line.value);
        let note = "the prefix is removed from every delivered topic and applies to $share filters, unlike in Mosquitto 2.0.11";
        plan.note(&line, Outcome::Changed, note);
    }
    for (option, advice) in RESTRICTIONS {
        match options.take(plan, &[option]) {
            Some(line) if option.starts_with("use_") && line.flag() == Ok(false) => {
                plan.note(&line, Outcome::NotNeeded, "")
            }
            Some(line) => listener.lock(plan, &line, advice),
            None => {}
        }
    }
    options.finish(plan, OTHER_OPTIONS);
    Some(listener)
}

fn address(plan: &mut Plan<'_>, options: &mut Options, websocket: bool, local_only: bool) -> Converted {
    let port_line = options.take(plan, &["listener", "port"]);
    let host_line = options.take(plan, &["bind_address"]);
    let port = port_line.as_ref().map_or(Some(1883), |line| {
        plan.checked(line, line.word().parse::<u16>().map_err(|_| "expected a port from 1 to 65535"))
    });
    let host = match (&host_line, &port_line) {
        (Some(line), _) => Some((line, line.word())),
        (None, Some(line)) if line.option == "listener" => line.words().nth(1).map(|host| (line, host)),
        (None, _) => None,
    };
    let host = host.filter(|(_, host)| !host.starts_with('#'));
    let port = port.unwrap_or(1883);
    let (kind, stem) = match port {
        0 => ("unix", "socket".to_owned()),
        _ if websocket => ("ws", format!("ws-{port}")),
        _ => ("mqtt", format!("mqtt-{port}")),
    };
    let mut names =
        (1..).map(|n| if n == 1 { format!("listener.{stem}") } else { format!("listener.{stem}-{n}") });
    let table = names.find(|name| !plan.document.has_table(name)).unwrap_or_default();
    let place = port_line.as_ref().map_or(&plan.main, |line| &line.place).clone();
    plan.document.table(&table, &place).set("kind", kind);
    let mut listener = Converted { table, place, port, certificate_users: false, locked: false, max_qos: 2 };
    for line in port_line.iter().chain(&host_line) {
        plan.note(line, Outcome::CarriedOver, format!("[{}]", listener.table));
    }
    if let (0, Some(line)) = (port, &port_line) {
        let path = host.and_then(|(_, path)| std::path::absolute(path).ok());
        if let Some(path) = plan.checked(line, path.ok_or("port 0 needs the path of a unix socket")) {
            // Under the usual umask only Mosquitto's own user could connect.
            plan.table(&listener.table).set_path("socket", &path).set("socket_mode", "0600");
        }
        if websocket {
            listener.lock(plan, line, "mast has no WebSocket on unix sockets");
        }
        return listener;
    }
    let bind = match host {
        Some((_, host)) if host == "localhost" || host.parse::<IpAddr>().is_ok() => Some(host),
        Some((line, host)) => {
            plan.note(
                line,
                Outcome::Decision,
                format!("put the IP address of {host} in `bind`, which is localhost now"),
            );
            Some("localhost")
        }
        None if local_only => Some("localhost"),
        None => options.take(plan, &["socket_domain"]).and_then(|line| {
            let all =
                [("ipv4", "0.0.0.0"), ("ipv6", "::")].into_iter().find(|(domain, _)| *domain == line.word());
            plan.checked(&line, all.ok_or("expected ipv4 or ipv6")).map(|(_, all)| {
                plan.note(&line, Outcome::CarriedOver, "");
                all
            })
        }),
    };
    let section = plan.table(&listener.table).set("port", port);
    if let Some(bind) = bind {
        section.set("bind", [bind]);
    }
    listener
}

fn tls(plan: &mut Plan<'_>, options: &mut Options, listener: &mut Converted) {
    let [cert, key, ca_file, ca_dir, crl, version] =
        ["certfile", "keyfile", "cafile", "capath", "crlfile", "tls_version"]
            .map(|name| options.take(plan, &[name]));
    let [required, identity] = ["require_certificate", "use_identity_as_username"].map(|name| {
        let (line, on) = options.flag(plan, &[name])?;
        if !on {
            plan.note(&line, Outcome::NotNeeded, "");
        }
        on.then_some(line)
    });
    let table = format!("{}.tls", listener.table);
    match (&cert, &key) {
        (Some(cert), Some(key)) => {
            let chain = plan.server_chain(cert, ca_file.as_ref(), ca_dir.as_ref());
            for (name, path) in [("cert", chain), ("key", plan.pem_file(key, PemKind::Key))] {
                if let Some(path) = path {
                    plan.document.table(&table, &listener.place).set_path(name, &path);
                }
            }
        }
        (Some(line), None) => plan.note(line, Outcome::Error, "the listener has no keyfile"),
        (None, Some(line)) => plan.note(line, Outcome::Error, "the listener has no certfile"),
        (None, None) => {}
    }
    match &version {
        Some(line) if line.word() == "tlsv1.3" => {
            plan.note(line, Outcome::Decision, "mast also accepts TLS 1.2")
        }
        Some(line) => plan.note(line, Outcome::Changed, "mast accepts TLS 1.2 and 1.3"),
        None => {}
    }
    let Some(line) = required.as_ref().filter(|_| cert.is_some()) else {
        for line in [ca_file, ca_dir, crl].iter().flatten() {
            plan.note(line, Outcome::NotNeeded, "the listener does not ask for client certificates");
        }
        for line in required.iter().chain(&identity) {
            listener.lock(plan, line, "needs certfile, keyfile and `require_certificate true`");
        }
        return;
    };
    if ca_file.is_none() && ca_dir.is_none() {
        plan.note(line, Outcome::Error, "the listener has no cafile or capath");
    }
    if let Some(path) = plan.ca_file(ca_file.as_ref(), ca_dir.as_ref()) {
        // OpenSSL accepts version 1 certificates, which many guides create.
        plan.table(&table).set_path("client_ca", &path).set("allow_v1_client_certs", true);
        plan.note(line, Outcome::CarriedOver, "");
    }
    if let Some(path) = crl.and_then(|line| plan.pem_file(&line, PemKind::RevocationLists)) {
        plan.table(&table).set_path("crl", &path);
    }
    if let Some(line) = &identity {
        listener.certificate_users = true;
        plan.table(&table).set("username_from", "cn");
        plan.note(line, Outcome::CarriedOver, "");
    }
}
