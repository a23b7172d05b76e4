//! The released paths under `mast::mailbox`.

pub use mast_mailbox::{
    Arrival, FinalCheck, FinalCheck as LastLook, Mailbox, Permit, ShardMessage as Mail, ShardMessage,
    StoreSink,
};
