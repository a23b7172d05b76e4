//! The main thread of an embedded broker. It runs the same lifecycle as the binary, and then releases what the binary leaves
//! to the end of its process.

use super::platform::ShardThreads;
use super::{Builder, Error};
use mast_app::engine::AllInOne;
use mast_app::serve::LivenessCheck;
use mast_app::serve::lifecycle::{Addresses, Host, Prepared};
use mast_config::{Config, ConfigErrors, LogLevel};
use mast_obs::log::LogError;
use mast_obs::notify::Phase;
use mast_obs::signals::Request;
use std::sync::mpsc;
use std::thread::JoinHandle;

/// Stops the broker when it is dropped. It waits with std primitives, because tokio's panic inside a caller's runtime.
pub(super) struct BrokerThread {
    requests: tokio::sync::mpsc::Sender<Request>,
    thread: Option<JoinHandle<Result<(), Error>>>,
}

impl BrokerThread {
    /// Returns once clients can connect.
    pub fn start(options: Builder, config: Config) -> Result<(BrokerThread, Addresses), Error> {
        let ((started, addresses), (requests, received)) = (mpsc::channel(), tokio::sync::mpsc::channel(1));
        let host = EmbeddedHost { options, started, requests: received };
        let thread = std::thread::Builder::new().name("mast-broker".into()).spawn(move || run(host, config));
        let mut broker = BrokerThread { requests, thread: Some(thread.map_err(Error::failed)?) };
        match addresses.recv() {
            Ok(addresses) => Ok((broker, addresses)),
            Err(mpsc::RecvError) => {
                Err(broker.stop().err().unwrap_or_else(|| Error::failed("it stopped during startup")))
            }
        }
    }

    pub fn stop(&mut self) -> Result<(), Error> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        // This fails if the broker has already ended; the thread's result then says why.
        self.requests.try_send(Request::Drain).unwrap_or_default();
        thread.join().unwrap_or_else(|_| Err(Error::failed("its main thread panicked; please report this")))
    }
}

impl Drop for BrokerThread {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            tracing::error!(%error, "the embedded broker did not stop cleanly");
        }
    }
}

struct EmbeddedHost {
    options: Builder,
    started: mpsc::Sender<Addresses>,
    requests: tokio::sync::mpsc::Receiver<Request>,
}

impl Host for EmbeddedHost {
    async fn next_request(&mut self) -> Request {
        self.requests.recv().await.unwrap_or(Request::StopNow)
    }

    fn started(&mut self, addresses: Addresses, _: LivenessCheck) {
        self.started.send(addresses).unwrap_or_default();
    }

    /// The service manager belongs to the program.
    fn report(&self, _: Phase) {}

    fn load_config(&self) -> Result<Config, ConfigErrors> {
        self.options.load_config()
    }

    /// Logging belongs to the program.
    fn set_log_level(&self, _: LogLevel) -> Result<(), LogError> {
        Ok(())
    }
}

fn run(mut host: EmbeddedHost, config: Config) -> Result<(), Error> {
    let data_dir = config.data_dir.clone();
    let prepared = Prepared::load(config).map_err(Error::of)?;
    // Declared before the runtime, so that it is also dropped after it if this thread panics.
    let (shards, platform) = ShardThreads::new();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Error::failed)?;
    let (send_parts, parts) = mpsc::channel();
    let start = move |context| {
        let engine = AllInOne::start_on(context, &platform)?;
        send_parts.send(engine.background_parts()).unwrap_or_default();
        Ok(engine)
    };
    let served = runtime.block_on(prepared.serve(&mut host, start));
    // Closes the listeners and the admin endpoint, and waits for the store to close.
    drop(runtime);
    let (admin, mailboxes) = parts.try_recv().ok().unzip();
    if let Some(admin) = admin {
        admin.connectors.threads.stop();
    }
    let store_was_locked = shards.store_was_locked();
    drop(shards);
    // A connection that never reached its shard refers back to the mailbox that holds it, so it would stay open.
    for mailbox in mailboxes.into_iter().flatten() {
        mailbox.take(&mut Vec::new());
    }
    served.map_err(
        |error| if store_was_locked { Error::DataDirLocked { path: data_dir } } else { Error::of(error) },
    )
}
