//! `s3://` URLs.

use std::fmt;
use std::path::Path;

/// S3 allows keys of 1,024 bytes, and a prefix needs room for a backup's name.
const MAX_KEY_BYTES: usize = 960;

/// The messages do not repeat the URL, because someone may have put a key into it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLocation {
    #[error("the S3 URL contains credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead")]
    Credentials,
    #[error(
        "the S3 URL has an invalid bucket name: expected 3 to 63 lower-case letters, digits, dots and hyphens"
    )]
    Bucket,
    #[error(
        "the S3 URL has an invalid path: expected up to {MAX_KEY_BYTES} letters, digits and the characters / - _ . =, without \
         empty, `.` or `..` parts"
    )]
    Key,
}

/// A prefix in a bucket, or one object if its name ends in `.backup`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    bucket: String,
    /// Empty, or ends in a slash.
    prefix: String,
    name: Option<String>,
}

impl Location {
    /// `None` for an ordinary path.
    pub fn of(path: &Path) -> Result<Option<Location>, InvalidLocation> {
        let text = path.to_string_lossy();
        let Some((_, rest)) = text.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3"))
        else {
            return Ok(None);
        };
        if rest.contains('@') {
            return Err(InvalidLocation::Credentials);
        }
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_bucket_character = |c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '-');
        if !(3..=63).contains(&bucket.len()) || !bucket.chars().all(is_bucket_character) {
            return Err(InvalidLocation::Bucket);
        }
        // Servers differ in how they encode other characters in a listing, and HTTP libraries resolve dots.
        let is_valid = |part: &str| {
            !matches!(part, "" | "." | "..")
                && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.=".contains(c))
        };
        let mut parts = Vec::from_iter(key.split_terminator('/'));
        if key.len() > MAX_KEY_BYTES || !parts.iter().copied().all(is_valid) {
            return Err(InvalidLocation::Key);
        }
        let name = parts.pop_if(|_| key.ends_with(".backup")).map(str::to_owned);
        let prefix = parts.iter().flat_map(|part| [part, "/"]).collect();
        Ok(Some(Location { bucket: bucket.to_owned(), prefix, name }))
    }

    pub(super) fn bucket(&self) -> &str {
        &self.bucket
    }

    /// The object's name after the prefix, if this is an object.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The key of the object `name` under the prefix.
    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The URL of the object `name` under the prefix.
    pub fn url(&self, name: &str) -> String {
        format!("s3://{}/{}", self.bucket, self.key(name))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url(self.name().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Option<String>, InvalidLocation> {
        Ok(Location::of(Path::new(text))?.map(|location| location.to_string()))
    }

    #[test]
    fn a_prefix_gets_one_final_slash_and_an_object_none() {
        for (text, url) in [
            ("s3://abc", "s3://abc/"),
            ("S3://abc/", "s3://abc/"),
            ("s3://abc/x/y", "s3://abc/x/y/"),
            ("s3://abc/x.backup/", "s3://abc/x.backup/"),
            ("s3://abc/x/y.backup", "s3://abc/x/y.backup"),
        ] {
            assert_eq!(parse(text), Ok(Some(url.to_owned())));
        }
        assert_eq!(parse("./s3://abc"), Ok(None));
    }

    #[test]
    fn a_url_that_could_name_something_else_is_refused() {
        assert_eq!(parse("s3://id:se/cret@abc/x"), Err(InvalidLocation::Credentials));
        for text in ["s3://", "s3://host:9000/abc", "s3://../x"] {
            assert_eq!(parse(text), Err(InvalidLocation::Bucket), "{text}");
        }
        for key in ["../other", "/x", "x//y", "x?y", "x y", &"x".repeat(1000)] {
            assert_eq!(parse(&format!("s3://abc/{key}")), Err(InvalidLocation::Key), "{key}");
        }
    }
}
