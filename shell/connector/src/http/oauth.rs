//! The access token of a webhook with OAuth 2.0 client credentials (RFC 6749, section 4.4).

use crate::{Failure, Target, dial, http};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::Full;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use mast_config::connector::{Address, OauthAuth};
use mast_net::egress::http::{AGENT, Connection, read_body};
use serde_json::Value;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::form_urlencoded;

const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The lifetime of a token whose response states none, and the longest that is believed.
const LIFETIMES: (Duration, Duration) = (Duration::from_secs(3600), Duration::from_secs(24 * 3600));
/// The error codes of RFC 6749. Nothing else of a response is shown to the tenant.
const ERRORS: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// It outlives the connections to the target.
#[derive(Default)]
pub(crate) struct Token(Mutex<State>);

#[derive(Default)]
struct State {
    /// The `Authorization` header, and when to renew it.
    current: Option<(HeaderValue, Instant)>,
    /// The end of the pause that the endpoint has asked for.
    retry_at: Option<Instant>,
}

impl Token {
    /// The header for the next request; `None` without OAuth. `refused` is one that the target has answered with 401.
    pub async fn header(
        &self,
        target: &Target,
        refused: Option<&HeaderValue>,
    ) -> Result<Option<HeaderValue>, Failure> {
        let Some(endpoint) = &target.connector.token_endpoint else { return Ok(None) };
        let State { current, retry_at } = &mut *self.0.lock().await;
        current.take_if(|(header, renew_at)| Some(&*header) == refused || *renew_at <= Instant::now());
        if current.is_none() {
            let fetched = fetch(target, endpoint, retry_at).await;
            *current = Some(fetched.map_err(|failure| Failure::new(format!("oauth_token_url: {failure}")))?);
        }
        Ok(current.as_ref().map(|(header, _)| header.clone()))
    }
}

fn request(
    target: &Target,
    endpoint: &Address,
) -> Result<hyper::Request<Full<bytes::Bytes>>, hyper::http::Error> {
    let keys = &target.connector.keys;
    let [id, secret] =
        [&keys.oauth_client_id, &keys.oauth_client_secret].map(|text| text.as_deref().unwrap_or_default());
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.append_pair("grant_type", "client_credentials");
    for (name, value) in [("scope", &keys.oauth_scope), ("audience", &keys.oauth_audience)] {
        value.iter().for_each(|value| _ = form.append_pair(name, value));
    }
    let mut request = hyper::Request::post(&endpoint.path)
        .header(HOST, endpoint.host_header())
        .header(USER_AGENT, AGENT)
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    match keys.oauth_auth {
        OauthAuth::Basic => {
            let [id, secret] =
                [id, secret].map(|text| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes())));
            request =
                request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))));
        }
        OauthAuth::Body => _ = form.append_pair("client_id", id).append_pair("client_secret", secret),
    }
    request.body(form.finish().into())
}

async fn fetch(
    target: &Target,
    endpoint: &Address,
    retry_at: &mut Option<Instant>,
) -> Result<(HeaderValue, Instant), Failure> {
    if retry_at.is_some_and(|at| Instant::now() < at) {
        return Err(Failure::new("waiting for the end of its Retry-After"));
    }
    let started = Instant::now();
    let request = request(target, endpoint).map_err(Failure::new)?;
    let stream = dial::open_other(target, endpoint).await?;
    let mut connection = Connection::start(stream).await.map_err(Failure::new)?;
    let (head, body) = connection.sender.send_request(request).await.map_err(Failure::new)?.into_parts();
    let body = read_body(body, MAX_RESPONSE_BYTES).await;
    let body = body.map_err(|_| {
        Failure::new(format!("the response is truncated or exceeds {MAX_RESPONSE_BYTES} bytes"))
    })?;
    let fields: Value = serde_json::from_slice(&body).unwrap_or_default();
    if !head.status.is_success() {
        *retry_at = http::retry_after(&head.headers).map(|pause| Instant::now() + pause);
        let error = ERRORS.iter().find(|error| fields["error"] == **error).map(|error| format!(" ({error})"));
        return Err(Failure::new(format!("HTTP status {}{}", head.status, error.unwrap_or_default())));
    }
    let header = fields["access_token"]
        .as_str()
        .and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
    let header = header.ok_or_else(|| Failure::new("the response has no valid access_token"))?;
    // Some providers send the number as text.
    let seconds = fields["expires_in"].as_u64().or_else(|| fields["expires_in"].as_str()?.parse().ok());
    let lifetime = seconds.map_or(LIFETIMES.0, Duration::from_secs).min(LIFETIMES.1);
    Ok((header, started + lifetime * 4 / 5))
}
