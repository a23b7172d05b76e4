//! The client of a build without the feature `postgres`. Every lookup fails with that cause.

use super::QueryError;
use mast_config::connector::Address;
use mast_config::postgres_auth::PostgresAuth;
use rustls::ClientConfig;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) enum Client {}

impl Client {
    pub fn connect(
        _: &PostgresAuth,
        _: &Address,
        _: &[SocketAddr],
        _: Option<Arc<ClientConfig>>,
    ) -> Ready<Result<Client, String>> {
        ready(Err("this build of mast lacks the feature postgres".to_owned()))
    }

    pub fn first_row(&self, _: &PostgresAuth, _: &str, _: &str) -> Ready<Result<Option<String>, QueryError>> {
        match *self {}
    }
}
