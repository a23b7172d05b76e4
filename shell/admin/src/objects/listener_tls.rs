//! The TLS settings of a listener that was created through the API: their stored form, partial updates, and what is shown.

use mast_base::model::problem::Problem;
use mast_base::user_file::pki::Pem;
use mast_config::transport::{MAX_RECORD_SIZE, MIN_RECORD_SIZE, PemPair};
use mast_config::{TlsFiles, UsernameFrom};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;
use std::path::{Path, PathBuf};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The part of a client certificate that is the user name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NameSource {
    None,
    Cn,
    San,
}

/// A private key in PEM. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey(String);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

/// A certificate and its key: as files on the broker's machine (`cert`, `key`), or as text (`cert_pem`, `key_pem`). Other
/// files are on the broker's machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "TlsRecord", into = "TlsRecord")]
pub struct ListenerTls {
    /// File with the certificate chain.
    pub cert: Option<String>,
    /// File with the private key.
    pub key: Option<String>,
    /// The certificate chain itself.
    pub cert_pem: Option<String>,
    /// The private key itself.
    pub key_pem: Option<PrivateKey>,
    /// File with the CAs that sign client certificates.
    pub client_ca: Option<String>,
    /// File with the revocation lists of those CAs.
    pub crl: Option<String>,
    /// Clients without a certificate are refused.
    pub require_client_cert: bool,
    pub username_from: NameSource,
    /// Clients that offer application protocols must offer the listener's.
    pub alpn: bool,
    /// The largest record to send, in bytes before encryption.
    pub max_record_size: u32,
    pub allow_v1_client_certs: bool,
}

/// A listener's TLS settings. Paths refer to the broker's machine. In an update, an absent field keeps its value, and null
/// restores its default.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TlsRecord {
    /// File with the certificate chain. Replaces `cert_pem`.
    cert: Option<String>,
    /// File with the private key. Replaces `key_pem`.
    key: Option<String>,
    /// The certificate chain itself. Replaces `cert`.
    cert_pem: Option<String>,
    /// The private key itself. It is stored and never returned. Replaces `key`.
    key_pem: Option<String>,
    /// File with the CAs that sign client certificates. To remove it, also send `require_client_cert`.
    client_ca: Option<String>,
    /// File with the revocation lists of those CAs.
    crl: Option<String>,
    /// Refuse clients without a certificate. Default: true if `client_ca` is set.
    require_client_cert: Option<bool>,
    /// The part of the client certificate that is the user name. Default: `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(inline)]
    username_from: Option<NameSource>,
    /// Refuse a client that offers application protocols without the listener's among them. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    alpn: Option<bool>,
    /// The largest TLS record sent, in bytes before encryption. Default: 16384.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 512, maximum = 16384)]
    max_record_size: Option<u32>,
    /// Accept X.509 version 1 client certificates that a CA in `client_ca` has signed directly. Default: false.
    #[serde(skip_serializing_if = "Option::is_none")]
    allow_v1_client_certs: Option<bool>,
}

impl PartialSchema for ListenerTls {
    fn schema() -> RefOr<Schema> {
        TlsRecord::schema()
    }
}

impl ToSchema for ListenerTls {}

impl From<TlsRecord> for ListenerTls {
    fn from(record: TlsRecord) -> ListenerTls {
        let require_client_cert = record.require_client_cert.unwrap_or(record.client_ca.is_some());
        ListenerTls {
            cert: record.cert,
            key: record.key,
            cert_pem: record.cert_pem,
            key_pem: record.key_pem.map(PrivateKey),
            client_ca: record.client_ca,
            crl: record.crl,
            require_client_cert,
            username_from: record.username_from.unwrap_or(NameSource::None),
            alpn: record.alpn.unwrap_or_default(),
            max_record_size: record.max_record_size.unwrap_or(MAX_RECORD_SIZE),
            allow_v1_client_certs: record.allow_v1_client_certs.unwrap_or_default(),
        }
    }
}

/// The last four settings are stored only if they differ from their defaults.
impl From<ListenerTls> for TlsRecord {
    fn from(tls: ListenerTls) -> TlsRecord {
        TlsRecord {
            cert: tls.cert,
            key: tls.key,
            cert_pem: tls.cert_pem,
            key_pem: tls.key_pem.map(|key| key.0),
            client_ca: tls.client_ca,
            crl: tls.crl,
            require_client_cert: Some(tls.require_client_cert),
            username_from: Some(tls.username_from).filter(|source| *source != NameSource::None),
            alpn: tls.alpn.then_some(true),
            max_record_size: Some(tls.max_record_size).filter(|size| *size != MAX_RECORD_SIZE),
            allow_v1_client_certs: tls.allow_v1_client_certs.then_some(true),
        }
    }
}

