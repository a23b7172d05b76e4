//! Opens the store: connects, prepares the streams, and invalidates the batches that this node's previous process left in
//! transit. It then writes a fence and reads the shared records up to it. The feed starts after that fence.

use super::api::{Api, Backoff};
use super::connection::{Connection, SUBSCRIPTION_CAPACITY};
use super::error::NatsError;
use super::leaf::{Leaf, Purpose};
use super::link::Link;
use super::log::{LogSettings, is_transient};
use super::options::NatsOptions;
use super::ordered::Ordered;
use super::subjects::Subjects;
use super::version::check_version;
use super::wire::Stored;
use crate::log::upkeep::setup;
use crate::log::upkeep::unopened::Registration;
use crate::timeout::AdaptiveTimeout;
use async_nats::{Client, Event};
use bytes::Bytes;
use mast_base::task;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::Restored;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::tenant::registry::Registry;
use mast_store::{AdminRecord, TenantsOf};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The most messages taken from the consumer at once while loading the stored state.
const LOAD_BATCH: usize = 1000;

/// The connections and the stored state that the store starts with.
pub struct InitialState {
    /// The connection for writes, and the one for the feed and reads.
    pub api: (Api, Api),
    /// The sequence of each lane's last marker.
    pub markers: Vec<u64>,
    /// The sequence up to which the state was read: that of the fence message which this edge wrote at startup.
    pub head: u64,
    /// The latest record of each subject.
    pub kept: BTreeMap<String, Stored>,
}

async fn connect(options: &NatsOptions, purpose: &str, missed: &Arc<AtomicU64>) -> Result<Client, NatsError> {
    let missed = Arc::clone(missed);
    let started = tokio::time::Instant::now();
    let errors = mast_obs::log::RateLimited::new(Duration::from_secs(60), 1);
    let lame_duck = Arc::new(tokio::sync::Notify::new());
    let notice = Arc::clone(&lame_duck);
    let mut connect = options
        .external
        .clone()
        .unwrap_or_default()
        .name(format!("mast {} {purpose}", options.node))
        // Only missed pings reveal a frozen server.
        .ping_interval(Duration::from_secs(2))
        .connection_timeout(Duration::from_secs(2))
        .max_reconnects(None)
        .reconnect_delay_callback(|attempts| Duration::from_millis((20 << attempts.min(5)) as u64))
        .subscription_capacity(SUBSCRIPTION_CAPACITY)
        .event_callback(move |event| {
            if let Event::SlowConsumer(_) = event {
                missed.fetch_add(1, Ordering::Relaxed);
            }
            if event == Event::LameDuckMode {
                notice.notify_one();
            }
            if let Event::ServerError(error) = event
                && errors.permit((), started.elapsed()).is_some()
            {
                mast_base::warn!(%error, "store: NATS reported an error");
            }
            std::future::ready(())
        });
    if let Some((user, password)) = &options.login {
        connect = connect.user_and_password(user.clone(), password.clone());
    }
    let mut backoff = Backoff::default();

    loop {
        match connect.clone().connect(options.servers.clone()).await {
            Ok(client) => {
                if options.external.is_some() {
                    task::spawn(leave_lame_ducks(client.clone(), lame_duck));
                }
                return Ok(client);
            }
            Err(error) if started.elapsed() > options.start_timeout() => {
                return Err(NatsError::Connect(error.to_string()));
            }
            Err(_) => backoff.wait().await,
        }
    }
}

/// Moves the connection and the feeds off a server that announces its shutdown.
async fn leave_lame_ducks(client: Client, notice: Arc<tokio::sync::Notify>) {
    loop {
        notice.notified().await;
        let server = client.server_info().server_name;
        mast_base::info!(server, "store: the NATS server is in lame duck mode; reconnecting");
        if client.flush().await.is_ok() && client.force_reconnect().await.is_ok() {
            super::ordered::evacuate(&client.clone().into(), &server).await;
        }
    }
}

/// Writes a marker unconditionally, retrying for at most the start timeout. Returns its sequence.
async fn write_marker(api: &Api, subject: String, options: &NatsOptions) -> Result<u64, NatsError> {
    let started = tokio::time::Instant::now();
    let mut backoff = Backoff::default();
    loop {
        let headers = super::wire::replacing();
        match api.publish(subject.clone(), headers, Bytes::from_static(b"open")).await {
            Ok(ack) => return Ok(ack["seq"].as_u64().unwrap_or(0)),
            Err(error) if is_transient(&error) => {
                if started.elapsed() > options.start_timeout() {
                    return Err(NatsError::NoJetStream(format!("cannot write to {}: {error}", api.stream())));
                }
                backoff.wait().await;
            }
            Err(error) => {
                return Err(NatsError::Stream { name: api.stream().to_owned(), reason: error.to_string() });
            }
        }
    }
}

async fn connect_as_leaf(
    leaf: &Arc<Leaf>,
    options: &NatsOptions,
    timeout: AdaptiveTimeout,
) -> Result<Api, NatsError> {
    let connected = tokio::time::timeout(options.start_timeout(), leaf.connected()).await;
    connected
        .map_err(|_| NatsError::Connect(leaf.hint().unwrap_or_else(|| "no core node responds".to_owned())))?;
    let connection = Connection::Transport(Arc::clone(leaf) as _);
    let mut api = Api::new(connection, options.domain.as_deref(), &options.stream(), timeout);
    api.missed = leaf.missed();
    Ok(api)
}

