//! The part of the JetStream API that the store uses: requests to a stream's leader, and direct gets from any replica.

use super::connection::{Connection, Transport};
use super::link::Link;
use super::link::operation::Source;
use super::replies::{Inboxes, Responses};
use super::wire::{HEAD, OFFSET, Stored};
use crate::timeout::AdaptiveTimeout;
use async_nats::{HeaderMap, Message, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// The longest time for which the client library waits for a response. [`Api::within`] gives up earlier.
const MAX_REQUEST_TIME: Duration = Duration::from_secs(240);

/// JetStream error: no message matches.
const NO_MESSAGE: u64 = 10037;

/// A direct get of a subject that does not exist, so its response is small.
pub(super) const EMPTY_READ: &[u8] = br#"{"last_by_subj":"none"}"#;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// No usable response arrived: the request timed out, the connection failed, or the response had a gap or came from
    /// a replica that lags too far. The request may have been executed. Reads can simply be repeated.
    #[error("no response")]
    Silence,
    /// NATS reported "no responders", because the stream has no leader at present. The request was not executed.
    #[error("no leader at present")]
    Nobody,
    /// The server is overloaded. The request was not executed.
    #[error("the server is busy: {0}")]
    Busy(String),
    /// More subjects match than one direct get may return.
    #[error("too many subjects")]
    TooMany,
    /// JetStream rejected the request.
    #[error("{text}{}", if *code == 0 { String::new() } else { format!(" ({code})") })]
    Refused {
        /// The JetStream error code; 0 if mast itself detected the error.
        code: u64,
        /// The error description.
        text: String,
    },
}

impl ApiError {
    /// An error that mast itself detected, and that a retry will not fix.
    pub(crate) fn local(text: impl ToString) -> ApiError {
        ApiError::Refused { code: 0, text: text.to_string() }
    }

    /// A state that another edge is about to change, so the request should be repeated.
    pub(super) fn retry(text: &str) -> ApiError {
        ApiError::Busy(text.to_owned())
    }

    pub(super) fn unknown_tenant() -> ApiError {
        ApiError::local("the tenant has been deleted")
    }

    pub(super) fn subject_too_long() -> ApiError {
        ApiError::local("the subject exceeds the servers' max_control_line")
    }

    pub(super) fn closed() -> ApiError {
        ApiError::local("the store is closed")
    }
}

/// The response to a direct get of several messages.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The messages, in ascending sequence order.
    pub messages: Vec<Stored>,
    /// The number of further matching messages, according to the responding replica.
    pub pending: u64,
    /// The last sequence that the responding replica has applied; 0 if it did not report one.
    pub upto: u64,
}

/// A JetStream API client for one stream.
#[derive(Clone, Debug)]
pub struct Api {
    /// The NATS connection.
    pub client: Connection,
    /// A lower bound on the messages that the connection dropped because a subscriber was too slow.
    pub missed: Arc<AtomicU64>,
    prefix: String,
    stream: String,
    timeout: AdaptiveTimeout,
    inboxes: Arc<Inboxes>,
    /// Set for an edge's store, whose traffic is paced if its link is slow.
    link: Option<Arc<Link>>,
}

/// The value of a header.
#[must_use]
pub fn header<'a>(headers: Option<&'a HeaderMap>, name: &str) -> Option<&'a str> {
    // `HeaderMap::get` would validate, copy and hash the name, which costs more than comparing a message's few headers.
    let (_, values) = headers?.iter().find(|&(found, _)| AsRef::<str>::as_ref(found) == name)?;
    values.first().map(|value| value.as_str())
}

