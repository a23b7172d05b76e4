//! Publishes raised and cleared alarms to the tenants that have a connector for them.

use crate::Admin;
use crate::node::internal_client::{self, ClientError, InternalClient};
use crate::objects::alarms::{Alarm, PastAlarm};

use mast_core::codec::{Packet, Property, PropsBuf, Publish};
use mast_core::connector::Session;
use mast_core::identity::{ALARM_CLIENT, ALARM_TOPIC, ClientType};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most events of one tenant that wait while the store refuses them.
const MAX_WAITING: usize = 256;
/// What a tenant has not taken in this time waits for the next round. It is shorter than a round, so no other tenant waits.
const TENANT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

struct Event {
    past: PastAlarm,
    payload: String,
}

/// The events that are not stored yet.
#[derive(Default)]
pub struct AlarmEvents {
    waiting: BTreeMap<TenantId, VecDeque<Event>>,
}

/// The tenant that receives the alarms of the nodes and of all tenants.
pub fn operator_tenant(admin: &Admin) -> Option<String> {
    if let Some(configured) = &admin.control.config().settings().alarms.tenant {
        return Some(configured.clone());
    }
    let registry = admin.control.registry();
    let mut tenants = registry.ids();
    match (tenants.next(), tenants.next()) {
        (Some(only), None) => registry.name(only).map(str::to_owned),
        _ => None,
    }
}

/// An event with the fields of a real one, for a connector's test.
pub fn test_payload(admin: &Admin, tenant: &str, connector: &str) -> String {
    let alarm = Alarm {
        kind: "test".to_owned(),
        critical: false,
        subject: format!("{tenant}/{connector}"),
        message: "this is a test message from mast; nothing is wrong".to_owned(),
        tenant: Some(tenant.to_owned()),
    };
    encode(
        &PastAlarm { alarm, since: admin.now(), until: None },
        "test",
        "Test",
        admin.control.node().as_deref(),
    )
}

/// Chat services show the field `text`.
fn payload(past: &PastAlarm, later: &[PastAlarm], node: Option<&str>) -> String {
    let is_successor = |other: &PastAlarm| {
        other.until.is_none()
            && other.alarm.critical != past.alarm.critical
            && other.alarm.kind == past.alarm.kind
            && other.alarm.subject == past.alarm.subject
    };
    let (event, label) = match past.until {
        Some(_) if later.iter().any(is_successor) => ("cleared", "Superseded"),
        Some(_) => ("cleared", "Cleared"),
        None if past.alarm.critical => ("raised", "Critical"),
        None => ("raised", "Warning"),
    };
    // An erasure does not select events, which can also be stored in the operator's tenant.
    let mut past = past.clone();
    past.alarm.replace_error("`mast connector show` prints the error");
    encode(&past, event, label, node)
}

fn encode(past: &PastAlarm, event: &str, label: &str, node: Option<&str>) -> String {
    let mut fields = json!(past);
    fields["event"] = json!(event);
    fields["node"] = json!(node);
    fields["text"] = json!(format!("{label}: {}: {}", past.alarm.subject, past.alarm.message));
    fields.to_string()
}

impl AlarmEvents {
    /// Queues the events of these changes, after those that failed earlier.
    #[doc(hidden)]
    pub fn enqueue(&mut self, admin: &Admin, changes: &[PastAlarm]) {
        let of_deleted = admin.past_alarms.clear_deleted(admin.now());
        if changes.is_empty() && of_deleted.is_empty() && self.waiting.is_empty() {
            return;
        }
        let mut connectors = admin.connectors.list(|_| true);
        connectors.retain(|(target, _)| target.connector.routes.to_remote(ALARM_TOPIC).is_some());
        let recipients = BTreeSet::from_iter(
            connectors.iter().filter_map(|(target, _)| admin.control.tenant(&target.connector.tenant)),
        );
        let operator = operator_tenant(admin);
        let is_configured = admin.control.config().settings().alarms.tenant.is_some();
        // Only the operator gets these, because a new tenant may have the same name.
        if is_configured && let Some(tenant) = operator.as_deref().and_then(|name| admin.control.tenant(name))
        {
            for past in of_deleted {
                let payload = payload(&past, &[], admin.control.node().as_deref());
                self.waiting.entry(tenant).or_default().push_back(Event { past, payload });
            }
        }
        for (index, past) in changes.iter().enumerate() {
            // The last tenant must not learn about those that were deleted.
            let operator =
                if is_configured || past.alarm.tenant.is_none() { operator.as_ref() } else { None };
            let names = BTreeSet::from_iter(past.alarm.tenant.iter().chain(operator));
            for tenant in names.into_iter().filter_map(|name| admin.control.tenant(name)) {
                let payload = payload(past, &changes[index + 1..], admin.control.node().as_deref());
                self.waiting.entry(tenant).or_default().push_back(Event { past: past.clone(), payload });
            }
        }
        self.waiting.retain(|tenant, _| recipients.contains(tenant));
        self.report_unannounced(admin);
    }

    /// Publishes the queued events. Those that fail stay queued.
    pub async fn publish(&mut self, admin: &Admin) {
        let tenants =
            Vec::from_iter(self.waiting.iter_mut().map(|(tenant, events)| flush(admin, *tenant, events)));
        futures_util::future::join_all(tenants).await;
        self.waiting.retain(|_, events| !events.is_empty());
        self.report_unannounced(admin);
    }

    fn report_unannounced(&self, admin: &Admin) {
        let cleared = self.waiting.values().flatten().filter(|event| event.past.until.is_some());
        admin.past_alarms.set_unannounced(cleared.map(|event| event.past.clone()).collect());
    }
}

async fn flush(admin: &Admin, id: TenantId, events: &mut VecDeque<Event>) {
    let sent = tokio::time::timeout(TENANT_TIMEOUT, send(admin, id, events)).await;
    if let Err(error) = sent.unwrap_or_else(|elapsed| Err(ClientError::Io(elapsed.into()))) {
        let dropped = events.drain(..events.len().saturating_sub(MAX_WAITING)).count();
        let registry = admin.control.registry();
        mast_base::warn!(tenant = registry.name(id), %error, waiting = events.len(), dropped, "failed to publish alarm events; will retry");
    }
}

async fn send(admin: &Admin, tenant: TenantId, events: &mut VecDeque<Event>) -> Result<(), ClientError> {
    let client_id = format!("{ALARM_CLIENT}{}", admin.control.node().unwrap_or_default());
    let identity = internal_client::identity(tenant, ClientType::Application);
    let mut client = InternalClient::open(admin, identity, &Session::connect_packet(&client_id, 1, true))?;
    let qos = client.publish_qos().await?;
    let is_acknowledged = qos != QoS::AtMostOnce;
    let mut props = PropsBuf::new();
    props.push(&Property::ContentType("application/json")).unwrap_or_default();
    while let Some(event) = events.front() {
        let publish = Publish {
            dup: false,
            qos,
            retain: false,
            topic: ALARM_TOPIC,
            packet_id: u16::from(is_acknowledged),
            props: props.as_props(),
            payload: event.payload.as_bytes(),
        };
        client.send(Packet::Publish(publish)).await?;
        if is_acknowledged {
            client.receive().await?;
        } else {
            client.ping().await?;
        }
        events.pop_front();
    }
    Ok(())
}
