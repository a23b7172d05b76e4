//! Inserts rows into PostgreSQL. Names are quoted and values are parameters, so no tenant's text becomes SQL.

mod cell;
mod insert;
mod login;
mod turn;

use super::idle::{CHECK_INTERVAL, IdlePool};
use super::record::Record;
use super::requests::{Replies, Request, Sink};
use super::resources::Connections;
use super::{Account, Failure, Target};
use futures_util::FutureExt;
use insert::Insert;
use mast_base::sync::lock;
use mast_config::connector::Address;
use mast_core::connector::dispatch::{Channel, Reply};
use mast_net::egress::postgres::LoginError;
use mast_net::egress::postgres::errors::{DATA_EXCEPTION, describe, describe_row_error};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use turn::Turn;

/// The classes of errors that a row causes: invalid data, a violated constraint, and a value that is too large or too deep.
const ROW_ERRORS: [&str; 3] = [DATA_EXCEPTION, "23", "54"];
/// The classes that no row causes: the connection, a read-only server, a deadlock, a lack of resources, a lock, a
/// cancellation, and I/O or internal errors.
const SERVER_ERRORS: [&str; 8] = ["08", "25", "40", "53", "55", "57", "58", "XX"];
/// These report a limit of the whole database or table in class 54, such as a transaction ID wraparound.
const OUTAGE_ROUTINES: [&str; 4] = ["GetNewTransactionId", "GetNewMultiXactId", "mdextend", "mdzeroextend"];

pub(super) struct Database {
    idle: IdlePool<Writer>,
    /// The end of the pause after its latest turn at a full server.
    resumes_at: Mutex<Option<Instant>>,
    /// One permit for each connection that may be open, and their number. It falls if the server refuses connections.
    permits: Semaphore,
    allowed: AtomicUsize,
    /// Each overdue request holds a clone in place of its permit.
    overdue: Arc<()>,
    target: Arc<Target>,
    address: Address,
    connections: Connections,
}

/// One connection.
struct Writer {
    client: Client,
    insert: Insert,
    turn: Turn,
    /// Owns the connection's task, and aborts it on drop.
    _task: JoinSet<()>,
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        Failure::new(describe(&error))
    }
}

impl Writer {
    /// Logs in and checks the table.
    async fn connect(target: &Target, address: &Address) -> Result<Writer, LoginError> {
        let (client, task) = login::connect(target, address).await?;
        let insert = Insert::prepare(&client, &target.connector).await?;
        Ok(Writer { client, insert, turn: Turn::first(), _task: task })
    }

    /// The error is the reply if the table may have been altered since [`Writer::connect`].
    async fn write(&self, account: &Account, records: &[&Record]) -> Result<Reply, Reply> {
        let columns = match self.insert.parameters(records) {
            Ok(columns) => columns,
            Err(reason) => {
                let checked = self.insert.check(&self.client).await;
                return checked.map_or_else(|error| reply_to(&error), |()| Ok(Reply::Rejected(reason)));
            }
        };
        match self.insert.execute(&self.client, account.tenant(), &columns, insert::COMMIT).await {
            Ok(skipped) => {
                account.status().lock().duplicates += skipped;
                Ok(Reply::Accepted)
            }
            Err(error) => reply_to(&error),
        }
    }
}

/// Logs in and checks the table. It inserts the sample, and rolls it back.
pub(super) async fn test(
    target: &Arc<Target>,
    account: &Account,
    address: &Address,
    sample: Option<&Record>,
) -> Result<(), Failure> {
    let _connections = account.connections(1, 0)?;
    let attempt = async {
        let writer = Writer::connect(target, address).await?;
        let Some(record) = sample else { return Ok(()) };
        let columns = writer.insert.parameters(&[record]).map_err(Failure::of_sample)?;
        let inserted =
            writer.insert.execute(&writer.client, account.tenant(), &columns, insert::ROLLBACK).await;
        inserted.map(drop).map_err(|error| Failure::of_sample(describe(&error)))
    };
    target.timed(attempt).await
}

