//! What a connection's login rests on. The connection ends once that login would fail; see [`super::open_logins`].

use super::certificate::CertificateNames;
use super::chain::User;
use super::hash::StoredHash;
use super::http::wire::AuthRequest;
use crate::listen::tls::TlsListener;
use mast_base::sync::lock;
use mast_config::Listener;
use mast_config::certificate_rule::Fingerprint;
use mast_core::codec::Version;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};
use zeroize::Zeroizing;

/// The longest password that the API accepts.
const MAX_KEPT_PASSWORD_BYTES: usize = 1024;

/// Why a login would now fail.
pub type Withdrawal = &'static str;
/// A credential that is erased when its connection ends.
pub(super) type Secret = Zeroizing<Vec<u8>>;

/// A password that has matched a hash.
#[derive(Clone)]
pub struct PasswordProof {
    /// The tenant in which the user was looked up, such as the listener's.
    pub(super) tenant: Option<Box<str>>,
    /// The user name of the login, with any `tenant:` prefix.
    pub(super) name: Box<str>,
    /// The hash that it has matched.
    pub(super) hash: Option<Arc<StoredHash>>,
    /// Only the password can show that a hash with a new salt is still its own. SCRAM does not reveal it.
    pub(super) password: Option<Secret>,
}

impl PasswordProof {
    pub(super) fn new(
        tenant: Option<&str>,
        name: &str,
        hash: Option<Arc<StoredHash>>,
        password: Option<&[u8]>,
    ) -> PasswordProof {
        let password = password.filter(|password| password.len() <= MAX_KEPT_PASSWORD_BYTES);
        let password = password.map(|password| Zeroizing::new(password.to_vec()));
        PasswordProof { tenant: tenant.map(Box::from), name: name.into(), hash, password }
    }

    pub(super) fn has_matched(&self, hash: &Arc<StoredHash>) -> bool {
        self.hash.as_ref().is_some_and(|own| Arc::ptr_eq(own, hash) || own.to_string() == hash.to_string())
    }

    pub(super) fn with_hash(&self, hash: Arc<StoredHash>) -> PasswordProof {
        PasswordProof { hash: Some(hash), ..self.clone() }
    }
}

/// A password that has matched the hash in a database's row.
pub struct RowProof {
    pub(super) login: PasswordProof,
    /// The tenant that the login has addressed, which is charged for the lookups.
    pub(super) addressed: Option<Box<str>>,
    /// Whether the database is that tenant's, and not the node's.
    pub(super) is_tenants: bool,
}

/// A token that an issuer's keys have verified.
#[derive(Clone)]
pub struct TokenProof {
    /// The tenant whose issuer it is. `None` for the node's.
    pub(super) tenant: Option<Box<str>>,
    pub(super) token: Secret,
    /// The version of the keys and settings that have verified it.
    pub(super) version: u64,
}

impl TokenProof {
    pub(super) fn new(tenant: Option<&str>, token: &[u8], version: u64) -> TokenProof {
        TokenProof { tenant: tenant.map(Box::from), token: Zeroizing::new(token.to_vec()), version }
    }
}

/// The request that an HTTP authenticator has allowed, without the parts that are in the [`LoginPlace`].
pub struct HttpProof {
    user: Option<Box<str>>,
    password: Option<Secret>,
    address: Option<IpAddr>,
    port: u16,
    version: Version,
    clean_start: bool,
    certificate_cn: Option<Box<str>>,
}

impl HttpProof {
    pub(super) fn of(client: &AuthRequest<'_>) -> HttpProof {
        HttpProof {
            user: client.user.map(Box::from),
            password: client.password.map(|password| Zeroizing::new(password.to_vec())),
            address: client.address,
            port: client.port,
            version: client.version,
            clean_start: client.clean_start,
            certificate_cn: client.certificate_cn.map(Box::from),
        }
    }

    pub(super) fn request<'a>(&'a self, place: &'a LoginPlace) -> AuthRequest<'a> {
        AuthRequest {
            client_id: &place.client_id,
            user: self.user.as_deref(),
            password: self.password.as_ref().map(|password| password.as_slice()),
            address: self.address,
            port: self.port,
            version: self.version,
            clean_start: self.clean_start,
            listener: &place.listener.name,
            certificate_cn: self.certificate_cn.as_deref(),
        }
    }
}

