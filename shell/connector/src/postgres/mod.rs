//! Inserts rows into PostgreSQL. Names are quoted and values are parameters, so no tenant's text becomes SQL.

mod cell;
mod guard;
mod insert;

use super::record::Record;
use super::requests::{Replies, Request, Sink};
use super::resources::Connections;
use super::{Account, Failure, Target, dial};
use futures_util::FutureExt;
use insert::Insert;
use mast_config::connector::Address;
use mast_core::connector::dispatch::{Channel, Reply};
use mast_net::listen::outbound::Io;
use percent_encoding::percent_decode_str;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

pub(super) struct Database {
    /// The dispatcher gives each one request at a time.
    writers: Vec<Mutex<Option<Writer>>>,
    target: Arc<Target>,
    address: Address,
    _connections: Connections,
}

/// One connection.
struct Writer {
    client: Client,
    insert: Insert,
    /// Owns the connection's task, and aborts it on drop.
    _task: JoinSet<()>,
}

/// The server's own message, or else the cause of the client's.
fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Failure {
        Failure::new(describe(&error))
    }
}

async fn open_stream(target: &Target, address: &Address) -> Result<Box<dyn Io>, Failure> {
    let mut stream = dial::connect(target, address).await?;
    if !address.tls {
        return Ok(Box::new(stream));
    }
    stream.write_all(&SSL_REQUEST).await.map_err(Failure::new)?;
    match stream.read_u8().await.map_err(Failure::new)? {
        b'S' => dial::start_tls(target, address, stream).await,
        _ => Err(Failure::new("the server does not offer TLS")),
    }
}

impl Writer {
    /// Logs in and checks the table.
    async fn connect(target: &Target, address: &Address) -> Result<Writer, Failure> {
        let (keys, mut config) = (&target.connector.keys, Config::new());
        config.user(keys.username.as_deref().unwrap_or_default()).application_name("mast");
        // `open_stream` negotiates TLS.
        config.ssl_mode(SslMode::Disable).password(keys.password.as_deref().unwrap_or_default());
        config.dbname(percent_decode_str(address.path.trim_start_matches('/')).decode_utf8_lossy());
        let stream = guard::Guarded::new(open_stream(target, address).await?);
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        let task = JoinSet::from_iter([connection.map(drop)]);
        // A statement must not outlive its request, and a commit must be on disk before mast forgets its messages.
        let settings = format!(
            "SET statement_timeout = {}; SET client_min_messages = error; \
             SELECT set_config('synchronous_commit', 'local', false) WHERE current_setting('synchronous_commit') = 'off'",
            keys.timeout.as_millis() * 9 / 10
        );
        client.batch_execute(&settings).await?;
        let insert = Insert::prepare(&client, &target.connector).await?;
        Ok(Writer { client, insert, _task: task })
    }

    /// The error is the reply if the table may have been altered since [`Writer::connect`].
    async fn write(&self, records: &[&Record]) -> Result<Reply, Reply> {
        let columns = match self.insert.parameters(records) {
            Ok(columns) => columns,
            Err(reason) => {
                let checked = self.insert.check(&self.client).await;
                return checked.map_or_else(|error| reply_to(&error), |()| Ok(Reply::Rejected(reason)));
            }
        };
        self.insert
            .execute(&self.client, &columns)
            .await
            .map_or_else(|error| reply_to(&error), |_| Ok(Reply::Accepted))
    }
}

/// See [`Writer::write`].
fn reply_to(error: &tokio_postgres::Error) -> Result<Reply, Reply> {
    let Some(refusal) = error.as_db_error() else { return Ok(Reply::Failed(describe(error))) };
    // A missing partition has the code of a check constraint, but no constraint.
    let lacks_partition = *refusal.code() == SqlState::CHECK_VIOLATION && refusal.constraint().is_none();
    if *refusal.code() == SqlState::DIVISION_BY_ZERO {
        Err(Reply::Rejected(describe(error)))
    } else if ["22", "23"].iter().any(|class| refusal.code().code().starts_with(class)) && !lacks_partition {
        Ok(Reply::Rejected(describe(error)))
    } else {
        Ok(Reply::Busy { reason: describe(error), retry_after_ms: 0 })
    }
}

impl Database {
    /// Connects once. The other connections open when they are needed.
    pub async fn open(
        target: &Arc<Target>,
        account: &Account,
        address: &Address,
    ) -> Result<Database, Failure> {
        let connections = account.connections(target.connector.keys.concurrency, 0)?;
        let first = target.timed(Writer::connect(target, address)).await?;
        let writers = std::iter::once(Some(first)).chain(std::iter::repeat_with(|| None));
        Ok(Database {
            writers: writers.take(connections.count()).map(Mutex::new).collect(),
            target: Arc::clone(target),
            address: address.clone(),
            _connections: connections,
        })
    }

    async fn write(&self, lane: usize, records: &[&Record]) -> Reply {
        let mut slot = self.writers[lane].lock().await;
        // The server may have closed an idle connection.
        if let Some(writer) = slot.as_ref().filter(|writer| !writer.client.is_closed())
            && let Ok(reply) = writer.write(records).await
        {
            return reply;
        }
        *slot = None;
        match Writer::connect(&self.target, &self.address).await {
            Ok(writer) => slot.insert(writer).write(records).await.unwrap_or_else(|reply| reply),
            Err(failure) => Reply::Busy { reason: failure.message, retry_after_ms: 0 },
        }
    }
}

impl Sink for Database {
    fn channel(&self) -> Channel {
        Channel::Lanes {
            count: self.writers.len(),
            batch: self.target.connector.keys.batch,
            fail_separately: false,
        }
    }

    async fn submit<'a>(&'a self, requests: Vec<Request>, replies: &mut Replies<'a>) -> Result<(), Failure> {
        for Request { id, lane, records } in requests {
            let write = async move {
                let records = Vec::from_iter(records.iter().map(|(record, _)| &**record));
                vec![(id, self.write(lane, &records).await)]
            };
            replies.push(write.boxed());
        }
        Ok(())
    }
}