/// See [`Writer::write`].
fn reply_to(error: &tokio_postgres::Error) -> Result<Reply, Reply> {
    let Some(refusal) = error.as_db_error() else { return Ok(Reply::Failed(describe(error))) };
    // A missing partition has the code of a check constraint, but no constraint.
    let lacks_partition = *refusal.code() == SqlState::CHECK_VIOLATION && refusal.constraint().is_none();
    let has_class = |classes: &[&str]| classes.iter().any(|class| refusal.code().code().starts_with(class));
    let is_outage =
        has_class(&SERVER_ERRORS) || refusal.routine().is_some_and(|name| OUTAGE_ROUTINES.contains(&name));
    if *refusal.code() == SqlState::DIVISION_BY_ZERO {
        Err(Reply::Rejected(describe(error)))
    } else if *refusal.code() == SqlState::INVALID_COLUMN_REFERENCE {
        // The unique key that the statement names is gone.
        Err(Reply::Failed(describe(error)))
    } else if is_outage {
        Ok(Reply::Busy { reason: describe(error), retry_after_ms: 0 })
    } else if has_class(&ROW_ERRORS) && !lacks_partition {
        Ok(Reply::Rejected(describe_row_error(error)))
    } else {
        Ok(Reply::Failed(describe(error)))
    }
}

impl Database {
    /// Connects once, unless the server is full. The other connections open when they are needed.
    pub async fn open(
        target: &Arc<Target>,
        account: &Account,
        address: &Address,
    ) -> Result<Database, Failure> {
        let connections = account.connections(target.connector.keys.concurrency, 0)?;
        let connect = async {
            match Writer::connect(target, address).await {
                Ok(writer) => Ok(Some(writer)),
                // That is a failure only once a message has waited for too long.
                Err(LoginError::TooMany(_)) => Ok(None),
                Err(error) => Err(Failure::from(error)),
            }
        };
        let first = target.timed(connect).await?;
        Ok(Database {
            idle: IdlePool::new(first),
            resumes_at: Mutex::new(None),
            permits: Semaphore::new(connections.count()),
            allowed: connections.count().into(),
            overdue: Arc::default(),
            target: Arc::clone(target),
            address: address.clone(),
            connections,
        })
    }

