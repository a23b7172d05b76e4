//! Settings that determine a client's identity: tenants, authenticator chains, client certificate rules and JWTs.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use jsonwebtoken::Algorithm;
use mast_core::tenant::registry::{NameError, check_name};

use super::{
    certificate_rule::{self, CertificateRule},
    invalid,
    keys::{Auth, Tenants},
    kind::{Kind, Switch},
    layers::Layers,
    nearest::nearest,
    table::{choice, section},
};

choice! {
    /// An authentication method in a listener's chain.
    Authenticator { Certificate = "certificate", Jwt = "jwt", Http = "http", Password = "password" }
}

impl Authenticator {
    /// All authenticators, in the order of the default chain: the cheapest and strongest come first.
    pub const ALL: [Authenticator; 4] =
        [Authenticator::Certificate, Authenticator::Jwt, Authenticator::Password, Authenticator::Http];
}

section! {
    /// A tenant. The part after the dot is its name: 1 to 64 of A-Z, a-z, 0-9, _ and -. A section may be empty.
    Tenant {
        /// Password file for this tenant. Users who log in with it belong to this tenant; the tenant's listeners use
        /// no other password file.
        password_file: Option<PathBuf> = "", Kind::Text;
        /// Access control list of this tenant, in place of `auth.acl_file`.
        acl_file: Option<PathBuf> = "", Kind::Text;
        /// Whether its clients are spread over all shards or placed on one. "auto" is the same as true.
        /// Changes require a restart.
        spread: Switch = "auto", Kind::Switch;
        /// In a cluster: this tenant's telemetry filters, in place of `cluster.telemetry`.
        telemetry: Vec<String> = "", Kind::List;
    }
}

section! {
    /// Rules that map client certificates to users, as an array of tables (`[[certificate]]`) in evaluation order;
    /// the first whose conditions all match applies. Patterns may contain `*`. `%cn` and `%san` expand to values from
    /// the certificate. These rules are evaluated first, then the listener's `username_from`.
    CertificateKeys {
        /// Pattern for the subject's common name. Empty: any, or none.
        cn: Option<String> = "", Kind::Text;
        /// Pattern for one of the alternative names (DNS, e-mail, URI).
        san: Option<String> = "", Kind::Text;
        /// Parts of the subject that must all be present, such as "O=acme" or "OU=dev-*".
        subject: Vec<String> = "", Kind::List;
        /// Tenant of the client. Empty: the listener's, or `tenants.default`.
        tenant: Option<String> = "", Kind::Text;
        /// User name of the client.
        user: String = "%cn", Kind::Text;
        /// Pattern that the client id must match; `%u` is the user name. Empty: any client id.
        client_id: Option<String> = "", Kind::Text;
        /// `device` or `application`. Empty: `offline.application_clients` decides.
        client_type: Option<String> = "", Kind::Text;
        /// SHA-256 fingerprint of a CA in `client_ca`, as `openssl x509 -noout -fingerprint -sha256` prints it. The rule
        /// then matches only that CA's certificates, and they are refused unless such a rule matches. Empty: any CA that no
        /// rule names.
        issuer: Option<String> = "", Kind::Text;
    }
}

