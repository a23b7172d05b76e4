//! Sends requests, and repeats them after transient failures.

use super::Location;
use super::account::Account;
use super::refusal::{Refusal, element};
use base64::Engine as _;
use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG};
use hyper::{HeaderMap, StatusCode};
use mast_net::auth::http::client::HttpClient;
use mast_net::egress::http::{BodyError, read_body};
use md5::{Digest as _, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Method, S3Action};
use std::io::{self, Write};
use std::time::Duration;
use tokio::runtime::Runtime;

const ATTEMPTS: u32 = 6;
/// The pause before the second attempt. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The time for a request, in addition to that for its data at [`MIN_BYTES_PER_SECOND`].
const TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BYTES_PER_SECOND: u64 = 32 << 10;
/// S3 can take several minutes to assemble the parts.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(600);
/// The clock difference that S3 tolerates for other signatures too.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
/// The bytes of an object that one request reads, and the limit of every response.
const RANGE_BYTES: u64 = 8 << 20;
/// A page has up to 1,000 keys.
const MAX_PAGES: usize = 1000;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Connection(String),
    #[error("{0}")]
    Refused(Refusal),
    #[error("the response exceeds {RANGE_BYTES} bytes")]
    TooLarge,
}

impl Failure {
    fn is_transient(&self) -> bool {
        match self {
            Failure::Connection(_) => true,
            Failure::Refused(refusal) => refusal.is_transient(),
            Failure::TooLarge => false,
        }
    }

    fn has_code(&self, code: &str) -> bool {
        matches!(self, Failure::Refused(refusal) if refusal.code() == code)
    }
}

struct Request {
    /// Completes "cannot ...".
    purpose: &'static str,
    /// In lower case. They are signed.
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    timeout: Duration,
    /// The XML element without which a response is a failure, whatever its status.
    result: Option<&'static str>,
}

impl Request {
    const fn to(purpose: &'static str) -> Request {
        Request { purpose, headers: Vec::new(), body: Bytes::new(), timeout: TIMEOUT, result: None }
    }
}

struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Response {
    fn text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }

    fn header(&self, name: hyper::header::HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The object's size, if the body is its part from `offset` on.
    fn size_of_object(&self, offset: u64) -> Option<u64> {
        // The status does not tell, because rclone sends a range with 200.
        let Some(range) = self.header(CONTENT_RANGE) else {
            return (offset == 0).then_some(self.body.len() as u64);
        };
        let (_, size) = range.strip_prefix(&format!("bytes {offset}-"))?.split_once('/')?;
        size.parse().ok().filter(|_| !self.body.is_empty())
    }
}

const fn transfer_timeout(bytes: u64) -> Duration {
    TIMEOUT.saturating_add(Duration::from_secs(bytes / MIN_BYTES_PER_SECOND))
}

pub(crate) struct Object {
    pub key: String,
    pub bytes: u64,
}

/// The calls block, and must not be made inside a runtime.
pub(crate) struct Client {
    account: Account,
    http: HttpClient,
    runtime: Runtime,
}

