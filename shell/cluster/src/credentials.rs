//! The passwords with which cluster members authenticate. Each member derives them from the shared secret, which itself
//! is never sent or written to disk.
//!
//! nats-server accepts only one password for routes, but can dial an address with several. During a rotation, a member
//! therefore accepts its first secret and dials routes with both. A leaf node does not reliably try a second password,
//! so core nodes accept both secrets from edges, each under its own user name.

use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
use mast_base::user_file::{self, Limit};
use mast_config::Cluster;
use mast_config::cluster_token::{self, Token};

/// Starts the line with the second secret. A line break alone cannot, because a secret may have several lines.
const SECOND_SECRET: &str = "also:";
const MIN_SECRET_LEN: usize = 16;

/// The users configured on the members' NATS servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    /// Another core.
    Route,
    /// An edge's server.
    Leaf,
    /// NATS clients of the cluster: mast itself and operators' tools.
    Client,
    /// The system account's user, for monitoring.
    System,
}

impl User {
    /// The user's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            User::Route => "route",
            User::Leaf => "leaf",
            User::Client => "mast",
            User::System => "system",
        }
    }
}

/// The shared secret.
pub struct Credentials {
    accepted: Key,
    /// The secret that other members may accept instead, during a rotation.
    second: Option<Key>,
    /// The token from which this member issues its certificate, unless it has TLS files of its own.
    authority: Option<Token>,
}

fn key(secret: &str) -> Key {
    Key::new(HMAC_SHA256, secret.as_bytes())
}

fn derive_password(secret: &Key, user: User) -> String {
    let tag = sign(secret, format!("mast cluster user {}", user.name()).as_bytes());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The login of a leaf node, with a user name that tells the secrets apart.
fn named_leaf_login(secret: &Key) -> (String, String) {
    let tag = sign(secret, b"mast cluster leaf name");
    let suffix: String = tag.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    (format!("{}-{suffix}", User::Leaf.name()), derive_password(secret, User::Leaf))
}

impl Credentials {
    /// Reads the secret. Without one, the cluster runs on loopback and any local user can derive the passwords.
    ///
    /// # Errors
    /// The secret is unreadable or too short, or a credential for external NATS is unusable.
    pub fn of(cluster: &Cluster) -> Result<Credentials, String> {
        mast_nats::external::access(cluster).map_err(|error| error.to_string())?;
        for (key, path) in
            [("tls_cert", &cluster.tls_cert), ("tls_key", &cluster.tls_key), ("tls_ca", &cluster.tls_ca)]
        {
            // nats-server would read these files without a size limit.
            if let Some(path) = path
                && path.metadata().is_ok_and(|file| !file.is_file() || file.len() > Limit::TEXT.bytes())
            {
                return Err(format!(
                    "cluster.{key}: {}: not a regular file of at most {}",
                    path.display(),
                    Limit::TEXT
                ));
            }
        }
        if let Ok(Some(token)) = Token::configured(cluster) {
            let (first, second) = token.secrets();
            return Ok(Credentials {
                accepted: key(first),
                second: second.map(key),
                authority: cluster.tls_cert.is_none().then_some(token),
            });
        }
        let read = |path: &std::path::PathBuf| {
            // Do not normalize valid UTF-8: running nodes have derived their passwords from exactly these bytes.
            let text = Limit::SMALL
                .read(path)
                .and_then(|bytes| {
                    Ok(String::from_utf8(bytes.to_vec()).or_else(|_| user_file::decode(&bytes))?)
                })
                .map_err(|e| format!("cluster.secret_file: {}: {e}", path.display()))?;
            if text.starts_with('\u{FEFF}') {
                mast_base::warn!(file = %path.display(), "line 1: the byte order mark is part of the cluster secret");
            }
            let text = text.trim().to_owned();
            if text.len() < MIN_SECRET_LEN {
                let place = path.display();
                return Err(format!(
                    "cluster.secret_file: {place} has fewer than {MIN_SECRET_LEN} characters; generate a secret \
                     with `openssl rand -hex 32`"
                ));
            }
            Ok(text)
        };
        let of_file = cluster.secret_file.as_ref().map(read).transpose()?;
        let secret = of_file.or_else(|| cluster.secret.clone()).unwrap_or_default();
        let setting = if cluster.secret_file.is_some() { "secret_file" } else { "secret" };
        Credentials::parse(&secret).map_err(|problem| format!("cluster.{setting}: {problem}"))
    }

    fn parse(text: &str) -> Result<Credentials, String> {
        if cluster_token::is_token(text) {
            let error = Token::parse(text).err().map(|error| error.to_string());
            return Err(error.unwrap_or_else(|| "a cluster token must be in a regular file".to_owned()));
        }
        if !text.lines().any(|line| line.trim_start().starts_with(SECOND_SECRET)) {
            return Ok(Credentials { accepted: key(text), second: None, authority: None });
        }
        let secrets = Vec::from_iter(text.split(SECOND_SECRET).map(str::trim));
        let [first, second] = secrets[..] else {
            return Err(format!("`{SECOND_SECRET}` may occur only once"));
        };
        if first.len().min(second.len()) < MIN_SECRET_LEN {
            return Err(format!(
                "expected a secret of at least {MIN_SECRET_LEN} characters before and after `{SECOND_SECRET}`"
            ));
        }
        if first == second {
            return Err(format!("the secrets before and after `{SECOND_SECRET}` are the same"));
        }
        Ok(Credentials { accepted: key(first), second: Some(key(second)), authority: None })
    }

    /// The user's password, in hexadecimal.
    #[must_use]
    pub fn password(&self, user: User) -> String {
        derive_password(&self.accepted, user)
    }

    /// The passwords with which this member dials the others.
    #[must_use]
    pub fn dial_passwords(&self, user: User) -> Vec<String> {
        std::iter::once(&self.accepted)
            .chain(&self.second)
            .map(|secret| derive_password(secret, user))
            .collect()
    }

    /// The login of an edge. Outside a rotation, it is the one that earlier versions accept.
    pub(crate) fn leaf_login(&self) -> (String, String) {
        if self.is_rotating() { named_leaf_login(&self.accepted) } else { self.login(User::Leaf) }
    }

    pub(crate) fn accepted_leaf_logins(&self) -> Vec<(String, String)> {
        let mut logins = vec![self.login(User::Leaf), named_leaf_login(&self.accepted)];
        logins.extend(self.second.as_ref().map(named_leaf_login));
        logins
    }

    pub(crate) const fn is_rotating(&self) -> bool {
        self.second.is_some()
    }

    pub(crate) fn without_second(&self) -> Credentials {
        Credentials { accepted: self.accepted.clone(), second: None, authority: self.authority.clone() }
    }

    pub(crate) const fn authority(&self) -> Option<&Token> {
        self.authority.as_ref()
    }

    /// User and password.
    #[must_use]
    pub fn login(&self, user: User) -> super::Login {
        (user.name().to_owned(), self.password(user))
    }
}
