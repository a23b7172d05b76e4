//! Asks a tenant's HTTP service whether a client may publish or subscribe. The shards cache its decisions.

use super::emqx;
use super::template::Template;
use crate::auth::tenant_identity::{Egress, Endpoint, RequestError};
use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use mast_base::sync::lock;
use mast_config::HttpWire;
use mast_config::authorization::{AuthorizationSettings, Placeholder};
use mast_config::http_request::{expand, header};
use mast_config::tenant_identity::{HttpSettings, InvalidSetting};
use mast_core::conn::service::{Decision, ServiceRequest};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The pause before a failed request is repeated. It doubles each time, and all pauses together stay below the timeout.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How an attempt to ask the service ended, unless the service failed.
enum Outcome {
    Answered {
        is_allowed: bool,
        /// A wrong URL or API key can get the same status.
        is_ambiguous: bool,
    },
    /// A 4xx status that a service for EMQX may mean as a denial. A wrong URL or API key has the same result.
    Rejected(StatusCode),
    /// The template cannot express the client's values, so nothing was sent.
    Unsendable,
}

pub struct AuthorizationService {
    endpoint: Endpoint,
    template: Template,
    wire: HttpWire,
    headers: Vec<(HeaderName, HeaderValue)>,
    allows_ignored: bool,
    cache_ttl: Duration,
    /// Why the latest request failed, if it did.
    failure: Mutex<Option<String>>,
    /// Whether a response has shown that the URL and the headers are right.
    has_answered: AtomicBool,
}

fn value<'a>(placeholder: Placeholder<'_>, tenant: &'a str, request: &'a ServiceRequest) -> Cow<'a, str> {
    let operation = &request.operation;
    match placeholder {
        Placeholder::ClientId => Cow::Borrowed(&request.client_id),
        Placeholder::Username => request.user.as_deref().unwrap_or_default().into(),
        Placeholder::PeerHost => {
            request.claims.source.map(|address| address.to_string()).unwrap_or_default().into()
        }
        Placeholder::Tenant => tenant.into(),
        Placeholder::Topic => Cow::Borrowed(&operation.topic),
        Placeholder::Action => if operation.is_subscribe { "subscribe" } else { "publish" }.into(),
        Placeholder::Access => if operation.is_subscribe { "1" } else { "2" }.into(),
        Placeholder::Qos => (operation.qos as u8).to_string().into(),
        Placeholder::Retain => operation.retain.to_string().into(),
        Placeholder::Attribute(name) => request.claims.attribute(name).unwrap_or_default().into(),
        Placeholder::Constant(text) => text.into(),
    }
}

fn standard_body(wire: HttpWire, tenant: &str, request: &ServiceRequest) -> Value {
    let text = |placeholder| value(placeholder, tenant, request);
    match wire {
        HttpWire::Mast | HttpWire::Status => json!({
            "tenant": tenant,
            "client_id": text(Placeholder::ClientId),
            "username": text(Placeholder::Username),
            // Services of the Go implementation expect a port, which a session does not keep.
            "remote_addr": request.claims.source.map(|ip| SocketAddr::new(ip, 0).to_string()).unwrap_or_default(),
            "topic": text(Placeholder::Topic),
            "action": text(Placeholder::Action),
        }),
        // `token` and `password` are for services of the Go implementation.
        HttpWire::Emqx => json!({
            "clientid": text(Placeholder::ClientId),
            "username": text(Placeholder::Username),
            "token": text(Placeholder::Username),
            "password": "",
            "peerhost": text(Placeholder::PeerHost),
            "topic": text(Placeholder::Topic),
            "action": text(Placeholder::Action),
            "qos": text(Placeholder::Qos),
            "retain": text(Placeholder::Retain),
        }),
    }
}

/// Whether a response allows the operation; `None` for `ignore`.
fn read_response(wire: HttpWire, status: StatusCode, body: &[u8]) -> Result<Option<bool>, String> {
    match (wire, status.as_u16()) {
        (HttpWire::Status, 200..300) if emqx::is_ignore(body) => return Ok(None),
        (HttpWire::Status, 200..300) | (HttpWire::Emqx, 204) => return Ok(Some(true)),
        (HttpWire::Status, 400) | (_, 401 | 403) => return Ok(Some(false)),
        (HttpWire::Status, 404) => return Ok(None),
        (_, 200..300) => {}
        (_, other) => return Err(format!("status {other}")),
    }
    let fields = if wire == HttpWire::Emqx { emqx::fields(body) } else { serde_json::from_slice(body).ok() };
    let result = match &fields {
        Some(Value::Object(fields)) if wire == HttpWire::Mast && !fields.contains_key("result") => {
            return Ok(Some(fields.get("allow") == Some(&Value::Bool(true))));
        }
        Some(fields) => fields["result"].as_str(),
        None => None,
    };
    match result {
        Some("allow") => Ok(Some(true)),
        Some("deny") => Ok(Some(false)),
        Some("ignore") => Ok(None),
        Some(_) | None => Err("its result is not allow, deny or ignore".to_owned()),
    }
}

