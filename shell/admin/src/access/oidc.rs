//! The OpenID Connect code flow with PKCE. State, nonce and verifier derive from a secret in the browser's cookie, so any edge can
//! complete a login.

use super::tokens::digest_of;
use bytes::Bytes;
use hyper::StatusCode;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use mast_base::model::operators::LoginSource;
use mast_config::Config;
use mast_config::console::{Oidc, is_protected, parse_mapping};
use mast_net::auth::claim;
use mast_net::auth::http::client::{HttpClient, HttpError};
use oauth2::basic::{
    BasicErrorResponse, BasicErrorResponseType, BasicRevocationErrorResponse,
    BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, StandardRevocableToken, StandardTokenResponse,
    TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug, thiserror::Error)]
pub enum OidcError {
    #[error("the provider failed: {0}")]
    Provider(String),
    #[error("invalid ID token: {0}")]
    Token(String),
    #[error("no entry of oidc.roles matches {0:?} with the groups {1}")]
    NoRole(String, Value),
    #[error(
        "{name:?} has no claim {claim:?} in the ID token or the user info; put the account into a group, have the \
         provider send the claim (Keycloak needs a mapper with \"Add to ID token\"), or change oidc.groups_claim"
    )]
    NoClaim { name: String, claim: String },
    #[error("oidc.groups_claim is \"email\", but the provider has not verified the address of {0:?}")]
    UnverifiedEmail(String),
    #[error(
        "group overage: {0:?} is in too many groups, so the provider left them out of the ID token; have it send only \
         the groups assigned to this application, or use application roles with oidc.groups_claim = \"roles\""
    )]
    GroupOverage(String),
}

fn failed(error: impl std::fmt::Display) -> OidcError {
    OidcError::Provider(error.to_string())
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: String,
}

impl oauth2::ExtraTokenFields for IdToken {}

type Client = oauth2::Client<
    BasicErrorResponse,
    StandardTokenResponse<IdToken, BasicTokenType>,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

/// Derives a value for `purpose` that only the holder of `secret` can compute.
pub fn derive(purpose: &str, secret: &str) -> String {
    digest_of(&format!("{purpose} {secret}"))
}

/// One attempt to sign on. The tabs of a browser share its secret, and each attempt has its own random ID.
pub struct Attempt {
    browser_secret: String,
    id: String,
}

impl Attempt {
    pub fn new(browser_secret: &str, id: &str) -> Attempt {
        Attempt { browser_secret: browser_secret.to_owned(), id: id.to_owned() }
    }

    /// The attempt that the provider's `state` names, if this browser has started it.
    pub fn resume(browser_secret: &str, state: &str) -> Option<Attempt> {
        let (id, _) = state.split_once('.')?;
        Some(Attempt::new(browser_secret, id)).filter(|attempt| attempt.state() == state)
    }

    fn derive(&self, purpose: &str) -> String {
        derive(&format!("{purpose} {}", self.id), &self.browser_secret)
    }

    fn state(&self) -> String {
        format!("{}.{}", self.id, self.derive("state"))
    }

    fn verifier(&self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.derive("verifier"))
    }
}

fn http_client(settings: &Oidc) -> Result<HttpClient, String> {
    let issuer = settings.issuer.as_deref().unwrap_or_default();
    HttpClient::new(issuer, settings.ca_file.as_deref(), REQUEST_TIMEOUT, 1 << 20)
        .map_err(|error| format!("oidc.ca_file: {error}"))
}

/// Checks the files that a login would read, without contacting the provider.
pub fn check_files(settings: &Oidc) -> Result<(), String> {
    http_client(settings).map(drop)
}

pub struct Provider<'a> {
    settings: &'a Oidc,
    http: Arc<HttpClient>,
    client: Client,
    metadata: Value,
}

