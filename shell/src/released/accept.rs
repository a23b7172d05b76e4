//! The released paths under `mast::accept`.

pub use crate::accept::handshake as greet;
pub use mast_runtime::accept::{Accepted, Acceptor, ActiveConfig, ActiveConfig as InForce};

pub mod authenticate {
    pub use mast_runtime::accept::authenticate::{Authenticator, ClientCertificate};
}

pub mod failures {
    pub use mast_runtime::accept::failures::{Failure, Failures};
}

pub mod handshake {
    pub use mast_runtime::accept::handshake::{Handshaker as Greeter, Handshaker};
}
