//! Recognizes valid tokens that were issued for another purpose than a client's login.
//!
//! An ID token's audience is the application that a person signed on to, and anyone with an account can get one for a
//! public client. Devices of some providers, such as Cognito and Firebase, do log in with ID tokens.

use super::jwt;
use mast_config::console::Oidc;
use serde_json::{Map, Value};

/// Claims that providers put into access tokens, and not into ID tokens.
const ACCESS_CLAIMS: [&str; 3] = ["scope", "scp", "appid"];

/// Refuses a token whose type says that it grants no access. Keycloak has the type in a claim, and others in the header.
pub(super) fn check_type(header: &Value, claims: &Map<String, Value>) -> Result<(), &'static str> {
    for name in types(header, claims) {
        match name.as_str() {
            "id" | "id_token+jwt" => return Err("it is an ID token; send the access token instead"),
            "refresh" | "offline" => return Err("it is a refresh token; send the access token instead"),
            "logout" | "logout+jwt" | "secevent+jwt" => {
                return Err("it is a logout or event token; send an access token instead");
            }
            _ => {}
        }
    }
    Ok(())
}

fn types<'a>(header: &'a Value, claims: &'a Map<String, Value>) -> impl Iterator<Item = String> {
    let names = [header.get("typ"), claims.get("typ")].into_iter().flatten().filter_map(Value::as_str);
    names.map(|name| name.trim_start_matches("application/").to_ascii_lowercase())
}

/// The console's registration with its single sign-on provider.
pub(super) struct ConsoleClient {
    issuer: String,
    client_id: String,
}

impl ConsoleClient {
    pub fn of(settings: &Oidc) -> Option<ConsoleClient> {
        let issuer = settings.issuer.as_ref()?.trim_end_matches('/').to_owned();
        Some(ConsoleClient { issuer, client_id: settings.client_id.clone() })
    }

    /// Whether `token` is an ID token that was issued for the console.
    pub fn owns(&self, token: &[u8]) -> bool {
        let Some((header, claims)) = jwt::header(token).zip(jwt::unverified_claims(token)) else {
            return false;
        };
        let issuer = claims.get("iss").and_then(Value::as_str).unwrap_or_default();
        let is_console = |name: &Value| *name == self.client_id;
        let is_audience = match claims.get("aud") {
            Some(Value::Array(names)) => names.iter().any(is_console),
            name => name.is_some_and(is_console),
        };
        let is_recipient = ["azp", "client_id"].iter().all(|name| claims.get(*name).is_none_or(is_console));
        let is_access_token = ACCESS_CLAIMS.iter().any(|name| claims.contains_key(*name))
            || types(&header, &claims).any(|name| name == "bearer" || name == "at+jwt");
        issuer.trim_end_matches('/') == self.issuer && is_audience && is_recipient && !is_access_token
    }
}
