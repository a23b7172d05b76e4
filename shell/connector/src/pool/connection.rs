//! A connected target of any type that can be shared.

use crate::http::oauth::Token;
use crate::record::Record;
use crate::requests::{Replies, Request, Sink};
use crate::{Account, Failure, Target, http, nats};
use mast_config::connector::{Address, ConnectorType};
use mast_core::connector::dispatch::Channel;
use std::sync::Arc;
use std::time::Duration;

/// What outlives a pool's connections.
#[derive(Default)]
pub(super) struct SharedState {
    token: Arc<Token>,
    #[cfg(feature = "kafka")]
    pub kafka: Arc<crate::kafka::State>,
}

pub(super) enum Connection {
    Http(Box<http::Webhook>),
    Nats(Box<nats::Publisher>),
    #[cfg(feature = "kafka")]
    Kafka(Box<crate::kafka::Producer>),
    #[cfg(feature = "postgres")]
    Postgres(Box<crate::postgres::Database>),
}

/// Evaluates an expression with the [`Sink`] of any variant.
macro_rules! with_sink {
    ($connection:expr, $sink:ident => $result:expr) => {
        match $connection {
            Connection::Http($sink) => $result,
            Connection::Nats(publisher) => {
                let $sink = publisher.sink();
                $result
            }
            #[cfg(feature = "kafka")]
            Connection::Kafka($sink) => $result,
            #[cfg(feature = "postgres")]
            Connection::Postgres($sink) => $result,
        }
    };
}

impl Connection {
    pub async fn open(
        target: &Arc<Target>,
        account: &Arc<Account>,
        address: &Address,
        shared_state: &SharedState,
    ) -> Result<Connection, Failure> {
        Ok(match target.connector.kind {
            ConnectorType::Http => Connection::Http(
                http::Webhook::open(target, account, address, &shared_state.token).await?.into(),
            ),
            ConnectorType::Nats => {
                Connection::Nats(nats::Publisher::open(target, account, address).await?.into())
            }
            #[cfg(feature = "kafka")]
            ConnectorType::Kafka => Connection::Kafka(
                crate::kafka::Producer::open(target, account, address, &shared_state.kafka).await?.into(),
            ),
            #[cfg(not(feature = "kafka"))]
            ConnectorType::Kafka => return Err(Failure::new(crate::NO_KAFKA)),
            #[cfg(feature = "postgres")]
            ConnectorType::Postgres => {
                Connection::Postgres(crate::postgres::Database::open(target, account, address).await?.into())
            }
            #[cfg(not(feature = "postgres"))]
            ConnectorType::Postgres => return Err(Failure::new(crate::NO_POSTGRES)),
            ConnectorType::Mqtt | ConnectorType::Local => {
                return Err(Failure::new("this type cannot be shared"));
            }
        })
    }

    /// The sockets that this many concurrent requests keep to themselves.
    pub const fn sockets_for(&self, requests: usize) -> usize {
        match self {
            Connection::Http(_) => requests,
            Connection::Nats(_) => 0,
            #[cfg(feature = "kafka")]
            Connection::Kafka(_) => 0,
            #[cfg(feature = "postgres")]
            Connection::Postgres(_) => requests,
        }
    }

    /// Closes idle sockets, and returns when it must be replaced. `Ok` if its open requests can still end.
    pub async fn maintain(&self) -> Result<(), Failure> {
        match self {
            Connection::Http(webhook) => match webhook.close_idle().await {},
            Connection::Nats(publisher) => Err(publisher.lost().await),
            #[cfg(feature = "kafka")]
            Connection::Kafka(producer) => tokio::select! {
                () = producer.partitions_changed_in_use() => Ok(()),
                never = producer.close_idle() => match never {},
            },
            #[cfg(feature = "postgres")]
            Connection::Postgres(database) => match database.close_idle().await {},
        }
    }
}

impl Sink for Connection {
    fn channel(&self) -> Channel {
        with_sink!(self, sink => sink.channel())
    }

    fn key(&self, record: &Record) -> u32 {
        with_sink!(self, sink => sink.key(record))
    }

    async fn submit<'a>(
        &'a self,
        requests: Vec<Request<'a>>,
        replies: &mut Replies<'a>,
    ) -> Result<(), Failure> {
        with_sink!(self, sink => sink.submit(requests, replies).await)
    }

    fn take_pause(&self) -> Duration {
        with_sink!(self, sink => sink.take_pause())
    }
}
