//! Serves the JetStream model of [`mast_sim::jetstream`] over TCP, and simulates the cluster store against it.
//!
//! The TCP front speaks the NATS client protocol, so the store and its NATS client run unchanged. The store contract runs
//! against both the model and nats-server, which keeps them alike.

mod oracle;
mod protocol;
pub mod simulation;

use mast_sim::jetstream::Model;
use protocol::{BatchIds, serve};
use tokio::net::TcpListener;

/// Serves a model without faults, in real time, until the process ends.
pub(crate) fn start(ip: std::net::Ipv4Addr) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let listener = runtime.block_on(TcpListener::bind((ip, 4222))).expect("a free address");
    std::thread::spawn(move || {
        runtime.block_on(async { serve(listener, Model::spawn(0), BatchIds::Unchanged).await })
    });
}

/// Serves a model without faults on the current runtime, whose clock may be paused. Returns its URL.
pub async fn spawn() -> String {
    listen(Model::spawn(0), BatchIds::Unchanged).await
}

/// Serves `model` on a free loopback port and returns its URL.
async fn listen(model: Model, batch_ids: BatchIds) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("nats://{}", listener.local_addr().expect("the listener is bound"));
    tokio::spawn(serve(listener, model, batch_ids));
    // A paused clock jumps to the next timer even while socket I/O is pending, so keep that timer close.
    tokio::spawn(async {
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    });
    url
}
