//! The released paths under `mast::nats`.

pub use mast_nats::{
    LogSettings, NatsClient, NatsError, NatsOptions, NatsStore, Transport, open_in_memory,
    open_on_current_runtime, serve_janitor_in_memory, serve_relay_in_memory,
};

pub mod api {
    pub use mast_nats::api::{
        Api, ApiError, Backoff, Backoff as Pause, Batch, check_response, check_response as judge, header,
        number, parse_response as answer_of, parse_response,
    };
}

pub mod bound {
    pub use mast_nats::format1::bound::bound;
}

pub mod bus {
    pub use mast_nats::bus::Bus;
}

pub mod client {
    pub use mast_nats::client::NatsClient;
}

pub mod error {
    pub use mast_nats::error::NatsError;
}

pub mod feed {
    pub use mast_nats::feed::{TenantCreationTimes as Births, TenantCreationTimes, fences};
    pub use mast_nats::format1::feed::{followed, run};
}

pub mod lane {
    pub use mast_nats::lane::Lane;
}

pub mod open {
    pub use mast_nats::format1::open;
    pub use mast_nats::open::{InitialState as Found, InitialState, restore};
}

pub mod options {
    pub use mast_nats::options::{NatsOptions, Resize};
}

pub mod ordered {
    pub use mast_nats::ordered::Ordered;
}

pub mod pace {
    pub use mast_nats::pace::Pace;
}

pub mod patience {
    pub use mast_nats::timeout::{AdaptiveTimeout, AdaptiveTimeout as Patience};
}

pub mod plan {
    pub use mast_nats::plan::{
        Commit, Condition, Context, Group, LONG_TOMBSTONE, MAX_MESSAGES, Marker, Part, Publish,
        SHORT_TOMBSTONE, portions,
    };
}

pub mod reader {
    pub use mast_nats::format1::reader::{serve, walk};
}

pub mod records {
    pub use mast_nats::records::{client, last_of, of_tenant};
}

pub mod ring {
    pub use mast_nats::ring::{CachedMessage, CachedMessage as Held, Ring};
}

pub mod scan {
    pub use mast_nats::format1::scan::{Scan, count, entry_of, one};
}

pub mod shared {
    pub use mast_base::sync::lock;
    pub use mast_nats::shared::{
        CommitOrigin as Asker, CommitOrigin, CommitResponse as Answer, CommitResponse, Fences, Request,
        Shared, Waiting, empty_announcement, empty_announcement as nothing_upto,
        unknown_outcome as unknown_of, unknown_outcome,
    };
}

pub mod shelf {
    pub use mast_nats::format1::shelf::{ScanCache, ScanCache as Shelf};
}

pub mod stream {
    pub use mast_nats::format1::stream::{prepare, watch};
    pub use mast_nats::version::check_version;
}

pub mod subjects {
    pub use mast_nats::subjects::{Kind, Named, Subjects, push_token, read_token};
}

pub mod usage {
    pub use mast_nats::format1::usage::{RECORDS, Usage, enforce, save};
}

pub mod wire {
    pub use mast_nats::wire::{Entry, HEAD, OFFSET, REMOVED, Stored, head_of, read};
}
