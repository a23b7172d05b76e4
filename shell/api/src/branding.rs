//! Routes for the console's name, logo and colour.

use super::Routes;
use super::wire::{AdminHandle, Body, Caller, admin_of, check_label, json_response, json_with_etag, present};
use crate::routing::routes;
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_base::model::operators::BrandingObject;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};

const MAX_LOGO: usize = 128 << 10;

#[derive(Serialize, utoipa::ToSchema)]
struct ConsoleSettings {
    branding: BrandingObject,
    /// The revision of the branding, for `If-Match`.
    revision: u64,
    /// Single sign-on is configured.
    oidc: bool,
    /// An account with a password exists.
    accounts: bool,
}

/// An omitted field stays, and null restores its default.
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct BrandingChange {
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    name: Option<Option<String>>,
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    logo: Option<Option<String>>,
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    color: Option<Option<String>>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(console_settings)).routes(routes!(set_branding, patch_branding))
}

/// Returns what the login page needs. It requires no token.
#[utoipa::path(get, path = "/api/v1/console", tag = "console", security(()),
    responses((status = 200, body = ConsoleSettings), (status = "4XX", body = Problem)))]
async fn console_settings(State(handle): State<AdminHandle>, request: Parts) -> Result<Response, Problem> {
    super::wire::check_query(&request)?;
    let admin = admin_of(&handle)?;
    let state = admin.state();
    let (branding, revision) = state
        .get::<BrandingObject>(&[])
        .map(|stored| (stored.value.clone(), stored.revision))
        .unwrap_or_default();
    Ok(json_response(
        200,
        &ConsoleSettings {
            branding,
            revision,
            oidc: admin.control.config().oidc.issuer.is_some(),
            accounts: !state.operators.is_empty(),
        },
    ))
}

fn is_logo(url: &str) -> bool {
    url.strip_prefix("data:image/").and_then(|rest| rest.split_once(";base64,")).is_some_and(
        |(format, data)| {
            ["png", "jpeg", "webp", "svg+xml"].contains(&format)
                && STANDARD.decode(data).is_ok_and(|image| (1..=MAX_LOGO).contains(&image.len()))
        },
    )
}

/// Replaces the console's name, logo and colour.
#[utoipa::path(put, path = "/api/v1/branding", tag = "console", request_body = BrandingObject,
    responses((status = 200, body = BrandingObject), (status = "4XX", body = Problem)))]
async fn set_branding(caller: Caller, Body(branding): Body<BrandingObject>) -> Result<Response, Problem> {
    let BrandingObject { name, logo, color } = branding;
    patch_branding(caller, Body(BrandingChange { name: Some(name), logo: Some(logo), color: Some(color) }))
        .await
}

/// Changes the console's name, logo or colour, and keeps the others.
#[utoipa::path(patch, path = "/api/v1/branding", tag = "console", request_body = BrandingChange,
    responses((status = 200, body = BrandingObject), (status = "4XX", body = Problem)))]
async fn patch_branding(caller: Caller, Body(change): Body<BrandingChange>) -> Result<Response, Problem> {
    caller.is_global()?;
    let admin = caller.admin.clone();
    let store = admin.change(|admin| async move {
        let old =
            admin.state().get::<BrandingObject>(&[]).map(|stored| stored.value.clone()).unwrap_or_default();
        let branding = BrandingObject {
            name: change.name.unwrap_or(old.name),
            logo: change.logo.unwrap_or(old.logo),
            color: change.color.unwrap_or(old.color),
        };
        check(&branding)?;
        Ok(json_with_etag(200, caller.store(&admin, branding.clone()).await?, &branding))
    });
    store.await
}

pub(super) fn check(branding: &BrandingObject) -> Result<(), Problem> {
    branding
        .name
        .as_ref()
        .map_or(Ok(()), |name| check_label("the name", name, 64))
        .map_err(|problem| problem.at("name"))?;
    if !branding.logo.as_deref().is_none_or(is_logo) {
        return Err(Problem::invalid(
            "the logo must be a PNG, JPEG, WebP or SVG image of up to 128 KiB",
            "send it as a base64 data URL",
        )
        .at("logo"));
    }
    let is_color = |color: &str| {
        color
            .strip_prefix('#')
            .is_some_and(|digits| digits.len() == 6 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
    };
    if !branding.color.as_deref().is_none_or(is_color) {
        return Err(Problem::invalid("invalid colour", "write it as #rrggbb").at("color"));
    }
    Ok(())
}
