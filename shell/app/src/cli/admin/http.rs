//! A small HTTP client for the admin API. It opens one connection per request.

use super::consequences;
use super::progress::while_waiting;
use crate::cli::Failure;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, IF_MATCH};
use mast_admin::objects::alarms::Alarm;
use mast_api::tokens::Scope;
pub use mast_api::wire::escape;
use mast_base::model::consequences::{CONFIRM_HEADER, Consequences, NEEDS_CONFIRMATION};
use mast_net::auth::http::client::{HttpClient, HttpError};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::io;
use std::time::Duration;
use tokio::runtime::Runtime;

/// How long to wait for a response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest pause within a download.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// A request body below this size fits into the socket buffers.
const LARGE_BODY_BYTES: usize = 64 << 10;

/// The pauses before each retry of a change that failed with a write conflict.
const CONFLICT_PAUSES_MS: [u64; 4] = [20, 50, 100, 200];

/// How often one request is confirmed. Its consequences can change while the user reads them.
const MAX_CONFIRMATIONS: usize = 3;

/// A client for one admin API address and token.
#[derive(Clone)]
pub struct Client {
    pub address: String,
    pub token: String,
    /// Sent as `If-Match`.
    pub revision: Option<u64>,
    /// The user has accepted all consequences in advance.
    pub yes: bool,
    /// Sent as `Mast-Confirm`.
    pub confirmation: Option<String>,
}

/// Reads a response into its type. `--json` prints the original, whose fields depend on the broker's version.
pub fn parse<T: DeserializeOwned>(response: &Value) -> Result<T, Failure> {
    T::deserialize(response)
        .map_err(|error| Failure::new(format!("unexpected response from the broker: {error}")))
}

impl Client {
    /// The token's tenant and role. Brokers that cannot report them give `None`.
    pub(super) fn scope(&self) -> Result<Option<Scope>, Failure> {
        Ok(parse(&self.send_once("GET", "/api/v1/scope", None)?.1).ok())
    }

    pub fn get(&self, path: &str) -> Result<Value, Failure> {
        self.send("GET", path, &())
    }

