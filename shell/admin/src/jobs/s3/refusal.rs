//! Interprets S3's error responses.

use super::account::{Account, is_region};
use hyper::{HeaderMap, StatusCode};
use std::fmt;

const MAX_MESSAGE_CHARACTERS: usize = 300;

#[derive(Debug)]
pub(super) struct Refusal {
    status: StatusCode,
    /// Empty if the response has none, like that of a proxy.
    code: String,
    message: String,
    /// The bucket's region, if the request was signed for another.
    other_region: Option<String>,
}

/// The text of the first element of this name, in a flat XML document.
pub(super) fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

impl Refusal {
    /// Keeps only the code and the message, because the other elements repeat the request.
    pub fn new(account: &Account, status: StatusCode, headers: &HeaderMap, document: &str) -> Refusal {
        let printable = |name| {
            let text =
                element(document, name).filter(|text| !account.is_disclosed_in(text)).unwrap_or_default();
            String::from_iter(text.chars().filter(|c| !c.is_control()).take(MAX_MESSAGE_CHARACTERS))
        };
        let region = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = region.or_else(|| element(document, "Region"));
        let other_region = region.filter(|region| is_region(region) && *region != account.bucket.region());
        Refusal {
            status,
            code: printable("Code"),
            message: printable("Message"),
            other_region: other_region.map(str::to_owned),
        }
    }

    pub fn code(&self) -> &str {
        &self.code
    }

    /// Whether the same request may succeed later. CompleteMultipartUpload reports errors with the status 200.
    pub fn is_transient(&self) -> bool {
        match self.code() {
            "InternalError" | "SlowDown" | "ServiceUnavailable" | "RequestTimeout" | "OperationAborted"
            | "BadDigest" => true,
            "" if self.status.is_success() => true,
            _ => matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504),
        }
    }

    fn advice(&self) -> Option<String> {
        if let Some(region) = &self.other_region {
            return Some(format!("set AWS_REGION={region}"));
        }
        // For a signed URL, a wrong clock appears as AccessDenied.
        let is_untimely =
            ["has expired", "not valid yet", "not yet valid"].iter().any(|text| self.message.contains(text));
        let advice = match self.code() {
            "ExpiredToken" | "InvalidToken" => "renew AWS_SESSION_TOKEN and its keys",
            code if code == "RequestTimeTooSkewed" || is_untimely => "correct this machine's clock",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
                "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
            "AccessDenied" => "the key must be allowed to list, read, write and delete under this prefix",
            "NoSuchBucket" => "create the bucket",
            _ if self.status.is_redirection() => "check AWS_REGION and AWS_ENDPOINT_URL",
            _ => return None,
        };
        Some(advice.to_owned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "status {}", self.status.as_u16())?;
        match self.code() {
            "" if self.status.is_success() => f.write_str(" with an incomplete response")?,
            "" => {}
            code => write!(f, " {code}")?,
        }
        if !self.message.is_empty() {
            write!(f, " ({})", self.message)?;
        }
        self.advice().map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}