section! {
    /// JSON web tokens in the password field of CONNECT. A token must have an expiry, and the connection is closed
    /// when it expires.
    Jwt {
        /// Accepted algorithms: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA.
        /// Required for JWT authentication.
        algorithms: Vec<String> = "", Kind::List;
        /// File with the secret of the HS algorithms, at least 32 bytes; a trailing newline is ignored.
        secret_file: Option<PathBuf> = "", Kind::Text;
        /// PEM file with the public key of the other algorithms.
        key_file: Option<PathBuf> = "", Kind::Text;
        /// File with a key set (JWKS); the token's `kid` selects the key. A changed file is reloaded when the next
        /// token arrives.
        jwks_file: Option<PathBuf> = "", Kind::Text;
        /// URL of a key set (JWKS), fetched at startup, periodically, and when a token refers to an unknown key. Its
        /// tokens are refused until the first successful fetch.
        jwks_url: Option<String> = "", Kind::Text;
        /// PEM file with CA certificates for verifying the server at `jwks_url`. Empty: the system's CAs.
        jwks_ca_file: Option<PathBuf> = "", Kind::Text;
        /// Interval between fetches of `jwks_url`.
        jwks_refresh: Duration = "5m", Kind::Time { min_ms: 1000, max_ms: 86_400_000 };
        /// Minimum time between fetches, however many tokens refer to unknown keys.
        jwks_pause: Duration = "10s", Kind::Time { min_ms: 100, max_ms: 3_600_000 };
        /// Claim with the user name.
        user_claim: String = "sub", Kind::Text;
        /// Claim with the tenant; a token without it is refused. Empty: clients belong to the listener's tenant, or to `tenants.default`.
        tenant_claim: String = "tenant", Kind::Text;
        /// Claim that is `true` for superusers, to whom the rules of their tenant don't apply. Empty: tokens never
        /// grant superuser status.
        superuser_claim: Option<String> = "", Kind::Text;
        /// Claim with an object of attributes for rules: strings, numbers or booleans. Empty: none.
        attributes_claim: Option<String> = "", Kind::Text;
        /// Claim with a list of groups for rules. Any claim can be a path, such as `realm_access.roles`. Empty: none.
        groups_claim: Option<String> = "", Kind::Text;
        /// Claim with an ACL in EMQX's format, usually `acl`. Empty: none.
        acl_claim: Option<String> = "", Kind::Text;
        /// Required value of the `iss` claim. Empty: any.
        issuer: Option<String> = "", Kind::Text;
        /// Accepted audiences; the `aud` claim must equal or contain one of them. Without `aud`, `client_id` counts. Required; `*` accepts any.
        audience: Vec<String> = "", Kind::List;
        /// Allowed clock skew.
        leeway: Duration = "0s", Kind::Time { min_ms: 0, max_ms: 600_000 };
        /// Claim that must equal the client ID, such as `sub`; a token without it is refused. Empty: a token works with any client ID.
        client_id_claim: Option<String> = "", Kind::Text;
        /// Refuse a token in the password unless the CONNECT user name equals its `user_claim`.
        match_user_name: bool = "false", Kind::Bool;
        /// Accept tokens without `exp`. They stay valid until their key is removed.
        allow_no_expiry: bool = "false", Kind::Bool;
    }
}

impl Jwt {
    /// Whether any key is configured.
    pub fn is_configured(&self) -> bool {
        self.secret_file.is_some()
            || self.key_file.is_some()
            || self.jwks_file.is_some()
            || self.jwks_url.is_some()
    }

    /// The accepted algorithms. Validation has already rejected unknown names.
    pub fn algorithms(&self) -> Vec<Algorithm> {
        self.algorithms.iter().filter_map(|name| name.parse().ok()).collect()
    }
}

const ALGORITHMS: [&str; 12] = [
    "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384",
    "EdDSA",
];

/// Returns all tenant names in the order of their ids, and the sections of the tenants that have one.
pub(super) fn tenants(layers: &mut Layers, tenants: &Tenants) -> (Vec<String>, BTreeMap<String, Tenant>) {
    let mut listed = std::collections::BTreeSet::new();
    for name in &tenants.names {
        if let Err(error) = check_name(name) {
            invalid(layers, &["tenants", "names"], name_problem(name, error));
        } else if !listed.insert(name) {
            invalid(layers, &["tenants", "names"], format!("\"{name}\" is listed twice"));
        }
    }
    let mut names = tenants.names.clone();
    let mut sections = BTreeMap::new();
    for name in layers.names("tenant") {
        match (check_name(&name), Tenant::build(&layers.section(&["tenant", &name], Tenant::KEYS))) {
            (Err(error), _) => invalid(layers, &["tenant", &name], name_problem(&name, error)),
            (Ok(()), Err(key)) => {
                invalid(layers, &["tenant", &name, key], "invalid value for this key".into())
            }
            (Ok(()), Ok(section)) => {
                if !listed.contains(&name) {
                    names.push(name.clone());
                }
                sections.insert(name, section);
            }
        }
    }
    if let Some(default) = tenants.default.as_ref().filter(|d| !names.contains(d)) {
        // Only the operator's own choice may send clients without a tenant to one that the API creates.
        if !layers.is_set(&["tenants", "default"]) {
            let what = format!("no tenant \"{default}\"; there are: {}", names.join(", "));
            invalid(layers, &["tenants", "default"], what);
        } else if let Err(what) = check_reference(default) {
            invalid(layers, &["tenants", "default"], what);
        }
    }
    (names, sections)
}

