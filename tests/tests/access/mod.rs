//! Authentication, permissions, bans and TLS.

mod bans;
mod certificate_expiry;
mod client_binding;
mod credentials;
mod emqx_topics;
pub mod files;
mod foreign_hashes;
mod forwarded;
mod hardening;
mod http_auth;
mod http_authorization;
mod http_clients;
mod http_emqx_forms;
mod identity;
mod lockouts;
mod logins;
mod mosquitto_files;
pub mod pki;
mod reloaded_logins;
mod resumed_sessions;
mod revocation;
mod scram;
mod session_owners;
mod stored_messages;
mod tls;
mod token_issuers;
mod tokens;
