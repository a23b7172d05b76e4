//! JetStream's API as far as the store uses it: requests to the stream's leader, and direct gets from any replica.

use super::connection::{Connection, Transport};
use super::patience::Patience;
use super::wire::{HEAD, OFFSET, Stored};
use async_nats::{Client, HeaderMap, Message, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::time::Instant;

/// Why a request has no answer that can be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// None came: the request may have been carried out.
    #[error("no response")]
    Silence,
    /// There is nobody to answer, because the stream has no leader at present: nothing was carried out.
    #[error("no leader at present")]
    Nobody,
    /// The server has too much to do: nothing was carried out.
    #[error("the server is busy: {0}")]
    Busy(String),
    /// More subjects match than one direct get may return.
    #[error("too many subjects")]
    TooMany,
    /// JetStream refused.
    #[error("{text}{}", if *code == 0 { String::new() } else { format!(" ({code})") })]
    Refused {
        /// Its error code; 0 if mast itself found the fault.
        code: u64,
        /// Its words.
        text: String,
    },
}

impl ApiError {
    /// A fault that mast itself has found, and that a retry will not fix.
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

/// The answer to a direct get of several messages.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// In ascending order.
    pub messages: Vec<Stored>,
    /// How many more match, as far as the replica that answered knows.
    pub pending: u64,
    /// The replica that answered stood here; 0 = it did not say.
    pub upto: u64,
}

/// Requests about one stream.
#[derive(Clone, Debug)]
pub struct Api {
    /// The connection.
    pub client: Client,
    /// Messages that the connection dropped because they were not taken from it as fast as they came, at least.
    pub missed: Arc<AtomicU64>,
    /// Replaces `client` in the simulator.
    transport: Option<Arc<dyn Transport>>,
    prefix: String,
    stream: String,
    patience: Patience,
}

/// Text of a header.
#[must_use]
pub fn header<'a>(headers: Option<&'a HeaderMap>, name: &str) -> Option<&'a str> {
    headers?.get(name).map(|value| value.as_str())
}

