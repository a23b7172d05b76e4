//! Webhooks. Redirects are not followed, and only the configured URL is requested.

pub mod chat;
pub(super) mod line_protocol;
pub(super) mod oauth;
mod partial_write;

use super::idle::IdlePool;
use super::record::{Record, TENANT_HEADER, is_encoded};
use super::requests::{Replies, Request, Sink};
use super::resources::Connections;
use super::{Account, Failure, Target, dial};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, StatusCode};
use mast_base::clock::Clock;
use mast_config::connector::{Address, Format};
use mast_config::mapping::Layout;
use mast_core::connector::dispatch::{Channel, Reply};
use mast_core::identity::ALARM_TOPIC;
use mast_net::egress::http::{AGENT, Connection, HEAD_TOO_LARGE, RequestSender};
use oauth::Token;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::Semaphore;

/// A longer response is not read, and its connection is not reused.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The part of a response's body that is logged.
const EXCERPT_BYTES: usize = 400;
/// A connector logs a database's reason for a rejection at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    /// Only the node's log may show it, because a tenant must not read what its target responds.
    body: Vec<u8>,
}

pub(super) struct Webhook {
    target: Arc<Target>,
    address: Address,
    token: Arc<Token>,
    /// Any request uses these before it opens another, because an idle connection blocks a server with one thread.
    idle: IdlePool<Connection>,
    /// One for each connection that may be open, apart from those of overdue requests.
    permits: Semaphore,
    connections: Connections,
}

/// Sends one tenant's request. Dropping it closes its connection.
struct Sender<'a> {
    target: &'a Target,
    address: &'a Address,
    token: &'a Token,
    account: &'a Account,
    connection: Option<Connection>,
}

impl Webhook {
    /// Connects once. It uses fewer connections than `concurrency` if the tenant's share does not cover them.
    pub async fn open(
        target: &Arc<Target>,
        account: &Account,
        address: &Address,
        token: &Arc<Token>,
    ) -> Result<Webhook, Failure> {
        let keys = &target.connector.keys;
        // The token endpoint needs one more socket.
        let connections =
            account.connections(keys.concurrency, usize::from(target.connector.token_endpoint.is_some()))?;
        let mut first = Sender { target, address, token, account, connection: None };
        target.timed(token.header(target, None)).await?;
        target.timed(first.connect()).await?;
        Ok(Webhook {
            target: Arc::clone(target),
            address: address.clone(),
            token: Arc::clone(token),
            idle: IdlePool::new(first.reusable_connection()),
            permits: Semaphore::new(connections.count()),
            connections,
        })
    }

    pub async fn close_idle(&self) -> ! {
        self.idle.keep_closing().await
    }

    fn sender<'a>(&'a self, account: &'a Account) -> Sender<'a> {
        let Webhook { target, address, token, .. } = self;
        Sender { target, address, token, account, connection: self.idle.take() }
    }

    /// Sends the sample if people read it. A database gets a request without rows, which shows a wrong name or login.
    pub async fn test(self, account: &Account, sample: Option<&Record>) -> Result<(), Failure> {
        let mut sender = self.sender(account);
        let format = sender.target.connector.keys.format;
        let is_database = matches!(format, Format::Influx | Format::JsonEachRow);
        let reply = match sample {
            Some(record) if sender.target.sends_test_message() => sender.post(&[record]).await,
            _ if is_database => sender.post(&[]).await,
            _ => return Ok(()),
        };
        match reply {
            Reply::Busy { reason, .. } | Reply::Failed(reason) => Err(Failure::new(reason)),
            // Some versions reject a request because it is empty.
            _ if is_database => Ok(()),
            Reply::Rejected(reason) | Reply::Partial { reason, .. } | Reply::Unsendable(reason) => {
                Err(Failure::new(format!(
                    "the test message was rejected: {reason}; a chat needs the format slack, discord, teams, google_chat or ntfy"
                )))
            }
            _ => Ok(()),
        }
    }
}

impl Sink for Webhook {
    fn channel(&self) -> Channel {
        let connector = &self.target.connector;
        let batch = if is_encoded(connector) { connector.keys.batch } else { 1 };
        Channel::Lanes { count: self.connections.count(), batch, fail_separately: false }
    }

    async fn submit<'a>(
        &'a self,
        requests: Vec<Request<'a>>,
        replies: &mut Replies<'a>,
    ) -> Result<(), Failure> {
        for Request { id, account, records, .. } in requests {
            let send = async move {
                let records = Vec::from_iter(records.iter().map(|(record, _)| &**record));
                let mut permit = self.permits.acquire().await.ok();
                self.idle.note_use();
                let mut sender = self.sender(account);
                let reply = account.run_request(pin!(sender.post(&records)), || drop(permit.take())).await;
                // The charge for an overdue request's connection ends with the request.
                if permit.is_some()
                    && let Some(connection) = sender.reusable_connection()
                {
                    self.idle.put(connection);
                }
                vec![(id, reply)]
            };
            replies.push(send.boxed());
        }
        Ok(())
    }
}

