//! The released paths under `mast::obs`.

pub use crate::driver::metrics as broker;
pub use crate::obs::http_server as http_door;
pub use crate::serve::http;
pub use mast_obs::{Health, Metrics, Samples};

pub mod health {
    pub use mast_obs::health::{Component, Condition, Health};
}

pub mod http_server {
    pub use mast_obs::http_server::{HttpServer as HttpDoor, HttpServer};
}

pub mod log {
    pub use mast_obs::log::{ClientText, LogError, LogHandle, RateLimited, start};
}

pub mod memory {
    pub use mast_obs::memory::{Pressure, watch};
    pub use mast_obs::reclaim::release_free_memory as give_back;
}

pub mod metrics {
    pub use mast_obs::metrics::{CONTENT_TYPE, Labels, Metrics, Samples};
}

pub mod notify {
    pub use mast_obs::notify::{Phase, send, send as tell, watchdog};
}

pub mod process {
    pub use mast_obs::process::{
        limit_resources, memory_budget, open_file_limit, private_bytes, register, resident_bytes,
    };
}

pub mod signals {
    pub use mast_obs::signals::{Request, Signals};
}
