//! Routes that show a tenant's switches, and turn them on and off. `with_switches!` lists them.

use super::Routes;
use super::owner::Owner;
use super::wire::{Body, Caller, Names, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::state::Kind;
use mast_admin::state::switches::SwitchSource;
use mast_base::model::problem::Problem;
use mast_base::model::switches::*;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of any switch's PUT, and its table in a file.
#[derive(Serialize, Deserialize)]
pub struct SwitchSpec {
    pub enabled: bool,
}

/// `None` if the switch is off.
pub(super) fn source_of(admin: &Admin, switch: Switch, tenant: &str) -> Option<SwitchSource> {
    let config = admin.control.config();
    admin.state().switch_source(&config, switch, tenant)
}

fn owner_of(source: Option<SwitchSource>) -> Owner {
    match source {
        Some(SwitchSource::File) => Owner::File,
        Some(SwitchSource::Plan) => Owner::Plan,
        Some(SwitchSource::Store) | None => Owner::Store,
    }
}

/// Checks a change that comes from a PUT or from `mast apply`.
pub(super) fn check_change(
    caller: &Caller,
    switch: Switch,
    tenant: &str,
    enabled: bool,
) -> Result<(), Problem> {
    match source_of(&caller.admin, switch, tenant) {
        Some(SwitchSource::File) => {
            let file = caller.admin.control.file_for(caller.reader());
            let table = format!("[tenant.{tenant}.{}]", switch.name());
            Err(Problem::of_file(switch.subject(), &table, file.as_deref()))
        }
        Some(SwitchSource::Plan) if !enabled => Err(super::plans::owned_by_plan(switch.subject())),
        Some(SwitchSource::Plan | SwitchSource::Store) | None => Ok(()),
    }
}

/// Returns what turns the switch on afterwards.
async fn change<T: SwitchObject + Kind>(
    caller: Caller,
    tenant: String,
    enabled: bool,
) -> Result<Option<SwitchSource>, Problem> {
    let changed = caller.requester().change(move |admin| async move {
        caller.tenant(&tenant)?;
        check_change(&caller, T::SWITCH, &tenant, enabled)?;
        let mut batch = admin.batch(&caller.who);
        let is_stored = admin.state().get::<T>(&[tenant.as_str()]).is_some();
        match (is_stored, enabled) {
            (false, true) => batch.put(&admin.state(), T::of(tenant.clone()))?,
            (true, false) => batch.delete(&T::of(tenant.clone())),
            (false, false) | (true, true) => {}
        }
        admin.commit(batch).await?;
        Ok(source_of(&admin, T::SWITCH, &tenant))
    });
    changed.await
}

/// Gives each switch its own operations and schemas in the OpenAPI document.
macro_rules! switch_routes {
    ($($switch:ident {
        object: $object:ident,
        name: $name:ident,
        subject: $subject:tt,
        help: $help:tt,
        plan_help: $plan_help:expr,
        get: $get:ident $get_summary:tt,
        put: $put:ident $put_summary:tt,
        request: $request:ident $({ enabled: $enabled_description:tt })?,
        response: $response:ident $({ owner: $owner_description:tt })?,
    })*) => {
        pub(super) fn routes() -> Routes {
            Routes::new()$(.routes(routes!($get, $put)))*
        }

        $(
            #[derive(Serialize, Deserialize, ToSchema)]
            #[serde(deny_unknown_fields)]
            struct $request {
                $(#[doc = $enabled_description])?
                enabled: bool,
            }

            // For a switch whose response has the request's schema.
            impl From<Option<SwitchSource>> for $request {
                fn from(source: Option<SwitchSource>) -> Self {
                    Self { enabled: source.is_some() }
                }
            }

            $(
                #[derive(Serialize, ToSchema)]
                struct $response {
                    enabled: bool,
                    #[doc = $owner_description]
                    owner: Owner,
                }

                impl From<Option<SwitchSource>> for $response {
                    fn from(source: Option<SwitchSource>) -> Self {
                        Self { enabled: source.is_some(), owner: owner_of(source) }
                    }
                }
            )?

            #[doc = $get_summary]
            #[utoipa::path(get, path = concat!("/api/v1/tenants/{tenant}/", stringify!($name)), tag = "tenants",
                params(("tenant" = String, Path, description = "The tenant")),
                responses((status = 200, body = $response), (status = "4XX", body = Problem)))]
            async fn $get(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
                caller.tenant(&tenant)?;
                let source = source_of(&caller.admin, Switch::$switch, &tenant);
                Ok(json_response(200, &$response::from(source)))
            }

            #[doc = $put_summary]
            #[utoipa::path(put, path = concat!("/api/v1/tenants/{tenant}/", stringify!($name)), tag = "tenants",
                request_body = $request,
                params(("tenant" = String, Path, description = "The tenant")),
                responses((status = 200, body = $response), (status = "4XX", body = Problem)))]
            async fn $put(
                caller: Caller,
                Names(tenant): Names<String>,
                Body(wanted): Body<$request>,
            ) -> Result<Response, Problem> {
                let source = change::<$object>(caller, tenant, wanted.enabled).await?;
                Ok(json_response(200, &$response::from(source)))
            }
        )*
    };
}

mast_base::with_switches!(switch_routes);
