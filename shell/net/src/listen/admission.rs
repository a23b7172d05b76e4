//! The limits that apply before anything is read: on connections, concurrent handshakes and the accept rate.
//!
//! The acceptor checks each accepted socket once and keeps the [`Admitted`] with the connection; dropping it releases
//! everything. Refused sockets are closed immediately, before TLS, so that a flood costs little. Connections before CONNACK
//! have their own pool. When it is full the oldest is evicted, because a silent connection is older than one that is about
//! to log in. Only if the broker itself is behind with the handshakes is the newest refused instead: evicting those in
//! progress would let none complete.
//!
//! After authentication, a connection is also charged to its tenant, so that one tenant cannot take all of them.

mod internal;
mod listeners;
mod usage;

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::oneshot;

use self::listeners::ListenerCounts;
use self::usage::Usage;
use mast_base::rate::KeyedRate;
use mast_base::shares::{Pool, ShareExceeded, Shares};
use mast_base::sync::lock;
use mast_config::Limits;
use mast_obs::Metrics;
use mast_obs::memory::Pressure;

/// The most source addresses whose accept rate is tracked.
const MAX_SOURCES: usize = 65_536;
/// With this many accepted connections whose handshake has not started, the broker counts as behind. A burst at an
/// otherwise idle broker stays below it.
const MAX_UNSTARTED: usize = 256;
/// An evicted connection stays open until its task runs. This many of them may exceed the connection limit.
const MAX_CLOSING: usize = 8;

/// The limit that refused a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    Connections,
    /// The limit on open files, less `limits.reserved_files` and the sockets of connectors.
    OpenFiles,
    ListenerConnections,
    SourceConnections,
    Rate,
    SourceRate,
    /// `limits.max_handshakes`, which usually evicts the oldest connection before CONNACK.
    Handshakes,
    /// Likewise for `limits.max_unauthenticated_percent`.
    Unauthenticated,
    Memory,
}

impl Refusal {
    pub const ALL: [Refusal; 9] = [
        Refusal::Connections,
        Refusal::OpenFiles,
        Refusal::ListenerConnections,
        Refusal::SourceConnections,
        Refusal::Rate,
        Refusal::SourceRate,
        Refusal::Handshakes,
        Refusal::Unauthenticated,
        Refusal::Memory,
    ];

    /// The name of the setting, for the metric label `reason`.
    pub fn reason(self) -> &'static str {
        match self {
            Refusal::Connections => "max_connections",
            Refusal::OpenFiles => "open_files_limit",
            Refusal::ListenerConnections => "listener_max_connections",
            Refusal::SourceConnections => "max_connections_per_source",
            Refusal::Rate => "accept_rate",
            Refusal::SourceRate => "accept_rate_per_source",
            Refusal::Handshakes => "max_handshakes",
            Refusal::Unauthenticated => "max_unauthenticated_percent",
            Refusal::Memory => "memory_refuse_percent",
        }
    }
}

/// The connection limits and their current usage. A broker has one.
pub struct Admission {
    open_files: usize,
    pressure: Arc<Pressure>,
    /// The authenticated connections of each tenant.
    by_tenant: Arc<Pool>,
    /// Whether the node had several tenants at the latest login.
    has_several_tenants: AtomicBool,
    state: Mutex<State>,
    refused: [AtomicU64; Refusal::ALL.len()],
}

/// The active limits, with a configured 0 (unlimited) already resolved.
#[derive(Debug, Clone, Copy)]
struct ActiveLimits {
    /// The descriptors for connections and outbound sockets together.
    files: usize,
    connections: usize,
    per_source: usize,
    /// The limit on connections before CONNACK, and the setting that it comes from.
    handshakes: (usize, Refusal),
}

