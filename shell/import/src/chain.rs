//! Mosquitto and EMQX complete a server's certificate chain from their CA file. mast serves one file with the whole chain.

use crate::source::Source;
use mast_base::user_file::pki::Pem;
use std::path::{Path, PathBuf};

/// certbot keeps this file up to date beside `cert.pem`.
const FULL_CHAIN: &str = "fullchain.pem";

pub(crate) const USES_FULL_CHAIN: &str =
    "mast reads fullchain.pem instead, which also has the intermediate certificates";
pub(crate) const USES_COPY: &str = "mast serves a copy with the intermediate certificates; for renewals, set cert to a file with the whole chain";

pub(crate) enum WholeChain {
    File(PathBuf),
    /// PEM text.
    Copy(String),
}

/// `None` if the certificate, which may come from `path`, needs nothing from `authorities`.
pub(crate) fn complete(
    source: &dyn Source,
    path: Option<&Path>,
    certificate: &[u8],
    authorities: &[u8],
) -> Option<WholeChain> {
    let certificate = Pem::decode(certificate).ok()?;
    let intermediates = certificate.missing_intermediates(&Pem::decode(authorities).ok()?);
    if intermediates.is_empty() {
        return None;
    }
    let chain = [certificate.certificates().ok()?, intermediates].concat();
    let has_chain = |path: &PathBuf| {
        let found =
            source.read_small(path).ok().and_then(|bytes| Pem::decode(&bytes).ok()?.certificates().ok());
        found.is_some_and(|found| found.starts_with(&chain))
    };
    let beside = path.map(|path| path.with_file_name(FULL_CHAIN)).filter(has_chain);
    Some(beside.map_or_else(|| WholeChain::Copy(Pem::encode(&chain)), WholeChain::File))
}
