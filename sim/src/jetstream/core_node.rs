//! A core node's janitor, which trims the log next to the model's streams.

use super::{LinkId, Model};
use mast_nats::{NatsOptions, serve_janitor_in_memory};
use mast_store::Clock;
use tokio::task::JoinHandle;

/// The name under which the model leads all streams.
pub(super) const SERVER_NAME: &str = "model";

/// Ends the processes behind a link when it is dropped.
struct Process(Model, LinkId);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.edit().kill(self.1);
    }
}

/// The mast process of a core node. Dropping it kills that process; the model's server keeps running.
pub struct CoreNode {
    task: JoinHandle<()>,
    _processes: [Process; 2],
}

impl CoreNode {
    /// Starts it on the current runtime. It receives the edges' requests over the first link, and trims over the second.
    #[must_use]
    pub fn start(model: &Model, [requests, work]: [LinkId; 2], clock: Clock) -> CoreNode {
        let (options, server) = (NatsOptions::new(&[SERVER_NAME], SERVER_NAME, clock), model.clone());
        let connect = move || ([(); 2].map(|()| server.connect(work)), Process(server.clone(), work));
        CoreNode {
            task: tokio::spawn(serve_janitor_in_memory(model.connect(requests), options, connect)),
            _processes: [requests, work].map(|link| Process(model.clone(), link)),
        }
    }
}

impl Drop for CoreNode {
    fn drop(&mut self) {
        self.task.abort();
    }
}
