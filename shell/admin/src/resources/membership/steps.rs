//! Prepares and stores the next step of memberships.

use super::{Member, Reader, Scope, due, of_service};
use crate::node::internal_client::InternalClient;
use crate::objects::drop_count::EarlierDrops;
use crate::objects::services::ServiceGroupObject;
use crate::objects::shared_connectors::{MemberObject, SharedConnectorObject};
use crate::resources::connectors::{dead_letters, discard_session};
use crate::resources::services::dead_letters::connector_name;
use crate::state::Kind;
use crate::statistics::drops;
use crate::{Admin, Batch, SELF};
use futures_util::future::join_all;
use mast_base::model::problem::Problem;
use mast_config::connector::shared::marked_name;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::declared::{anchor_id, service_group};
use mast_core::ids::TenantId;
use mast_core::policy::gap::Mark;
use mast_core::store::position::Position;
use mast_core::time::Wall;
use mast_jobs::gaps::Gaps;
use mast_jobs::membership::{Membership, Phase, Step, Work};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The memberships that change in one commit. Other changes get their turn in between.
const STEPS_PER_COMMIT: usize = 100;

/// A step, and what was done for it before its commit.
struct Prepared {
    step: Step,
    /// Of the record that the step follows from.
    revision: Option<u64>,
    work: Work,
    /// If the step starts or ends a gap.
    mark: Option<Mark>,
    /// For a connector's new membership.
    earlier_drops: Option<EarlierDrops>,
}

async fn read_mark(admin: &Admin, tenant: TenantId) -> Result<Mark, Problem> {
    let end_of_log =
        Inspection::History { tenant, filter: "#".into(), after: Position::start(), since: Wall(0), max: 0 };
    match admin.shard_rpc().request_home(tenant, AdminRequest::Inspect(end_of_log)).await {
        Ok((AdminResponse::Inspected(Inspected::History(page)), _)) => {
            Ok(Mark { position: page.upto, time: Wall(admin.now()) })
        }
        Ok(_) | Err(_) => Err(Problem::slow()),
    }
}

async fn delete_sessions(admin: &Admin, tenant: TenantId, member: &Member) -> Result<(), Problem> {
    let (reader, outcome) = match &member.reader {
        Reader::Connector(name) => {
            (marked_name(name), discard_session(admin, tenant, &marked_name(name)).await)
        }
        Reader::Service { name, filter } => {
            let group = service_group(name, filter);
            let is_deleted = admin.state().service(name).is_none();
            let mut outcome = InternalClient::discard(admin, tenant, &anchor_id(&group)).await;
            if is_deleted && outcome.is_ok() {
                outcome = dead_letters::discard(admin, tenant, &connector_name(name)).await;
            }
            (group, outcome)
        }
    };
    outcome.map_err(|error| {
        let message = format!("the backlog of {}/{reader} is not deleted yet: {error}", member.tenant);
        Problem::new(503, "backlog_left", message, "the broker keeps trying")
    })
}

/// `None` if the membership has no step to take.
async fn prepare(admin: &Admin, member: &Member) -> Result<Option<Prepared>, Problem> {
    let Some(tenant) = admin.control.tenant(&member.tenant) else { return Ok(None) };
    let revision = member.revision(admin);
    let mut membership = member.membership(admin);
    if let Reader::Service { name, filter } = &member.reader {
        let group = of_service::Group { admin, tenant, tenant_name: &member.tenant, service: name, filter };
        membership.work = group.work(membership).await?;
    }
    let Some(step) = membership.next_step() else { return Ok(None) };
    let mut prepared = Prepared { step, revision, work: membership.work, mark: None, earlier_drops: None };
    match (step, &member.reader) {
        (Step::Remove, _) => delete_sessions(admin, tenant, member).await?,
        (Step::Store(phase), _) if Gaps::change_with(membership.phase, phase) => {
            prepared.mark = Some(read_mark(admin, tenant).await?);
        }
        (Step::Store(_), Reader::Connector(name)) if revision.is_none() => {
            let entries = drops::of(admin, &member.tenant, tenant).await?.entries;
            prepared.earlier_drops = EarlierDrops::of(&entries, &marked_name(name), admin.now());
        }
        (Step::Store(_), _) => {}
    }
    Ok(Some(prepared))
}

/// The step to store. Another one may have become due since the preparation.
fn confirmed_step(admin: &Admin, member: &Member, prepared: &Prepared) -> Option<Step> {
    let membership = Membership { work: prepared.work, ..member.membership(admin) };
    if member.revision(admin) == prepared.revision {
        membership.next_step().filter(|step| *step == prepared.step)
    } else {
        membership.repair(prepared.step)
    }
}

