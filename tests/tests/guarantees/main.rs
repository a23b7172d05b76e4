//! Black-box tests of mast's guarantees with many shards, untidy clients and default settings.

mod cluster_store;
mod support;
