//! Listeners, transports, authenticators and outgoing connections.
//!
//! This crate touches client sockets, certificate and password files, and identity providers, and opens the sockets of
//! connectors. It never reaches a shard or a store.

pub mod auth;
pub mod egress;
pub mod https_proxy;
pub mod listen;