impl Provider<'_> {
    pub async fn discover(config: &Config) -> Result<Provider<'_>, OidcError> {
        let settings = &config.oidc;
        let [issuer, base] = [&settings.issuer, &config.admin.public_url]
            .map(|url| url.as_deref().unwrap_or_default().trim_end_matches('/'));
        let http = Arc::new(http_client(settings).map_err(failed)?);
        let metadata = get(&http, &format!("{issuer}/.well-known/openid-configuration")).await?;
        if metadata["issuer"].as_str().map(|url| url.trim_end_matches('/')) != Some(issuer) {
            return Err(failed(format!(
                "its issuer is {}, which differs from oidc.issuer",
                metadata["issuer"]
            )));
        }
        let basic = metadata["token_endpoint_auth_methods_supported"]
            .as_array()
            .is_none_or(|methods| methods.contains(&json!("client_secret_basic")));
        let mut client = Client::new(ClientId::new(settings.client_id.clone()))
            .set_redirect_uri(RedirectUrl::new(format!("{base}/api/v1/oidc-callback")).map_err(failed)?)
            .set_auth_type(if basic { AuthType::BasicAuth } else { AuthType::RequestBody });
        if let Some(secret) = &settings.client_secret {
            client = client.set_client_secret(ClientSecret::new(secret.clone()));
        }
        Ok(Provider { settings, http, client, metadata })
    }

    fn endpoint(&self, name: &str) -> Result<String, OidcError> {
        self.metadata[name]
            .as_str()
            .filter(|url| is_protected(url))
            .map(str::to_owned)
            .ok_or_else(|| failed(format!("its {name} is not an https URL")))
    }

    /// The provider's URL to which the browser is sent to log in. With `ask_again`, the provider asks for credentials even
    /// if the browser has a session there.
    pub fn login_url(self, attempt: &Attempt, reauthenticate: bool) -> Result<String, OidcError> {
        let endpoint = AuthUrl::new(self.endpoint("authorization_endpoint")?).map_err(failed)?;
        let scopes = BTreeSet::from_iter(self.settings.scopes.iter().cloned().chain(["openid".to_owned()]));
        let client = self.client.set_auth_uri(endpoint);
        let mut request = client
            .authorize_url(|| CsrfToken::new(attempt.state()))
            .add_scopes(scopes.into_iter().map(Scope::new))
            .add_extra_param("nonce", attempt.derive("nonce"))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&attempt.verifier()));
        if reauthenticate {
            request = request.add_extra_param("prompt", "login");
        }
        let (url, _) = request.url();
        Ok(url.into())
    }

    /// The claims of a token that the provider has signed for this client.
    async fn verify(&self, token: &str, required: &[&str]) -> Result<Value, OidcError> {
        let invalid = |why: &dyn std::fmt::Display| OidcError::Token(why.to_string());
        let header = jsonwebtoken::decode_header(token).map_err(|error| invalid(&error))?;
        if [Algorithm::HS256, Algorithm::HS384, Algorithm::HS512].contains(&header.alg) {
            return Err(invalid(&"it must be signed with a public-key algorithm"));
        }
        let mut validation = Validation::new(header.alg);
        validation.set_audience(&[&self.settings.client_id]);
        validation.set_issuer(&[self.endpoint("issuer")?]);
        validation.set_required_spec_claims(required);
        let set = get(&self.http, &self.endpoint("jwks_uri")?).await?;
        let keys = set["keys"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|key| header.kid.as_ref().is_none_or(|kid| key["kid"] == *kid));
        let results = keys
            .filter_map(|key| DecodingKey::from_jwk(&Deserialize::deserialize(key).ok()?).ok())
            .map(|key| jsonwebtoken::decode::<Value>(token, &key, &validation));
        let result = results.reduce(Result::or).ok_or_else(|| invalid(&"its key is unknown"))?;
        result.map(|token| token.claims).map_err(|error| invalid(&error))
    }

    /// `None` if the access token does not give access to it, as with Keycloak's lightweight tokens.
    async fn user_info(&self, url: &str, access_token: &str) -> Result<Option<Value>, OidcError> {
        let (status, body) = request(&self.http, url, Some(access_token)).await?;
        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            return Ok(None);
        }
        match std::str::from_utf8(&body).map(str::trim) {
            Ok(token) if status.is_success() && jsonwebtoken::decode_header(token).is_ok() => {
                self.verify(token, &["sub"]).await.map(Some)
            }
            _ => json_of(url, status, &body).map(Some),
        }
    }

    async fn claims(&self, token: &str, attempt: &Attempt) -> Result<Value, OidcError> {
        let claims = self.verify(token, &["exp", "aud", "iss", "sub"]).await?;
        if claims["nonce"] != attempt.derive("nonce")
            || claims.get("azp").is_some_and(|party| *party != self.settings.client_id)
        {
            return Err(OidcError::Token("it belongs to another login".to_owned()));
        }
        Ok(claims)
    }

    /// Redeems an authorization code.
    pub async fn complete(self, code: String, attempt: &Attempt) -> Result<LoginSource, OidcError> {
        let http = Arc::clone(&self.http);
        let send = move |request: oauth2::HttpRequest| {
            let http = Arc::clone(&http);
            async move {
                let (status, body) = http.send(request.map(Into::into)).await?;
                let mut response =
                    oauth2::HttpResponse::new(tokens_only(&body).unwrap_or_else(|| body.to_vec()));
                *response.status_mut() = status;
                Ok::<_, HttpError>(response)
            }
        };
        let client = self
            .client
            .clone()
            .set_token_uri(TokenUrl::new(self.endpoint("token_endpoint")?).map_err(failed)?);
        let tokens = client
            .exchange_code(AuthorizationCode::new(code))
            .set_pkce_verifier(attempt.verifier())
            .request_async(&send)
            .await
            .map_err(|error| match error {
                RequestTokenError::Parse(..) => failed("the response of its token endpoint has no ID token"),
                RequestTokenError::Request(cause) => failed(format!("token endpoint: {cause}")),
                RequestTokenError::ServerResponse(response)
                    if matches!(
                        response.error(),
                        BasicErrorResponseType::InvalidClient | BasicErrorResponseType::UnauthorizedClient
                    ) =>
                {
                    failed(format!("{response}; check oidc.client_id and oidc.client_secret"))
                }
                other => failed(other),
            })?;
        let mut claims = self.claims(&tokens.extra_fields().id_token, attempt).await?;

        let claim = &self.settings.groups_claim;
        let groups_in = |claims: &Value| {
            claims.as_object().and_then(|claims| claim::find(claims, claim)).cloned().unwrap_or_default()
        };
        let overage = claims
            .as_object()
            .is_some_and(|claims| claim::is_overage(claims, claim))
            .then(|| OidcError::GroupOverage(name_in(&claims)));
        let mut is_unverified = has_unverified_email(&claims);
        if groups_in(&claims).is_null()
            && let Ok(url) = self.endpoint("userinfo_endpoint")
        {
            match self.user_info(&url, tokens.access_token().secret()).await {
                Ok(Some(info)) if info["sub"] != claims["sub"] => {
                    return Err(failed("its user info is about another subject"));
                }
                Ok(Some(info)) => {
                    is_unverified |= has_unverified_email(&info);
                    claims = info;
                }
                Ok(None) => {}
                Err(error) => return Err(overage.unwrap_or(error)),
            }
        }
        let (name, groups) = (name_in(&claims), groups_in(&claims));
        if claim == "email" && is_unverified {
            return Err(OidcError::UnverifiedEmail(name));
        }
        if groups.is_null() {
            return Err(overage.unwrap_or(OidcError::NoClaim { name, claim: claim.clone() }));
        }
        let is_member =
            |group: &str| groups == group || groups.as_array().is_some_and(|all| all.contains(&json!(group)));
        match self
            .settings
            .roles
            .iter()
            .find(|entry| parse_mapping(entry).is_some_and(|(group, ..)| is_member(group)))
        {
            Some(mapping) => {
                Ok(LoginSource::Oidc { name, mapping: mapping.clone(), issuer: self.settings.issuer.clone() })
            }
            None => Err(OidcError::NoRole(name, groups)),
        }
    }
}