impl Client {
    /// Reads the environment, and sends nothing.
    pub fn new(location: &Location) -> io::Result<Client> {
        let account =
            Account::new(location.bucket(), |name| std::env::var(name).ok()).map_err(io::Error::other)?;
        let url = account.bucket.base_url().as_str();
        let http = HttpClient::new(url, account.ca_file.as_deref(), TIMEOUT, RANGE_BYTES as usize)
            .map_err(io::Error::other)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Client { account, http, runtime })
    }

    fn error(&self, purpose: &str, cause: impl std::fmt::Display) -> io::Error {
        let server = self.account.bucket.base_url().origin().ascii_serialization();
        io::Error::other(format!("cannot {purpose} at {server}: {cause}"))
    }

    async fn exchange(&self, method: Method, url: &str, request: &Request) -> Result<Response, Failure> {
        let failed = |error: &dyn std::fmt::Display| Failure::Connection(error.to_string());
        let mut builder = hyper::Request::builder().method(method.to_str()).uri(url);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        if matches!(method, Method::Post | Method::Put) {
            // hyper omits it for an empty body, which some servers refuse.
            builder = builder.header(CONTENT_LENGTH, request.body.len());
        }
        let built = builder.body(request.body.clone().into()).map_err(|error| failed(&error))?;
        let (head, body) = self.http.request(built).await.map_err(|error| failed(&error))?.into_parts();
        let body = read_body(body, RANGE_BYTES as usize).await.map_err(|error| match error {
            BodyError::TooLarge => Failure::TooLarge,
            BodyError::Failed(cause) => Failure::Connection(cause),
        })?;
        let response = Response { status: head.status, headers: head.headers, body };
        if response.status.is_success()
            && request.result.is_none_or(|result| response.text().contains(result))
        {
            return Ok(response);
        }
        Err(Failure::Refused(Refusal::new(
            &self.account,
            response.status,
            &response.headers,
            &response.text(),
        )))
    }

    fn try_send<'a, A: S3Action<'a>>(&self, mut action: A, request: &Request) -> Result<Response, Failure> {
        for (name, value) in &request.headers {
            action.headers_mut().insert(*name, value.clone());
        }
        let mut attempt = 1;
        loop {
            let url = action.sign(SIGNATURE_LIFETIME);
            let result = self.runtime.block_on(async {
                let late =
                    |_| Failure::Connection(format!("no response within {} s", request.timeout.as_secs()));
                tokio::time::timeout(request.timeout, self.exchange(A::METHOD, url.as_str(), request))
                    .await
                    .map_err(late)?
            });
            match result {
                Err(failure) if failure.is_transient() && attempt < ATTEMPTS => {
                    let error = self.error(request.purpose, failure);
                    mast_base::warn!(%error, attempt, "an S3 request failed; repeating it");
                    std::thread::sleep(FIRST_PAUSE * (1 << (attempt - 1)));
                    attempt += 1;
                }
                result => return result,
            }
        }
    }

    fn send<'a>(&self, action: impl S3Action<'a>, request: &Request) -> io::Result<Response> {
        self.try_send(action, request).map_err(|failure| self.error(request.purpose, failure))
    }

    /// The objects whose keys start with `prefix` and have no further slash.
    pub fn list(&self, prefix: &str) -> io::Result<Vec<Object>> {
        let request = Request { result: Some("</ListBucketResult>"), ..Request::to("list the bucket") };
        let mut action = self.account.bucket.list_objects_v2(Some(&self.account.credentials));
        action.with_prefix(prefix);
        action.with_delimiter("/");
        let mut objects = Vec::new();
        for _ in 0..MAX_PAGES {
            let page = ListObjectsV2::parse_response(&self.send(action.clone(), &request)?.text())
                .map_err(|error| self.error(request.purpose, format_args!("invalid response: {error}")))?;
            let found = page.contents.into_iter();
            objects.extend(
                found.map(|object| Object { key: object.key, bytes: object.size.unwrap_or_default() }),
            );
            let Some(token) = page.next_continuation_token else { return Ok(objects) };
            action.with_continuation_token(token);
        }
        Err(self.error(request.purpose, format_args!("the listing has more than {MAX_PAGES} pages")))
    }

    /// Reads an object in ranges, so that a broken connection costs only one of them.
    pub fn read(&self, key: &str, out: &mut dyn Write) -> io::Result<()> {
        let mut offset = 0;
        let mut first_size = None;
        loop {
            let request = Request {
                headers: vec![("range", format!("bytes={offset}-{}", offset + RANGE_BYTES - 1))],
                timeout: transfer_timeout(RANGE_BYTES),
                ..Request::to("read the object")
            };
            let response =
                self.send(self.account.bucket.get_object(Some(&self.account.credentials), key), &request)?;
            let size = response.size_of_object(offset);
            let size = size.ok_or_else(|| self.error(request.purpose, "the response has another range"))?;
            if *first_size.get_or_insert(size) != size {
                return Err(self.error(request.purpose, "it was replaced meanwhile"));
            }
            out.write_all(&response.body)?;
            offset += response.body.len() as u64;
            if offset >= size {
                return Ok(());
            }
        }
    }

    pub fn delete(&self, key: &str) -> io::Result<()> {
        let action = self.account.bucket.delete_object(Some(&self.account.credentials), key);
        let request = Request::to("delete an object");
        match self.try_send(action, &request) {
            Err(failure) if !failure.has_code("NoSuchKey") => Err(self.error(request.purpose, failure)),
            _ => Ok(()),
        }
    }

    /// Returns the upload's ID.
    pub(super) fn start_upload(&self, key: &str) -> io::Result<String> {
        let action = self.account.bucket.create_multipart_upload(Some(&self.account.credentials), key);
        let request = Request { result: Some("</UploadId>"), ..Request::to("start the upload") };
        // rusty-s3's parser refuses rclone's response, which has another root element.
        let id = element(&self.send(action, &request)?.text(), "UploadId").map(str::to_owned);
        id.ok_or_else(|| self.error(request.purpose, "the response has no upload ID"))
    }

    /// Returns the part's entity tag.
    pub(super) fn upload_part(
        &self,
        key: &str,
        upload: &str,
        number: u16,
        body: Bytes,
    ) -> io::Result<String> {
        let action = self.account.bucket.upload_part(Some(&self.account.credentials), key, number, upload);
        // The signature does not cover the body. Buckets with Object Lock also require this header.
        let checksum = base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body));
        let request = Request {
            headers: vec![("content-md5", checksum)],
            timeout: transfer_timeout(body.len() as u64),
            body,
            ..Request::to("upload a part")
        };
        let tag = self.send(action, &request)?.header(ETAG).map(str::to_owned);
        tag.ok_or_else(|| self.error(request.purpose, "the response has no ETag"))
    }

    /// The caller must read the object back. If a response is lost, the next attempt finds no upload, which counts as success.
    pub(super) fn complete_upload(&self, key: &str, upload: &str, tags: &[String]) -> io::Result<()> {
        let tags = tags.iter().map(String::as_str);
        let action =
            self.account.bucket.complete_multipart_upload(Some(&self.account.credentials), key, upload, tags);
        let request = Request {
            body: action.clone().body().map_err(io::Error::other)?.into(),
            timeout: COMPLETION_TIMEOUT,
            result: Some("</CompleteMultipartUploadResult>"),
            ..Request::to("complete the upload")
        };
        match self.try_send(action, &request) {
            Err(failure) if !failure.has_code("NoSuchUpload") => Err(self.error(request.purpose, failure)),
            _ => Ok(()),
        }
    }

    pub(super) fn abort_upload(&self, key: &str, upload: &str) -> io::Result<()> {
        let action = self.account.bucket.abort_multipart_upload(Some(&self.account.credentials), key, upload);
        self.send(action, &Request::to("abort the upload")).map(drop)
    }
}
