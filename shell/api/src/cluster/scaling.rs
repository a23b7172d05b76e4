//! Routes that change the number of partitions, replicas and core nodes.

use super::{CHANGE_TIMEOUT, MEMBER_TIMEOUT, cores_failed, edge_of, log_of, survey};
use crate::Routes;
use crate::nodes::respond;
use crate::routing::routes;
use crate::wire::{Body, Caller, Names, Params, done, json_response};
use axum::response::Response;
use mast_admin::resources::group_order;
use mast_base::model::problem::Problem;
use mast_cluster::members::{Question, Recipients, token_of};
use mast_nats::api::ApiError;
use mast_nats::log::GrowError;
use serde::{Deserialize, Serialize};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(remove)).routes(routes!(set_partitions)).routes(routes!(rebalance))
}

/// The number of log partitions.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PartitionCount {
    #[schema(minimum = 1, maximum = 64)]
    pub count: u16,
    /// How many topic levels select a partition. A new cluster uses 2. If omitted, it stays as it is.
    #[schema(minimum = 2, maximum = 16)]
    pub levels: Option<u8>,
}

/// Raises the number of log partitions while clients continue. The request can be repeated.
#[utoipa::path(put, path = "/api/v1/cluster/partitions", tag = "cluster", request_body = PartitionCount,
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn set_partitions(
    caller: Caller,
    Body(PartitionCount { count, levels }): Body<PartitionCount>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    if !(1..=64).contains(&count) {
        return Err(Problem::invalid("count must be 1 to 64", "send a number in that range"));
    }
    if levels.is_some_and(|levels| !(2..=16).contains(&levels)) {
        return Err(Problem::invalid("levels must be 2 to 16", "send a number in that range"));
    }
    survey(&caller).await?.check_enough_cores()?;
    group_order::check_partitions(&caller.admin, count, levels)?;
    match tokio::time::timeout(CHANGE_TIMEOUT, log_of(&caller)?.set_partitions(count, levels)).await {
        Ok(Ok(())) => {}
        Ok(Err(error @ (GrowError::Lower(_) | GrowError::Exhausted(_)))) => {
            return Err(Problem::invalid(error.to_string(), "choose another number"));
        }
        Ok(Err(GrowError::Store(error))) => return Err(cores_failed(&caller, error).await),
        Err(_) => return Err(cores_failed(&caller, ApiError::Silence).await),
    }
    caller.note("set partitions", format!("partitions/{count}")).await?;
    Ok(done())
}

/// The progress of a rebalancing.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Rebalancing {
    /// What is in progress. Absent once replicas and leaders are spread.
    pub step: Option<String>,
}

/// Takes one step towards spreading replicas and leaders evenly over the running cores. Repeat it until `step` is absent. It
/// first lowers five replicas to three, if `cluster.replicas` asks for that. It fails while a replica's core node is down.
#[utoipa::path(post, path = "/api/v1/cluster/rebalance", tag = "cluster",
    responses((status = 200, body = Rebalancing), (status = "4XX", body = Problem)))]
async fn rebalance(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let survey = survey(&caller).await?;
    let log = log_of(&caller)?;
    let lowering = match survey.lower_replica_count() {
        Some(replicas) => log.lower_replicas(replicas).await,
        None => Ok(None),
    };
    let step = match lowering {
        Ok(None) => {
            survey.check_enough_cores()?;
            survey.check_replicas_run()?;
            let cores = survey.running_cores();
            tokio::time::timeout(CHANGE_TIMEOUT, log.rebalance(&cores))
                .await
                .unwrap_or(Err(ApiError::Silence))
        }
        lowering => lowering,
    };
    let step = match step {
        Ok(step) => step,
        Err(error) => return Err(cores_failed(&caller, error).await),
    };
    if step.is_none() {
        caller.note("rebalance", "cluster".to_owned()).await?;
    }
    Ok(json_response(200, &Rebalancing { step }))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Removal {
    /// Remove it even if fewer running core nodes than replicas remain.
    #[serde(default)]
    force: bool,
}

/// Removes a core that is permanently gone or renamed from the quorum. The other cores replicate its data. A
/// running core must be stopped first. It must not rejoin with its old data.
#[utoipa::path(delete, path = "/api/v1/cluster/nodes/{node}", tag = "cluster",
    params(("node" = String, Path, description = "Name of the core"), Removal),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn remove(
    caller: Caller,
    Names(node): Names<String>,
    Params(removal): Params<Removal>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let edge = edge_of(&caller)?;
    let name = token_of(&node);
    if !removal.force {
        survey(&caller).await?.check_removal(&name)?;
    }
    let responses = edge.members.ask(Recipients::All, &Question::RemoveCore { name }, MEMBER_TIMEOUT).await;
    let Some(reply) = responses.replies.into_values().find(|reply| reply.status != 404) else {
        let hint = "check `mast cluster status`, and try again when the cores have a leader";
        return Err(Problem::new(503, "no_leader", "no response from the leader of the cores", hint));
    };
    if reply.status == 204 {
        caller.note("remove", format!("node/{node}")).await?;
    }
    Ok(respond(&reply))
}
