//! API tokens: a fixed prefix and 256 random bits. Only a token's SHA-256 is stored. For a random secret, that is as
//! safe as a slow hash.

use crate::objects::tenant_identity::hex;
use crate::state::State;
use aws_lc_rs::{digest, rand};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mast_base::model::records::TokenObject;
use std::io;
use std::path::Path;
use subtle::ConstantTimeEq;

/// Every token starts with this, so that secret scanners can recognise it.
const PREFIX: &str = "mast_";
/// The file with the bootstrap token, in the data directory.
pub const BOOTSTRAP_FILE: &str = "bootstrap-token";

/// A new token and its digest.
pub fn generate() -> io::Result<(String, String)> {
    let mut bytes = [0; 32];
    rand::fill(&mut bytes).map_err(|_| io::Error::other("no random bytes from the system"))?;
    let token = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes));
    let digest = digest_of(&token);
    Ok((token, digest))
}

/// Generates a short, random ID.
pub fn generate_id() -> io::Result<String> {
    let mut bytes = [0; 9];
    rand::fill(&mut bytes).map_err(|_| io::Error::other("no random bytes from the system"))?;
    // An id that starts with `-` would look like a flag.
    bytes[0] &= 0x7F;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// The digest of a token.
pub fn digest_of(token: &str) -> String {
    hex(digest::digest(&digest::SHA256, token.as_bytes()).as_ref())
}

/// Finds the stored token that matches `given`, unless it has expired.
pub fn find<'a>(state: &'a State, given: &str, now_ms: u64) -> Option<&'a TokenObject> {
    let digest = digest_of(given);
    let mut found = None;
    // Every token is compared, so that the timing reveals nothing.
    for token in state.tokens.values() {
        if bool::from(token.value.digest.as_bytes().ct_eq(digest.as_bytes())) {
            found = Some(&token.value);
        }
    }
    found.filter(|token| token.expires.is_none_or(|at| now_ms < at))
}

impl crate::Admin {
    /// The ID of the token that [`find`] would return, without a search of all tokens.
    pub fn token_id(&self, given: &str) -> Option<String> {
        let (digest, state) = (digest_of(given), self.state());
        let token = self.catalog().token(&state, &digest)?;
        token.expires.is_none_or(|at| self.now() < at).then(|| token.id.clone())
    }
}

/// Writes the bootstrap token to a file in the data directory that only its owner can read.
pub fn write_bootstrap_file(data_dir: &Path, token: &str) -> io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt;
    let path = data_dir.join(BOOTSTRAP_FILE);
    let mut open = std::fs::OpenOptions::new();
    let mut file = open.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(format!("{token}\n").as_bytes())?;
    file.sync_all()
}

/// Removes the bootstrap token file, if it exists.
pub fn remove_bootstrap_file(data_dir: &Path) {
    if let Err(error) = std::fs::remove_file(data_dir.join(BOOTSTRAP_FILE))
        && error.kind() != io::ErrorKind::NotFound
    {
        mast_base::warn!(%error, "failed to remove the bootstrap token file; remove it manually");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Stored;

    #[test]
    fn a_token_is_found_by_its_digest_until_it_expires() {
        let (token, digest) = generate().expect("random bytes");
        assert!(token.starts_with("mast_") && token.len() == 48 && digest.len() == 64, "{token}");
        let mut state = State::default();
        let value = TokenObject {
            id: "a".into(),
            description: String::new(),
            digest,
            tenant: None,
            read_only: false,
            operator: false,
            expires: Some(1000),
            created: 0,
            bootstrap: false,
            created_by: None,
            created_with: None,
        };
        state.tokens.insert(vec!["a".into()], Stored { value, revision: 1 });
        assert!(find(&state, &token, 999).is_some());
        assert!(find(&state, &token, 1000).is_none());
        assert!(find(&state, "mast_", 0).is_none() && find(&state, "", 0).is_none());
    }
}
