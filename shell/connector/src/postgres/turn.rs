//! Lets connectors take turns at a server that has no free connection. They ask the server, because those that wait can be
//! on other edges.

use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Client;

/// How long a connection is used between two checks.
const TURN: Duration = Duration::from_secs(5);
/// How long a connector stays away after its turn. It covers [`retry_delay`], so that a waiting connector gets in.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Returns a row if the limit of the server, the user or the database is reached. Otherwise it must return none, because
/// rows count against a connection's [limit](super::guard).
const IS_FULL: &str = "SELECT FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL \
    HAVING count(*) >= current_setting('max_connections')::int \
        - current_setting('superuser_reserved_connections')::int \
        - coalesce(current_setting('reserved_connections', true)::int, 0) \
    OR count(*) FILTER (WHERE usename = session_user) \
        >= (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user) \
    OR count(*) FILTER (WHERE datname = current_database()) \
        >= (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database())";

/// The pause between two logins at a full server.
pub(super) fn retry_delay() -> Duration {
    let jitter = mast_base::entropy::entropy().unwrap_or_default() as u32 % 500;
    PAUSE * (400 + jitter) / 1000
}

/// When a connection next checks whether the server is full.
pub(super) struct Turn {
    ends: Instant,
    is_first: bool,
}

impl Turn {
    pub fn first() -> Turn {
        Turn { ends: Instant::now() + TURN, is_first: true }
    }

    /// A connection that has delivered its backlog does not wait for the end of its first turn.
    pub fn is_over(&self, is_idle: bool) -> bool {
        (is_idle && self.is_first) || Instant::now() >= self.ends
    }

    /// Starts the next turn, and returns whether the server is full. A server that cannot tell counts as not full.
    pub async fn renew(&mut self, client: &Client) -> bool {
        *self = Turn { ends: Instant::now() + TURN, is_first: false };
        client.execute_typed(IS_FULL, &[]).await.is_ok_and(|rows| rows > 0)
    }
}