struct State {
    bounds: ActiveLimits,
    connections: usize,
    /// The descriptors of connectors.
    outbound: usize,
    per_listener: ListenerCounts,
    per_source: HashMap<IpAddr, usize>,
    rate: KeyedRate<()>,
    source_rate: KeyedRate<IpAddr>,
    /// The connections before CONNACK, oldest first, each with the channel that evicts it.
    handshakes: BTreeMap<u64, oneshot::Sender<Refusal>>,
    next_handshake: u64,
    /// How many of them have not started their handshake.
    unstarted: usize,
}

impl State {
    /// Checks the per-source limits for one more connection.
    fn admit_source(&mut self, source: IpAddr, now: Duration) -> Result<(), Refusal> {
        if self.per_source.get(&source).is_some_and(|count| *count >= self.bounds.per_source) {
            return Err(Refusal::SourceConnections);
        }
        if self.source_rate.take(source, now) { Ok(()) } else { Err(Refusal::SourceRate) }
    }
}

/// Counts a connection against the limits until it is dropped.
pub struct Admitted {
    admission: Arc<Admission>,
    usage: Usage,
    /// Its key in the handshake pool, until CONNACK.
    handshake: Option<u64>,
    /// Signals eviction. It is taken when the handshake starts.
    evicted: Option<oneshot::Receiver<Refusal>>,
}

/// Keeps descriptors from connections until it is dropped.
pub struct Descriptors {
    admission: Arc<Admission>,
    count: usize,
}

impl Drop for Descriptors {
    fn drop(&mut self) {
        lock(&self.admission.state).outbound -= self.count;
    }
}

/// The key for per-source limits: a whole IPv4 address, or the /64 network of an IPv6 address.
pub fn source_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        v4 @ IpAddr::V4(_) => v4,
        IpAddr::V6(v6) => Ipv6Addr::from(u128::from(v6) & !u128::from(u64::MAX)).into(),
    }
}

impl ActiveLimits {
    fn new(limits: &Limits, open_files: usize) -> Self {
        let bound = |n: usize| if n == 0 { usize::MAX } else { n };
        let percent = usize::from(limits.max_unauthenticated_percent);
        let unauthenticated = (open_files / 100).saturating_mul(percent).max(1);
        Self {
            connections: bound(limits.max_connections).min(open_files.saturating_sub(limits.reserved_files)),
            files: open_files.saturating_sub(limits.reserved_files),
            per_source: bound(limits.max_connections_per_source),
            handshakes: if limits.max_handshakes <= unauthenticated {
                (limits.max_handshakes, Refusal::Handshakes)
            } else {
                (unauthenticated, Refusal::Unauthenticated)
            },
        }
    }
}

fn rates(limits: &Limits) -> (KeyedRate<()>, KeyedRate<IpAddr>) {
    let per_source = limits.accept_rate_per_source;
    (
        KeyedRate::new(limits.accept_rate, limits.accept_burst, 1),
        KeyedRate::new(per_source, per_source.saturating_mul(2), MAX_SOURCES),
    )
}

impl Admission {
    /// Takes the limits from the configuration. Connections are also limited to `open_files`, the limit on open files,
    /// minus the reserve.
    pub fn new(limits: &Limits, open_files: u64, pressure: Arc<Pressure>) -> Arc<Self> {
        Self::with_shares(limits, open_files, pressure, &Arc::default())
    }

    pub fn with_shares(
        limits: &Limits,
        open_files: u64,
        pressure: Arc<Pressure>,
        shares: &Arc<Shares>,
    ) -> Arc<Self> {
        let open_files = usize::try_from(open_files).unwrap_or(usize::MAX);
        let bounds = ActiveLimits::new(limits, open_files);
        let (rate, source_rate) = rates(limits);
        Arc::new(Self {
            open_files,
            pressure,
            by_tenant: shares.pool("connections", bounds.connections as u64),
            has_several_tenants: AtomicBool::new(false),
            state: Mutex::new(State {
                bounds,
                connections: 0,
                outbound: 0,
                per_listener: ListenerCounts::default(),
                per_source: HashMap::new(),
                rate,
                source_rate,
                handshakes: BTreeMap::new(),
                next_handshake: 0,
                unstarted: 0,
            }),
            refused: Default::default(),
        })
    }

