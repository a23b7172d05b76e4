//! Fuzz target `token`: passwords that may be JSON Web Tokens.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, crypto};
use mast_config::{Place, Sources};
use mast_core::tenant::registry::check_name;
use mast_core::time::Wall;
use mast_net::auth::User;
use mast_net::auth::jwt::{JwtVerifier, Token};
use serde_json::Value;
use std::path::Path;
use std::sync::OnceLock;

const SECRET: &[u8; 32] = b"0123456789abcdef0123456789abcdef";
const WRONG_SECRET: &[u8; 32] = b"fedcba9876543210fedcba9876543210";
/// The current time, in seconds since the Unix epoch.
const NOW: u64 = 1000;

const SETTINGS: &str = "\
algorithms = ['HS256']
issuer = 'us'
audience = ['mast']
superuser_claim = 'super'
attributes_claim = 'is'
groups_claim = 'in'
leeway = '1s'
";

fn verifier() -> &'static JwtVerifier {
    static VERIFIER: OnceLock<JwtVerifier> = OnceLock::new();
    VERIFIER.get_or_init(|| {
        // The verifier reads the file once, so it can be temporary.
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), SECRET).expect("a secret");
        let text = format!("[jwt]\nsecret_file = '{}'\n{SETTINGS}", file.path().display());
        let sources = Sources { place: Place { is_root: true, ..Place::default() }, ..Sources::default() };
        let (config, _) =
            sources.check(Some((Path::new("mast.toml"), &text))).expect("a valid configuration");
        JwtVerifier::new(&config.jwt).expect("a valid secret")
    })
}

/// Verifies the input as a password, then as a JWT header and claims (one line each) signed with the right and a wrong
/// secret.
///
/// # Panics
///
/// If a token without a valid signature is accepted, or the resulting user contradicts the claims.
pub fn token(data: &[u8]) {
    let verify = |password: &[u8]| verifier().verify(password, Wall(NOW * 1000));
    assert!(!matches!(verify(data), Token::Accepted(_)), "an unsigned token was accepted");
    let end = data.iter().position(|byte| *byte == b'\n').unwrap_or(data.len());
    let (header, claims) = (&data[..end], data.get(end + 1..).unwrap_or_default());
    let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let signed = |secret: &[u8]| {
        let key = EncodingKey::from_secret(secret).expect("a secret");
        let signature = crypto::sign(text.as_bytes(), &key, Algorithm::HS256).expect("a signature");
        verify(format!("{text}.{signature}").as_bytes())
    };
    assert!(
        !matches!(signed(WRONG_SECRET), Token::Accepted(_)),
        "a token signed with another secret was accepted"
    );
    if let Token::Accepted(user) = signed(SECRET) {
        let header: Value = serde_json::from_slice(header).expect("an accepted token is valid JSON");
        assert_eq!(header["alg"], "HS256");
        assert_matches_claims(
            &serde_json::from_slice(claims).expect("an accepted token is valid JSON"),
            &user,
        );
    }
}

fn assert_matches_claims(claims: &Value, user: &User) {
    assert!(claims["sub"] == *user.name && !user.name.is_empty());
    let tenant = user.tenant.as_deref().expect("a token names a tenant");
    assert!(claims["tenant"] == *tenant && check_name(tenant).is_ok());
    assert!(user.expires.is_some_and(|at| at > Wall(NOW * 1000)) && claims["exp"].is_number());
    assert_eq!(claims["iss"], "us");
    assert!(
        claims["aud"] == "mast" || claims["aud"].as_array().is_some_and(|all| all.contains(&"mast".into()))
    );
    assert_eq!(user.claims.superuser, claims["super"] == true);
    let groups = user.claims.groups.as_deref().unwrap_or_default();
    assert!(groups.is_empty() || groups.len() == claims["in"].as_array().map_or(0, Vec::len));
}
