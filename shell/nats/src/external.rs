//! NATS servers that mast does not run: credentials, TLS, and a check of their limits.

use super::api::{Api, ApiError, parse_response};
use super::error::NatsError;
use super::plan::MAX_MESSAGES;
use async_nats::{ConnectOptions, HeaderMap};
use bytes::Bytes;
use futures_util::StreamExt;
use mast_base::user_file::Limit;
use mast_base::user_file::pki::Pem;
use mast_config::Cluster;
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The smallest `max_payload` that leaves room for a subject, headers and a small packet.
const MIN_PAYLOAD: usize = 8 << 10;
/// JetStream error: the batch has more messages than the server allows.
const BATCH_TOO_LARGE: u64 = 10199;

/// A configured credential cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cluster.{key}: {}: {cause}", path.display())]
pub struct AccessError {
    key: &'static str,
    path: PathBuf,
    cause: Cause,
}

type Cause = Box<dyn Error + Send + Sync>;

fn load<T>(
    key: &'static str,
    path: Option<&Path>,
    read: impl FnOnce(&Path) -> Result<T, Cause>,
) -> Result<Option<T>, AccessError> {
    path.map(|path| read(path).map_err(|cause| AccessError { key, path: path.to_owned(), cause })).transpose()
}

/// The file's text with Unix line endings and without surrounding white space.
fn secret(path: &Path) -> Result<String, Cause> {
    let text = Limit::SMALL.read_text(path)?;
    let lines: Vec<&str> = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty()).collect();
    if lines.is_empty() { Err("the file is empty".into()) } else { Ok(lines.join("\n")) }
}

/// async-nats parses a bare seed only when it connects, but the seed of a credentials file immediately.
fn check_seed(seed: &str) -> std::io::Result<()> {
    let block = |text: &str| format!("-----BEGIN-----\n{text}\n-----END-----\n");
    ConnectOptions::with_credentials(&["jwt", seed].map(block).concat()).map(drop)
}

/// The connection options for the credentials and TLS files in `cluster`.
pub fn access(cluster: &Cluster) -> Result<ConnectOptions, AccessError> {
    let creds = load("nats_creds_file", cluster.nats_creds_file.as_deref(), |path| {
        Ok(ConnectOptions::with_credentials(&(secret(path)? + "\n"))?)
    })?;
    let nkey = load("nats_nkey_file", cluster.nats_nkey_file.as_deref(), |path| {
        let text = secret(path)?;
        let seed = text
            .lines()
            .find(|line| line.starts_with("SU"))
            .ok_or("expected a user seed, which starts with SU")?;
        check_seed(seed)?;
        Ok(ConnectOptions::with_nkey(seed.to_owned()))
    })?;
    let token = load("nats_token_file", cluster.nats_token_file.as_deref(), |path| {
        let token = secret(path)?;
        if token.contains('\n') {
            return Err("expected one line".into());
        }
        Ok(ConnectOptions::with_token(token))
    })?;
    let options = creds.or(nkey).or(token).unwrap_or_default();
    Ok(match tls(cluster)? {
        Some(tls) => options.require_tls(true).tls_client_config(tls),
        None => options,
    })
}

fn tls(cluster: &Cluster) -> Result<Option<ClientConfig>, AccessError> {
    let chain = load("nats_cert", cluster.nats_cert.as_deref(), |path| Ok(Pem::read(path)?.certificates()?))?;
    let mut roots = RootCertStore::empty();
    let own = load("nats_ca", cluster.nats_ca.as_deref(), |path| {
        Ok(Pem::read(path)?.certificates()?.into_iter().try_for_each(|ca| roots.add(ca))?)
    })?;
    if own.is_none() && chain.is_none() {
        return Ok(None);
    }
    if own.is_none() {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the default provider supports them")
            .with_root_certificates(roots);
    let Some(chain) = chain else { return Ok(Some(builder.with_no_client_auth())) };
    load("nats_key", cluster.nats_key.as_deref(), |path| {
        Ok(builder.with_client_auth_cert(chain, Pem::read(path)?.private_key()?)?)
    })
}

/// Checks that the servers accept mast's messages and its longest batch. JetStream does not report its batch limit to
/// clients, so this sends a batch to `subject` whose condition cannot hold.
pub(super) async fn check_limits(api: &Api, subject: &str) -> Result<(), NatsError> {
    let unsuitable = |reason| Err(NatsError::Stream { name: api.stream().to_owned(), reason });
    let max_payload = api.client.max_payload();
    if max_payload < MIN_PAYLOAD {
        return unsuitable(format!(
            "the servers' max_payload is {max_payload} bytes; set it to at least {MIN_PAYLOAD}"
        ));
    }
    match tokio::time::timeout(api.timeout().current(), probe(api, subject)).await {
        Ok(Some(ApiError::Refused { code: BATCH_TOO_LARGE, text })) => unsuitable(format!(
            "{text}; set jetstream.limits.batch.max_msgs to at least {MAX_MESSAGES} on the servers"
        )),
        Ok(Some(ApiError::Refused { .. })) => Ok(()),
        _ => {
            mast_base::warn!("store: could not check the servers' batch limit; continuing");
            Ok(())
        }
    }
}

/// Sends a batch of the maximum length that cannot be stored, and returns the server's error. A failed condition shows
/// that the length was accepted.
async fn probe(api: &Api, subject: &str) -> Option<ApiError> {
    let inbox = api.client.new_inbox();
    let mut responses = api.client.subscribe(inbox.clone()).await.ok()?;
    for number in 1..=MAX_MESSAGES {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Batch-Id", inbox.as_str());
        headers.insert("Nats-Batch-Sequence", number.to_string());
        if number == 1 {
            headers.insert("Nats-Expected-Last-Subject-Sequence", i64::MAX.to_string());
        } else if number == MAX_MESSAGES {
            headers.insert("Nats-Batch-Commit", "1");
        }
        api.client
            .send(api.address(subject.to_owned()), Some(inbox.clone()), headers, Bytes::new())
            .await
            .ok()?;
    }
    loop {
        let response = responses.next().await?;
        if !response.payload.is_empty() || response.status.is_some() {
            return parse_response(&response).err();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::check_seed;

    #[test]
    fn a_mistyped_seed_is_refused_before_connecting() {
        let seed = "SUAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAEQ";
        assert!(check_seed(seed).is_ok());
        for mistyped in [seed.replacen("SUAAA", "SUAAB", 1), seed[..20].to_owned(), format!("{seed} x")] {
            assert!(check_seed(&mistyped).is_err(), "{mistyped}");
        }
    }
}