    /// Applies new limits to future connections.
    pub fn reconfigure(&self, limits: &Limits) {
        let mut state = lock(&self.state);
        state.bounds = ActiveLimits::new(limits, self.open_files);
        self.by_tenant.set_capacity(state.bounds.connections as u64);
        (state.rate, state.source_rate) = rates(limits);
    }

    /// Admits a connection, or returns the limit that refuses it. `listener_max` 0 means that the listener has no limit,
    /// and `now` is measured from any fixed start. `peer` is `None` for Unix sockets, and for a trusted proxy, whose
    /// clients are counted by [`Admitted::comes_from`].
    pub fn admit(
        self: &Arc<Self>,
        listener: &Arc<str>,
        listener_max: usize,
        peer: Option<IpAddr>,
        now: Duration,
    ) -> Result<Admitted, Refusal> {
        let source = peer.map(source_of);
        match self.try_admit(listener, listener_max, source, now) {
            Ok((usage, number, evicted)) => Ok(Admitted {
                admission: Arc::clone(self),
                usage,
                handshake: Some(number),
                evicted: Some(evicted),
            }),
            Err(refusal) => Err(self.refuse(refusal)),
        }
    }

    fn refuse(&self, refusal: Refusal) -> Refusal {
        self.refused[refusal as usize].fetch_add(1, Ordering::Relaxed);
        refusal
    }

    fn try_admit(
        &self,
        listener: &Arc<str>,
        listener_max: usize,
        source: Option<IpAddr>,
        now: Duration,
    ) -> Result<(Usage, u64, oneshot::Receiver<Refusal>), Refusal> {
        let mut state = lock(&self.state);
        let bounds = state.bounds;
        let files = bounds.files.saturating_sub(state.outbound);
        let most_connections = bounds.connections.min(files);
        let when_full = if most_connections < files { Refusal::Connections } else { Refusal::OpenFiles };
        let is_full = state.connections >= most_connections;
        // Otherwise a tenant's surplus clients could occupy, before their CONNACK, what its share leaves for the others.
        let may_evict = self.has_several_tenants.load(Ordering::Relaxed)
            && !state.handshakes.is_empty()
            && state.connections < most_connections.saturating_add(MAX_CLOSING);
        if is_full && !may_evict {
            return Err(when_full);
        }
        if listener_max != 0 && state.per_listener.of(listener) >= listener_max {
            return Err(Refusal::ListenerConnections);
        }
        let (most, bound) = bounds.handshakes;
        if state.handshakes.len() >= most && state.unstarted >= MAX_UNSTARTED {
            return Err(bound);
        }
        if let Some(source) = source {
            state.admit_source(source, now)?;
        }
        if !state.rate.take((), now) {
            return Err(Refusal::Rate);
        }
        let (most, bound) =
            if is_full { (most.min(state.handshakes.len()), when_full) } else { (most, bound) };
        while state.handshakes.len() >= most
            && let Some((_, oldest)) = state.handshakes.pop_first()
        {
            // Sending fails if that connection is already ending.
            oldest.send(bound).unwrap_or_default();
            self.refuse(bound);
        }
        state.connections += 1;
        let usage = Usage::new(state.per_listener.increment(listener), source);
        if let Some(source) = source {
            *state.per_source.entry(source).or_default() += 1;
        }
        let (number, (evict, evicted)) = (state.next_handshake, oneshot::channel());
        state.next_handshake += 1;
        state.handshakes.insert(number, evict);
        state.unstarted += 1;
        Ok((usage, number, evicted))
    }

    pub fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    /// The limit on open files minus `limits.reserved_files`.
    pub fn usable_files(&self) -> usize {
        lock(&self.state).bounds.files
    }

