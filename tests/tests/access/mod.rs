//! Authentication, permissions, bans and TLS.

mod bans;
mod credentials;
pub mod files;
mod hardening;
mod http_auth;
mod http_authorization;
mod http_clients;
mod identity;
mod lockouts;
mod logins;
mod mosquitto_files;
pub mod pki;
mod revocation;
mod scram;
mod stored_messages;
mod tls;
mod token_issuers;
mod tokens;
