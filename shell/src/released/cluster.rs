//! The released paths under `mast::cluster`.

pub use crate::cluster::{monitor as watch, server_log as lines};
pub use crate::engine::core_role::Core;
pub use crate::engine::edge_role::{self as edge, Edge};
pub use mast_cluster::{Guard, Link, Login, start_link};

pub mod binary {
    pub use mast_cluster::binary::find;
}

pub mod child {
    pub use mast_cluster::child::{ChildArgs, become_server, command};
}

pub mod conf {
    pub use mast_cluster::conf::{
        ServerDir as Home, ServerDir, core, edge, max_subject, own_url, server_name,
    };
}

pub mod core {
    pub use crate::engine::core_role::Core;
    pub use mast_cluster::core::CoreServer;
}

pub mod credentials {
    pub use mast_cluster::credentials::{Credentials, User};
}

pub mod link {
    pub use mast_cluster::link::{Guard, Link, start_link};
}

pub mod members {
    pub use mast_cluster::members::{
        ApiRequest, DeletionStep, DeletionStep as EndStep, Member, Members, Part, Question, Recipients,
        Recipients as Whom, Reply, RequestHandler as Answerer, RequestHandler, Responses as Heard, Responses,
        duplicate_name_request as asks_for_namesake, duplicate_name_request, token_of,
    };
}

pub mod monitor {
    pub use mast_cluster::monitor::{
        JetStreamStatus, JetStreamStatus as Seen, Monitor, Monitor as Watch, OfflineCore as Away, OfflineCore,
    };
}

pub mod process {
    pub use mast_cluster::process::Server;
}

pub mod server_log {
    pub use mast_cluster::server_log::{ServerLog as Lines, ServerLog};
}
