//! One connection to the database of users. Its session keeps no state between queries, so that it works through a pooler.

use super::QueryError;
use crate::egress::dial;
use crate::egress::postgres::errors::{DATA_EXCEPTION, describe_row_error};
use crate::egress::postgres::{self, Server};
use bytes::BytesMut;
use mast_config::connector::Address;
use mast_config::postgres_auth::{PostgresAuth, has_parameter};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_postgres::types::{Format, IsNull, Kind, ToSql, Type, to_sql_checked};
use tokio_rustls::client::TlsStream;

/// The SQLSTATEs of a query whose parameters have no type, conflicting types, or one without the function that it needs.
const TYPE_ERRORS: [&str; 6] = ["42P18", "42P08", "42883", "42725", "42804", "42846"];
/// The types whose equal values have the same text. In `citext`, for example, `Ann` equals `ann`.
const CANONICAL_TYPES: &str = "'{text,varchar,bpchar,uuid,int2,int4,int8,macaddr}'::regtype[]";

/// A value in text format, which the server converts to the parameter's type.
#[derive(Debug)]
struct Parameter<'a>(&'a str);

impl ToSql for Parameter<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

/// The type of a parameter. The OID 0 leaves it to the server.
fn parameter_type(is_inferred: bool) -> Type {
    if is_inferred { Type::new(String::new(), 0, Kind::Pseudo, String::new()) } else { Type::TEXT }
}

fn is_type_error(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|state| TYPE_ERRORS.contains(&state.code()))
}

/// Whether a client's value is invalid for its parameter, such as a name that is not a UUID. The error's outermost context
/// then names that parameter, in any language.
fn is_invalid_parameter(error: &tokio_postgres::Error) -> bool {
    let Some(error) = error.as_db_error() else { return false };
    let context = error.where_().and_then(|text| text.lines().next_back()).unwrap_or_default();
    error.code().code().starts_with(DATA_EXCEPTION)
        && (has_parameter(context, 1) || has_parameter(context, 2))
}

/// How a client's value is spelled, compared with the stored values that equal it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Same,
    /// Such as a UUID in upper case, or a number with leading zeros.
    Different,
    /// Only a comparison as text can tell.
    Unknown,
}

impl Spelling {
    /// An SQL expression for the parameter `$typed`, whose value is also passed as the text `$raw`.
    fn expression(typed: u8, raw: u8) -> String {
        format!("CASE WHEN pg_typeof(${typed}) = ANY ({CANONICAL_TYPES}) THEN ${typed}::text = ${raw} END")
    }

    /// Converts the result of [`Spelling::expression`].
    fn of(is_same: Option<bool>) -> Spelling {
        match is_same {
            Some(true) => Spelling::Same,
            Some(false) => Spelling::Different,
            None => Spelling::Unknown,
        }
    }
}

/// The query's first row.
struct Found {
    json: String,
    name: Spelling,
    client_id: Spelling,
}

impl Found {
    fn of(row: &tokio_postgres::Row) -> Result<Found, tokio_postgres::Error> {
        Ok(Found {
            json: row.try_get(0)?,
            name: Spelling::of(row.try_get(1)?),
            client_id: Spelling::of(row.try_get(2)?),
        })
    }

    /// Null if the row has no such column.
    fn column(&self, name: &str) -> Value {
        let row: Value = serde_json::from_str(&self.json).unwrap_or_default();
        row.get(name).cloned().unwrap_or_default()
    }
}

enum LookupError {
    /// The query does not work with these parameter types.
    Types(String),
    Other(QueryError),
}

struct Destination<'a> {
    settings: &'a PostgresAuth,
    address: &'a Address,
    permitted: &'a [SocketAddr],
    tls: Option<Arc<ClientConfig>>,
}

impl Server for Destination<'_> {
    fn address(&self) -> &Address {
        self.address
    }

    fn username(&self) -> &str {
        self.settings.username.as_deref().unwrap_or_default()
    }

    fn password(&self) -> &str {
        self.settings.password.as_deref().unwrap_or_default()
    }

    async fn dial(&self) -> Result<TcpStream, String> {
        dial::connect_directly(self.permitted).await.map_err(|error| error.to_string())
    }

    async fn secure(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
        let config = self.tls.clone().ok_or("TLS is not configured")?;
        let name = ServerName::try_from(self.address.host.clone()).map_err(|error| error.to_string())?;
        dial::start_tls(config, name, stream).await.map_err(|error| format!("TLS: {error}"))
    }
}

pub(super) struct Client {
    client: tokio_postgres::Client,
    /// The server infers the types of this many parameters, from `$1` on. The others are text.
    inferred: AtomicU8,
    /// Owns the connection's task, and aborts it on drop.
    _task: JoinSet<()>,
}

