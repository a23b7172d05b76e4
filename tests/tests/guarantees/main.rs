//! Black-box tests of mast's guarantees with many shards, untidy clients and default settings.

mod backlog;
mod cluster_handover;
mod cluster_store;
mod pipelining;
mod protocol;
mod support;