impl ListenerTls {
    /// Validates the settings without reading a file.
    pub fn files(&self) -> Result<TlsFiles, Problem> {
        let (cert, key, given) = match (&self.cert, &self.key, &self.cert_pem, &self.key_pem) {
            (Some(cert), Some(key), None, None) => (cert.into(), key.into(), None),
            (None, None, Some(cert), Some(PrivateKey(key))) => {
                ("cert_pem".into(), "key_pem".into(), Some(PemPair { cert: cert.clone(), key: key.clone() }))
            }
            _ => {
                let message = "tls needs a certificate and its key, both as files or both as text";
                return Err(Problem::invalid(message, "send cert and key, or cert_pem and key_pem"));
            }
        };
        for (field, is_set) in
            [("crl", self.crl.is_some()), ("username_from", self.username_from != NameSource::None)]
        {
            if is_set && self.client_ca.is_none() {
                let hint = format!("set client_ca, or clear {field}");
                return Err(Problem::invalid(format!("{field} requires client_ca"), hint).at(field));
            }
        }
        if !(MIN_RECORD_SIZE..=MAX_RECORD_SIZE).contains(&self.max_record_size) {
            let message = format!("max_record_size must be {MIN_RECORD_SIZE} to {MAX_RECORD_SIZE} bytes");
            return Err(Problem::invalid(message, "choose a size in that range").at("max_record_size"));
        }
        Ok(TlsFiles {
            cert,
            key,
            given,
            client_ca: self.client_ca.as_ref().map(PathBuf::from),
            crl: self.crl.as_ref().map(PathBuf::from),
            require_client_cert: self.require_client_cert,
            username_from: match self.username_from {
                NameSource::None => UsernameFrom::None,
                NameSource::Cn => UsernameFrom::Cn,
                NameSource::San => UsernameFrom::San,
            },
            max_record_size: self.max_record_size,
            allow_v1_client_certs: self.allow_v1_client_certs,
            alpn_required: self.alpn,
        })
    }

    /// These settings with the fields of `changes` replaced.
    pub fn updated(&self, changes: Map<String, Value>) -> Result<ListenerTls, Problem> {
        // Released versions of `mast listener certificate` send a null `client_ca` whenever the flag is absent.
        let removes_ca = self.client_ca.is_some() && changes.get("client_ca").is_some_and(Value::is_null);
        if removes_ca && changes.get("require_client_cert").is_none_or(|required| *required == true) {
            let message = "removing client_ca lets clients connect without a certificate";
            let hint = "omit client_ca to keep it, or also set require_client_cert to false";
            return Err(Problem::invalid(message, hint).at("client_ca"));
        }
        let mut fields = serde_json::json!(self);
        // Without a CA, false was not a choice, so a first CA gets the default.
        if self.client_ca.is_none() && !self.require_client_cert {
            fields["require_client_cert"] = Value::Null;
        }
        for (new, replaced) in
            [("cert", "cert_pem"), ("cert_pem", "cert"), ("key", "key_pem"), ("key_pem", "key")]
        {
            if changes.get(new).is_some_and(|value| !value.is_null()) {
                fields[replaced] = Value::Null;
            }
        }
        changes.into_iter().for_each(|(name, value)| fields[name] = value);
        serde_json::from_value(fields).map_err(|error| invalid_body(&error))
    }
}

pub fn invalid_body(error: &dyn fmt::Display) -> Problem {
    let hint = "send JSON as /api/v1/openapi.json describes it";
    Problem::new(400, "body", format!("invalid request body: {error}"), hint)
}

/// The certificates of an uploaded chain. The upload may be a combined file that also holds the private key.
pub(crate) fn public_part(cert_pem: &str) -> String {
    Pem::decode(cert_pem.as_bytes()).map(|pem| pem.certificate_sections()).unwrap_or_default()
}

/// A listener's TLS settings, without its private key. Sending them back in an update changes nothing.
#[derive(Debug, Serialize, ToSchema)]
pub struct TlsView {
    /// Null if the certificate was uploaded.
    cert: Option<String>,
    /// Null if the key was uploaded.
    key: Option<String>,
    /// The certificate chain, if it was uploaded.
    cert_pem: Option<String>,
    client_ca: Option<String>,
    crl: Option<String>,
    require_client_cert: bool,
    #[schema(inline)]
    username_from: NameSource,
    alpn: bool,
    /// In bytes.
    max_record_size: u32,
    allow_v1_client_certs: bool,
}

impl TlsView {
    pub fn new(files: &TlsFiles) -> TlsView {
        let text = |path: &Path| path.display().to_string();
        TlsView {
            cert: files.given.is_none().then(|| text(&files.cert)),
            key: files.given.is_none().then(|| text(&files.key)),
            cert_pem: files.given.as_ref().map(|pair| public_part(&pair.cert)),
            client_ca: files.client_ca.as_deref().map(text),
            crl: files.crl.as_deref().map(text),
            require_client_cert: files.require_client_cert,
            username_from: match files.username_from {
                UsernameFrom::None => NameSource::None,
                UsernameFrom::Cn => NameSource::Cn,
                UsernameFrom::San => NameSource::San,
            },
            alpn: files.alpn_required,
            max_record_size: files.max_record_size,
            allow_v1_client_certs: files.allow_v1_client_certs,
        }
    }
}

/// Settings that accept more clients than they seem to.
pub fn warning(files: &TlsFiles) -> Option<&'static str> {
    match (files.client_ca.is_some(), files.require_client_cert) {
        (true, false) => Some(
            "client_ca is set, but clients without a certificate can still connect; to refuse them, set \
             require_client_cert (--require-client-cert)",
        ),
        (false, true) => Some("require_client_cert has no effect without client_ca (--client-ca)"),
        (true, true) | (false, false) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_bytes_and_omits_default_options() {
        let base = r#"{"cert":null,"key":null,"cert_pem":"c","key_pem":"secret","client_ca":"ca","crl":null,"require_client_cert":false"#;
        let changed =
            r#","username_from":"cn","alpn":true,"max_record_size":512,"allow_v1_client_certs":true"#;
        let defaults =
            r#","username_from":"none","alpn":false,"max_record_size":16384,"allow_v1_client_certs":null"#;
        for (given, stored) in [("", ""), (changed, changed), (defaults, "")] {
            let tls: ListenerTls = serde_json::from_str(&format!("{base}{given}}}")).expect("a record");
            assert_eq!(serde_json::to_string(&tls).expect("JSON"), format!("{base}{stored}}}"));
            assert!(!format!("{tls:?}").contains("secret"));
        }
    }
}
