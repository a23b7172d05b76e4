//! The released paths under `mast::client`.

pub use mast_tools::client::{ClientError, EXIT_TIMEOUT, PubArgs, SubArgs};

pub mod args {
    pub use mast_tools::client::args::{ClientArgs, ProtocolName, Target};
}

pub mod link {
    pub use mast_tools::client::link::{Event, Link, explain, parse, qos};
}

pub mod properties {
    pub use mast_tools::client::properties::{PacketProps, parse};
}

pub mod publish {
    pub use mast_tools::client::publish::{PubArgs, run};
}

pub mod subscribe {
    pub use mast_tools::client::subscribe::{SubArgs, run};
}