/// The numeric value of a header; 0 if it is missing or not a number.
#[must_use]
pub fn number(headers: Option<&HeaderMap>, name: &str) -> u64 {
    header(headers, name).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Checks a JetStream response for an error.
///
/// # Errors
/// The response contains an `error` object.
pub fn check_response(response: &Value) -> Result<(), ApiError> {
    let Some(error) = response.get("error") else { return Ok(()) };
    let text = error["description"].as_str().unwrap_or("refused").to_owned();
    if error["code"] == 429 {
        return Err(ApiError::Busy(text));
    }
    let code = error["err_code"].as_u64().or_else(|| error["code"].as_u64()).unwrap_or(0);
    Err(ApiError::Refused { code, text })
}

/// Parses the response to a publish or an API request.
///
/// # Errors
/// The response is an error or malformed, or there were no responders.
pub fn parse_response(message: &Message) -> Result<Value, ApiError> {
    if message.status == Some(StatusCode::NO_RESPONDERS) {
        return Err(ApiError::Nobody);
    }
    let response = serde_json::from_slice::<Value>(&message.payload);
    let response =
        response.map_err(|e| ApiError::Refused { code: 0, text: format!("invalid response: {e}") })?;
    check_response(&response).map(|()| response)
}

/// Converts one message of a direct get, whose original sequence and subject are in headers.
fn stored(message: Message) -> Stored {
    let headers = message.headers.as_ref();
    Stored {
        seq: number(headers, "Nats-Sequence"),
        subject: header(headers, "Nats-Subject").unwrap_or_default().to_owned(),
        head: header(headers, HEAD).map(str::to_owned),
        offset: number(headers, OFFSET),
        body: message.payload,
    }
}

fn find_header<'a>(headers: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = headers.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(n, _)| *n == name).map(|(_, value)| value.trim())
}

/// When the message in a `STREAM.MSG.GET` response expires, as the time since 1970.
fn parse_expiry(message: &Value) -> Option<Duration> {
    let headers = String::from_utf8(STANDARD.decode(message["hdrs"].as_str()?).ok()?).ok()?;
    let lifetime = Duration::from_secs(find_header(&headers, "Nats-TTL")?.parse().ok()?);
    parse_time(&message["time"])?.checked_add(lifetime)
}

/// A server's timestamp, as the time since 1970.
fn parse_time(timestamp: &Value) -> Option<Duration> {
    let time = async_nats::datetime::parse_rfc3339(timestamp.as_str()?).ok()?;
    SystemTime::from(time).duration_since(SystemTime::UNIX_EPOCH).ok()
}

/// Parses the message in a `STREAM.MSG.GET` response.
fn parse_leader_message(message: &Value) -> Option<Stored> {
    let decoded = |name: &str| STANDARD.decode(message[name].as_str().unwrap_or_default()).ok();
    let headers = decoded("hdrs")?;
    let headers = String::from_utf8(headers).ok()?;
    let find = |name: &str| find_header(&headers, name).map(str::to_owned);
    Some(Stored {
        seq: message["seq"].as_u64()?,
        subject: message["subject"].as_str()?.to_owned(),
        head: find(HEAD),
        offset: find(OFFSET).and_then(|n| n.parse().ok()).unwrap_or(0),
        body: Bytes::from(decoded("data")?),
    })
}

impl Api {
    /// Creates a client for `stream` in the JetStream domain `domain`.
    #[must_use]
    pub fn new(
        client: impl Into<Connection>,
        domain: Option<&str>,
        stream: &str,
        timeout: AdaptiveTimeout,
    ) -> Api {
        let prefix = domain.map_or_else(|| "$JS.API".to_owned(), |domain| format!("$JS.{domain}.API"));
        let (missed, inboxes, link) = Default::default();
        Api { client: client.into(), missed, prefix, stream: stream.to_owned(), timeout, inboxes, link }
    }

    pub(super) fn in_memory(transport: Arc<dyn Transport>, stream: &str, timeout: AdaptiveTimeout) -> Api {
        Api::new(Connection::Transport(transport), None, stream, timeout)
    }

    pub(super) const fn connection(&self) -> &Connection {
        &self.client
    }

    pub(super) fn over(self, link: Arc<Link>) -> Api {
        Api { link: Some(link), ..self }
    }

    pub(super) const fn link(&self) -> Option<&Arc<Link>> {
        self.link.as_ref()
    }

