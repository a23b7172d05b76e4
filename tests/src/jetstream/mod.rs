//! A message-level model of a NATS server with JetStream, and a simulation of mast's NATS store against it.
//!
//! The model speaks the client protocol, so the store and its NATS client run unchanged. The store's contract suite runs
//! against both the model and nats-server. Message TTLs are not modelled.

mod api;
mod oracle;
mod protocol;
mod server;
pub mod simulation;
mod stream;

use server::Server;
use std::sync::{Arc, Mutex};

/// Serves a model without faults, in real time, until the process ends.
pub(crate) fn start(ip: std::net::Ipv4Addr) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind((ip, 4222))).expect("a free address");
    std::thread::spawn(move || {
        runtime.block_on(protocol::serve(listener, Arc::new(Mutex::new(Server::new(0)))))
    });
}

/// Serves a model without faults on the current runtime, whose clock may be paused. Returns its URL.
pub async fn spawn() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("nats://{}", listener.local_addr().expect("bound"));
    tokio::spawn(protocol::serve(listener, Arc::new(Mutex::new(Server::new(0)))));
    url
}
