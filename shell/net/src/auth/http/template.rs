//! Builds authentication requests from the operator's templates. Client-supplied text is always encoded for its
//! position, so it cannot add a path segment, parameter, header or field.

use super::wire::AuthRequest;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request};
use mast_config::HttpAuth;
use mast_config::http_auth::{BodyFormat, HttpMethod};
use mast_config::http_request::{Placeholder, expand, sample};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};
use std::borrow::Cow;

const FORM_TYPE: &str = "application/x-www-form-urlencoded";
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The value of a placeholder. `None` if it is unknown, or if the password is not text.
fn value<'a>(name: &str, client: &AuthRequest<'a>) -> Option<Cow<'a, str>> {
    Some(match Placeholder::parse(name)? {
        Placeholder::ClientId => client.client_id.into(),
        Placeholder::Username => client.user.unwrap_or_default().into(),
        Placeholder::Password => std::str::from_utf8(client.password.unwrap_or_default()).ok()?.into(),
        Placeholder::PeerHost => client.address.map(|address| address.to_string()).unwrap_or_default().into(),
        Placeholder::PeerPort => client.port.to_string().into(),
        Placeholder::Listener => client.listener.into(),
        Placeholder::CommonName => client.certificate_cn.unwrap_or_default().into(),
        Placeholder::ProtocolVersion => (client.version as u8).to_string().into(),
    })
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

pub(super) struct Template {
    url: String,
    method: HttpMethod,
    format: BodyFormat,
    fields: Vec<(String, String)>,
}

impl Template {
    pub fn new(url: &str, settings: &HttpAuth) -> Template {
        let fields = settings.body.iter().filter_map(|field| field.split_once('='));
        Template {
            url: url.to_owned(),
            method: settings.method,
            format: settings.body_format,
            fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }

    /// The request for a client. `standard` is the body if no fields are configured. `None` if the client's text cannot be
    /// sent.
    pub fn request(
        &self,
        client: &AuthRequest<'_>,
        headers: &[(HeaderName, HeaderValue)],
        standard: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Request<Full<Bytes>>> {
        self.fill(|name| value(name, client), |text| sample(text).is_some(), headers, standard)
    }

    /// Like [`Template::request`], with the placeholders that `value` knows. A header is sent as it is unless it `is_template`.
    pub fn fill<'a>(
        &self,
        value: impl Fn(&str) -> Option<Cow<'a, str>>,
        is_template: fn(&str) -> bool,
        headers: &[(HeaderName, HeaderValue)],
        standard: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Request<Full<Bytes>>> {
        let plain = |template: &str| expand(template, |name| value(name).map(Cow::into_owned));
        // A server would resolve `.` and `..` as path segments, however they are encoded.
        let is_relative = |text: &Cow<'_, str>| matches!(&**text, "." | "..");
        let mut url =
            expand(&self.url, |name| Some(escape(&value(name).filter(|text| !is_relative(text))?)))?;
        let fields: Vec<(&String, String)> = self
            .fields
            .iter()
            .map(|(name, template)| Some((name, plain(template)?)))
            .collect::<Option<_>>()?;
        let form = || {
            Vec::from_iter(fields.iter().map(|(name, text)| format!("{}={}", escape(name), escape(text))))
                .join("&")
        };
        let is_declared_form = headers
            .iter()
            .any(|(name, value)| *name == CONTENT_TYPE && value.as_bytes().starts_with(FORM_TYPE.as_bytes()));
        let format = if is_declared_form { BodyFormat::Form } else { self.format };
        let (method, body) = match (self.method, format) {
            (HttpMethod::Get, _) => {
                if !fields.is_empty() {
                    url = [&*url, if url.contains('?') { "&" } else { "?" }, &form()].concat();
                }
                (Method::GET, None)
            }
            (HttpMethod::Post, _) if fields.is_empty() => {
                (Method::POST, Some(("application/json", standard()?)))
            }
            (HttpMethod::Post, BodyFormat::Form) => (Method::POST, Some((FORM_TYPE, form().into_bytes()))),
            (HttpMethod::Post, BodyFormat::Json) => {
                let object =
                    Map::from_iter(fields.iter().map(|(name, text)| ((*name).clone(), Value::from(&**text))));
                (Method::POST, Some(("application/json", serde_json::to_vec(&object).ok()?)))
            }
        };
        let (content_type, body) = body.unzip();
        let mut request = Request::builder()
            .method(method)
            .uri(url)
            .body(Full::new(body.unwrap_or_default().into()))
            .ok()?;
        request.headers_mut().extend(content_type.map(|name| (CONTENT_TYPE, HeaderValue::from_static(name))));
        for (name, template) in headers {
            let value = match template.to_str() {
                // `HeaderValue` rejects line breaks, which prevents header injection.
                Ok(text) if text.contains("${") && is_template(text) => {
                    HeaderValue::try_from(plain(text)?).ok()?
                }
                Ok(_) | Err(_) => template.clone(),
            };
            request.headers_mut().insert(name.clone(), value);
        }
        Some(request)
    }
}
