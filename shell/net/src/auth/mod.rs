//! Authentication and the loading of authorization rules: the authenticator chain (client certificate, JWT, password,
//! HTTP), password files and hashing, login rate limits, bans and access control lists.

pub mod acl_file;
pub mod bans;
pub mod certificate;
pub mod chain;
pub mod changing_names;
pub mod claim;
pub mod client_binding;
mod credential_acl;
pub mod enrollment;
pub mod flapping;
pub mod foreign_hash;
pub mod hash;
pub(crate) mod hash_pool;
pub mod http;
pub mod jwks_url;
pub mod jwt;
pub mod jwt_keys;
mod key_fetch;
pub mod login_basis;
pub mod login_rate;
pub mod logins;
pub mod password_file;
pub mod permissions;
pub mod refused;
pub mod rotations;
pub mod scram;
pub mod services;
pub mod state;
mod stored_bans;
mod stored_users;
pub mod success_cache;
pub mod tenant_identity;
mod token_purpose;
pub mod verifier;

pub use acl_file::AclFileError;
pub use bans::{BanSource, Bans};
pub use certificate::{CertificateNameError, CertificateNames};
pub use chain::{ConnectionDetails, Credentials, Denial, Identity, LoginGate, User};
pub use flapping::FlapDetector;
pub use logins::Logins;
pub use mast_config::ban_match::BanCandidate;
pub use password_file::{PasswordFile, PasswordFileError};
pub use refused::{Attempt, Attempts, LoginDiagnostics, Owner, RefusedLogins};
pub use state::{AuthError, AuthState, Checked, StoredUser};
pub use verifier::{Login, PasswordVerifier, VerifierLimits};