    /// Closes the connections that have been idle for too long, or at a full server, until it is cancelled.
    pub async fn close_idle(&self) -> ! {
        let check_turns = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let is_idle = self.permits.available_permits() == self.allowed.load(Relaxed);
                if is_idle
                    && let Ok(_permit) = self.permits.try_acquire()
                    && let Some(writer) = self.idle.take()
                {
                    self.release(writer, true).await;
                }
            }
        };
        tokio::select! {
            never = check_turns => never,
            never = self.idle.keep_closing() => never,
        }
    }

    fn remaining_pause(&self) -> Duration {
        lock(&self.resumes_at).map_or(Duration::ZERO, |at| at.duration_since(Instant::now()))
    }

    /// Returns a connection to the pool. If its turn is over and the server is full, the connector closes all and pauses.
    async fn release(&self, mut writer: Writer, is_idle: bool) {
        if writer.turn.is_over(is_idle) && self.remaining_pause().is_zero() {
            let timeout = self.target.connector.keys.timeout / 10;
            let checked = tokio::time::timeout(timeout, writer.turn.renew(&writer.client)).await;
            match checked {
                Ok(true) => {
                    *lock(&self.resumes_at) = Some(Instant::now() + turn::PAUSE);
                    while self.idle.take().is_some() {}
                }
                Ok(false) => self.regain_connection(),
                Err(_) => return,
            }
        }
        if self.remaining_pause().is_zero() {
            self.idle.put(writer);
        }
    }

    /// Takes back a connection that it gave up while the server was full. A pooler's limit stays, because no check sees it.
    fn regain_connection(&self) {
        let raise = |count: usize| (count < self.connections.count()).then_some(count + 1);
        if lock(&self.resumes_at).is_some() && self.allowed.try_update(Relaxed, Relaxed, raise).is_ok() {
            self.permits.add_permits(1);
        }
    }

    async fn write(&self, account: &Account, records: &[&Record]) -> Reply {
        self.idle.note_use();
        // The dispatcher's backoff alone would miss the pauses between other connectors' turns.
        let last_login = Instant::now() + self.target.connector.keys.timeout / 2;
        let give_up_one =
            || self.allowed.try_update(Relaxed, Relaxed, |count| (count > 1).then(|| count - 1)).is_ok();
        loop {
            let mut permit = self.permits.acquire().await.ok();
            let mut overdue = None;
            let leave_pool = || overdue = permit.take().map(|_| Arc::clone(&self.overdue));
            let written = account.run_request(pin!(self.write_on_any(account, records)), leave_pool).await;
            // A refusal says nothing about the usual number of connections while further ones are open.
            let has_overdue = overdue.is_some() || Arc::strong_count(&self.overdue) > 1;
            match written {
                Ok((writer, reply)) => {
                    // The charge for an overdue request's connection ends with the request.
                    if permit.is_some() {
                        self.release(writer, false).await;
                    }
                    return reply;
                }
                Err(LoginError::TooMany(_)) if !has_overdue && give_up_one() => {
                    if let Some(permit) = permit.take() {
                        permit.forget();
                    }
                }
                Err(LoginError::TooMany(_)) if Instant::now() + turn::PAUSE < last_login => {
                    tokio::time::sleep(turn::retry_delay()).await;
                }
                Err(error) => return Reply::Busy { reason: Failure::from(error).message, retry_after_ms: 0 },
            }
        }
    }

    /// A pooler without a free session does not refuse a client, but lets its first query wait. That counts as a refusal
    /// while the request still has time to use another connection.
    async fn connect_another(&self) -> Result<Writer, LoginError> {
        let connector = &self.target.connector;
        let (client, task) = login::connect(&self.target, &self.address).await?;
        if self.allowed.load(Relaxed) > 1 {
            tokio::time::timeout(connector.keys.timeout / 5, client.batch_execute("SELECT"))
                .await
                .map_err(|_| LoginError::TooMany("the server has no free session".to_owned()))?
                .map_err(Failure::from)?;
        }
        let insert = Insert::prepare(&client, connector).await?;
        Ok(Writer { client, insert, turn: Turn::first(), _task: task })
    }

    /// Uses an idle connection, or else a new one.
    async fn write_on_any(
        &self,
        account: &Account,
        records: &[&Record],
    ) -> Result<(Writer, Reply), LoginError> {
        let idle = self.idle.take();
        // The server may have closed it.
        if let Some(writer) = idle.filter(|writer| !writer.client.is_closed())
            && let Ok(reply) = writer.write(account, records).await
        {
            return Ok((writer, reply));
        }
        let writer = self.connect_another().await?;
        let reply = writer.write(account, records).await.unwrap_or_else(|reply| reply);
        Ok((writer, reply))
    }
}

impl Sink for Database {
    fn channel(&self) -> Channel {
        Channel::Lanes {
            count: self.connections.count(),
            batch: self.target.connector.keys.batch,
            fail_separately: false,
        }
    }

    fn take_pause(&self) -> Duration {
        self.remaining_pause()
    }

    async fn submit<'a>(
        &'a self,
        requests: Vec<Request<'a>>,
        replies: &mut Replies<'a>,
    ) -> Result<(), Failure> {
        for Request { id, account, records, .. } in requests {
            let write = async move {
                let records = Vec::from_iter(records.iter().map(|(record, _)| &**record));
                vec![(id, self.write(account, &records).await)]
            };
            replies.push(write.boxed());
        }
        Ok(())
    }
}