impl AuthorizationService {
    pub fn new(
        settings: &AuthorizationSettings<'_>,
        egress: Egress,
    ) -> Result<AuthorizationService, InvalidSetting> {
        let HttpSettings { url, http, ca } = &settings.request;
        let sample = expand(url, |_| Some("x".to_owned())).unwrap_or_default();
        Ok(AuthorizationService {
            endpoint: Endpoint::new(("url", &sample), *ca, http.timeout, egress)?,
            template: Template::new(url, http),
            wire: http.wire,
            headers: http.headers.iter().filter_map(|line| header(line)).collect(),
            allows_ignored: settings.allows_ignored,
            cache_ttl: http.cache_ttl,
            failure: Mutex::default(),
            has_answered: AtomicBool::new(false),
        })
    }

    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub const fn cache_ttl(&self) -> Duration {
        self.cache_ttl
    }

    /// Why this node's latest request failed, if it did.
    pub fn failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }

    async fn request(&self, tenant: &str, request: &ServiceRequest) -> Result<Outcome, RequestError> {
        let slot = self.endpoint.slot().await?;
        let values = |name: &str| Some(value(Placeholder::parse(name)?, tenant, request));
        let standard = || Some(standard_body(self.wire, tenant, request).to_string().into_bytes());
        let Some(request) = self.template.fill(values, |_| true, &self.headers, standard) else {
            return Ok(Outcome::Unsendable);
        };
        // Boxed, so that waiting requests stay small.
        let (status, body) = Box::pin(self.endpoint.send(slot, request)).await?;
        if self.wire == HttpWire::Emqx && emqx::is_refusal(status) && status != StatusCode::FORBIDDEN {
            return Ok(Outcome::Rejected(status));
        }
        let result = read_response(self.wire, status, &body).map_err(RequestError::Failed)?;
        let is_ambiguous = matches!(status.as_u16(), 401 | 403 | 404);
        Ok(Outcome::Answered { is_allowed: result.unwrap_or(self.allows_ignored), is_ambiguous })
    }

    /// Whether a subscription that exists has to end. That cannot be undone, so a mistake in the settings must not cause it.
    pub async fn withdraws(&self, tenant: &str, request: &ServiceRequest) -> bool {
        let outcome = self.request(tenant, request).await;
        self.note(&outcome);
        matches!(outcome, Ok(Outcome::Answered { is_allowed: false, is_ambiguous: false }))
    }

    /// Records what an attempt says about the service's health.
    fn note(&self, outcome: &Result<Outcome, RequestError>) {
        let failure = match outcome {
            Ok(Outcome::Answered { is_ambiguous: false, .. }) => {
                self.has_answered.store(true, Ordering::Relaxed);
                None
            }
            Ok(Outcome::Answered { .. }) => None,
            Ok(Outcome::Rejected(_)) if self.has_answered.load(Ordering::Relaxed) => None,
            Ok(Outcome::Rejected(status)) => {
                Some(format!("status {}; check url and headers, or deny with 403", status.as_u16()))
            }
            Ok(Outcome::Unsendable) => return,
            Err(error) => Some(error.to_string()),
        };
        *lock(&self.failure) = failure;
    }

    /// Repeats a request that fails quickly, so that a restart of the service disconnects nobody.
    pub async fn decide(&self, tenant: &str, request: &ServiceRequest) -> Decision {
        let mut pause = FIRST_RETRY_PAUSE;
        loop {
            let outcome = self.request(tenant, request).await;
            self.note(&outcome);
            let error = match outcome {
                Ok(Outcome::Answered { is_allowed: true, .. }) => return Decision::Allowed,
                Ok(
                    Outcome::Answered { is_allowed: false, .. } | Outcome::Rejected(_) | Outcome::Unsendable,
                ) => {
                    return Decision::Denied;
                }
                Err(error) => error,
            };
            let has_waited = matches!(error, RequestError::Busy | RequestError::TimedOut);
            if has_waited || pause * 2 > self.endpoint.timeout() {
                return Decision::Failed;
            }
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_allow_allows() {
        use HttpWire::{Emqx, Mast, Status};
        for (wire, status, body, expected) in [
            (Mast, 200, r#"{"allow":true}"#, Ok(Some(true))),
            (Mast, 200, r#"{"allow":"true"}"#, Ok(Some(false))),
            (Mast, 200, r#"{"allow":true,"result":"deny"}"#, Ok(Some(false))),
            (Mast, 200, "{}", Ok(Some(false))),
            (Mast, 204, "", Err(())),
            (Mast, 500, r#"{"allow":true}"#, Err(())),
            (Emqx, 204, "", Ok(Some(true))),
            (Emqx, 200, "", Err(())),
            (Emqx, 200, "a=1&result=allow", Ok(Some(true))),
            (Emqx, 200, r#"{"result":"ignore"}"#, Ok(None)),
            (Emqx, 200, r#"["allow"]"#, Err(())),
            (Emqx, 403, r#"{"result":"allow"}"#, Ok(Some(false))),
            (Status, 200, "", Ok(Some(true))),
            (Status, 302, "", Err(())),
        ] {
            let found = read_response(wire, StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert_eq!(found.map_err(drop), expected, "{wire:?} {status} {body}");
        }
    }
}
