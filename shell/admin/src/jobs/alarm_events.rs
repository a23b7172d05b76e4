//! Publishes raised and cleared alarms to the tenants that have a connector for them.

use crate::Admin;
use crate::node::internal_client::{self, ClientError, InternalClient};
use mast_core::codec::{Packet, Property, PropsBuf, Publish};
use mast_core::connector::Session;
use mast_core::identity::{ALARM_CLIENT, ALARM_TOPIC, ClientType};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_jobs::alarms::{Alarm, Audience, Notification, PastAlarm};
use serde_json::json;
use std::time::Duration;

/// What a tenant has not taken in this time waits for the next round. It is shorter than a round, so no other tenant waits.
const TENANT_TIMEOUT: Duration = Duration::from_secs(10);

/// The tenant that receives the alarms of the nodes and of all tenants.
pub fn operator_tenant(admin: &Admin) -> Option<String> {
    if let Some(configured) = &admin.control.config().alarms.tenant {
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
fn encode(past: &PastAlarm, event: &str, label: &str, node: Option<&str>) -> String {
    let mut fields = json!(past);
    fields["event"] = json!(event);
    fields["node"] = json!(node);
    fields["text"] = json!(format!("{label}: {}: {}", past.alarm.subject, past.alarm.message));
    fields.to_string()
}

pub(super) fn audience(admin: &Admin) -> Audience {
    let connectors = admin.connectors.list(|_| true);
    let tenants = connectors
        .iter()
        .filter(|(target, _)| target.connector.routes.to_remote(ALARM_TOPIC).is_some())
        .map(|(target, _)| &target.tenant)
        .filter_map(|tenant| Some((tenant.clone(), admin.control.tenant(tenant)?)));
    Audience {
        tenants: tenants.collect(),
        operator: operator_tenant(admin),
        is_operator_chosen: admin.control.config().alarms.tenant.is_some(),
    }
}

fn payload(notification: &Notification, node: Option<&str>) -> String {
    let past = &notification.past;
    let (event, label) = match past.until {
        Some(_) if notification.is_superseded => ("cleared", "Superseded"),
        Some(_) => ("cleared", "Cleared"),
        None if past.alarm.critical => ("raised", "Critical"),
        None => ("raised", "Warning"),
    };
    encode(past, event, label, node)
}

/// Returns the tenant with the number of its events that were published.
pub(super) async fn publish(admin: &Admin, tenant: TenantId, events: Vec<Notification>) -> (TenantId, usize) {
    let mut published = 0;
    let sent = tokio::time::timeout(TENANT_TIMEOUT, send(admin, tenant, &events, &mut published)).await;
    if let Err(error) = sent.unwrap_or_else(|elapsed| Err(ClientError::Io(elapsed.into()))) {
        let registry = admin.control.registry();
        let waiting = events.len() - published;
        mast_base::warn!(tenant = registry.name(tenant), %error, waiting, "failed to publish alarm events; will retry");
    }
    (tenant, published)
}

async fn send(
    admin: &Admin,
    tenant: TenantId,
    events: &[Notification],
    published: &mut usize,
) -> Result<(), ClientError> {
    let client_id = format!("{ALARM_CLIENT}{}", admin.control.node().unwrap_or_default());
    let identity = internal_client::identity(tenant, ClientType::Application);
    let mut client = InternalClient::open(admin, identity, &Session::connect_packet(&client_id, 1, true))?;
    let qos = client.publish_qos().await?;
    let is_acknowledged = qos != QoS::AtMostOnce;
    let mut props = PropsBuf::new();
    props.push(&Property::ContentType("application/json")).unwrap_or_default();
    for event in events {
        let payload = payload(event, admin.control.node().as_deref());
        let publish = Publish {
            dup: false,
            qos,
            retain: false,
            topic: ALARM_TOPIC,
            packet_id: u16::from(is_acknowledged),
            props: props.as_props(),
            payload: payload.as_bytes(),
        };
        client.send(Packet::Publish(publish)).await?;
        if is_acknowledged {
            client.receive().await?;
        } else {
            client.ping().await?;
        }
        *published += 1;
    }
    Ok(())
}