/// Number in a header, 0 if there is none.
#[must_use]
pub fn number(headers: Option<&HeaderMap>, name: &str) -> u64 {
    header(headers, name).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The error in an answer, if it is one.
///
/// # Errors
/// The error.
pub fn judge(answer: &Value) -> Result<(), ApiError> {
    let Some(error) = answer.get("error") else { return Ok(()) };
    let text = error["description"].as_str().unwrap_or("refused").to_owned();
    if error["code"] == 429 {
        return Err(ApiError::Busy(text));
    }
    let code = error["err_code"].as_u64().or_else(|| error["code"].as_u64()).unwrap_or(0);
    Err(ApiError::Refused { code, text })
}

/// Reads the answer to a publish or an API request.
///
/// # Errors
/// It is an error, or nobody was there to answer.
pub fn answer_of(message: &Message) -> Result<Value, ApiError> {
    if message.status == Some(StatusCode::NO_RESPONDERS) {
        return Err(ApiError::Nobody);
    }
    let answer = serde_json::from_slice::<Value>(&message.payload);
    let answer = answer.map_err(|e| ApiError::Refused { code: 0, text: format!("invalid response: {e}") })?;
    judge(&answer).map(|()| answer)
}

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

/// The message in a leader's answer.
fn told(message: &Value) -> Option<Stored> {
    let decoded = |name: &str| STANDARD.decode(message[name].as_str().unwrap_or_default()).ok();
    let headers = decoded("hdrs")?;
    let headers = String::from_utf8(headers).ok()?;
    let find = |name: &str| {
        let mut lines = headers.lines().filter_map(|line| line.split_once(':'));
        lines.find(|(n, _)| *n == name).map(|(_, value)| value.trim().to_owned())
    };
    Some(Stored {
        seq: message["seq"].as_u64()?,
        subject: message["subject"].as_str()?.to_owned(),
        head: find(HEAD),
        offset: find(OFFSET).and_then(|n| n.parse().ok()).unwrap_or(0),
        body: Bytes::from(decoded("data")?),
    })
}

impl Api {
    /// For `stream`, in the JetStream domain `domain`, over `client`.
    #[must_use]
    pub fn new(client: Client, domain: Option<&str>, stream: &str, patience: Patience) -> Api {
        let prefix = domain.map_or_else(|| "$JS.API".to_owned(), |domain| format!("$JS.{domain}.API"));
        Api { client, missed: Arc::default(), transport: None, prefix, stream: stream.to_owned(), patience }
    }

    pub(super) fn in_memory(transport: Arc<dyn Transport>, stream: &str, patience: Patience) -> Api {
        let api = Api::new(transport.closed_client(), None, stream, patience);
        Api { transport: Some(transport), ..api }
    }

    pub(super) fn connection(&self) -> Connection<'_> {
        self.transport.as_deref().map_or(Connection::Network(&self.client), Connection::InMemory)
    }

    /// The same connection, for another stream.
    pub(crate) fn for_stream(&self, stream: String) -> Api {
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

    /// How long an answer is waited for.
    #[must_use]
    pub fn patience(&self) -> &Patience {
        &self.patience
    }

    /// Asks with headers, once.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn publish(&self, subject: String, headers: HeaderMap, body: Bytes) -> Result<Value, ApiError> {
        let (timeout, sent) = (self.patience.now(), Instant::now());
        let response = self.connection().request(self.address(subject), headers, body, timeout).await?;
        self.patience.answered(sent.elapsed());
        answer_of(&response)
    }

    /// Whether a server that has the stream answers.
    pub async fn is_there(&self) -> bool {
        let request = Bytes::from_static(br#"{"seq":1}"#);
        let subject = format!("{}.DIRECT.GET.{}", self.prefix, self.stream);
        self.connection().request(subject, HeaderMap::new(), request, self.patience.now()).await.is_ok()
    }

    /// Asks `$JS.API.<verb>`, once.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn ask(&self, verb: &str, body: &Value) -> Result<Value, ApiError> {
        let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        self.publish(format!("{}.{verb}", self.prefix), HeaderMap::new(), body).await
    }

    /// Asks `$JS.API.<verb>.<stream>`, once.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn ask_stream(&self, verb: &str, body: &Value) -> Result<Value, ApiError> {
        self.ask(&format!("{verb}.{}", self.stream), body).await
    }

    /// The first message at or above `seq` that matches `filter`, from the stream's leader.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn next_of_leader(&self, seq: u64, filter: &str) -> Result<Option<Stored>, ApiError> {
        self.one_of_leader(&json!({ "seq": seq, "next_by_subj": filter })).await
    }

    /// One message, from the stream's leader.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn one_of_leader(&self, which: &Value) -> Result<Option<Stored>, ApiError> {
        const NO_MESSAGE: u64 = 10037;
        match self.ask_stream("STREAM.MSG.GET", which).await {
            Ok(answer) => told(&answer["message"])
                .map(Some)
                .ok_or_else(|| ApiError::Refused { code: 0, text: "unreadable message".to_owned() }),
            Err(ApiError::Refused { code: NO_MESSAGE, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A direct get of several messages. Any replica answers, from what it has applied.
    ///
    /// # Errors
    /// See [`ApiError`]. A page of which something was lost on the way counts as silence.
    pub async fn direct(&self, which: &Value) -> Result<Batch, ApiError> {
        let inbox = self.connection().new_inbox();
        let mut answers = self.connection().subscribe(inbox.clone()).await.map_err(|_| ApiError::Silence)?;
        let subject = format!("{}.DIRECT.GET.{}", self.prefix, self.stream);
        let asked =
            self.connection().send(subject, Some(inbox), HeaderMap::new(), which.to_string().into()).await;
        asked.map_err(|_| ApiError::Silence)?;
        let mut batch = Batch::default();
        let mut last = 0;
        let asked = Instant::now();
        loop {
            let next = tokio::time::timeout(self.patience.now(), answers.next()).await;
            let message = next.ok().flatten().ok_or(ApiError::Silence)?;
            if batch.messages.is_empty() {
                // The others of a page follow at once, and say nothing of how busy the server is.
                self.patience.answered(asked.elapsed());
            }
            let headers = message.headers.as_ref();
            let before = number(headers, "Nats-Last-Sequence");
            match message.status.map(|status| status.as_u16()) {
                None | Some(200) => {
                    if before != last {
                        return Err(ApiError::Silence);
                    }
                    let message = stored(message);
                    last = message.seq;
                    batch.messages.push(message);
                }
                Some(204) => {
                    if before != last {
                        return Err(ApiError::Silence);
                    }
                    batch.pending = number(headers, "Nats-Num-Pending");
                    batch.upto = number(headers, "Nats-UpTo-Sequence");
                    return Ok(batch);
                }
                // In the middle of a page it means that a message went while it was being read.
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

/// Grows from one try to the next, up to half a second.
#[derive(Debug)]
pub struct Pause(u64);

impl Default for Pause {
    fn default() -> Pause {
        Pause(2)
    }
}

impl Pause {
    /// Waits, longer each time.
    pub async fn wait(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.0)).await;
        self.0 = (self.0 * 2).min(500);
    }
}
