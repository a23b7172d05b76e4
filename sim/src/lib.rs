//! mast-sim: deterministic simulation of the broker. Real shards and handshakes run in a discrete-event simulation with
//! model clients and a model store, and oracles check the results. A seed determines a scenario, and a scenario
//! determines a run.
#![warn(missing_docs)]

pub mod book;
pub mod client;
pub mod draw;
pub mod facts;
pub mod fuzz;
pub mod hash;
pub mod history;
mod interventions;
pub mod jetstream;
pub mod jobs;
pub mod marks;
pub mod oracles;
pub mod permissions;
pub mod reference;
pub mod scenario;
mod session_facts;
pub mod shrink;
pub mod subscription;
pub mod tracker;
pub mod world;
