//! The released paths under `mast::admin`.

pub use crate::admin::{
    listeners as doors, remote_changes as follow, shard_rpc as desk, tenant_deletion as ending,
};
pub use mast_admin::{Admin, Batch, SELF};

#[path = "admin_api.rs"]
pub mod api;

pub mod audit {
    pub use mast_admin::state::audit::{short_name, surplus};
    pub use mast_base::model::excerpt::Excerpt as Shown;
}

pub mod authenticators {
    pub use mast_admin::objects::authenticators::{AuthenticatorObject, ChainObject};
    pub use mast_admin::resources::authenticators::{Prepared, turn_off};
}

pub mod bans {
    pub use mast_admin::objects::bans::BanObject;
    pub use mast_admin::resources::bans::{remove_expired as let_ended_go, remove_expired};
}

pub mod control {
    pub use mast_admin::node::control::{Control, registry_of};
}

pub mod drops {
    pub use mast_admin::objects::drops::{DropEntry, DropsObject};
    pub use mast_admin::statistics::drops::{Drops, of, save, save_periodically as keep, save_periodically};
}

pub mod edge {
    pub use mast_admin::node::edge::Edge;
    pub use mast_api::membership::join;
}

pub mod eviction {
    pub use mast_admin::node::eviction::evict;
}

pub mod listeners {
    pub use mast_admin::objects::listener_tls::{ListenerTls as DoorTls, ListenerTls, Secret};
    pub use mast_admin::objects::listeners::{
        ListenerKind as DoorKind, ListenerKind, ListenerObject as DoorObject, ListenerObject,
    };
    pub use mast_admin::resources::listeners::{
        NewCertificates, StoredListeners as Doors, StoredListeners, chain_of,
    };
}

pub mod problem {
    pub use mast_base::model::problem::Problem;
}

pub mod records {
    pub use mast_base::model::records::{
        AuditObject, LimitObject, MarkObject, Object, StreamObject, TenantObject, TokenObject, UserObject,
        decode, encode, key, key_of, kind_of, parts_of, tenant_of,
    };
}

pub mod remote_changes {
    pub use mast_admin::changes::remote_changes::{
        PendingChanges, PendingChanges as Told, apply_changes as apply_all, apply_changes,
    };
    pub use mast_admin::jobs::tenant_changes::{receive_changes, receive_changes as take_all};
}

pub mod rules {
    pub use mast_admin::objects::rules::{NODE, RuleAction, RuleEffect, RuleSpec, RulesObject, build};
}

pub mod shard_rpc {
    pub use mast_admin::node::shard_rpc::{
        PendingRequests, PendingRequests as Questions, ShardResponse as Answered, ShardResponse,
        ShardRpc as Desk, ShardRpc, TimedOut as Silent, TimedOut,
    };
}

pub mod state {
    pub use mast_admin::state::{KINDS, Kind, State, Stored as Kept, Stored, Table};
}

pub mod tenant_deletion {
    pub use mast_admin::jobs::tenant_deletion::start;

    pub mod cluster {
        pub use mast_admin::jobs::tenant_deletion::{
            Deletions, Deletions as Endings, finish_late as end_late, finish_late, reply, start,
        };
    }
}

pub mod tokens {
    pub use mast_admin::access::tokens::{
        BOOTSTRAP_FILE, digest_of, find, generate, generate as make, generate_id, generate_id as make_id,
        remove_bootstrap_file, remove_bootstrap_file as take_away, write_bootstrap_file as leave,
        write_bootstrap_file,
    };
}

pub mod write {
    pub use mast_admin::changes::write::{
        CommitSink as AnswerSink, CommitSink, PendingCommits, PendingCommits as Waiting, Writer,
    };
}
