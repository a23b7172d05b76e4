//! A connection's capabilities: the node's settings, capped by its tenant's limits. They are computed at
//! CONNECT. Where the limits table says so, the announced values apply for the whole connection.

use crate::codec::{Connect, Version};
use crate::conn::handshake::Admission;
use crate::identity::ClientType;
use crate::ids::TenantId;
use crate::message::QoS;
use crate::quota::Quotas;
use crate::session::client_type;
use crate::settings::Settings;
use crate::tenant::limits::{Limit, Row};

/// The effective protocol limits and features for one tenant's connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caps {
    pub max_packet: u32,
    pub receive_maximum: u16,
    pub max_qos: QoS,
    pub retain: bool,
    pub wildcards: bool,
    pub shared: bool,
    pub aliases: u16,
    pub session_expiry: u32,
    keep_alive_min: u16,
    keep_alive_max: u16,
    /// Apply the maximum even to MQTT 3.x clients, which cannot be informed of it.
    strict_keep_alive: bool,
}

impl Quotas {
    pub(crate) fn caps(&self, settings: &Settings, tenant: TenantId) -> Caps {
        let s: &Settings = settings;
        let value = |row| self.limit(tenant, row).filter(|l| !l.observe).map(|l| l.value);
        let under = |row, own: u64| value(row).map_or(own, |v| v.min(own));
        let on = |row, own: bool| own && value(row) != Some(0);
        let max_qos = under(Row::MaxQos, s.max_qos as u64) as u8;
        let own_max = value(Row::KeepAliveMax).map(|v| v as u16);
        Caps {
            max_packet: under(Row::PacketSize, u64::from(s.max_packet)) as u32,
            receive_maximum: under(Row::ReceiveMaximum, u64::from(s.receive_maximum)) as u16,
            max_qos: QoS::from_bits(max_qos).unwrap_or(s.max_qos),
            retain: on(Row::Retain, s.retain_available),
            wildcards: on(Row::Wildcards, s.wildcard_available),
            shared: on(Row::SharedSubscriptions, s.shared_available),
            aliases: under(Row::TopicAliasMaximum, u64::from(s.topic_alias_max)) as u16,
            session_expiry: under(Row::SessionExpiry, u64::from(s.session_expiry_max)) as u32,
            keep_alive_min: value(Row::KeepAliveMin).unwrap_or(0) as u16,
            keep_alive_max: match (own_max, s.keep_alive_max) {
                (Some(own), 0) => own,
                (Some(own), node) => own.min(node),
                (None, node) => node,
            },
            strict_keep_alive: own_max.is_some() || s.keep_alive_strict,
        }
    }
}

impl Caps {
    /// The granted keep alive in seconds, within the configured bounds. A client that requests none gets the
    /// maximum. An MQTT 3.x client cannot be informed of a shorter value, so it keeps its own (3.1.1,
    /// [MQTT-3.1.2-24]) unless the maximum is strict, as a tenant's limit always is.
    pub fn keep_alive(&self, version: Version, requested: u16) -> u16 {
        let granted = match (requested, self.keep_alive_max) {
            (requested, 0) => requested,
            (0, max) => max,
            (requested, max) if version.is_v5() || self.strict_keep_alive => requested.min(max),
            (requested, _) => requested,
        };
        if granted == 0 { 0 } else { granted.max(self.keep_alive_min) }
    }

    /// The session expiry granted to a CONNECT, in seconds.
    pub fn expiry(&self, connect: &Connect<'_>, admission: &Admission, settings: &Settings) -> u32 {
        // Mosquitto 2.0's MQTT 5 bridge resumes its session but never sends an interval.
        let implied = !connect.clean_start
            && connect.props.session_expiry().is_none()
            && client_type(&admission.identity.claims, &admission.client_id, &settings.application_clients)
                == ClientType::Application;
        let default = settings.v3_session_expiry;
        if implied { default } else { asked_expiry(connect, default) }.min(self.session_expiry)
    }
}

/// The session expiry that a CONNECT requests, in seconds.
pub(crate) fn asked_expiry(connect: &Connect<'_>, v3_expiry: u32) -> u32 {
    match connect.version {
        Version::V5 => connect.props.session_expiry().unwrap_or(0),
        Version::V31 | Version::V311 if connect.clean_start => 0,
        Version::V31 | Version::V311 => v3_expiry,
    }
}

/// Whether a requested keep alive violates a limit. A value of 0 counts as infinite.
pub(crate) fn keep_alive_over(row: Row, limit: Limit, requested: u16) -> bool {
    match row {
        Row::KeepAliveMin => requested != 0 && u64::from(requested) < limit.value,
        _ => requested == 0 || u64::from(requested) > limit.value,
    }
}
