//! Reloads the configuration, as SIGHUP does.

use super::wire::{AdminHandle, Caller, Page, json_response};
use super::{Routes, nodes};
use crate::routing::routes;
use axum::Extension;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::changes::reconcile::Cause;
use mast_admin::resources::membership;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Reloaded {
    pub node: String,
    /// Why the node keeps its previous configuration.
    pub error: Option<String>,
    pub warnings: Vec<String>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new().routes(routes!(reload).layer(from_fn_with_state(handle.clone(), nodes::merged)))
}

/// Makes this node, or every edge of a cluster, read its configuration and the files that it names again.
#[utoipa::path(post, path = "/api/v1/reload", tag = "node",
    responses((status = 200, body = Page<Reloaded>), (status = "4XX", body = Problem)))]
async fn reload(caller: Caller, forwarded: Option<Extension<nodes::Forwarded>>) -> Result<Response, Problem> {
    caller.is_global()?;
    if forwarded.is_none() {
        caller.note("reload", "configuration".to_owned()).await?;
    }
    let mut outcome = caller.admin.reload().await.ok_or_else(Problem::slow)?;
    if let Ok(warnings) = &mut outcome {
        // The reload itself applies bans and connectors in the background.
        caller.admin.reconcile(Cause::Reload).await?;
        warnings.extend(mast_admin::resources::declared::apply_configured(&caller.admin).await);
        warnings.extend(membership::activate_configured(&caller.admin).await);
    }
    Ok(json_response(
        200,
        &Page::whole(vec![Reloaded {
            node: caller.admin.control.config().node_name.clone(),
            error: outcome.clone().err(),
            warnings: outcome.unwrap_or_default(),
        }]),
    ))
}
