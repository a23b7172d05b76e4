//! Converts the restrictions that a zone adds to the global MQTT settings. mast has those settings only for all listeners.

use super::format::node::Node;
use super::global;
use crate::document::Document;
use crate::report::Place;

/// Settings that no rule can express, each with EMQX's default as an [`allowance`].
const WITHOUT_RULE: [(&str, u64); 4] = [
    ("wildcard_subscription", 1),
    ("shared_subscription", 1),
    ("max_topic_levels", 128),
    ("max_packet_size", 1 << 20),
];
const MAX_CLIENT_ID_BYTES: u64 = 65_535;

/// The zone of a listener.
pub(super) struct Zone<'a> {
    is_defined: bool,
    /// The zone's `mqtt` section.
    own: Option<&'a Node>,
    global: Option<&'a Node>,
}

impl<'a> Zone<'a> {
    pub fn of(config: &'a Node, listener: &Node) -> Zone<'a> {
        let name = listener.text("zone").unwrap_or("default");
        let zone = config.get(&format!("zones.{name}"));
        Zone {
            is_defined: name == "default" || zone.is_some(),
            own: zone.and_then(|zone| zone.get("mqtt")),
            global: config.get("mqtt"),
        }
    }

    /// A restriction that cannot be converted. A zone that the files lack might have any.
    pub fn obstacle(&self) -> Option<&'static str> {
        if !self.is_defined {
            return Some("zone");
        }
        let key = "max_clientid_len";
        let client_id_bytes = allowance(self.own, key).or(allowance(self.global, key));
        if client_id_bytes.is_some_and(|limit| limit < MAX_CLIENT_ID_BYTES) {
            return Some(key);
        }
        WITHOUT_RULE
            .into_iter()
            .find(|(key, default)| self.stricter(key, *default).is_some())
            .map(|(key, _)| key)
    }

    /// Denies the retained messages and QoS levels that the zone forbids to the clients of the listener with this
    /// `table`. These are node rules, because a zone also restricts superusers.
    pub fn write_rules(&self, document: &mut Document, table: &str, place: &Place) {
        let attribute = format!("emqx_listener={table}");
        for (key, default) in [("retain_available", 1), ("max_qos_allowed", 2)] {
            let Some(limit) = self.stricter(key, default) else { continue };
            document.table(&format!("{table}.clients"), place).set("attributes", [attribute.as_str()]);
            let rule = document.element("rule", place);
            rule.set("effect", "deny").set("action", "publish").set("attributes", [attribute.as_str()]);
            if key == "retain_available" {
                rule.set("retain", true);
            } else {
                rule.set("qos", Vec::from_iter((1..=2_u8).filter(|qos| u64::from(*qos) > limit)));
            }
            if let Some(setting) = self.own.and_then(|mqtt| mqtt.get(key)) {
                setting.mark_reported();
            }
        }
    }

    /// The zone's allowance, if it is below the global one.
    fn stricter(&self, key: &str, default: u64) -> Option<u64> {
        allowance(self.own, key).filter(|own| *own < allowance(self.global, key).unwrap_or(default))
    }
}

/// A flag, number or size as a number that is higher if it allows more. An invalid value allows least.
fn allowance(mqtt: Option<&Node>, key: &str) -> Option<u64> {
    Some(match mqtt?.peek(key)?.scalar() {
        Some("true" | "on") => 1,
        text => text.and_then(global::bytes).unwrap_or(0),
    })
}