fn add_step(
    admin: &Admin,
    batch: &mut Batch,
    member: &Member,
    step: Step,
    prepared: &Prepared,
) -> Result<(), Problem> {
    let tenant = member.tenant.clone();
    let change = batch.next;
    let advance = |phase: Phase, joined: &mut u64, gaps: &mut Gaps| {
        if phase == Phase::Joining {
            *joined = change;
        }
        if let Some(mark) = &prepared.mark
            && step == prepared.step
        {
            gaps.follow(phase, mark);
        }
    };
    match (step, member.reader.clone()) {
        (Step::Remove, Reader::Connector(name)) => batch.delete_unaudited::<MemberObject>(vec![tenant, name]),
        (Step::Remove, Reader::Service { name, filter }) => {
            batch.delete_unaudited::<ServiceGroupObject>(vec![tenant, name, filter]);
        }
        (Step::Store(phase), Reader::Connector(connector)) => {
            let stored = admin.state().get::<MemberObject>(&[&tenant, &connector]).cloned();
            let earlier_drops = prepared.earlier_drops;
            let new = MemberObject {
                tenant,
                connector,
                phase,
                joined: change,
                earlier_drops,
                gaps: Gaps::default(),
            };
            let mut record = stored.map_or(new, |stored| MemberObject { phase, ..stored.value });
            advance(phase, &mut record.joined, &mut record.gaps);
            batch.put_assured(record)?;
        }
        (Step::Store(phase), Reader::Service { name: service, filter }) => {
            let stored = admin.state().get::<ServiceGroupObject>(&[&tenant, &service, &filter]).cloned();
            let new =
                ServiceGroupObject { tenant, service, filter, phase, joined: change, gaps: Gaps::default() };
            let mut record = stored.map_or(new, |stored| ServiceGroupObject { phase, ..stored.value });
            advance(phase, &mut record.joined, &mut record.gaps);
            batch.put_assured(record)?;
        }
    }
    Ok(())
}

/// The audit record makes the commit fail if another edge has changed anything meanwhile.
async fn commit(admin: Arc<Admin>, prepared: BTreeMap<Member, Prepared>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    let mut connectors = Vec::new();
    let mut services = Vec::new();
    for (member, prepared) in &prepared {
        let tenant = &member.tenant;
        let is_deleted = admin.state().is_being_deleted(tenant);
        if is_deleted || admin.control.tenant(tenant).is_none() {
            continue;
        }
        let Some(step) = confirmed_step(&admin, member, prepared) else { continue };
        add_step(&admin, &mut batch, member, step, prepared)?;
        match &member.reader {
            Reader::Connector(name) => connectors.push(format!("{tenant}/{}", marked_name(name))),
            Reader::Service { name, .. } => services.push(format!("{name}/{tenant}")),
        }
    }
    if connectors.is_empty() && services.is_empty() {
        return Ok(());
    }
    if !connectors.is_empty() {
        batch.note("update_members", format!("connector/{}", connectors.join(",")), None)?;
    }
    if !services.is_empty() {
        services.dedup();
        batch.note("update_groups", format!("service/{}", services.join(",")), None)?;
    }
    admin.commit(batch).await.map(|_| ())
}

/// Takes the next step of each membership. One's failure does not stop the others. Call it outside [`Admin::change`].
pub(crate) async fn take_steps(admin: &Arc<Admin>, members: BTreeSet<Member>) -> Result<(), Problem> {
    let mut result = Ok(());
    for members in Vec::from_iter(members).chunks(STEPS_PER_COMMIT) {
        let _batch_lock = admin.memberships.batch_lock.lock().await;
        if members.iter().any(|member| member.membership(admin).next_step() == Some(Step::Remove)) {
            // Another edge may have removed it already, and the tenant may have joined again.
            admin.catch_up().await;
        }
        let outcomes = join_all(members.iter().map(|member| prepare(admin, member))).await;
        let mut prepared = BTreeMap::new();
        for (member, outcome) in members.iter().zip(outcomes) {
            match outcome {
                Ok(step) => prepared.extend(step.map(|step| (member.clone(), step))),
                Err(problem) => result = Err(problem),
            }
        }
        if !prepared.is_empty() {
            result = result.and(admin.change(move |admin| commit(admin, prepared)).await);
        }
    }
    result
}

/// The deleted connectors that no served tenant has a session of any more.
pub(crate) fn finished_deletions(admin: &Admin) -> Vec<String> {
    let state = admin.state();
    let deleted = SharedConnectorObject::table(&state).values().filter(|stored| stored.value.is_deleted());
    let mut names = Vec::from_iter(deleted.map(|stored| stored.value.connector_name().to_owned()));
    drop(state);
    names.retain(|name| due(admin, Scope::Connector(name)).is_empty());
    names
}

/// Frees the names of deleted connectors.
pub(crate) async fn free_names(admin: Arc<Admin>) -> Result<(), Problem> {
    for name in finished_deletions(&admin) {
        let mut batch = admin.batch(SELF);
        // These tenants are not served. An unloaded one has its sessions deleted if it returns.
        let left = Vec::from_iter(
            admin.state().members_of(&name).filter(|member| member.phase != Phase::Ending).cloned(),
        );
        if left.len() <= STEPS_PER_COMMIT {
            batch.delete_unaudited::<SharedConnectorObject>(vec![name.clone()]);
        }
        for member in left.into_iter().take(STEPS_PER_COMMIT) {
            if admin.control.is_unloaded(&member.tenant) {
                batch.put_assured(MemberObject { phase: Phase::Ending, ..member })?;
            } else {
                batch.delete_unaudited::<MemberObject>(vec![member.tenant, member.connector]);
            }
        }
        batch.note("finish_deletion", format!("shared_connector/{name}"), None)?;
        admin.commit(batch).await?;
    }
    Ok(())
}
