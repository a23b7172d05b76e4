//! Reports the behaviour that differs between the brokers even if no file mentions it.

use super::format::node::Node;
use super::plan::Plan;
use super::version::Version;
use crate::report::Outcome;

/// The installations in which clients or services can notice a difference.
#[derive(Clone, Copy)]
enum When {
    Always,
    /// The configuration does not have this setting.
    Unset(&'static str),
    /// The configuration has this setting, with another value than this.
    Differs(&'static str, &'static str),
    /// The version is lower, or unknown.
    Before([u16; 3]),
    /// The version is this or higher, or unknown.
    Since([u16; 3]),
    /// A rule's leading wildcard matches topics that start with `$`, or the version is unknown.
    WildcardsMatchDollar,
    StoredUsers,
    Jwt,
    HttpLogins,
    HttpAuthorization,
    /// It has a rule.
    Connectors,
}

const DIFFERENCES: &[(When, &str, &str)] = &[
    (
        When::Always,
        "$SYS/brokers",
        "mast publishes nothing there, and a subscription to it can be refused; for clients that connect and disconnect, see \
         docs/devices.md#presence",
    ),
    (When::Always, "$SYS", "no client may publish to a topic that starts with it, whatever the rules say"),
    (
        When::Always,
        "message order",
        "a publisher's messages keep their order only on one topic and at one QoS; a retained or stored message can be overtaken \
         by a later one on another topic or at another QoS",
    ),
    (When::Unset("mqtt.max_packet_size"), "mqtt.max_packet_size", "the default is 4 MiB instead of 1 MiB"),
    (
        When::Always,
        "mqtt.session_expiry_interval",
        "sessions of MQTT 3.x last 7 days (mqtt.session_expiry_max) instead of this interval, which is 2 hours by default",
    ),
    (
        When::Always,
        "MQTT 5 limits",
        "by default, keep alive is at most 1 hour, session expiry 7 days and a will's delay 1 day, and a client has 16 topic \
         aliases and 64 unacknowledged publishes; see [mqtt] and [limits]",
    ),
    (
        When::Always,
        "packet limits",
        "by default, a topic has at most 4 KiB, a filter 16 levels with +, a packet 64 user properties of 8 KiB in all, and a \
         WebSocket request 8 KiB; max_packet_size also counts the fixed header of up to 5 bytes",
    ),
    (
        When::Before([6, 3, 0]),
        "invalid packets",
        "mast disconnects a client for packets that EMQX accepts without strict_mode, such as a password without a user name \
         in MQTT 3.x, a control character in a topic, packet ID 0 or wrong flags",
    ),
    (
        When::Always,
        "CONNACK codes",
        "an unknown or denied user gets 0x86 (4), missing credentials 0x87 (5), and an outage of the authenticator 0x88 (3)",
    ),
    (
        When::Always,
        "failed logins",
        "many of them from one address or for one user also refuse valid logins for a moment; behind a proxy, raise \
         limits.login_rate_per_source",
    ),
    (
        When::Always,
        "keep alive",
        "a silent client is disconnected after 1.5 times its keep alive, which can be sooner",
    ),
    (
        When::Always,
        "sessions",
        "a client ID whose session belongs to another user is refused, and so is a CONNECT whose will is denied",
    ),
    (
        When::Always,
        "wills",
        "one without a Will Delay Interval is published even if its client has been banned",
    ),
    (When::Before([5, 6, 0]), "takeovers", "the will of the replaced connection is published"),
    (
        When::Before([5, 8, 0]),
        "retry_interval",
        "an unacknowledged message is sent again only after a reconnect, and not every 30 s",
    ),
    (
        When::Always,
        "storage",
        "sessions, queues, wills and retained messages survive a restart, so a PUBACK can wait for the disk; an offline \
         session keeps 10,000 messages (offline.max_messages)",
    ),
    (
        When::Always,
        "overlapping subscriptions",
        "a client gets one copy of a message, instead of one for each filter",
    ),
    (
        When::Always,
        "shared subscriptions",
        "only connected members get messages, and a group has at most 1,024 members (limits.max_group_members)",
    ),
    (
        When::Differs("mqtt.max_qos_allowed", "2"),
        "mqtt.max_qos_allowed",
        "it limits publishes, but a subscription is granted the QoS that it requests",
    ),
    (When::StoredUsers, "bcrypt", LONG_PASSWORDS),
    (When::StoredUsers, "user names", "a built-in user can also log in as default:NAME, with its password"),
    (
        When::Always,
        "reserved user names",
        "a login as $connector, $tenant-connector or a name that starts with console: is refused, and one that starts with \
         _enroll: is an enrollment",
    ),
    (When::Always, "PUBACK codes", "a message without subscribers can get 0x00 instead of 0x10"),
    (When::Always, "UNSUBSCRIBE", "it discards the messages that still wait for that filter"),
    (
        When::Always,
        "retained messages",
        "one with a Message Expiry Interval of 0 expires at once, instead of never",
    ),
    (When::Always, "bridges", "an MQTT 3.x client with the bridge flag does not get its own messages back"),
    (
        When::Always,
        "$delayed",
        "the rules for the final topic decide, not those for $delayed/; a delay above 4,294,967 s or a Unix time is refused",
    ),
    (When::Always, "$exclusive", "a subscription under it gets 0x87 instead of 0x8F"),
    (When::Since([6, 0, 0]), "message queues", "mast has none under $q/ or $queue/NAME/; see docs/groups.md"),
    (
        When::Always,
        "ACL wildcards",
        "a subscriber does not get the denied topics within an allowed filter, and a rule for a/+ does not allow the filter a/#",
    ),
    (
        When::WildcardsMatchDollar,
        "topics that start with $",
        "an allowed # or +/a does not cover them, so allow them by name; see docs/migrate-from-emqx.md#versions",
    ),
    (
        When::Always,
        "ACL placeholders",
        "a user name or client ID with /, + or # matches no allow rule that inserts it",
    ),
    (
        When::Always,
        "TLS clients",
        "they need TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20; a client certificate must not be a CA's, use SHA-1 or \
         have an RSA key below 2,048 bits, and one of X.509 v1 needs allow_v1_client_certs",
    ),
    (
        When::Always,
        "TLS servers",
        "mast always verifies the certificates of services, databases and targets, so name a private CA in their settings",
    ),
    (
        When::Always,
        "WebSocket proxies",
        "X-Forwarded-For counts only from auth.trusted_proxies, which has the loopback addresses; add a proxy on another host, \
         or rules and services see its address. A connection is refused if a trusted proxy's X-Forwarded-For has an invalid address",
    ),
    (
        When::Always,
        "ports of a container",
        "mast opens every listener of EMQX, including the default ones; remove those whose ports you did not publish",
    ),
    (
        When::Always,
        "REST API",
        "mast has its own, so rewrite scripts that call /api/v5; what they create is only in an export. /status becomes \
         /readyz, on loopback unless you set admin.bind",
    ),
    (
        When::Jwt,
        "tokens",
        "one that fails verification is not passed to a later authenticator; one is refused if sub is a number, if it is an \
         ID, refresh or logout token of Keycloak, or if its RSA key has under 2,048 bits; its client is disconnected when it expires",
    ),
    (
        When::Jwt,
        "the audience of a token",
        "a required aud also matches an element of a list, and the claim client_id of a token without aud",
    ),
    (When::Jwt, "the ACL of a token", CREDENTIAL_ACL),
    (When::Jwt, "the client_attrs of a token", ATTRIBUTES),
    (When::HttpLogins, "the ACL of a login response", CREDENTIAL_ACL),
    (When::HttpLogins, "the client_attrs of a login response", ATTRIBUTES),
    (
        When::HttpLogins,
        "login responses",
        "acl and expire_at always apply; one above 64 KiB, or whose clientid_override names another ID, refuses the client; \
         `allow` counts with any 2xx status and content type, and with an expire_at of null",
    ),
    (
        When::HttpLogins,
        "login requests",
        "mast assigns a client ID only after the login, so the service gets an empty one from a client that sends none",
    ),
    (
        When::HttpLogins,
        "long user names",
        "one above 256 bytes is replaced after the login, so rules, bans and targets get $subject:SUB if it is a JWT, or else \
         $client:CLIENT_ID",
    ),
    (
        When::HttpAuthorization,
        "authorization responses",
        "`allow` counts with any 2xx status and content type; a 4xx status other than 408 and 429 denies, whatever no_match \
         and later sources say; any other status, and a body without a result, such as {}, is a failed request instead of `ignore`",
    ),
    (
        When::HttpAuthorization,
        "authorization requests",
        "mast waits 5 s for a response, whatever request_timeout says",
    ),
    (
        When::HttpAuthorization,
        "quick reconnects",
        "a new connection with the same client ID discards the unacknowledged publishes that still wait for the service; its \
         CONNACK first waits up to 2 s if any has QoS 0",
    ),
    (
        When::HttpAuthorization,
        "authorization of wills",
        "mast asks the service only at CONNECT, so a will is published even if the service would deny it by then",
    ),
    (
        When::Connectors,
        "connectors",
        "a failed request is repeated and its backlog is stored, so a target can get duplicates and old messages; a webhook \
         gets one request at a time for each topic, and 4 in all unless you raise concurrency",
    ),
    (
        When::Connectors,
        "requests of connectors",
        "requests and records have further headers that start with Mast-, and a JSON body can end with a newline",
    ),
    (
        When::Connectors,
        "fields of rules",
        "qos is 1 for 2; username is missing for a client on a listener without authentication, so targets get `undefined` or NULL; a number \
         that is selected from a payload is written anew, so 1.0 becomes 1 and one above 2^64 is rounded; a message becomes a dead \
         letter if a field or template needs its payload as JSON, and it is not",
    ),
    (
        When::Connectors,
        "JSON templates",
        "mast inserts values instead of their text, so a string stays a string even if its placeholder has no quotes, as for \
         \"21.5\"; quotes in a value are escaped, and members can change their order",
    ),
];

const CREDENTIAL_ACL: &str = "a malformed one, such as an empty string, refuses the client, as does one with over 1,024 topics \
                              or a condition such as ipaddr; a wider filter such as # is granted even if a later rule denies \
                              that filter, and gets every topic that this ACL or a later rule allows";

pub(super) const LONG_PASSWORDS: &str =
    "a password above 72 bytes never matches a bcrypt hash, whereas EMQX compares its first 72 bytes";

const ATTRIBUTES: &str = "a client is refused if it has more than 64, or a value that is null, a list or an object, has over \
                          1,024 bytes or contains a control character";

pub(super) fn report(plan: &mut Plan<'_>, config: &Node, version: Option<Version>) {
    // Reading the original would hide its settings from the list of those that were not converted.
    let copy = config.clone();
    let has = |path: &str, key: &str, value: &str| {
        copy.items(path).iter().any(|node| node.is_enabled() && node.text(key) == Some(value))
    };
    for &(when, subject, note) in DIFFERENCES {
        let applies = match when {
            When::Always => true,
            When::Unset(path) => copy.get(path).is_none(),
            When::Differs(path, default) => copy.text(path).is_some_and(|value| value != default),
            When::Before(number) => version.is_none_or(|version| version.is_before(number)),
            When::Since(number) => version.is_none_or(|version| !version.is_before(number)),
            When::WildcardsMatchDollar => version.is_none_or(Version::wildcards_match_dollar),
            When::StoredUsers => has("authentication", "backend", "built_in_database"),
            When::Jwt => has("authentication", "mechanism", "jwt"),
            When::HttpLogins => has("authentication", "backend", "http"),
            When::HttpAuthorization => has("authorization.sources", "type", "http"),
            When::Connectors => !copy.entries("rule_engine.rules").is_empty(),
        };
        if applies {
            plan.report.add(Outcome::Changed, config.place(), subject, note);
        }
    }
    if let Some(node) = config.get("sys_topics") {
        node.mark_reported();
        plan.report.add(Outcome::Changed, node.place(), "sys_topics", "not converted; see $SYS/brokers");
    }
    if config.text("authorization.deny_action") == Some("disconnect") {
        let note = "a client stays connected after a denied operation";
        plan.report.add(Outcome::Changed, config.place(), "authorization.deny_action", note);
    }
}
