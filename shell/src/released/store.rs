//! The released paths under `mast::store`.

pub use crate::store::maintenance as keeper;
pub use crate::store_handle as handle;
pub use mast_runtime::store_handle::StoreHandle;
pub use mast_store::{
    AdminRecord, Clock, Event, InlineStore, LogUse, Room, Sink, Store, StoreClient, StoreError, StoreHealth,
    StoreOptions, StoreStats, TenantsOf,
};

pub mod check {
    pub use mast_store::check::{CheckReport, check};
}

pub mod client {
    pub use mast_store::client::{LogUse, StoreClient};
}

pub mod engine {
    pub use mast_store::engine::Engine;
}

pub mod error {
    pub use mast_store::error::StoreError;
}

pub mod files {
    pub use mast_store::files::{File, Files, Lock, is_full};

    pub mod fault {
        pub use mast_store::files::fault::{FaultFiles, SECTOR};
    }

    pub mod os {
        pub use mast_store::files::os::OsFiles;
    }

    pub mod overlay {
        pub use mast_store::files::overlay::OverlayFiles;
    }
}

pub mod index {
    pub use mast_store::index::{DISK_OVERHEAD, Index, NewMessage, Segment};

    pub mod blocks {
        pub use mast_store::index::blocks::{Blocks, LIVE, Place, SPILLED};
    }

    pub mod ring {
        pub use mast_store::index::ring::TailRing;
    }

    pub mod select {
        pub use mast_store::index::select::{Pick, Slice, Wanted};
    }

    pub mod tenants {
        pub use mast_store::index::tenants::{Floor, Tenant, Tenants, Topic};
    }

    pub mod trim {
        pub use mast_store::index::trim::TrimRules;
    }
}

pub mod inline {
    pub use mast_store::inline::InlineStore;
}

pub mod journal {
    pub use mast_store::journal::{Active, Journal, Link, begin_segment, make_spare};
}

pub mod maintenance {
    pub use mast_store::maintenance::{
        Maintenance as Keeper, Maintenance, QueuedWriter as QueueDesk, QueuedWriter, WriterRequests as Desk,
        WriterRequests,
    };
}

pub mod open {
    pub use mast_store::open::{AdminRecord, Opened, TenantsOf, open};
}

pub mod options {
    pub use mast_store::options::{Clock, StoreOptions};
}

pub mod reader {
    pub use mast_store::reader::{run, serve};
}

pub mod record {
    pub use mast_store::record::{
        APPEND_FIXED, AppendView, GROUP_HEADER, Group, GroupHeader, GroupWriter, RECORD_HEADER, Record,
        align, append_len, body_of, claimed_len, decode, delete_len, put_len, read_group, read_header,
    };
}

pub mod salvage {
    pub use mast_store::salvage::{SalvageReport, salvage};
}

pub mod segment {
    pub use mast_store::segment::{
        FORMAT, HEADER, HeaderError, SegmentHeader, Tail, Walked, id_of, index_name, name, read_next,
        read_segment_header, read_whole, walk, write_next,
    };
}

pub mod shared {
    pub use mast_store::read_queue::ReadQueue;
    pub use mast_store::shared::{
        CommitRequest, Event, MovedRecord, PanicGuard, Queue, ReadRequest, Request, Room, Shared, Sink,
        SinkState, Spare, StoreHealth, WakeSignal as Bell, WakeSignal,
    };
}

pub mod sidecar {
    pub use mast_store::sidecar::{Collector, Logged, SegmentIndex, index_segment};
}

pub mod state {
    pub use mast_store::state::{
        Changes, FILE, FORMAT, Loaded, NEW_FILE, SeededMap, State, StoredRetained, TopicName, retained_body,
    };
}

pub mod stats {
    pub use mast_store::stats::{Counters, SYNC_BUCKETS, Stopwatch, StoreStats, add, set};
}
