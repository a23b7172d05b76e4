//! Collects what, apart from its own events, can keep a device's messages from arriving.

use super::DeviceEvent;
use crate::subscribers::inspect;
use crate::wire::Caller;
use mast_admin::Admin;
use mast_admin::objects::alarms::Alarm;
use mast_admin::objects::bans::REVOCATION_PREFIX;
use mast_admin::objects::drops::DropEntry;
use mast_base::model::declared::StreamObject;
use mast_base::model::problem::Problem;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use mast_net::auth::BanCandidate;
use mast_obs::activity::Device;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::time::Duration;
use tokio::time::Instant;
use utoipa::ToSchema;

/// How long the search for the subscribers of all of a device's topics may take.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_ENTRIES: usize = 5;

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceTopic {
    pub topic: String,
    /// An estimate.
    messages: u64,
    /// Milliseconds since the epoch.
    pub last: u64,
    /// Whether a subscription or a stream matches it now. Null if another edge may have one, or the search took too long.
    pub subscribed: Option<bool>,
    /// A subscriber, if all of them are offline.
    pub offline_subscriber: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceCertificate {
    pub subject: String,
    /// Milliseconds since the epoch.
    pub expires: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceBan {
    pub id: String,
    pub is_revocation: bool,
    pub reason: String,
    pub until: Option<u64>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeviceDenial {
    /// `publish`, `receive` or `subscribe`.
    pub action: String,
    pub topic: String,
    pub why: String,
    pub last: u64,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = DeviceEvidence)]
pub struct Evidence {
    /// The latest topics that it has published to, newest first.
    pub topics: Vec<DeviceTopic>,
    /// The client certificate of its latest connection.
    pub certificate: Option<DeviceCertificate>,
    pub ban: Option<DeviceBan>,
    /// Its latest denied requests.
    pub denied: Vec<DeviceDenial>,
    /// The latest drops on its topics at their receivers.
    pub receiver_drops: Vec<DropEntry>,
    /// Its tenant's active alarms.
    pub alarms: Vec<Alarm>,
}

/// The device that a request names, and what is already known about it.
pub(super) struct Subject<'a> {
    pub tenant: &'a str,
    pub tenant_id: TenantId,
    pub client: &'a str,
    pub device: &'a Device,
    /// Newest first.
    pub events: &'a [DeviceEvent],
}

enum Subscribers {
    Online,
    Offline(String),
    None,
    Unknown,
}

async fn subscribers_of(admin: &Admin, subject: &Subject<'_>, topic: &str, deadline: Instant) -> Subscribers {
    if admin
        .state()
        .of_tenant::<StreamObject>(subject.tenant)
        .any(|stream| mast_core::topic::matches(&stream.value.filter, topic))
    {
        return Subscribers::Online;
    }
    let mut result = Subscribers::None;
    for shard in 0..admin.shard_rpc().shards() {
        let mut slot = Some(0);
        while let Some(from) = slot {
            if Instant::now() > deadline {
                return Subscribers::Unknown;
            }
            let request =
                Inspection::Subscriptions { tenant: subject.tenant_id, from, topic: Some(topic.into()) };
            let Some(Inspected::Subscriptions(found, next)) = inspect(admin, shard, request).await else {
                return Subscribers::Unknown;
            };
            for (client, is_connected, _) in found {
                if is_connected {
                    return Subscribers::Online;
                }
                result = Subscribers::Offline(client.into());
            }
            slot = next;
        }
    }
    if admin.is_shared() { Subscribers::Unknown } else { result }
}

async fn topics_of(admin: &Admin, subject: &Subject<'_>) -> Vec<DeviceTopic> {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut topics = Vec::new();
    for published in subject.device.topics().iter().rev() {
        let (subscribed, offline_subscriber) =
            match subscribers_of(admin, subject, &published.topic, deadline).await {
                Subscribers::Online => (Some(true), None),
                Subscribers::Offline(client) => (Some(true), Some(client)),
                Subscribers::None => (Some(false), None),
                Subscribers::Unknown => (None, None),
            };
        topics.push(DeviceTopic {
            topic: published.topic.to_string(),
            messages: published.messages,
            last: published.last.0,
            subscribed,
            offline_subscriber,
        });
    }
    topics
}

/// A tenant does not see the bans of all tenants.
fn ban_of(caller: &Caller, subject: &Subject<'_>) -> Option<DeviceBan> {
    let candidate = BanCandidate {
        tenant: Some(subject.tenant),
        client_id: subject.client,
        user: subject.events.iter().find_map(|event| event.user.as_deref()),
        address: subject.events.iter().find_map(|event| event.address.as_ref()?.parse().ok()),
    };
    let ban = caller.admin.control.auth.bans.find(&candidate, Wall(caller.admin.now()))?;
    (caller.tenant.is_none() || ban.tenant.is_some()).then(|| DeviceBan {
        id: ban.id.clone(),
        is_revocation: ban.id.starts_with(REVOCATION_PREFIX),
        reason: ban.reason.clone(),
        until: ban.until.map(|until| until.0),
    })
}

async fn denials_of(admin: &Admin, subject: &Subject<'_>) -> Result<Vec<DeviceDenial>, Problem> {
    let request = AdminRequest::Denials { tenant: subject.tenant_id };
    let (response, _) = admin
        .request_for_client(subject.tenant_id, subject.client, request)
        .await
        .map_err(|_| Problem::slow())?;
    let AdminResponse::Denials(all) = response else { return Ok(Vec::new()) };
    let own = all.iter().filter(|denied| *denied.client_id == *subject.client).map(|denied| DeviceDenial {
        action: denied.access.as_str().to_owned(),
        topic: denied.topic.to_string(),
        why: denied.why.to_string(),
        last: denied.last.0,
    });
    Ok(own.collect())
}

impl Evidence {
    /// `drops` are those of the whole tenant.
    pub(super) async fn collect(
        caller: &Caller,
        subject: Subject<'_>,
        drops: &[DropEntry],
    ) -> Result<Evidence, Problem> {
        let topics = topics_of(&caller.admin, &subject).await;
        let is_of_receiver = |entry: &&DropEntry| {
            entry.role != "publisher"
                && entry.client != subject.client
                && topics.iter().any(|own| own.topic == entry.topic)
        };
        let receiver_drops = drops.iter().filter(is_of_receiver).cloned().collect();
        let mut evidence = Evidence {
            receiver_drops,
            topics,
            certificate: subject
                .device
                .certificate()
                .map(|own| DeviceCertificate { subject: own.subject.to_string(), expires: own.expires.0 }),
            ban: ban_of(caller, &subject),
            denied: denials_of(&caller.admin, &subject).await?,
            alarms: caller.admin.past_alarms.active_in(subject.tenant),
        };
        if caller.tenant.is_some() {
            for alarm in &mut evidence.alarms {
                crate::ownership::redact_alarm(&caller.admin, alarm);
            }
        }
        evidence.keep_latest();
        Ok(evidence)
    }

    pub fn add_edge(&mut self, other: Evidence) {
        if other.topics.first().map(|topic| topic.last) > self.topics.first().map(|topic| topic.last) {
            self.topics = other.topics;
        }
        self.certificate =
            self.certificate.take().into_iter().chain(other.certificate).max_by_key(|own| own.expires);
        self.ban = self.ban.take().or(other.ban);
        self.denied.extend(other.denied);
        self.receiver_drops.retain(|entry| !other.receiver_drops.contains(entry));
        self.receiver_drops.extend(other.receiver_drops);
        self.alarms.retain(|alarm| !other.alarms.contains(alarm));
        self.alarms.extend(other.alarms);
        self.keep_latest();
    }

    fn keep_latest(&mut self) {
        self.denied.sort_by_key(|denial| Reverse(denial.last));
        self.denied.truncate(MAX_ENTRIES);
        self.receiver_drops.sort_by_key(|entry| Reverse(entry.last));
        self.receiver_drops.truncate(MAX_ENTRIES);
        self.alarms.truncate(MAX_ENTRIES);
    }
}
