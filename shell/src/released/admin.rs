//! The released paths under `mast::admin`.

pub use crate::admin::{
    listeners as doors, remote_changes as follow, shard_rpc as desk, tenant_deletion as ending,
};
pub use mast_admin::{Admin, Batch, SELF};

#[path = "admin_api.rs"]
pub mod api;

pub mod audit {
    pub use mast_admin::audit::{short_name, surplus};
    pub use mast_base::model::excerpt::Excerpt as Shown;
}

pub mod authenticators {
    pub use mast_admin::authenticators::{AuthenticatorObject, ChainObject, Prepared, turn_off};
}

pub mod bans {
    pub use mast_admin::bans::{BanObject, remove_expired as let_ended_go, remove_expired};
}

pub mod control {
    pub use mast_admin::control::{Control, registry_of};
}

pub mod drops {
    pub use mast_admin::drops::{
        DropEntry, Drops, DropsObject, of, save, save_periodically as keep, save_periodically,
    };
}

pub mod edge {
    pub use mast_admin::edge::Edge;
    pub use mast_api::membership::join;
}

pub mod eviction {
    pub use mast_admin::eviction::evict;
}

pub mod listeners {
    pub use mast_admin::listeners::{
        ListenerKind as DoorKind, ListenerKind, ListenerObject as DoorObject, ListenerObject,
        ListenerTls as DoorTls, ListenerTls, NewCertificates, Secret, StoredListeners as Doors,
        StoredListeners, chain_of,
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
    pub use mast_admin::remote_changes::{
        PendingChanges, PendingChanges as Told, apply_changes as apply_all, apply_changes, receive_changes,
        receive_changes as take_all,
    };
}

pub mod rules {
    pub use mast_admin::rules::{NODE, RuleAction, RuleEffect, RuleSpec, RulesObject, build};
}

pub mod shard_rpc {
    pub use mast_admin::shard_rpc::{
        PendingRequests, PendingRequests as Questions, ShardResponse as Answered, ShardResponse,
        ShardRpc as Desk, ShardRpc, TimedOut as Silent, TimedOut,
    };
}

pub mod state {
    pub use mast_admin::state::{KINDS, Kind, State, Stored as Kept, Stored, Table};
}

pub mod tenant_deletion {
    pub use mast_admin::tenant_deletion::start;

    pub mod cluster {
        pub use mast_admin::tenant_deletion::cluster::{
            Deletions, Deletions as Endings, finish_late as end_late, finish_late, reply, start,
        };
    }
}

pub mod tokens {
    pub use mast_admin::tokens::{
        BOOTSTRAP_FILE, digest_of, find, generate, generate as make, generate_id, generate_id as make_id,
        remove_bootstrap_file, remove_bootstrap_file as take_away, write_bootstrap_file as leave,
        write_bootstrap_file,
    };
}

pub mod write {
    pub use mast_admin::write::{
        CommitSink as AnswerSink, CommitSink, PendingCommits, PendingCommits as Waiting, Writer,
    };
}