/// Checks a key that names a tenant. It [need not exist](crate::tenant_references).
pub(super) fn check_reference(name: &str) -> Result<(), String> {
    check_name(name).map_err(|error| name_problem(name, error))
}

fn name_problem(name: &str, error: NameError) -> String {
    let name = name.escape_debug();
    match error {
        NameError::Length | NameError::Character => {
            format!("\"{name}\": a tenant's name is 1 to 64 of A-Z, a-z, 0-9, _ and -")
        }
        NameError::Reserved => format!("\"{name}\": this name is reserved for mast itself"),
    }
}

/// Builds the client certificate rules, in evaluation order.
pub(super) fn certificate_rules(layers: &mut Layers) -> Vec<CertificateRule> {
    let mut numbers = Vec::new();
    for name in layers.names("certificate") {
        match name.parse::<u32>() {
            Ok(number) => numbers.push((number, name)),
            Err(_) => invalid(
                layers,
                &["certificate", &name],
                "rules must be numbered or written as [[certificate]]".into(),
            ),
        }
    }
    numbers.sort_unstable();
    let mut rules: Vec<CertificateRule> = Vec::new();
    for (_, name) in numbers {
        let at = |key| ["certificate", name.as_str(), key];
        let values = layers.section(&["certificate", &name], CertificateKeys::KEYS);
        let keys = match CertificateKeys::build(&values) {
            Ok(keys) => keys,
            Err(key) => {
                invalid(layers, &at(key), "invalid value for this key".into());
                continue;
            }
        };
        if let Some(Err(what)) = keys.tenant.as_deref().map(check_reference) {
            invalid(layers, &at("tenant"), what);
        }
        if let Some(before) =
            rules.iter().position(CertificateRule::matches_all).filter(|_| keys.issuer.is_none())
        {
            let what = format!(
                "the earlier rule {} matches every certificate, so this one is never tried",
                before + 1
            );
            invalid(layers, &["certificate", &name], what);
        }
        match certificate_rule::rule(&keys) {
            Ok(rule) => rules.push(rule),
            Err((key, problem)) => invalid(layers, &at(key), problem),
        }
    }
    rules
}

/// Validates the `[jwt]` section. Errors are added to `layers`.
pub(super) fn check_jwt(layers: &mut Layers, jwt: &Jwt) {
    for name in &jwt.algorithms {
        if ALGORITHMS.contains(&name.as_str()) {
            continue;
        }
        let what = if name.eq_ignore_ascii_case("none") {
            "tokens without a signature are never accepted".to_owned()
        } else {
            format!("\"{name}\" is not a supported algorithm{}", suggestion(name, &ALGORITHMS))
        };
        invalid(layers, &["jwt", "algorithms"], what);
    }
    if jwt.is_configured() && jwt.algorithms.is_empty() {
        let what = "name the algorithms that are accepted, such as [\"ES256\"]";
        invalid(layers, &["jwt", "algorithms"], what.into());
    }
    let is_hmac = |name: &String| name.starts_with("HS");
    if jwt.secret_file.is_some() && !jwt.algorithms.iter().any(is_hmac) {
        invalid(layers, &["jwt", "secret_file"], "has no effect because no HS algorithm is accepted".into());
    }
    if jwt.key_file.is_some() && jwt.algorithms.iter().all(is_hmac) {
        invalid(
            layers,
            &["jwt", "key_file"],
            "has no effect because no public-key algorithm is accepted".into(),
        );
    }
    if let Some(Err(problem)) = jwt.jwks_url.as_deref().map(check_url) {
        invalid(layers, &["jwt", "jwks_url"], problem);
    }
    if jwt.user_claim.is_empty() {
        invalid(layers, &["jwt", "user_claim"], "a claim name is required".into());
    }
}

