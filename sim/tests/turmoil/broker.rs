//! The broker's host: runs the same engine as the `mast` binary on a simulated machine. Each start of the process takes
//! its configuration and its disk from the [`BrokerHost`].

use super::platform::Simulated;
use super::stream::SimStream;
use mast_api::wire::AdminHandle;
use mast_app::engine::AllInOne;
use mast_app::serve::{Context, Engine};
use mast_config::{Config, Place, Sources};
use mast_net::auth::{AuthState, Checked};
use mast_net::listen::OpenListener;
use mast_net::listen::bind::Bound;
use mast_net::listen::socket::Stream;
use mast_obs::{Health, Metrics};
use mast_sim::draw::Draw;
use mast_store::files::fault::FaultFiles;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};
use turmoil::net::TcpListener;

/// The broker's MQTT port.
pub const PORT: u16 = 1883;
/// Size of the broker's disk.
const DISK_BYTES: u64 = 1 << 30;

/// The settings of every broker in these tests, as environment variables.
const SETTINGS: [(&str, &str); 8] = [
    ("MAST__NODE__DATA_DIR", "/no/such/directory"),
    ("MAST__NODE__SHARDS", "2"),
    ("MAST__AUTH__ALLOW_ANONYMOUS", "true"),
    ("MAST__LISTENER__MQTT__PORT", "1883"),
    ("MAST__ADMIN__BIND", ""),
    ("MAST__STORE__SEGMENT_SIZE", "1MiB"),
    ("MAST__STORE__RESERVE_BYTES", "0"),
    ("MAST__LIMITS__MEMORY_BUDGET", "1TiB"),
];

/// Stands in for the Unix signals that the process handles.
pub enum Signal {
    Reload,
    Drain,
}

/// The state that survives restarts of the broker process, and the means to signal it.
pub struct BrokerHost {
    /// The text of the configuration file. [`SETTINGS`] override it.
    pub settings: RefCell<String>,
    pub disk: RefCell<FaultFiles>,
    /// The metrics of the current process.
    pub metrics: RefCell<Metrics>,
    signals: RefCell<VecDeque<Signal>>,
    signal_ready: Notify,
    draw: RefCell<Draw>,
}

impl BrokerHost {
    pub fn new(settings: &str, draw: Draw) -> BrokerHost {
        BrokerHost {
            settings: RefCell::new(settings.to_owned()),
            disk: RefCell::new(FaultFiles::new(DISK_BYTES)),
            metrics: RefCell::default(),
            signals: RefCell::default(),
            signal_ready: Notify::new(),
            draw: RefCell::new(draw),
        }
    }

    pub fn signal(&self, signal: Signal) {
        self.signals.borrow_mut().push_back(signal);
        self.signal_ready.notify_one();
    }

    /// Simulates a power failure: data that was not synced may be lost.
    pub fn cut_power(&self) {
        let mut draw = self.draw.borrow_mut();
        let surviving = {
            let disk = self.disk.borrow();
            disk.crash(disk.ops(), &mut |n| draw.below(n))
        };
        self.disk.replace(surviving);
    }

    fn config(&self) -> Result<Arc<Config>, String> {
        let variables =
            SETTINGS.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let sources = Sources { place: Place { variables, is_root: false }, ..Sources::default() };
        let read = sources.check(Some((Path::new("mast.toml"), &self.settings.borrow())));
        read.map(|(config, _)| Arc::new(config)).map_err(|e| e.to_string())
    }

    fn fork_draw(&self) -> Draw {
        Draw::new(self.draw.borrow_mut().bits(), 0)
    }

    async fn next_signal(&self) -> Signal {
        loop {
            if let Some(signal) = self.signals.borrow_mut().pop_front() {
                return signal;
            }
            self.signal_ready.notified().await;
        }
    }
}

/// Runs the broker process once. It returns `Ok` only after a drain.
pub async fn run_process(broker: Rc<BrokerHost>) -> turmoil::Result {
    let config = broker.config()?;
    let (accepted, sockets) = mpsc::channel(16);
    tokio::task::spawn_local(accept(Rc::clone(&broker), accepted));
    let settings = config.listeners[0].clone();
    let metrics = Metrics::default();
    broker.metrics.replace(metrics.clone());
    let auth = AuthState::new(Checked::read(&config)?)?;
    let context = Context {
        config: Arc::clone(&config),
        listeners: vec![OpenListener { settings, sockets: Bound::Other(sockets), tls: None }],
        auth: Arc::new(auth),
        metrics,
        health: Health::default(),
        admin: AdminHandle::default(),
    };
    let machine = Simulated { disk: broker.disk.borrow().clone(), draw: RefCell::new(broker.fork_draw()) };
    let mut engine = AllInOne::start_on(context, &machine)?;
    engine.ready().await?;
    loop {
        let signal = tokio::select! {
            signal = broker.next_signal() => signal,
            reason = engine.failed() => return Err(reason.into()),
        };
        match signal {
            Signal::Reload => {
                let warnings = engine.reload(&broker.config()?);
                assert!(warnings.is_empty(), "{warnings:?}");
            }
            Signal::Drain => {
                tokio::time::timeout(config.node.drain_timeout, engine.drain()).await?;
                return Ok(());
            }
        }
    }
}

/// Accepts connections and passes them to the engine until the engine stops taking them.
async fn accept(broker: Rc<BrokerHost>, to: mpsc::Sender<(Box<dyn Stream>, SocketAddr)>) {
    let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let listener = TcpListener::bind((any, PORT)).await.expect("the port is free");
    loop {
        let (tcp, from) = tokio::select! {
            accepted = listener.accept() => accepted.expect("accept must succeed"),
            () = to.closed() => return,
        };
        let stream = Box::new(SimStream::new(tcp, broker.fork_draw()));
        if to.send((stream, from)).await.is_err() {
            return;
        }
    }
}