/// How a client has proved who it is.
pub enum Proof {
    Anonymous,
    /// A stored user, or one in a password file.
    Password(PasswordProof),
    Row(RowProof),
    Token(TokenProof),
    /// A certificate that the listener or its proxy has verified. The TLS layer follows its CA and its revocation.
    Certificate {
        names: CertificateNames,
        issuers: Vec<Fingerprint>,
    },
    /// Likewise, a certificate of the CA of the user's tenant.
    TenantCertificate(CertificateNames),
    /// The node's HTTP service has accepted the client.
    Http(HttpProof),
    /// Likewise, the service of the user's tenant.
    TenantHttp(HttpProof),
}

/// An accepted credential, and the user that it stood for.
pub struct Evidence {
    pub(super) proof: Proof,
    pub(super) user: User,
}

impl Evidence {
    pub fn anonymous() -> Arc<Evidence> {
        Arc::new(Evidence { proof: Proof::Anonymous, user: User::default() })
    }
}

impl fmt::Debug for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Evidence")
    }
}

/// Where a client has logged in.
pub struct LoginPlace {
    /// The settings with which the listener was opened.
    pub listener: Arc<Listener>,
    pub tls: Option<Arc<TlsListener>>,
    /// The tenant's host name that the client has asked for.
    pub host: Option<Box<str>>,
    /// As the authenticators saw it.
    pub client_id: Box<str>,
}

/// The login of one connection, or of all anonymous connections of a listener.
pub struct LoginBasis {
    pub(super) place: LoginPlace,
    evidence: Mutex<Arc<Evidence>>,
    withdrawal: OnceLock<Withdrawal>,
}

impl LoginBasis {
    pub(super) const fn new(place: LoginPlace, evidence: Arc<Evidence>) -> LoginBasis {
        LoginBasis { place, evidence: Mutex::new(evidence), withdrawal: OnceLock::new() }
    }

    pub(super) fn evidence(&self) -> Arc<Evidence> {
        Arc::clone(&lock(&self.evidence))
    }

    /// `None` if the client is anonymous.
    pub fn user(&self) -> Option<String> {
        Some(self.evidence().user.name.clone()).filter(|name| !name.is_empty())
    }

    /// Set once the connection has to end.
    pub fn withdrawal(&self) -> Option<Withdrawal> {
        self.withdrawal.get().copied()
    }

    /// Replaces the evidence after a re-authentication.
    pub(super) fn renew(&self, evidence: Arc<Evidence>) {
        let mut current = lock(&self.evidence);
        // Anonymous clients share their basis.
        if !matches!(current.proof, Proof::Anonymous) {
            *current = evidence;
        }
    }

    /// Records the outcome of checking `checked` again, unless the client has re-authenticated since.
    pub(super) fn settle(&self, checked: &Arc<Evidence>, outcome: Result<Proof, Withdrawal>) {
        let mut current = lock(&self.evidence);
        if !Arc::ptr_eq(&current, checked) {
            return;
        }
        match outcome {
            Ok(proof) => *current = Arc::new(Evidence { proof, user: checked.user.clone() }),
            Err(cause) => {
                self.withdrawal.get_or_init(|| cause);
            }
        }
    }

    /// Whether a credential that stood for `former` still gives this client the same access.
    pub(super) fn check_access(&self, former: &User, current: &User) -> Result<(), Withdrawal> {
        let own_tenant = self.place.listener.tenant.as_deref();
        let is_same_tenant =
            former.tenant.as_deref().or(own_tenant) == current.tenant.as_deref().or(own_tenant);
        let pattern = current.client_id.as_ref();
        if former.name != current.name || !is_same_tenant {
            Err("the credential now belongs to another user or tenant")
        } else if pattern
            .is_some_and(|pattern| !mast_core::authz::glob_matches(pattern, &self.place.client_id))
        {
            Err("the user may no longer have this client ID")
        } else if former.claims != current.claims {
            Err("the user's permissions, groups or attributes have changed")
        } else {
            Ok(())
        }
    }
}

impl fmt::Debug for LoginBasis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginBasis")
    }
}