/// Checks that `url` is an HTTP or HTTPS URL without user info.
pub(super) fn check_url(url: &str) -> Result<(), String> {
    let uri: Result<hyper::Uri, _> = url.parse();
    let good = uri.is_ok_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|a| !a.as_str().contains('@'))
    });
    // The error does not quote the URL, because it may contain a password.
    if good {
        Ok(())
    } else {
        Err("expected an address such as \"https://auth.example/mqtt\" (without a user)".to_owned())
    }
}

/// Which authenticators are configured for a listener.
#[derive(Clone, Copy)]
pub(super) struct Available {
    pub certificate: bool,
    pub jwt: bool,
    pub http: bool,
}

impl Available {
    /// Returns whether `authenticator` is configured, and a hint on how to configure it.
    fn has(self, authenticator: Authenticator) -> (bool, &'static str) {
        match authenticator {
            Authenticator::Certificate => (
                self.certificate,
                "the listener does not request client certificates: set client_ca in its TLS section",
            ),
            Authenticator::Jwt => (
                self.jwt,
                "no keys are configured: set jwt.secret_file, jwt.key_file, jwt.jwks_file or jwt.jwks_url",
            ),
            Authenticator::Http => (self.http, "there is no authentication server: set http_auth.url"),
            // Always available, because users can be added through the API at any time.
            Authenticator::Password => (true, ""),
        }
    }
}

/// Builds a listener's chain from the authenticators in `named`, or from all available ones if that is empty.
pub(super) fn chain(
    layers: &mut Layers,
    listener: &str,
    named: &[String],
    available: Available,
) -> Vec<Authenticator> {
    if named.is_empty() {
        return Authenticator::ALL.into_iter().filter(|a| available.has(*a).0).collect();
    }
    if named == ["none"] {
        return Vec::new();
    }
    let at = ["listener", listener, "authenticators"];
    let mut chain = Vec::new();
    for name in named {
        let Some(authenticator) = Authenticator::ALL.into_iter().find(|a| a.as_str() == name) else {
            let what =
                format!("\"{name}\" is not an authenticator{}", suggestion(name, Authenticator::WORDS));
            invalid(layers, &at, what);
            continue;
        };
        let (is_available, hint) = available.has(authenticator);
        if chain.contains(&authenticator) {
            invalid(layers, &at, format!("\"{name}\" is listed twice"));
        } else if is_available {
            chain.push(authenticator);
        } else {
            invalid(layers, &at, format!("\"{name}\" cannot be used: {hint}"));
        }
    }
    chain
}

fn suggestion(word: &str, words: &[&str]) -> String {
    match nearest(word, words.iter().copied()) {
        Some(near) => format!("; did you mean \"{near}\"?"),
        None => format!("; there are {}", words.join(", ")),
    }
}

/// Whether any password file applies to a listener of `tenant`, which is `None` if the listener has no fixed tenant.
pub(super) fn has_passwords(
    auth: &Auth,
    sections: &BTreeMap<String, Tenant>,
    tenant: Option<&String>,
) -> bool {
    let own = |t: &Tenant| t.password_file.is_some();
    let of_tenants = match tenant {
        Some(name) => sections.get(name).is_some_and(own),
        None => sections.values().any(own),
    };
    auth.password_file.is_some() || of_tenants
}
