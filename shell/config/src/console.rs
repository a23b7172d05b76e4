//! Settings for access to the admin endpoint: TLS and single sign-on.

use super::kind::Kind;
use super::table::section;
use super::{Admin, Layers, TlsFiles, UsernameFrom, invalid};
use clap::ValueEnum;
use mast_base::model::operators::Role;
use std::path::PathBuf;
use url::{Host, Url};

section! {
    /// Single sign-on for the console, with OpenID Connect (docs/console-access.md).
    Oidc {
        /// The provider's issuer URL: HTTPS, or HTTP on this machine. Empty: single sign-on is disabled.
        issuer: Option<String> = "", Kind::Text;
        /// The client ID registered with the provider.
        client_id: String = "mast", Kind::Text;
        /// The client secret. Empty: a public client.
        client_secret: Option<String> = "", Kind::Secret;
        /// Certificate authorities for the provider. Empty: those of the system.
        ca_file: Option<PathBuf> = "", Kind::Text;
        /// Scopes to request besides `openid`.
        scopes: Vec<String> = "profile,email", Kind::List;
        /// The claim that lists groups, in the ID token or else in the user info. Dots select a nested claim.
        groups_claim: String = "groups", Kind::Text;
        /// Entries `GROUP=ROLE` or `GROUP=TENANT:ROLE`. The first that matches applies; without one the login is refused.
        roles: Vec<String> = "", Kind::List;
    }
}

/// The group, tenant and role of an entry of `oidc.roles`.
pub fn parse_mapping(entry: &str) -> Option<(&str, Option<&str>, Role)> {
    let (group, grant) = entry.rsplit_once('=')?;
    let (tenant, role) =
        grant.split_once(':').map_or((None, grant), |(tenant, role)| (Some(tenant.trim()), role));
    Some((group.trim(), tenant, Role::from_str(role.trim(), true).ok()?))
        .filter(|(group, ..)| !group.is_empty() && tenant != Some(""))
}

/// Whether requests to a URL are encrypted or stay on this machine.
pub fn is_protected(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| match (url.scheme(), url.host()) {
        ("https", _) | ("http", Some(Host::Domain("localhost"))) => true,
        ("http", Some(Host::Ipv4(ip))) => ip.is_loopback(),
        ("http", Some(Host::Ipv6(ip))) => ip.is_loopback(),
        _ => false,
    })
}

impl Admin {
    pub const fn scheme(&self) -> &'static str {
        if self.tls_cert.is_some() { "https" } else { "http" }
    }

    pub fn tls(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            cert: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
            given: None,
            client_ca: None,
            crl: None,
            require_client_cert: false,
            username_from: UsernameFrom::Cn,
            alpn_required: false,
            max_record_size: crate::transport::MAX_RECORD_SIZE,
            allow_v1_client_certs: false,
        })
    }
}

pub(super) fn check(layers: &mut Layers, admin: &Admin, oidc: &Oidc) {
    let is_base = |url: &str| {
        Url::parse(url).is_ok_and(|url| {
            ["http", "https"].contains(&url.scheme()) && url.query().or(url.fragment()).is_none()
        })
    };
    let mistakes = [
        (
            admin.tls_cert.is_some() && admin.tls_key.is_none(),
            ["admin", "tls_cert"],
            "also set admin.tls_key",
        ),
        (
            admin.tls_key.is_some() && admin.tls_cert.is_none(),
            ["admin", "tls_key"],
            "also set admin.tls_cert",
        ),
        (
            !admin.public_url.as_deref().is_none_or(is_base),
            ["admin", "public_url"],
            "expected a URL such as https://example.com/mast/",
        ),
        (!oidc.issuer.as_deref().is_none_or(is_protected), ["oidc", "issuer"], "expected an https URL"),
        (
            oidc.issuer.is_some() && admin.public_url.is_none(),
            ["oidc", "issuer"],
            "also set admin.public_url",
        ),
        (
            oidc.issuer.is_some() && oidc.roles.is_empty(),
            ["oidc", "issuer"],
            "also set oidc.roles, or nobody can log in",
        ),
    ];
    for (_, key, problem) in mistakes.into_iter().filter(|(applies, ..)| *applies) {
        invalid(layers, &key, problem.into());
    }
    for entry in oidc.roles.iter().filter(|entry| parse_mapping(entry).is_none()) {
        invalid(
            layers,
            &["oidc", "roles"],
            format!("{entry:?} is not GROUP=ROLE or GROUP=TENANT:ROLE with admin, operator or viewer"),
        );
    }
}