impl Client {
    pub async fn connect(
        settings: &PostgresAuth,
        address: &Address,
        permitted: &[SocketAddr],
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Client, String> {
        let destination = Destination { settings, address, permitted, tls };
        let (client, task) = postgres::connect(&destination).await.map_err(|error| error.to_string())?;
        let uses_client_id = has_parameter(settings.query.as_deref().unwrap_or_default(), 2);
        let inferred = AtomicU8::new(if uses_client_id { 2 } else { 1 });
        Ok(Client { client, inferred, _task: task })
    }

    /// The first row of the configured query as a JSON object. The server converts it, so columns can have any type.
    ///
    /// Bans and rules compare exactly, so a value that only its type makes equal to the stored one finds no row. The user name
    /// is exempt if the column `user` replaces it.
    pub async fn first_row(
        &self,
        settings: &PostgresAuth,
        user: &str,
        client_id: &str,
    ) -> Result<Option<String>, QueryError> {
        let mut inferred = self.inferred.load(Ordering::Relaxed);
        let found = loop {
            match self.look_up(settings, [user, client_id], [inferred >= 1, inferred >= 2]).await {
                Ok(found) => break found,
                // A query such as `concat($1, '@site')` works only with text.
                Err(LookupError::Types(_)) if inferred > 0 => inferred -= 1,
                Err(LookupError::Types(cause)) => return Err(QueryError::Refused(cause)),
                Err(LookupError::Other(error)) => return Err(error),
            }
        };
        self.inferred.store(inferred, Ordering::Relaxed);
        let Some(found) = found else { return Ok(None) };
        let is_renamed = found.name != Spelling::Same && !found.column("user").is_null();
        let spellings = [if is_renamed { Spelling::Same } else { found.name }, found.client_id];
        if spellings.contains(&Spelling::Different) {
            return Ok(None);
        }
        if !spellings.contains(&Spelling::Unknown) {
            return Ok(Some(found.json));
        }
        let [is_name_settled, is_id_settled] = spellings.map(|spelling| spelling == Spelling::Same);
        let are_inferred = [inferred >= 1 && is_name_settled, inferred >= 2 && is_id_settled];
        match self.look_up(settings, [user, client_id], are_inferred).await {
            // As text, the values may miss the user's rules in another table.
            Ok(Some(exact)) if exact.column("hash") == found.column("hash") => Ok(Some(found.json)),
            Ok(exact) => Ok(exact.map(|exact| exact.json)),
            Err(LookupError::Types(cause)) => Err(QueryError::Refused(format!(
                "the query must return the column user, or also accept its parameters as text: {cause}"
            ))),
            Err(LookupError::Other(error)) => Err(error),
        }
    }

    /// Runs the query once. A parameter whose type is not inferred is text.
    async fn look_up(
        &self,
        settings: &PostgresAuth,
        values: [&str; 2],
        are_inferred: [bool; 2],
    ) -> Result<Option<Found>, LookupError> {
        // The server gives up first, and so frees its session.
        let limit_ms = settings.timeout.as_millis() * 9 / 10;
        let begin = format!("BEGIN READ ONLY; SET LOCAL statement_timeout = {limit_ms}");
        let query = settings.query.as_deref().unwrap_or_default().trim_end().trim_end_matches(';');
        let spellings = format!("{}, {}", Spelling::expression(1, 3), Spelling::expression(2, 4));
        let select =
            format!("SELECT to_jsonb(mast_user)::text, {spellings} FROM ({query}\n) AS mast_user LIMIT 1");
        let [user, client_id] = values.map(Parameter);
        let parameters: [(&(dyn ToSql + Sync), Type); 4] = [
            (&user, parameter_type(are_inferred[0])),
            (&client_id, parameter_type(are_inferred[1])),
            (&user, Type::TEXT),
            (&client_id, Type::TEXT),
        ];
        // Polled in this order, the three requests take one round trip.
        let (begun, rows, ended) = futures_util::future::join3(
            self.client.batch_execute(&begin),
            self.client.query_typed(&select, &parameters),
            self.client.batch_execute("ROLLBACK"),
        )
        .await;
        let found = begun.and(rows).and_then(|rows| rows.first().map(Found::of).transpose());
        match (found, ended) {
            (Ok(found), Ok(())) => Ok(found),
            (Err(error), Ok(())) if is_invalid_parameter(&error) => Ok(None),
            (Err(error), Ok(())) if is_type_error(&error) => {
                Err(LookupError::Types(describe_row_error(&error)))
            }
            (Err(error), Ok(())) => Err(LookupError::Other(QueryError::Refused(describe_row_error(&error)))),
            (Err(error), Err(_)) | (Ok(_), Err(error)) => {
                Err(LookupError::Other(QueryError::Disconnected(describe_row_error(&error))))
            }
        }
    }
}
