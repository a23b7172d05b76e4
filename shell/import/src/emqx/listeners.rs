//! Converts listeners.

use super::TENANT;
use super::authentication::Chain;
use super::format::node::Node;
use super::plan::Plan;
use super::zone::Zone;
use crate::document::Document;
use crate::report::{Outcome, Place};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

/// Each type, with the port of the listener `default`, which EMQX runs unless it is disabled.
const TYPES: [(&str, u16); 4] = [("tcp", 1883), ("ssl", 8883), ("ws", 8083), ("wss", 8084)];
const MAX_PER_TYPE: usize = 256;
const DEFAULT_CERTIFICATE: &str = "etc/certs/cert.pem";
const DEFAULT_KEY: &str = "etc/certs/key.pem";
const DEFAULT_CA: &str = "etc/certs/cacert.pem";
/// The most intermediate certificates that EMQX accepts by default.
const DEFAULT_DEPTH: u32 = 10;

struct Listener<'a> {
    config: &'a Node,
    node: &'a Node,
    kind: &'static str,
    default_port: u16,
    /// The ports of all listeners that are bound to IPv4.
    ipv4_ports: &'a BTreeSet<u16>,
    /// Its table in mast's configuration.
    table: String,
}

enum Access<'a> {
    Anonymous,
    CommonName,
    Chain(&'a [&'static str]),
    Closed(String),
}

/// Returns whether any listener accepts anonymous clients.
pub(super) fn convert(plan: &mut Plan<'_>, config: &Node, chain: &Chain) -> bool {
    let implicit = Node::empty(config.place().clone());
    let ipv4_ports = &ipv4_ports(config, &implicit);
    let mut has_anonymous = false;
    let mut has_listener = false;
    for (kind, default_port) in TYPES {
        let path = format!("listeners.{kind}");
        if config.entries(&path).len() > MAX_PER_TYPE {
            plan.report.add(
                Outcome::Error,
                config.place(),
                &path,
                format!("more than {MAX_PER_TYPE} listeners"),
            );
            continue;
        }
        for (index, (name, node)) in with_default(config, &path, &implicit).into_iter().enumerate() {
            let subject = format!("{path}.{name:.64}");
            let is_plain =
                name.len() <= 32 && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-'));
            let table =
                if is_plain { format!("listener.{kind}_{name}") } else { format!("listener.{kind}{index}") };
            let listener = Listener { config, node, kind, default_port, ipv4_ports, table };
            if is_disabled(node) {
                plan.report.add(Outcome::NotNeeded, node.place(), &subject, "disabled");
                continue;
            }
            if listener.is_secure()
                && node.is_empty()
                && let Err(reason) = plan.read_from_etc(DEFAULT_CERTIFICATE)
            {
                let note = format!("left out, because it needs EMQX's default certificate: {reason}");
                plan.report.add(Outcome::Changed, node.place(), &subject, note);
                continue;
            }
            let access = listener.access(plan, chain);
            if let Err(reason) = listener.write(plan, &access) {
                plan.leave_out(node, &subject, &reason);
                continue;
            }
            has_listener = true;
            has_anonymous |= matches!(access, Access::Anonymous);
            let (outcome, note) = match access {
                Access::Closed(reason) => (Outcome::Decision, format!("refuses every client: {reason}")),
                Access::Anonymous => {
                    (Outcome::Changed, "accepts clients without a login, and ignores their user names".into())
                }
                Access::CommonName | Access::Chain(_) => (Outcome::CarriedOver, String::new()),
            };
            plan.report.add(outcome, node.place(), &subject, note);
        }
    }
    for (name, node) in config.entries("listeners.quic") {
        if node.scalar().is_none() && node.is_enabled() {
            plan.leave_out(node, &format!("listeners.quic.{name:.64}"), "mast does not support QUIC");
        }
    }
    // EMQX believes every X-Forwarded-For. Clients behind a local proxy must not get the rules for the loopback address.
    plan.document.table("auth", config.place()).set("trusted_proxies", ["127.0.0.0/8", "::1/128"]);
    // Without any, mast would open its default listeners.
    if !has_listener {
        plan.report.add(Outcome::Error, config.place(), "listeners", "none can be converted");
    }
    has_anonymous
}

fn with_default<'a>(config: &'a Node, path: &str, implicit: &'a Node) -> Vec<(&'a str, &'a Node)> {
    let mut entries = config.entries(path);
    if entries.iter().all(|(name, _)| *name != "default") {
        entries.push(("default", implicit));
    }
    entries
}