impl Sender<'_> {
    /// Alarms are rare, and an idle connection would keep a server with one thread from taking a test message.
    fn reusable_connection(&mut self) -> Option<Connection> {
        let connection = self.connection.take();
        if self.target.connector.routes.local_filters().eq([ALARM_TOPIC]) && self.target.connector.events == 0
        {
            None
        } else {
            connection
        }
    }

    async fn connect(&mut self) -> Result<&mut RequestSender, Failure> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let stream = dial::open(self.target, self.address).await?;
                Connection::start(stream).await.map_err(Failure::new)?
            }
        };
        Ok(&mut self.connection.insert(connection).sender)
    }

    fn build(&self, records: &[&Record]) -> Result<hyper::Request<Full<Bytes>>, hyper::http::Error> {
        let (connector, mut headers) = (&self.target.connector, HeaderMap::new());
        let keys = &connector.keys;
        let joined =
            |separator: u8| Vec::from_iter(records.iter().map(|record| &*record.body)).join(&separator);
        let (body, content_type) = match (keys.format, records) {
            (Format::Influx, _) => {
                ([joined(b'\n'), vec![b'\n']].concat().into(), "text/plain; charset=utf-8")
            }
            (Format::JsonEachRow, _) => {
                ([joined(b'\n'), vec![b'\n']].concat().into(), "application/x-ndjson")
            }
            (Format::Ntfy, [record]) => (record.body.clone(), "text/plain; charset=utf-8"),
            (format, [record]) if format.is_chat() => (record.body.clone(), "application/json"),
            (Format::Raw, [record]) => {
                for (name, value) in record.escaped_headers() {
                    headers.try_append(HeaderName::try_from(name)?, HeaderValue::try_from(value)?)?;
                }
                let is_json = record.client.is_some()
                    || record.topic == ALARM_TOPIC
                    || connector.layout == Layout::Object;
                (record.body.clone(), if is_json { "application/json" } else { "application/octet-stream" })
            }
            (_, [record]) => (record.array.clone(), "application/json"),
            _ => ([b"[", &*joined(b','), b"]"].concat().into(), "application/json"),
        };
        headers.insert(HOST, self.address.host_header().try_into()?);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        if let Some(token) = &keys.token {
            headers.insert(AUTHORIZATION, format!("Bearer {token}").try_into()?);
        } else if let Some(user) = &keys.username {
            let login = STANDARD.encode(format!("{user}:{}", keys.password.as_deref().unwrap_or_default()));
            headers.insert(AUTHORIZATION, format!("Basic {login}").try_into()?);
        }
        if let Some(secret) = &keys.hmac_secret {
            headers.insert("mast-signature", signature(secret, Clock::wall().0 / 1000, &body).try_into()?);
        }
        for (name, value) in keys.headers.iter().filter_map(|text| mast_config::http_request::header(text)) {
            // Configured headers must not change how the body is framed.
            let is_framing = ["content-length", "transfer-encoding"].contains(&name.as_str());
            if !is_framing && !is_tenant_header(&name) {
                headers.insert(name, value);
            }
        }
        headers.try_insert(
            HeaderName::try_from(TENANT_HEADER)?,
            HeaderValue::from_str(self.account.tenant())?,
        )?;
        let path = chat::path(&self.target.connector, self.address);
        let mut request = hyper::Request::post(&*path).body(Full::new(body))?;
        *request.headers_mut() = headers;
        Ok(request)
    }

    async fn exchange(&mut self, request: hyper::Request<Full<Bytes>>) -> Result<Response, Failure> {
        let sender = self.connect().await?;
        sender.ready().await.map_err(Failure::new)?;
        let (head, body) = sender.send_request(request).await.map_err(describe)?.into_parts();
        let mut body = Limited::new(body, MAX_RESPONSE_BYTES);
        let mut kept = Vec::new();
        let max_bytes = if self.target.connector.keys.format == Format::Influx {
            MAX_RESPONSE_BYTES
        } else {
            EXCERPT_BYTES
        };
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else {
                self.connection = None;
                break;
            };
            kept.extend(frame.data_ref().into_iter().flatten().take(max_bytes - kept.len()));
        }
        Ok(Response { status: head.status, headers: head.headers, body: kept })
    }

    /// Sends a request, again on a new connection if the server may have closed the idle one.
    async fn send(&mut self, request: &hyper::Request<Full<Bytes>>) -> Result<Response, Reply> {
        if self.connection.is_some() {
            match self.exchange(request.clone()).await {
                Err(failure) if failure.message != HEAD_TOO_LARGE => self.connection = None,
                outcome => return outcome.map_err(|failure| Reply::Failed(failure.message)),
            }
        }
        self.connect().await.map_err(unavailable)?;
        self.exchange(request.clone()).await.map_err(|failure| Reply::Failed(failure.message))
    }

    /// Sends a request with the OAuth token, and once more with a new token if the server refuses it.
    async fn send_authorized(&mut self, mut request: hyper::Request<Full<Bytes>>) -> Result<Response, Reply> {
        let mut refused = None;
        loop {
            let header = self.token.header(self.target, refused.as_ref()).await.map_err(unavailable)?;
            request.headers_mut().extend(header.clone().map(|header| (AUTHORIZATION, header)));
            let response = self.send(&request).await?;
            if response.status != StatusCode::UNAUTHORIZED || header.is_none() || refused.is_some() {
                return Ok(response);
            }
            refused = header;
        }
    }

    /// InfluxDB's and ClickHouse's complaints about a URL have the same status as those about a row.
    fn url_problem(&self, excerpt: &str) -> Option<Failure> {
        let path = self.address.path.split('?').next().unwrap_or_default();
        let lacks = |name: &str| self.address.parameter(name).is_none_or(str::is_empty);
        let is_v2 = path.ends_with("/api/v2/write");
        // Only some servers require an organization. The text after a colon can quote a point.
        let asks_for_org = || {
            let body: serde_json::Value = serde_json::from_str(excerpt).unwrap_or_default();
            let message = body["message"].as_str().unwrap_or_default();
            message.split([':', '\'', '"']).next().is_some_and(|start| start.contains("org"))
        };
        let problem = match self.target.connector.keys.format {
            Format::Influx if path.ends_with("/api/v3/write_lp") && lacks("db") => {
                "the URL needs the parameter db"
            }
            Format::Influx if is_v2 && lacks("bucket") && lacks("bucketID") => {
                "the URL needs the parameter bucket"
            }
            Format::Influx if is_v2 && lacks("org") && lacks("orgID") && asks_for_org() => {
                "the URL needs the parameter org"
            }
            Format::Influx if excerpt.starts_with(r#"{"error":"database is required""#) => {
                "the URL needs the parameter db"
            }
            Format::JsonEachRow if excerpt.starts_with("Code: 62.") => {
                "the query in the URL has a syntax error"
            }
            _ => return None,
        };
        Some(Failure::new(format!("HTTP status 400: {problem}")))
    }

    fn log_reason(&self, excerpt: &str) {
        let connector = &self.target.connector;
        let is_database = matches!(connector.keys.format, Format::Influx | Format::JsonEachRow);
        let logged_at = &mut self.account.status().lock().logged_at;
        if is_database && logged_at.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
            *logged_at = Some(tokio::time::Instant::now());
            let excerpt = mast_base::masking::mask_text(excerpt);
            mast_base::warn!(tenant = self.account.tenant(), connector = connector.name, response = ?excerpt, "a connector's database refused a request");
        }
    }

    async fn post(&mut self, records: &[&Record]) -> Reply {
        let Ok(request) = self.build(records) else {
            return Reply::Unsendable("its properties do not fit into HTTP headers".into());
        };
        let Response { status, headers, body } = match self.send_authorized(request).await {
            Ok(response) => response,
            Err(reply) => return reply,
        };
        let excerpt = String::from_utf8_lossy(&body[..body.len().min(EXCERPT_BYTES)]);
        if !status.is_success() {
            self.log_reason(&excerpt);
        }
        if status == StatusCode::BAD_REQUEST
            && let Some(problem) = self.url_problem(&excerpt)
        {
            return unavailable(problem);
        }
        let reason = || format!("HTTP status {status}");
        match (status.as_u16(), retry_after(&headers)) {
            (200..300, _) => Reply::Accepted,
            (400 | 413 | 415 | 422 | 431, _) => match partial_write::rejected_records(&body, records) {
                Some(rejected) => Reply::Partial { rejected, reason: reason() },
                None => Reply::Rejected(reason()),
            },
            (429 | 503, pause) | (_, pause @ Some(_)) => {
                Reply::Busy { reason: reason(), retry_after_ms: pause.unwrap_or_default().as_millis() as u64 }
            }
            (_, None) => Reply::Failed(reason()),
        }
    }
}

/// Servers that pass headers as variables, as CGI does, read other punctuation in a name like a hyphen.
fn is_tenant_header(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.len() == TENANT_HEADER.len()
        && name.replace(|c: char| !c.is_ascii_alphanumeric(), "-").eq_ignore_ascii_case(TENANT_HEADER)
}

/// The reply if the target has not seen the request.
fn unavailable(failure: Failure) -> Reply {
    Reply::Busy { reason: failure.message, retry_after_ms: 0 }
}

fn describe(error: hyper::Error) -> Failure {
    if error.is_parse_too_large() { Failure::new(HEAD_TOO_LARGE) } else { Failure::new(error) }
}

fn signature(secret: &str, seconds: u64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    context.update(format!("{seconds}.").as_bytes());
    context.update(body);
    let digits: String = context.sign().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("t={seconds},v1={digits}")
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until = || {
        httpdate::parse_http_date(text)
            .ok()?
            .duration_since(UNIX_EPOCH + Duration::from_millis(Clock::wall().0))
            .ok()
    };
    text.parse().ok().map(Duration::from_secs).or_else(until).map(|pause| pause.min(MAX_RETRY_AFTER))
}