/// Opens two connections: one for writes, and one for the feed and reads. A leaf node has one for both.
pub(super) async fn connect_both(options: &NatsOptions) -> Result<(Api, Api), NatsError> {
    options.check().map_err(NatsError::Options)?;
    let timeout = AdaptiveTimeout::new(options.request_timeout());
    if let Some(leaf) = &options.leaf {
        leaf.move_to_current_runtime();
        if leaf.settings().purpose == Purpose::Everything {
            let api = connect_as_leaf(leaf, options, timeout).await?;
            return Ok((api.clone(), api));
        }
    }
    let open = async |purpose| {
        let missed = Arc::default();
        let client = connect(options, purpose, &missed).await?;
        let mut api = Api::new(client, options.domain.as_deref(), &options.stream(), timeout.clone());
        api.missed = missed;
        Ok::<_, NatsError>(api)
    };
    let api = open("writes").await?;
    let feed = open("reads").await?;
    check_version(&api.client.server_info().version)?;
    Ok((api, feed))
}

/// Prepares the buckets and partitions, and reads the keys that concern all nodes.
pub(super) async fn open_buckets(
    (api, feed): (Api, Api),
    options: &NatsOptions,
    settings: &LogSettings,
) -> Result<InitialState, NatsError> {
    let link = Link::start(&api, options).await;
    let api = api.over(Arc::clone(&link));
    let feed = feed.over(link);
    let name = setup::prepare(&api, options, settings).await?;
    let apis = (api.for_stream(name.clone()), feed.for_stream(name));
    let found = read_state(apis, options, &["meta", "cluster"]).await?;
    // An older edge may have started just before the level was raised.
    if found.kept.values().any(|stored| Registration::of_older_edge(stored).is_some()) {
        return Err(NatsError::Outdated);
    }
    Ok(found)
}

/// Reads the latest record of each subject of the given kinds.
///
/// It first overwrites this edge's lane markers, so that batches of its previous process that are still in transit
/// fail. It then writes a fence message, and reads until that comes back.
pub(super) async fn read_state(
    (api, feed): (Api, Api),
    options: &NatsOptions,
    kinds: &[&str],
) -> Result<InitialState, NatsError> {
    let subjects = Subjects::in_bucket(&options.root, options.max_subject);
    let mut markers = Vec::with_capacity(options.lanes);
    for lane in 0..options.lanes {
        markers.push(write_marker(&api, subjects.lane(&options.node, lane), options).await?);
    }
    let fence = subjects.fence(&options.node);
    if options.external.is_some() {
        super::external::check_limits(&api, &fence).await?;
    }
    let head = write_marker(&api, fence.clone(), options).await?;
    let followed = kinds.iter().map(|kind| subjects.all_of(kind)).chain([fence.clone()]).collect();
    let mut kept = BTreeMap::new();
    let mut ordered = Ordered::of_latest(feed.clone(), followed);
    let report_fault = |what: Option<String>| {
        if let Some(what) = what {
            mast_base::warn!(what, "store: cannot read the stored state yet");
        }
    };
    let mut last = 0;
    let mut end = head;
    while last < end {
        for stored in ordered.next(LOAD_BATCH, &report_fault).await {
            last = stored.seq;
            // The feed announces everything after the fence.
            if last <= head || stored.revision() <= head {
                kept.insert(stored.subject.clone(), stored);
            }
        }
        // An erasure may have moved keys past the fence before they were read. Those precede a second fence.
        if end == head && last >= head {
            end = write_marker(&api, fence.clone(), options).await?;
        }
    }
    ordered.end();
    Ok(InitialState { api: (api, feed), markers, head, kept })
}

/// Builds the tenant registry and the shards' startup records: the keys in order, then the head of the log.
///
/// # Errors
/// `tenants` rejects the stored admin records.
pub fn restore(
    options: &NatsOptions,
    found: &mut InitialState,
    tenants: TenantsOf<'_>,
) -> Result<(Registry, Vec<Restored>), NatsError> {
    let subjects = Subjects::in_bucket(&options.root, options.max_subject);
    let mut keys: BTreeMap<Key, (Bytes, Seq)> = BTreeMap::new();
    for stored in std::mem::take(&mut found.kept).into_values().filter(|s| !s.is_removal()) {
        if let Some(key) = subjects.read(&stored.subject) {
            let revision = Seq(stored.revision());
            keys.insert(key, (stored.body, revision));
        }
    }
    let is_admin = |key: &Key| key.split().is_some_and(|(space, ..)| space == Space::Admin);
    let admin: Vec<AdminRecord> = keys
        .iter()
        .filter(|(key, _)| is_admin(key))
        .map(|(key, (value, revision))| AdminRecord {
            key: key.clone(),
            value: value.clone(),
            revision: *revision,
        })
        .collect();
    let registry = tenants(&admin).map_err(NatsError::Admin)?;
    let key = |(key, (value, revision))| Restored::Key { key, value, revision };
    let mut restored: Vec<Restored> = keys.into_iter().map(key).collect();
    restored.push(Restored::End { head: Position::at(Partition(0), Seq(found.head)) });
    Ok((registry, restored))
}
