//! With `MAST_TWO_EDGES=1`, runs each test against a cluster.
//!
//! The test's broker then consists of two processes with the same configuration: one that is both core and edge, and an
//! edge that joins it. Connections alternate between them, so the test's clients communicate across edges. Operations
//! on the broker apply to both.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{broker::Broker, nats};

/// The environment variable that enables this mode.
const MODE_VAR: &str = "MAST_TWO_EDGES";

/// The second edge of a test's broker.
pub struct Edges {
    /// The second edge's process.
    pub other: Box<Broker>,
    others_turn: AtomicBool,
}

impl Edges {
    /// Returns a second edge for `first` if `MAST_TWO_EDGES` is set.
    pub fn if_enabled(first: &mut Broker) -> Option<Edges> {
        std::env::var_os(MODE_VAR).map(|_| Edges::join(first))
    }

    /// Configures `first` as core and edge, and creates a second edge that joins it.
    pub fn join(first: &mut Broker) -> Edges {
        let mut other = Broker::single_process();
        let (core, edge) = (first.admin().ip().to_string(), other.admin().ip().to_string());
        let server = nats::binary().display().to_string();
        let members: [(&mut Broker, &[(&str, &str)]); 2] = [
            (first, &[("NODE__NAME", "one"), ("CLUSTER__ROLE", "core,edge"), ("CLUSTER__BIND", &core)]),
            (&mut other, &[("NODE__NAME", "two"), ("CLUSTER__ROLE", "edge"), ("CLUSTER__JOIN", &core)]),
        ];
        for ((member, values), ip) in members.into_iter().zip([&core, &edge]) {
            for (key, value) in
                values.iter().chain(&[("CLUSTER__SERVER", &*server), ("CLUSTER__CLIENT_BIND", ip)])
            {
                member.env(&format!("MAST__{key}"), value);
            }
        }
        Edges { other: Box::new(other), others_turn: AtomicBool::new(false) }
    }

    /// Writes the second edge's configuration. It has its own addresses and sockets, but shares the files in `dir`.
    pub fn configure(&self, config: &str, dir: &Path) {
        let socket = format!("socket = \"{}", self.other.dir().display());
        let text = config.replace("socket = \"{dir}", &socket).replace("{dir}", &dir.display().to_string());
        self.other.configure(&text);
    }

    /// Returns the second edge on every other call.
    pub fn turn(&self) -> Option<&Broker> {
        self.others_turn.fetch_xor(true, Ordering::Relaxed).then_some(&self.other)
    }
}