    /// Whether a follower may respond to a read although it has lost messages.
    pub(super) fn has_unverified_replicas(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.has_unverified_replicas())
    }

    /// An inbox for the responses to one request.
    pub(super) async fn responses(&self) -> Result<Responses, ApiError> {
        self.inboxes.take(self.connection()).await.map_err(|_| ApiError::Silence)
    }

    pub(super) fn direct_subject(&self) -> String {
        format!("{}.DIRECT.GET.{}", self.prefix, self.stream)
    }

    /// The same connection, for another stream.
    pub fn for_stream(&self, stream: String) -> Api {
        Api { stream, ..self.clone() }
    }

    /// Where a message for `subject` is published. KV subjects cross a leaf node only with their domain's prefix.
    pub(crate) fn address(&self, subject: String) -> String {
        if subject.starts_with("$KV.") && self.prefix != "$JS.API" {
            format!("{}.{subject}", self.prefix)
        } else {
            subject
        }
    }

    /// Name of the stream.
    #[must_use]
    pub fn stream(&self) -> &str {
        &self.stream
    }

    /// The request timeout.
    #[must_use]
    pub fn timeout(&self) -> &AdaptiveTimeout {
        &self.timeout
    }

    /// Publishes a message once and waits for JetStream's response.
    ///
    /// # Errors
    /// The request times out, the stream has no leader, or the server is busy or rejects the request.
    pub async fn publish(&self, subject: String, headers: HeaderMap, body: Bytes) -> Result<Value, ApiError> {
        let sent = Instant::now();
        let request = self.connection().request(self.address(subject), headers, body, MAX_REQUEST_TIME);
        let response = self.within(Duration::ZERO, request).await.ok_or(ApiError::Silence)??;
        self.timeout.record_response(sent.elapsed());
        parse_response(&response)
    }

    /// Whether a server that hosts the stream responds.
    pub async fn is_reachable(&self) -> bool {
        let subject = self.direct_subject();
        let request = Bytes::from_static(EMPTY_READ);
        self.connection().request(subject, HeaderMap::new(), request, self.timeout.current()).await.is_ok()
    }

    /// Sends one request to `$JS.API.<verb>`.
    ///
    /// # Errors
    /// The request times out, the stream has no leader, or the server is busy or rejects the request.
    pub async fn request(&self, verb: &str, body: &Value) -> Result<Value, ApiError> {
        let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        self.publish(format!("{}.{verb}", self.prefix), HeaderMap::new(), body).await
    }

    /// Sends one request to `$JS.API.<verb>.<stream>`.
    ///
    /// # Errors
    /// The request times out, the stream has no leader, or the server is busy or rejects the request.
    pub async fn stream_request(&self, verb: &str, body: &Value) -> Result<Value, ApiError> {
        self.request(&format!("{verb}.{}", self.stream), body).await
    }

    /// The first message at or above `seq` that matches `filter`, from the stream's leader.
    ///
    /// # Errors
    /// The request times out, the stream has no leader, or the server is busy or rejects the request.
    pub async fn next_from_leader(&self, seq: u64, filter: &str) -> Result<Option<Stored>, ApiError> {
        self.get_from_leader(&json!({ "seq": seq, "next_by_subj": filter })).await
    }

    /// Gets the message that `selector` describes from the stream's leader.
    ///
    /// # Errors
    /// The request times out, the stream has no leader, or the server is busy or rejects the request.
    pub async fn get_from_leader(&self, selector: &Value) -> Result<Option<Stored>, ApiError> {
        let response = if self.relays_reads() {
            let subject = format!("{}.STREAM.MSG.GET.{}", self.prefix, self.stream);
            let mut responses = self.read(subject, selector.to_string().into()).await?;
            parse_response(&responses.next_in_time(self).await.ok_or(ApiError::Silence)?)
        } else {
            self.stream_request("STREAM.MSG.GET", selector).await
        };
        match response {
            Ok(response) => parse_leader_message(&response["message"])
                .map(Some)
                .ok_or_else(|| ApiError::Refused { code: 0, text: "unreadable message".to_owned() }),
            Err(ApiError::Refused { code: NO_MESSAGE, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The clock of the stream's leader, as the time since 1970.
    pub(super) async fn server_time(&self) -> Result<Duration, ApiError> {
        let info = self.stream_request("STREAM.INFO", &Value::Null).await?;
        parse_time(&info["ts"]).ok_or_else(|| ApiError::local("the stream's info has no readable timestamp"))
    }

    /// When a small message expires, as the time since 1970. `None` if it never does, or no longer exists.
    pub(super) async fn expiry_of(&self, seq: u64) -> Result<Option<Duration>, ApiError> {
        let request = json!({ "seq": seq });
        match self.stream_request("STREAM.MSG.GET", &request).await {
            Err(ApiError::Refused { code: NO_MESSAGE, .. }) => Ok(None),
            response => Ok(parse_expiry(&response?["message"])),
        }
    }

    /// The sequence of the last message that matches `filter`, or 0, from the stream's leader. The message itself does not
    /// cross this edge's link.
    pub(super) async fn last_sequence_by_relay(&self, filter: &str) -> Result<u64, ApiError> {
        let subject = format!("{}.STREAM.MSG.GET.{}", self.prefix, self.stream);
        let lookup = Source::Lookup(json!({ "last_by_subj": filter }).to_string().into());
        let mut responses = self.tap(subject, lookup, self.timeout.current()).await?;
        match parse_response(&responses.next_in_time(self).await.ok_or(ApiError::Silence)?) {
            Err(ApiError::Refused { code: NO_MESSAGE, .. }) => Ok(0),
            response => {
                response?["message"]["seq"].as_u64().ok_or_else(|| ApiError::local("unreadable message"))
            }
        }
    }

    /// Gets several messages with a direct get. Any replica may respond, so the result may lag behind the leader.
    ///
    /// # Errors
    /// No server responds in time, too many subjects match, or the server rejects the request. A page with a missing
    /// message is reported like a timeout, as [`ApiError::Silence`].
    pub async fn direct(&self, selector: &Value) -> Result<Batch, ApiError> {
        let page = self.direct_unchecked(selector).await?;
        if !self.has_unverified_replicas() {
            return Ok(page);
        }
        let verified: futures_util::future::BoxFuture<'_, _> =
            Box::pin(crate::log::streams::gaps::verify(self, selector, page));
        verified.await
    }

    async fn direct_unchecked(&self, selector: &Value) -> Result<Batch, ApiError> {
        let mut responses = self.read(self.direct_subject(), selector.to_string().into()).await?;
        let mut batch = Batch::default();
        let mut last_seq = 0;
        let started = Instant::now();
        loop {
            let message = responses.next_in_time(self).await.ok_or(ApiError::Silence)?;
            if batch.messages.is_empty() && !responses.is_relayed() {
                // Only the first message measures the server's response time; the rest follow immediately.
                self.timeout.record_response(started.elapsed());
            }
            let headers = message.headers.as_ref();
            // Each message names the sequence of the previous one, which reveals a gap.
            let previous_seq = number(headers, "Nats-Last-Sequence");
            match message.status.map(|status| status.as_u16()) {
                None | Some(200) => {
                    if previous_seq != last_seq {
                        return Err(ApiError::Silence);
                    }
                    let message = stored(message);
                    last_seq = message.seq;
                    batch.messages.push(message);
                }
                // Status 204 marks the end of the page.
                Some(204) => {
                    if previous_seq != last_seq {
                        return Err(ApiError::Silence);
                    }
                    batch.pending = number(headers, "Nats-Num-Pending");
                    batch.upto = number(headers, "Nats-UpTo-Sequence");
                    return Ok(batch);
                }
                // In the middle of a page, 404 means that a message was deleted during the read.
                Some(404) if batch.messages.is_empty() => return Ok(batch),
                Some(404) => return Err(ApiError::Silence),
                Some(413) => return Err(ApiError::TooMany),
                Some(503) => return Err(ApiError::Nobody),
                Some(code) => {
                    let text = message.description.unwrap_or_default();
                    return Err(ApiError::Refused { code: u64::from(code), text });
                }
            }
        }
    }
}

/// Exponential backoff between attempts, from 2 ms to 500 ms. The field is the next delay in milliseconds.
#[derive(Debug)]
pub struct Backoff(u64);

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff(2)
    }
}

impl Backoff {
    /// Sleeps for the current delay, then doubles it.
    pub async fn wait(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.0)).await;
        self.0 = (self.0 * 2).min(500);
    }
}
