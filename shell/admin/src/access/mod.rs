//! Who may use the admin API.

pub mod ended_logins;
pub mod identity;
pub mod oidc;
pub mod personal_tokens;
pub mod recovery;
pub mod tokens;
