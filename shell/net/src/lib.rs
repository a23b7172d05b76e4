//! Listeners, transports and authenticators.
//!
//! This crate touches client sockets, certificate and password files, and identity providers. It never reaches a shard
//! or a store.

pub mod auth;
pub mod https_proxy;
pub mod listen;