    pub fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        parse(&self.get(path)?)
    }

    /// The same client, whose requests accept these consequences.
    pub(super) fn confirming<'a>(&self, accepted: impl IntoIterator<Item = &'a Consequences>) -> Client {
        let confirmations = Vec::from_iter(accepted.into_iter().map(|one| one.confirmation.as_str()));
        Client { confirmation: (!confirmations.is_empty()).then(|| confirmations.join(",")), ..self.clone() }
    }

    /// Sends a request, and returns the body of a successful response. A write conflict with another edge changes
    /// nothing, so the request is then retried. So it is if it has consequences that the user accepts. `&()` sends no body.
    pub fn send(&self, method: &str, path: &str, body: &impl Serialize) -> Result<Value, Failure> {
        let body = Some(json!(body)).filter(|body| !body.is_null());
        let mut pauses = CONFLICT_PAUSES_MS.into_iter();
        let mut client = self.clone();
        let mut confirmations = 0;
        loop {
            let (status, value) = client.send_once(method, path, body.as_ref())?;
            if value["code"] == NEEDS_CONFIRMATION && confirmations < MAX_CONFIRMATIONS {
                let shown: Consequences = parse(&value["consequences"])?;
                eprint!("{}", consequences::text([&shown]));
                consequences::get_consent(self.yes)?;
                client = self.confirming([&shown]);
                confirmations += 1;
                continue;
            }
            if (200..300).contains(&status) {
                return Ok(value);
            }
            if value["code"] == "overtaken"
                && let Some(pause) = pauses.next()
            {
                std::thread::sleep(Duration::from_millis(pause));
                continue;
            }
            return Err(self.explained_refusal(status, &value));
        }
    }

    /// Sends a request once. A refusal with one of `codes` is the inner error, so that the caller can try again.
    pub(super) fn attempt(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
        codes: &[&str],
    ) -> Result<Result<Value, Failure>, Failure> {
        let body = Some(json!(body)).filter(|body| !body.is_null());
        match self.send_once(method, path, body.as_ref())? {
            (200..300, value) => Ok(Ok(value)),
            (status, problem) if codes.iter().any(|code| problem["code"] == *code) => {
                Ok(Err(self.refusal(status, &problem)))
            }
            (status, problem) => Err(self.explained_refusal(status, &problem)),
        }
    }

    fn refusal(&self, status: u16, problem: &Value) -> Failure {
        let text = |key: &str| problem[key].as_str().unwrap_or_default().to_owned();
        if problem["code"].is_null() {
            return Failure::new(format!("{} returned status {status}", self.address));
        }
        Failure::new(format!("{}; {} ({})", text("message"), text("hint"), text("code")))
    }

    /// A request that the cluster did not serve cannot tell why, but the alarms can.
    fn explained_refusal(&self, status: u16, problem: &Value) -> Failure {
        let mut failure = self.refusal(status, problem);
        if matches!(problem["code"].as_str(), Some("slow" | "store_unavailable")) {
            for alarm in self.cluster_alarms() {
                failure.message += &format!("\nthe cluster reports: {}", alarm.message);
            }
        }
        failure
    }

    /// The cluster's alarms at this moment. There are none for a tenant's token, or if the request fails.
    pub(super) fn cluster_alarms(&self) -> Vec<Alarm> {
        let page = self.send_once("GET", "/api/v1/alarms", None).and_then(|(_, page)| parse(&page["items"]));
        let mut alarms: Vec<Alarm> = page.unwrap_or_default();
        alarms.retain(Alarm::is_of_cluster);
        alarms
    }

    fn unreachable(&self, error: &dyn std::fmt::Display) -> Failure {
        Failure::new(format!(
            "{}: {error}; is the broker running there? Set the address with --address, MAST_ADMIN or admin.bind",
            self.address
        ))
    }

    /// Explains a failed request. A broker that rejects a large request before its body has arrived resets the
    /// connection and its response is lost, so a second request looks for the cause.
    fn failure(&self, error: &(dyn std::error::Error + 'static), body_size: usize) -> Failure {
        if body_size < LARGE_BODY_BYTES || !matches!(error.downcast_ref(), Some(HttpError::Failed(_))) {
            return self.unreachable(&error);
        }
        match self.send_once("GET", "/api/v1/scope", None) {
            Err(failure) => failure,
            Ok((401, problem)) => self.refusal(401, &problem),
            Ok(_) => Failure::new(format!(
                "{} closed the connection during a request of {body_size} bytes; check that it fits \
                 limits.max_admin_body (1 MiB by default) and that the token may make this change",
                self.address
            )),
        }
    }

    /// Sends a request whose response may be larger than memory.
    pub(super) fn stream(&self, method: &str, path: &str, body: String) -> Result<Download, Failure> {
        let start = || -> Result<_, Box<dyn std::error::Error>> {
            let (runtime, client, request) = self.prepare(method, path, body)?;
            let response = runtime
                .block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, client.request(request)).await })??;
            Ok((
                response.status().as_u16(),
                Download { runtime, body: response.into_body(), chunk: Bytes::new() },
            ))
        };
        match start().map_err(|error| self.unreachable(&error))? {
            (200, download) => Ok(download),
            (status, problem) => {
                Err(self.explained_refusal(status, &serde_json::from_reader(problem).unwrap_or_default()))
            }
        }
    }

    /// The text of `/readyz`, which is an error unless the broker is ready.
    pub(super) fn readiness(&self) -> Result<Bytes, Failure> {
        match self.exchange("GET", "/readyz", String::new()) {
            Ok((200, text)) => Ok(text),
            Ok((_, text)) => Err(Failure::new(String::from_utf8_lossy(&text).trim().to_owned())),
            Err(error) => Err(Failure::new(format!("{}: {error}", self.address))),
        }
    }

    /// Whether an object exists at `path`.
    pub fn exists(&self, path: &str) -> Result<bool, Failure> {
        match self.send_once("GET", path, None)? {
            (404, _) => Ok(false),
            (200..300, _) => Ok(true),
            _ => self.get(path).map(|_| true),
        }
    }

    /// Sends a request once, and returns the response's status and body.
    fn send_once(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, Value), Failure> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let size = body.len();
        let (status, body) =
            self.exchange(method, path, body).map_err(|error| self.failure(&*error, size))?;
        let value = if body.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&body) };
        // An error response may come from a proxy and not be JSON. It is then reported by its status.
        value.map(|value| (status, value)).or_else(|_| {
            let success = (200..300).contains(&status);
            if success {
                Err(Failure::new(format!("{} did not return a mast API response", self.address)))
            } else {
                Ok((status, Value::Null))
            }
        })
    }

    fn exchange(
        &self,
        method: &str,
        path: &str,
        body: String,
    ) -> Result<(u16, Bytes), Box<dyn std::error::Error>> {
        let (runtime, client, request) = self.prepare(method, path, body)?;
        let text = format!("waiting for {}", self.address);
        let (status, body) = while_waiting(&text, || runtime.block_on(client.send(request)))?;
        Ok((status.as_u16(), body))
    }

    fn prepare(
        &self,
        method: &str,
        path: &str,
        body: String,
    ) -> Result<Prepared, Box<dyn std::error::Error>> {
        let scheme = if self.address.contains("://") { "" } else { "http://" };
        let url = format!("{scheme}{}{path}", self.address.trim_end_matches('/').trim_end_matches("/api/v1"));
        let ca_file = std::env::var_os("MAST_ADMIN_CA").map(std::path::PathBuf::from);
        let ca_file = super::contexts::active().and_then(|context| context.ca.clone()).or(ca_file);
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(&url)
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, "application/json")
            .body(Full::from(body))?;
        request.headers_mut().extend(self.revision.map(|revision| (IF_MATCH, HeaderValue::from(revision))));
        if let Some(confirmation) = &self.confirmation {
            request.headers_mut().insert(CONFIRM_HEADER, HeaderValue::from_str(confirmation)?);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok((
            runtime,
            HttpClient::new(&url, ca_file.as_deref(), REQUEST_TIMEOUT, MAX_RESPONSE_BYTES)?.for_changes(),
            request,
        ))
    }
}

type Prepared = (Runtime, HttpClient, hyper::Request<Full<Bytes>>);

/// The body of a response.
pub(super) struct Download {
    runtime: Runtime,
    body: hyper::body::Incoming,
    chunk: Bytes,
}

impl io::Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let frame = self
                .runtime
                .block_on(async { tokio::time::timeout(STALL_TIMEOUT, self.body.frame()).await })?;
            let Some(frame) = frame else { return Ok(0) };
            self.chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        let read = self.chunk.split_to(buffer.len().min(self.chunk.len()));
        buffer[..read.len()].copy_from_slice(&read);
        Ok(read.len())
    }
}