fn is_disabled(listener: &Node) -> bool {
    listener.scalar() == Some("marked_for_deletion") || !listener.is_enabled()
}

fn address(listener: &Node, default_port: u16) -> Option<SocketAddr> {
    let Some(bind) = listener.text("bind") else { return Some(([0; 4], default_port).into()) };
    let (host, port) = bind.rsplit_once(':').unwrap_or(("", bind));
    let host = match host {
        "" => "0.0.0.0",
        "localhost" => "127.0.0.1",
        other => other.trim_matches(['[', ']']),
    };
    Some(SocketAddr::new(host.parse().ok()?, port.parse().ok()?))
}

fn ipv4_ports(config: &Node, implicit: &Node) -> BTreeSet<u16> {
    let addresses = TYPES.into_iter().flat_map(|(kind, default_port)| {
        let listeners = with_default(config, &format!("listeners.{kind}"), implicit).into_iter();
        listeners
            .filter(|(_, node)| !is_disabled(node))
            .filter_map(move |(_, node)| address(node, default_port))
    });
    addresses.filter(SocketAddr::is_ipv4).map(|address| address.port()).collect()
}

impl Listener<'_> {
    fn is_secure(&self) -> bool {
        matches!(self.kind, "ssl" | "wss")
    }

    fn verifies_clients(&self) -> bool {
        self.is_secure() && self.node.text("ssl_options.verify").is_some_and(|mode| mode != "verify_none")
    }

    /// A key of `mqtt` in this listener's zone, unless it is turned off.
    fn zone_setting(&self, key: &str) -> Option<&str> {
        let zone = self.node.text("zone").unwrap_or("default");
        let global = self.config.text(&format!("mqtt.{key}"));
        self.config
            .text(&format!("zones.{zone}.mqtt.{key}"))
            .or(global)
            .filter(|value| !["disabled", "false"].contains(value))
    }

    /// A setting that restricts or renames clients, and that cannot be converted.
    fn obstacle(&self) -> Option<&'static str> {
        let node = self.node;
        let is_set = |key: &&str| {
            node.get(key).is_some_and(|value| !value.is_empty() && value.scalar() != Some("false"))
        };
        let own = [
            "authentication",
            "mountpoint",
            "proxy_protocol",
            "ssl_options.enable_crl_check",
            "ssl_options.partial_chain",
            "ssl_options.verify_peer_ext_key_usage",
            "websocket.check_origin_enable",
        ];
        if node.items("access_rules").iter().any(|rule| rule.scalar() != Some("allow all")) {
            return Some("access_rules");
        }
        if self.verifies_clients() && self.zone_setting("peer_cert_as_clientid").is_some() {
            return Some("peer_cert_as_clientid");
        }
        if let Some(key) = self.tls_obstacle().or_else(|| Zone::of(self.config, node).obstacle()) {
            return Some(key);
        }
        let renaming = ["use_username_as_clientid", "clientid_override"];
        own.into_iter().find(is_set).or(renaming.into_iter().find(|key| self.zone_setting(key).is_some()))
    }

    /// A TLS option that refuses clients that mast would accept.
    fn tls_obstacle(&self) -> Option<&'static str> {
        if !self.is_secure() {
            return None;
        }
        let options = self.node.get("ssl_options")?;
        if let Some(versions) = options.peek("versions")
            && versions.find_text(|text| text.contains("tlsv1.2")).is_none()
        {
            return Some("ssl_options.versions");
        }
        let depth = options.peek("depth")?.scalar().and_then(|text| text.parse::<u32>().ok());
        let is_shorter = depth.is_none_or(|depth| depth < DEFAULT_DEPTH);
        (self.verifies_clients() && is_shorter).then_some("ssl_options.depth")
    }

    fn access<'c>(&self, plan: &Plan<'_>, chain: &'c Chain) -> Access<'c> {
        if let Some(key) = self.obstacle() {
            return Access::Closed(format!("its setting `{key}` is not converted"));
        }
        let mode = self.node.text("enable_authn");
        let chain = if mode == Some("false") { &Chain::Open } else { chain };
        let certificate_name =
            if self.verifies_clients() { self.zone_setting("peer_cert_as_username") } else { None };
        match (chain, certificate_name) {
            _ if plan.is_closed() => Access::Closed("see the decision that closes every listener".into()),
            (Chain::Open, Some("cn")) => Access::CommonName,
            (_, Some(_)) => Access::Closed(
                "peer_cert_as_username is converted only for cn, without authenticators".into(),
            ),
            (Chain::Open, None) if mode == Some("quick_deny_anonymous") => {
                Access::Closed("quick_deny_anonymous needs an authenticator".into())
            }
            (Chain::Open, None) if plan.has_user_bans() => {
                Access::Closed("bans of user names need an authenticator".into())
            }
            (Chain::Open, None) => Access::Anonymous,
            (Chain::Checked(names), None) if names.is_empty() => {
                Access::Closed("no authenticator was converted".into())
            }
            (Chain::Checked(names), None) => Access::Chain(names),
        }
    }

    fn pem_file(&self, plan: &mut Plan<'_>, key: &'static str, default: &str) -> Result<PathBuf, String> {
        let path = plan.pem_file_of(key, self.node.text_or(&format!("ssl_options.{key}"), default))?;
        if path.ends_with(default.trim_start_matches("etc/")) {
            let note = "replace it if it is EMQX's example, whose private keys are public";
            plan.report.add(Outcome::Changed, &Place::file(&path), key, note);
        }
        Ok(path)
    }

    fn write(&self, plan: &mut Plan<'_>, access: &Access<'_>) -> Result<(), String> {
        let node = self.node;
        let address =
            address(node, self.default_port).ok_or("bind must be a port, or an IP address with a port")?;
        let mut hosts = vec![address.ip().to_string()];
        // EMQX's socket for `[::]` also accepts IPv4, and mast's does not. If IPv4 is taken, the host must have turned that off.
        if address.ip() == Ipv6Addr::UNSPECIFIED && !self.ipv4_ports.contains(&address.port()) {
            hosts.push(Ipv4Addr::UNSPECIFIED.to_string());
            let note = "EMQX saw an IPv4 client of this listener as ::ffff:ADDRESS; rules, bans and services now get its IPv4 \
                        address, so a rule for 127.0.0.1 starts to apply";
            plan.report.add(Outcome::Changed, node.place(), "bind", note);
        }
        let mut document = Document::default();
        let table = document.table(&self.table, node.place());
        table.set("bind", hosts).set("port", address.port()).set("tenant", TENANT);
        if self.kind.starts_with("ws") {
            table.set("kind", "ws").set("path", node.text("websocket.mqtt_path").unwrap_or("/mqtt"));
        }
        if let Some(limit) = node.text("max_connections").and_then(|text| text.parse::<u32>().ok()) {
            table.set("max_connections", limit.min(100_000_000));
        }
        table.set("allow_anonymous", matches!(access, Access::Anonymous));
        match access {
            Access::Anonymous => table.set("authenticators", ["none"]),
            Access::CommonName => table.set("authenticators", ["certificate"]),
            Access::Chain(names) => table.set("authenticators", names),
            Access::Closed(_) => {
                let nobody =
                    plan.add_file("nobody", b"# A listener with this password file refuses every client.\n");
                table.set("authenticators", ["password"]).set_path("password_file", &nobody)
            }
        };
        if self.is_secure() {
            let tls = document.table(&format!("{}.tls", self.table), node.place());
            let whole_chain = node.get("ssl_options").and_then(|options| plan.whole_chain(options));
            let chain =
                whole_chain.map_or_else(|| self.pem_file(plan, "certfile", DEFAULT_CERTIFICATE), Ok)?;
            tls.set_path("cert", &chain);
            tls.set_path("key", &self.pem_file(plan, "keyfile", DEFAULT_KEY)?);
            if self.verifies_clients() {
                tls.set_path("client_ca", &self.pem_file(plan, "cacertfile", DEFAULT_CA)?);
                tls.set("require_client_cert", node.flag("ssl_options.fail_if_no_peer_cert") == Some(true));
            }
            if matches!(access, Access::CommonName) {
                tls.set("username_from", "cn");
                let note = "a client is refused unless it has a certificate with exactly one common name, of 1 to 256 bytes \
                            without control characters";
                plan.report.add(Outcome::Changed, node.place(), "peer_cert_as_username", note);
            }
        }
        Zone::of(self.config, node).write_rules(&mut document, &self.table, node.place());
        plan.document.append(document);
        Ok(())
    }
}