/// Cognito sends `email_verified` as a string, and Entra ID omits it.
fn has_unverified_email(claims: &Value) -> bool {
    claims.get("email_verified").is_some_and(|verified| *verified != true && *verified != "true")
}

fn name_in(claims: &Value) -> String {
    let name = ["preferred_username", "email", "sub"].iter().find_map(|name| claims[name].as_str());
    crate::state::audit::short_name(name.unwrap_or_default().to_owned())
}

/// Reduces a token response to the fields that a login needs. Providers deviate from RFC 6749 in the others, for example with
/// `expires_in` as a string or `scope` as a list. `None` if it has no ID token.
fn tokens_only(body: &[u8]) -> Option<Vec<u8>> {
    let response: Value = serde_json::from_slice(body).ok()?;
    let (id_token, access_token) =
        (response["id_token"].as_str()?, response["access_token"].as_str().unwrap_or_default());
    Some(
        json!({ "id_token": id_token, "access_token": access_token, "token_type": "bearer" })
            .to_string()
            .into(),
    )
}

async fn request(
    http: &HttpClient,
    url: &str,
    bearer: Option<&str>,
) -> Result<(StatusCode, Bytes), OidcError> {
    let request = bearer.iter().fold(hyper::Request::get(url), |request, token| {
        request.header("authorization", format!("Bearer {token}"))
    });
    http.send(request.body(Default::default()).map_err(failed)?)
        .await
        .map_err(|error| failed(format!("{url}: {error}")))
}

fn json_of(url: &str, status: StatusCode, body: &[u8]) -> Result<Value, OidcError> {
    if !status.is_success() {
        return Err(failed(format!("{url}: status {status}")));
    }
    serde_json::from_slice(body).map_err(|_| failed(format!("{url}: the response is not JSON")))
}

async fn get(http: &HttpClient, url: &str) -> Result<Value, OidcError> {
    let (status, body) = request(http, url, None).await?;
    json_of(url, status, &body)
}
