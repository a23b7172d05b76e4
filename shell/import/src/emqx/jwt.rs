//! Converts the JWT authenticator.

use super::format::node::Node;
use super::http::accept_verification;
use super::plan::Plan;
use crate::document::{Document, Section};
use crate::report::Outcome;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_config::audience;
use std::collections::BTreeMap;

const MIN_SECRET_BYTES: usize = 32;
const RSA: &[&str] = &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
/// The object identifier of each type of public key, with its algorithms.
const KEY_TYPES: [(&[u8], &[&str]); 4] = [
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", RSA),
    (b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07", &["ES256"]),
    (b"\x06\x05\x2b\x81\x04\x00\x22", &["ES384"]),
    (b"\x06\x03\x2b\x65\x70", &["EdDSA"]),
];

pub(super) fn convert(plan: &mut Plan<'_>, node: &Node) -> Result<(), String> {
    if node.text("from").is_some_and(|field| field != "password") {
        return Err("mast reads tokens only from the password".into());
    }
    let mut document = Document::default();
    let table = document.table("jwt", node.place());
    table
        .set("tenant_claim", "")
        .set("allow_no_expiry", true)
        .set("superuser_claim", "is_superuser")
        .set("attributes_claim", "client_attrs");
    table.set("acl_claim", node.text("acl_claim_name").unwrap_or("acl"));
    let checks =
        claim_checks(node).ok_or("verify_claims can only check iss, aud, the user name and the client ID")?;
    let is_bound = checks.contains_key("user_claim");
    if !is_bound && plan.has_user_bans() {
        return Err("bans of user names need a claim that verify_claims compares with ${username}".into());
    }
    table.set("match_user_name", is_bound);
    if !checks.contains_key("audience") {
        table.set("audience", [audience::ANY]);
    }
    for (key, value) in &checks {
        match *key {
            "audience" => table.set(key, [value]),
            _ => table.set(key, value),
        };
    }
    set_key(plan, node, table)?;
    plan.document.append(document.validated()?);
    if !is_bound {
        plan.note_unbound_tokens();
        let note = "mast ignores it, so rules, their ${username} and targets get the token's sub instead; check your ACL if \
                    the two differ";
        plan.report.add(Outcome::Changed, node.place(), "the user name sent with a token", note);
    }
    let user = checks.get("user_claim").unwrap_or(&"sub");
    plan.report.add(
        Outcome::Changed,
        node.place(),
        "tokens",
        format!("they need the claim {user:.64}, which is the user name; if yours lack it, name another in jwt.user_claim"),
    );
    Ok(())
}

/// mast's keys for `verify_claims`, which is an object or a list of names and values.
fn claim_checks(node: &Node) -> Option<BTreeMap<&'static str, &str>> {
    let claims: Option<Vec<(&str, &str)>> = if node.get("verify_claims").is_some_and(Node::is_list) {
        node.items("verify_claims").iter().map(|item| item.text("name").zip(item.text("value"))).collect()
    } else {
        node.entries("verify_claims").into_iter().map(|(name, value)| Some((name, value.scalar()?))).collect()
    };
    let mut checks = BTreeMap::new();
    for (claim, expected) in claims? {
        let earlier = match (claim, expected) {
            ("", _) | (_, "") | ("aud", audience::ANY) => return None,
            (_, "${username}") => checks.insert("user_claim", claim),
            (_, "${clientid}") => checks.insert("client_id_claim", claim),
            _ if expected.contains("${") => return None,
            ("iss", _) => checks.insert("issuer", expected),
            ("aud", _) => checks.insert("audience", expected),
            _ => return None,
        };
        if earlier.is_some() {
            return None;
        }
    }
    Some(checks)
}

fn set_key(plan: &mut Plan<'_>, node: &Node, table: &mut Section) -> Result<(), String> {
    if node.flag("use_jwks") == Some(true) {
        table.set("jwks_url", node.text("endpoint").ok_or("it has no endpoint")?);
        table.set("algorithms", KEY_TYPES.map(|(_, algorithms)| algorithms).concat());
        if let Some(ssl) = node.get("ssl") {
            accept_verification(ssl);
            if ssl.text("cacertfile").is_some() {
                table.set_path("jwks_ca_file", &plan.pem_file(ssl, "cacertfile")?);
            }
        }
    } else if node.text("algorithm") == Some("public-key") {
        let algorithms = algorithms_of(&plan.pem(node, "public_key")?.text);
        table.set(
            "algorithms",
            algorithms.ok_or("public_key is not an RSA, P-256, P-384 or Ed25519 PUBLIC KEY")?,
        );
        table.set_path("key_file", &plan.pem_file(node, "public_key")?);
    } else {
        let mut secret = node.text("secret").unwrap_or_default().as_bytes().to_vec();
        if node.flag("secret_base64_encoded") == Some(true) {
            secret = STANDARD.decode(secret).map_err(|_| "its secret is not valid Base64")?;
        }
        if secret.len() < MIN_SECRET_BYTES
            || secret.starts_with(b"file://")
            || matches!(secret.last(), Some(b'\r' | b'\n'))
        {
            return Err(format!(
                "mast needs the secret itself, of at least {MIN_SECRET_BYTES} bytes and without a final line break"
            ));
        }
        table
            .set("algorithms", ["HS256", "HS384", "HS512"])
            .set_path("secret_file", &plan.add_file("jwt-secret", &secret));
    }
    Ok(())
}

fn algorithms_of(pem: &str) -> Option<&'static [&'static str]> {
    let (_, rest) = pem.split_once("-----BEGIN PUBLIC KEY-----")?;
    let der = STANDARD.decode(rest.split('-').next()?.replace(char::is_whitespace, "")).ok()?;
    let found = KEY_TYPES.iter().find(|(id, _)| der.windows(id.len()).any(|window| window == *id));
    found.map(|(_, algorithms)| *algorithms)
}
