//! The endpoint, region and keys, from the standard `AWS_*` variables. No other source is consulted.

use rusty_s3::{Bucket, Credentials, UrlStyle};
use std::path::PathBuf;

const DEFAULT_REGION: &str = "us-east-1";

pub(super) struct Account {
    pub bucket: Bucket,
    pub credentials: Credentials,
    pub ca_file: Option<PathBuf>,
}

pub(super) fn is_region(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

impl Account {
    pub fn new(bucket: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Account, &'static str> {
        // A value from a file often ends in a newline.
        let get =
            |name| variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let (Some(key), Some(secret)) = (get("AWS_ACCESS_KEY_ID"), get("AWS_SECRET_ACCESS_KEY")) else {
            return Err(
                "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set; mast uses neither ~/.aws nor instance roles",
            );
        };
        let credentials = match get("AWS_SESSION_TOKEN") {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let region = get("AWS_REGION")
            .or_else(|| get("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| DEFAULT_REGION.to_owned());
        if !is_region(&region) {
            return Err("AWS_REGION is invalid: expected a name such as eu-west-1");
        }
        let (endpoint, style) = match get("AWS_ENDPOINT_URL_S3").or_else(|| get("AWS_ENDPOINT_URL")) {
            Some(endpoint) => (endpoint, UrlStyle::Path),
            None => {
                let country = if region.starts_with("cn-") { ".cn" } else { "" };
                // Amazon's wildcard certificate does not cover a bucket name with dots.
                let style = if bucket.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
                (format!("https://s3.{region}.amazonaws.com{country}"), style)
            }
        };
        let invalid = match get("AWS_ENDPOINT_URL_S3") {
            Some(_) => "AWS_ENDPOINT_URL_S3 is invalid: expected a URL such as https://s3.example.com",
            None => "AWS_ENDPOINT_URL is invalid: expected a URL such as https://s3.example.com",
        };
        let bucket = Bucket::new(endpoint.parse().map_err(|_| invalid)?, style, bucket.to_owned(), region);
        Ok(Account {
            bucket: bucket.map_err(|_| invalid)?,
            credentials,
            ca_file: get("AWS_CA_BUNDLE").map(PathBuf::from),
        })
    }

    /// Whether a text from the server repeats a key or a part of a signed URL.
    pub fn is_disclosed_in(&self, text: &str) -> bool {
        let secrets =
            [self.credentials.key(), self.credentials.secret()].into_iter().chain(self.credentials.token());
        let text = text.to_lowercase();
        secrets
            .chain(["x-amz-signature", "x-amz-security-token"])
            .any(|secret| text.contains(&secret.to_lowercase()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base_url(bucket: &str, more: &[(&str, &str)]) -> Result<String, &'static str> {
        let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let variable =
            |name: &str| more.iter().chain(&keys).find(|set| set.0 == name).map(|set| set.1.to_owned());
        Account::new(bucket, variable).map(|account| account.bucket.base_url().to_string())
    }

    #[test]
    fn the_variables_select_the_endpoint() {
        let region = ("AWS_REGION", "eu-west-1");
        assert_eq!(base_url("abc", &[region]).unwrap(), "https://abc.s3.eu-west-1.amazonaws.com/");
        assert_eq!(base_url("a.bc", &[region]).unwrap(), "https://s3.eu-west-1.amazonaws.com/a.bc/");
        let both =
            [("AWS_ENDPOINT_URL", "http://127.0.0.1:1"), ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:2\n")];
        assert_eq!(base_url("abc", &both).unwrap(), "http://127.0.0.1:2/abc/");
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "localhost:9000"),
            ("AWS_ENDPOINT_URL_S3", "localhost:9000"),
            ("AWS_REGION", "a/b"),
            ("AWS_ACCESS_KEY_ID", ""),
        ] {
            assert!(base_url("abc", &[(name, value)]).unwrap_err().contains(name));
        }
    }
}
