//! A connection that only publishes, for the pool of a shared connector.

use super::{Barriers, Connection, Reports, cause_of, watch};
use crate::{Account, Failure, Target};
use mast_base::sync::lock;
use mast_config::connector::Address;
use std::sync::{Arc, Mutex};

pub(crate) struct Publisher {
    connection: Connection,
    /// [`Publisher::lost`] takes them.
    reports: Mutex<Option<Reports>>,
}

impl Publisher {
    pub async fn open(
        target: &Arc<Target>,
        account: &Arc<Account>,
        address: &Address,
    ) -> Result<Publisher, Failure> {
        let (connection, reports) = Connection::open(target, account, address).await?;
        Ok(Publisher { connection, reports: Mutex::new(Some(reports)) })
    }

    pub const fn sink(&self) -> &Connection {
        &self.connection
    }

    /// Serves the connection until it is lost. Call it once.
    pub async fn lost(&self) -> Failure {
        let reports = lock(&self.reports).take();
        let Some(Reports { mut events, barriers, mut ended }) = reports else {
            return Failure::new(super::guard::LOST);
        };
        let mut barriers = Barriers { requests: barriers, current: None };
        let Err(failure) = tokio::select! {
            biased;
            ended = watch(None, &mut events) => ended,
            ended = self.connection.idle(None, &mut barriers) => ended,
        };
        cause_of(failure, &mut ended)
    }
}