    /// Takes descriptors for outbound sockets. `None` if they would come out of `limits.reserved_files`.
    pub fn take_descriptors(self: &Arc<Self>, count: usize) -> Option<Descriptors> {
        let mut state = lock(&self.state);
        (state.connections + state.outbound + count <= state.bounds.files).then(|| {
            state.outbound += count;
            Descriptors { admission: Arc::clone(self), count }
        })
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        lock(&self.state).connections
    }

    /// The number of handshakes in progress.
    pub fn handshakes(&self) -> usize {
        lock(&self.state).handshakes.len()
    }

    /// Registers the metrics for connections, handshakes and refusals.
    pub fn register(self: &Arc<Self>, metrics: &Metrics) {
        let admission = Arc::clone(self);
        metrics.register(move |samples| {
            for (listener, n) in lock(&admission.state).per_listener.all() {
                let labels = &[("listener", &**listener)];
                samples.gauge("mast_connections_open", "Open connections.", labels, *n as u64);
            }
            let handshakes = admission.handshakes() as u64;
            samples.gauge("mast_handshakes_open", "Connections before CONNACK.", &[], handshakes);
            for refusal in Refusal::ALL {
                let n = admission.refused[refusal as usize].load(Ordering::Relaxed);
                let labels = &[("reason", refusal.reason())];
                let help = "Connections closed before anything was read.";
                samples.counter("mast_connections_refused_total", help, labels, n);
            }
        });
    }
}

impl Admitted {
    /// Removes the connection from the handshake pool, because it is about to get its CONNACK.
    pub fn established(&mut self) {
        if let Some(number) = self.handshake.take() {
            lock(&self.admission.state).handshakes.remove(&number);
        }
    }

    /// Charges an authenticated client to its tenant. On an error the caller must refuse it. A node's only tenant may use
    /// all connections.
    pub fn charge(&mut self, tenant: &str, is_only_tenant: bool) -> Result<(), ShareExceeded> {
        self.admission.has_several_tenants.store(!is_only_tenant, Ordering::Relaxed);
        if is_only_tenant {
            self.force_charge(tenant);
        } else {
            self.usage.set_charge(self.admission.by_tenant.try_charge(tenant, 1)?);
        }
        Ok(())
    }

    /// Charges the connection to `tenant`, even beyond its share.
    pub fn force_charge(&mut self, tenant: &str) {
        self.usage.set_charge(self.admission.by_tenant.force_charge(tenant, 1));
    }

    /// Marks the handshake as started. The future resolves with the limit if a newer connection evicts this one, and never
    /// once it is established.
    pub fn start_handshake(&mut self) -> impl Future<Output = Refusal> + use<> {
        let evicted = self.evicted.take();
        if evicted.is_some() {
            lock(&self.admission.state).unstarted -= 1;
        }
        async move {
            if let Some(evicted) = evicted
                && let Ok(bound) = evicted.await
            {
                return bound;
            }
            std::future::pending().await
        }
    }

    /// Counts the connection for the client that its PROXY header names. On an error the caller must close it.
    pub fn comes_from(&mut self, client: IpAddr, now: Duration) -> Result<(), Refusal> {
        let client = source_of(client);
        let mut state = lock(&self.admission.state);
        state.admit_source(client, now).map_err(|refusal| self.admission.refuse(refusal))?;
        self.usage.move_to_source(&mut state, client);
        Ok(())
    }

    /// Checks, after authentication, that there is memory for one more client. On an error the caller must refuse it.
    pub fn check_memory(&self) -> Result<(), Refusal> {
        if self.admission.pressure.refuses() { Err(self.admission.refuse(Refusal::Memory)) } else { Ok(()) }
    }

