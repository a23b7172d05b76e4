//! The released paths under `mast::listen`.

pub use mast_net::listen::OpenListener;

pub mod admission {
    pub use mast_net::listen::admission::{Admission, Admitted, Refusal, source_of};
}

pub mod bind {
    pub use mast_net::listen::bind::{BindError, Bound, BoundUnix, listen, open, tcp, unix};
}

pub mod holder {
    pub use mast_net::listen::holder::{Holder, holder_of};
}

pub mod proxy {
    pub use mast_config::transport::ProxyPolicy;
    pub use mast_net::listen::proxy::{Parsed, ProxyError, parse};
}

pub mod socket {
    pub use mast_net::listen::socket::{ReadOutcome as Got, ReadOutcome, Registered, Socket, Stream};
}

pub mod tls {
    pub use mast_config::transport::PemPair;
    pub use mast_net::listen::tls::{PreparedTls, TlsError, TlsListener, explain};
}

pub mod transport {
    pub use mast_net::listen::transport::{Flow, Transport};
}

pub mod ws {
    pub use mast_net::listen::ws::{Handshake, Upgrade, accept_value};
}

pub mod ws_codec {
    pub use mast_net::listen::ws_codec::{
        CloseCode, WsCodec, WsState, WsViolation, frame_header, wrap, wrap_masked, write_close,
    };
}
