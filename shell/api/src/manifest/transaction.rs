//! Changes resources of several kinds in one commit, so that no client sees some of the changes without the others.

use super::format::MAX_TRANSACTION_RESOURCES;
// `of_kind!` needs the types of all kinds.
use super::*;
use crate::tenants::{self, TenantChange};
use mast_admin::resources::membership;
use mast_admin::resources::plans::copies::roll_out;
use mast_admin::{Admin, Batch};

/// One resource's part in the commit.
trait Write: Send + Sync {
    fn add_to(&self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem>;
    /// Like [`Write::add_to`], without the checks that depend on the changes before this request.
    fn draft(&self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem>;
}

impl<T: Declarable> Write for Change<T> {
    fn add_to(&self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        self.object.clone().add_to(admin, batch)
    }

    fn draft(&self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        batch.put(&admin.state(), self.object.clone())
    }
}

struct Deletion<T>(T);

impl<T: Declarable> Write for Deletion<T> {
    fn add_to(&self, _: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        batch.delete(&self.0);
        Ok(())
    }

    fn draft(&self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        self.add_to(admin, batch)
    }
}

/// A resource that differs from the stored one.
struct Entry {
    kind: Kind,
    action: Action,
    tenant: Option<String>,
    name: String,
    write: Box<dyn Write>,
}

#[derive(Default)]
struct Prepared {
    outcomes: Vec<Outcome>,
    entries: Vec<Entry>,
}

type Preparation<'a> = std::pin::Pin<Box<dyn Future<Output = Prepared> + Send + 'a>>;

fn prepare<'a, T: Declarable>(caller: &'a Caller, request: &'a ApplyRequest) -> Preparation<'a> {
    Box::pin(async move {
        let mut prepared = Prepared::default();
        let steps = plan_steps::<T>(caller, request).await;
        for (resource, Step { mut outcome, former, object }) in request.resources.iter().zip(steps) {
            let action = outcome.action;
            let write: Option<Box<dyn Write>> = match action {
                Action::None => None,
                Action::Create | Action::Update => {
                    object.map(|object| Box::new(Change { former, object }) as _)
                }
                Action::Delete => former.map(|former| Box::new(Deletion(former)) as _),
            };
            if action != Action::None && !request.kind.is_transactional(action) {
                outcome.mistakes.extend(Mistakes::at("", "this change needs a request without `with`").0);
            }
            let Resource { tenant, name, .. } = resource.clone();
            prepared.entries.extend(write.map(|write| Entry {
                kind: request.kind,
                action,
                tenant,
                name,
                write,
            }));
            prepared.outcomes.push(outcome);
        }
        prepared
    })
}

/// What a transaction changes, by name.
struct Changed {
    new_tenants: Vec<String>,
    /// The tenants that are new, or get another plan or none.
    moved_tenants: BTreeSet<String>,
    plans: Vec<String>,
    shared_connectors: Vec<String>,
    has_services: bool,
}

impl Changed {
    fn of(entries: &[Entry]) -> Changed {
        let of_kind = |kind| entries.iter().filter(move |entry| entry.kind == kind);
        let tenants = |kind| of_kind(kind).filter_map(|entry| entry.tenant.clone());
        let names = |kind| of_kind(kind).map(|entry| entry.name.clone()).collect();
        Changed {
            new_tenants: tenants(Kind::Tenant).collect(),
            moved_tenants: tenants(Kind::Assignment).chain(tenants(Kind::Tenant)).collect(),
            plans: names(Kind::Plan),
            shared_connectors: names(Kind::SharedConnector),
            has_services: of_kind(Kind::Service).next().is_some(),
        }
    }
}

fn declarative_batch(caller: &Caller) -> Batch {
    let mut batch = caller.admin.batch(&caller.who);
    batch.is_declarative = true;
    batch
}

/// Call it only within [`Admin::change`]. Returns the revision of the first write.
async fn commit(caller: Caller, entries: Vec<Entry>) -> Result<u64, Problem> {
    let admin = &caller.admin;
    let Changed { new_tenants, moved_tenants, .. } = Changed::of(&entries);
    let mut batch = declarative_batch(&caller);
    for Entry { tenant, write, .. } in &entries {
        if let Some(tenant) = tenant
            && !new_tenants.contains(tenant)
        {
            caller.tenant(tenant)?;
        }
        write.add_to(admin, &mut batch)?;
    }
    // A tenant's record follows its assignment. See `AssignmentObject`.
    for tenant in &moved_tenants {
        let record = admin.state().get::<TenantObject>(&[tenant]).map(|stored| stored.value.clone());
        if let Some(record) = record {
            batch.put_unaudited(record)?;
        }
    }
    let revision = admin.commit(batch).await?;
    if !new_tenants.is_empty() {
        admin.open_new_tenants(&Vec::from_iter(new_tenants.iter().map(String::as_str)));
        admin.admit_ready_tenants().await?;
        admin.settle().await?;
    }
    Ok(revision)
}

/// Waits for the streams, groups and subscriptions that follow from a commit, and returns the warnings about them. Background
/// jobs would do the same.
async fn complete(caller: &Caller, changed: Changed, revision: u64) -> Result<Vec<String>, Problem> {
    let admin = &caller.admin;
    let mut warnings = Vec::new();
    for name in &changed.plans {
        let plan = admin.state().get::<PlanObject>(&[name]).map(|stored| stored.value.clone());
        if let Some(plan) = plan
            && plan.has_declarations()
        {
            warnings.extend(crate::plans::roll_out_plan(admin, &plan).await);
        }
    }
    let tenants = Vec::from_iter(changed.moved_tenants);
    if tenants.len() > 1 {
        // This takes fewer commits than one tenant after another. Each tenant reports its own failure below.
        roll_out(admin, &tenants).await.unwrap_or_default();
    }
    if changed.has_services {
        crate::services::settle(admin).await?;
    }
    for name in &changed.shared_connectors {
        membership::activate(admin, name, revision).await?;
    }
    for tenant in tenants {
        // It changes nothing, and returns once the tenant is set up.
        let plan = admin.state().plan_name_of(&tenant).map(str::to_owned);
        tenants::update(caller.duplicate(), tenant, TenantChange { description: None, plan: Some(plan) })
            .await?;
    }
    Ok(warnings)
}

/// Another edge can read a commit in parts. It then sees a list of rules before it loses one, and a new tenant last.
fn position(entry: &Entry) -> u8 {
    match (entry.kind, entry.action) {
        (Kind::Rule, Action::Create | Action::Update) => 0,
        (Kind::Plan, _) => 1,
        (Kind::Tenant, _) => 4,
        (_, Action::Delete) => 3,
        _ => 2,
    }
}

/// `parts` have one kind each, and are all dry runs or none.
pub(super) async fn apply(
    caller: Caller,
    parts: Vec<ApplyRequest>,
    dry_run: bool,
) -> Result<Applied, Problem> {
    let resources =
        || parts.iter().flat_map(|part| part.resources.iter().map(|resource| (part.kind, resource)));
    // A dry run can add the plans that its sender will create first.
    let max = if dry_run { 2 * MAX_TRANSACTION_RESOURCES } else { MAX_TRANSACTION_RESOURCES };
    if resources().count() > max || parts.len() > Kind::ALL.len() {
        let message = format!(
            "a request with `with` can have {MAX_TRANSACTION_RESOURCES} resources, in one list for each kind"
        );
        return Err(Problem::invalid(message, "send several"));
    }
    check_distinct(resources())?;
    let mut items = Vec::new();
    let mut entries = Vec::new();
    for part in &parts {
        let prepared = of_kind!(part.kind, prepare(&caller, part)).await;
        items.extend(prepared.outcomes);
        entries.extend(prepared.entries);
    }
    let mut applied = Applied { items, warnings: Vec::new(), consequences: None };
    if applied.items.iter().any(|outcome| !outcome.mistakes.is_empty()) {
        return Ok(applied);
    }
    entries.sort_by_key(position);
    if dry_run {
        let admin = &caller.admin;
        let mut batch = declarative_batch(&caller);
        entries.iter().try_for_each(|entry| entry.write.draft(admin, &mut batch))?;
        applied.consequences = admin.preview(batch).await;
        return Ok(applied);
    }
    let changed = Changed::of(&entries);
    let own = caller.duplicate();
    let revision = caller.requester().change(move |_| commit(own, entries)).await?;
    let caller = if changed.new_tenants.is_empty() { caller } else { caller.with_new_tenants() };
    applied.warnings = complete(&caller, changed, revision).await?;
    for part in parts {
        applied.warnings.extend(warnings_about(caller.duplicate(), part).await);
    }
    Ok(applied)
}