    /// Like [`Self::check_memory`], but admits the clients of a tenant that is within its share.
    pub fn check_memory_of(&self, tenant: mast_core::ids::TenantId) -> Result<(), Refusal> {
        if self.admission.pressure.refuses_tenant(tenant) { self.check_memory() } else { Ok(()) }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        // If the handshake never started, this removes the connection from the count of those waiting.
        drop(self.start_handshake());
        self.established();
        self.usage.give_back(&self.admission);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::{Place, Sources};

    const NOW: Duration = Duration::from_secs(1);

    fn admission(settings: &[(&str, &str)]) -> Arc<Admission> {
        let variables =
            settings.iter().map(|(k, v)| (format!("MAST__LIMITS__{k}"), (*v).to_owned())).collect();
        let sources = Sources { place: Place { variables, is_root: true }, ..Sources::default() };
        let config = sources.load().unwrap_or_else(|e| panic!("{e}"));
        Admission::new(&config.limits, 1024, Arc::default())
    }

    fn ip(text: &str) -> Option<IpAddr> {
        Some(text.parse().expect(text))
    }

    #[test]
    fn each_limit_refuses_with_its_own_reason_and_a_dropped_connection_frees_its_slot() {
        let name: Arc<str> = "main".into();
        for (key, max, refusal) in [
            ("MAX_CONNECTIONS", 0, Refusal::Connections),
            ("MAX_CONNECTIONS_PER_SOURCE", 0, Refusal::SourceConnections),
            ("MAX_TOPIC", 1, Refusal::ListenerConnections),
        ] {
            let settings: &[_] = if max == 0 { &[(key, "1")] } else { &[] };
            let admission = admission(settings);
            let first = admission.admit(&name, max, ip("192.0.2.1"), NOW).expect("room");
            let second = admission.admit(&name, max, ip("192.0.2.1"), NOW).err();
            assert_eq!(second, Some(refusal));
            drop(first);
            assert_eq!((admission.connections(), admission.handshakes()), (0, 0));
            assert!(admission.admit(&name, max, ip("192.0.2.1"), NOW).is_ok());
        }
    }

    #[test]
    fn a_lack_of_open_files_is_not_blamed_on_max_connections() {
        let name: Arc<str> = "main".into();
        for max in ["0", "500"] {
            let admission = admission(&[("MAX_CONNECTIONS", max)]);
            let _connectors = admission.take_descriptors(admission.usable_files() - 1).expect("descriptors");
            let _first = admission.admit(&name, 0, None, NOW).expect("room");
            assert_eq!(admission.admit(&name, 0, None, NOW).err(), Some(Refusal::OpenFiles));
        }
    }

    #[test]
    fn the_accept_rate_is_enforced_and_refusals_are_counted() {
        let name: Arc<str> = "main".into();
        let admission = admission(&[("ACCEPT_RATE", "10"), ("ACCEPT_BURST", "3")]);
        let metrics = Metrics::default();
        admission.register(&metrics);
        let held: Vec<_> =
            (0..5).filter_map(|_| admission.admit(&name, 0, ip("192.0.2.1"), NOW).ok()).collect();
        assert_eq!(held.len(), 3);
        let text = metrics.render();
        assert!(text.contains("mast_connections_refused_total{reason=\"accept_rate\"} 2\n"), "{text}");
        assert!(text.contains("mast_connections_open{listener=\"main\"} 3\n"), "{text}");
    }

    #[test]
    fn a_proxied_connection_counts_for_its_client_and_never_for_its_proxy() {
        let name: Arc<str> = "main".into();
        let address = |text: &str| ip(text).expect("an address");
        let admission = admission(&[("MAX_CONNECTIONS_PER_SOURCE", "1"), ("ACCEPT_RATE_PER_SOURCE", "1")]);
        let mut all: Vec<_> =
            (0..5).map(|_| admission.admit(&name, 0, None, NOW).expect("the proxy is not limited")).collect();
        assert_eq!(all[0].comes_from(address("2001:db8::1"), NOW), Ok(()));
        let same = address("2001:db8::ffff");
        assert_eq!(all[1].comes_from(same, NOW), Err(Refusal::SourceConnections), "the same /64");
        drop(all.remove(0));
        assert_eq!(all[0].comes_from(same, NOW), Ok(()));
        drop(all.remove(0));
        assert_eq!(all[0].comes_from(same, NOW), Err(Refusal::SourceRate));
        assert_eq!(all[1].comes_from(address("192.0.2.1"), NOW), Ok(()));
        all[1].established();
        assert_eq!(admission.handshakes(), 2);
        drop(all);
        assert!(lock(&admission.state).per_source.is_empty());
    }

    #[test]
    fn a_tenants_share_follows_a_reload_and_counts_what_it_opened_while_alone() {
        let (name, node) = (Arc::from("main"), admission(&[]));
        let connect = |tenant, is_only_tenant| {
            let mut admitted = node.admit(&name, 0, None, NOW).ok()?;
            admitted.charge(tenant, is_only_tenant).ok().map(|()| admitted)
        };
        let held = Vec::from_iter((0..7).filter_map(|_| connect("a", true)));
        let variables = [("MAST__LIMITS__MAX_CONNECTIONS".to_owned(), "8".to_owned())].into();
        let sources = Sources { place: Place { variables, is_root: true }, ..Sources::default() };
        node.reconfigure(&sources.load().unwrap_or_else(|e| panic!("{e}")).limits);
        assert!(connect("a", false).is_none() && connect("b", false).is_some());
        drop(held);
        assert!(connect("a", false).is_some());
    }

    #[test]
    fn the_limit_on_open_files_bounds_connections_after_the_reserve() {
        let admission = admission(&[("RESERVED_FILES", "1000")]);
        assert_eq!(lock(&admission.state).bounds.connections, 24);
    }

    #[tokio::test]
    async fn at_the_handshake_limit_the_oldest_handshake_is_evicted_but_no_established_connection() {
        let name: Arc<str> = "main".into();
        // 1% of the 1024 open files is also 10.
        for (setting, value, bound) in [
            ("MAX_UNAUTHENTICATED_PERCENT", "1", Refusal::Unauthenticated),
            ("MAX_HANDSHAKES", "10", Refusal::Handshakes),
        ] {
            let admission = admission(&[(setting, value)]);
            let mut held: Vec<_> =
                (0..10).map(|_| admission.admit(&name, 0, ip("192.0.2.1"), NOW).expect("room")).collect();
            held[0].established();
            let evicted = held[1].start_handshake();
            held.push(admission.admit(&name, 0, ip("192.0.2.1"), NOW).expect("the pool has room"));
            held.push(admission.admit(&name, 0, ip("192.0.2.1"), NOW).expect("the oldest is evicted"));
            assert_eq!(evicted.await, bound);
            assert_eq!((admission.connections(), admission.handshakes()), (12, 10));
            drop(held);
            assert_eq!((admission.connections(), admission.handshakes()), (0, 0));
        }
    }

    #[test]
    fn at_the_handshake_limit_a_new_connection_is_refused_if_no_handshake_has_started() {
        let name: Arc<str> = "main".into();
        let admission = admission(&[("MAX_UNAUTHENTICATED_PERCENT", "100"), ("MAX_HANDSHAKES", "300")]);
        let admit = || admission.admit(&name, 0, ip("192.0.2.1"), NOW);
        let mut held: Vec<_> = (0..300).map(|_| admit().expect("room")).collect();
        assert_eq!(admit().err(), Some(Refusal::Handshakes));
        let start_handshake: Vec<_> = held.iter_mut().take(50).map(Admitted::start_handshake).collect();
        assert!(admit().is_ok(), "the oldest is evicted");
        drop((start_handshake, held));
        assert_eq!(lock(&admission.state).unstarted, 0);
    }

    #[test]
    fn authenticated_clients_are_refused_under_memory_pressure() {
        let name: Arc<str> = "main".into();
        let admission = admission(&[]);
        admission.pressure.set(85, 80, 90, 95);
        let admitted = admission.admit(&name, 0, None, NOW).expect("room");
        assert_eq!(admitted.check_memory(), Err(Refusal::Memory));
        admission.pressure.set(10, 80, 90, 95);
        assert_eq!(admitted.check_memory(), Ok(()));
    }
}
