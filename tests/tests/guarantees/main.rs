//! Black-box tests of mast's guarantees with many shards, untidy clients and default settings.

mod backlog;
mod buckets;
mod cli;
mod client_types;
mod cluster_failures;
mod cluster_growth;
mod cluster_handover;
mod cluster_store;
mod compatibility;
mod console_access;
mod console_roles;
mod console_views;
mod credentials;
mod external_nats;
mod files;
mod first_run;
mod interest;
mod layers;
mod logins;
mod pipelining;
mod protocol;
mod resources;
mod support;
mod tls;
mod trimming;
