//! The released paths under `mast::auth`.

pub use crate::auth::{chain as gate, permissions as rights, success_cache as successes};
pub use crate::rate;
pub use mast_base::rate::KeyedRate;
pub use mast_config::ban_match::BanCandidate as Suspect;
pub use mast_config::bans::{Ban, Banned};
pub use mast_config::certificate_rule::CertificateRule;
pub use mast_config::rules::is_filter;
pub use mast_net::auth::chain::ConnectionDetails as Circumstances;
pub use mast_net::auth::refused::LoginDiagnostics as Trail;
pub use mast_net::auth::{
    AclFileError, Attempt, Attempts, AuthError, AuthState, BanCandidate, BanSource, Bans,
    CertificateNameError, CertificateNames, Checked, ConnectionDetails, Credentials, Denial, FlapDetector,
    Identity, Login, LoginDiagnostics, LoginGate, Logins, Owner, PasswordFile, PasswordFileError,
    PasswordVerifier, RefusedLogins, StoredUser, User, VerifierLimits,
};

pub mod acl_file {
    pub use mast_config::rules::is_filter;
    pub use mast_net::auth::acl_file::{AclFileError, AclProblem, parse, read};
}

pub mod bans {
    pub use mast_config::ban_match::{BanCandidate, BanCandidate as Suspect, BanKind};
    pub use mast_config::bans::{Ban, Banned};
    pub use mast_net::auth::bans::{BanSource, Bans};
}

pub mod certificate {
    pub use mast_config::certificate_rule::{CertificateRule, rule};
    pub use mast_core::authz::glob_matches as matches;
    pub use mast_net::auth::certificate::{CertificateNameError, CertificateNames, map};
}

pub mod chain {
    pub use mast_net::auth::chain::{
        ConnectionDetails as Circumstances, ConnectionDetails, Credentials, Denial, Identity, LoginGate, User,
    };
}

pub mod flapping {
    pub use mast_net::auth::flapping::FlapDetector;
}

pub mod hash {
    pub use mast_net::auth::hash::{HashProblem, StoredHash};
}

pub mod http {
    pub use mast_config::http_request::header;
    pub use mast_net::auth::http::{HttpAuthError, HttpAuthenticator, HttpCounts, HttpLogin};

    pub mod client {
        pub use mast_net::auth::http::client::{HttpClient, HttpError, HttpSetupError};
    }

    pub mod wire {
        pub use mast_net::auth::http::wire::{
            AuthRequest as Asked, AuthRequest, Verdict, answer, attributes, groups, request,
        };
    }
}

pub mod jwks_url {
    pub use mast_net::auth::jwks_url::{RemoteJwks, RemoteJwks as UrlSet};
}

pub mod jwt {
    pub use mast_net::auth::jwt::{JwtVerifier, Token};
}

pub mod jwt_keys {
    pub use mast_net::auth::jwt_keys::{JwtKeys, JwtKeysError};
}

pub mod login_rate {
    pub use mast_net::auth::login_rate::{LoginRates, Permit};
}

pub mod logins {
    pub use mast_net::auth::logins::{Credential, Logins};
}

pub mod password_file {
    pub use mast_net::auth::password_file::{
        Edit, Edited, LineProblem, PasswordFile, PasswordFileError, edit_text, replace_file,
    };
}

pub mod permissions {
    pub use mast_net::auth::permissions::{Reader, Rights, question};
}

pub mod refused {
    pub use mast_net::auth::refused::{
        Attempt, Attempts, LoginDiagnostics, LoginDiagnostics as Trail, Owner, RefusalReason,
        RefusalReason as Said, RefusedLogins,
    };
}

pub mod state {
    pub use mast_net::auth::state::{AuthError, AuthState, Checked, Profile, StoredUser};
}

pub mod success_cache {
    pub use mast_net::auth::success_cache::{Digest, SuccessCache, SuccessCache as Successes};
}

pub mod verifier {
    pub use mast_net::auth::verifier::{Login, NoRandom, PasswordVerifier, VerifierCounts, VerifierLimits};
}
