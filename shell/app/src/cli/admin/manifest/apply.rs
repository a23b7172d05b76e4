//! `mast apply`: checks all files against the broker, shows the differences, and then makes the changes.

use super::change::Change;
use super::cycles::LocalConnectors;
use super::execution::{self, Preview};
use super::plan_conflicts;
use super::read::{Declared, Report, label, read, read_plan};
use super::references::Resolver;
use super::schedule::Schedule;
use super::unread::{self, UnreadFile};
use super::{BROKER_FILE, Failure, Job, Progress, escape, failed, file_of, plans_in, stored, tenants_in};
use crate::cli::admin::http::parse;
use crate::cli::admin::report::counted;
use crate::cli::admin::{Access, confirm, consequences, plans, print, rules, show};
use clap::Args;
use mast_api::manifest::format::LimitTotals;
use mast_api::manifest::format::{
    Action, Applied, ApplyRequest, Kind, MAX_RESOURCES, NOTHING_TO_KEEP, Outcome, RULES, Resource,
};
use mast_base::model::operators::Role;
use mast_base::user_file::mistakes::MAX_SHOWN;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const EXIT_DRIFT: u8 = 3;
/// Half of the default `limits.max_admin_body`.
const MAX_REQUEST_BYTES: usize = 512 << 10;
const MAX_SHOWN_FILES: usize = 10;

#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[command(flatten)]
    access: Access,
    /// The directory with broker.toml, plans/NAME.toml and tenants/NAME.toml. Without broker.toml, only the plans and tenants that have files are affected.
    #[arg(short = 'f', long = "dir", value_name = "DIR")]
    dir: PathBuf,
    /// Apply only this tenant's file. Default: MAST_TENANT, then the token's tenant, then all files.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Show the differences and change nothing. The exit code is 3 if there are any.
    #[arg(long)]
    dry_run: bool,
    /// Delete the resources that are not in the files, including tenants and their data.
    #[arg(long)]
    prune: bool,
    /// Let tenants' files use references in keys that a tenant can read, and files outside the directory.
    #[arg(long)]
    trust_references: bool,
}

/// Divides resources of one kind into requests. A tenant's resources stay together if they fit, so that the broker can
/// compare them with each other.
pub(super) fn requests(resources: Vec<Resource>, max: usize) -> Vec<Vec<Resource>> {
    let (mut all, mut bytes) = (Vec::<Vec<Resource>>::new(), 0);
    for of_tenant in resources.chunk_by(|a, b| a.tenant == b.tenant) {
        let mut room_needed = of_tenant.len().min(max);
        for resource in of_tenant {
            let size = json!(resource).to_string().len();
            match all.last_mut() {
                Some(last) if last.len() + room_needed <= max && bytes + size <= MAX_REQUEST_BYTES => {
                    last.push(resource.clone())
                }
                _ => (bytes, _) = (0, all.push(vec![resource.clone()])),
            }
            (bytes, room_needed) = (bytes + size, 1);
        }
    }
    all
}

pub(super) fn send(
    job: &Job,
    route: &str,
    kind: Kind,
    resources: Vec<Resource>,
    dry_run: bool,
) -> Result<Applied, Failure> {
    // A broker without local connectors refuses this field, so it is sent only with them.
    let mut specs = resources.iter().filter_map(|resource| resource.spec.as_ref());
    let cycles_checked = kind == Kind::Connector && specs.any(|spec| spec.contains_key("to"));
    let request = ApplyRequest { kind, resources, dry_run, cycles_checked, with: None };
    let response = job.client.send("POST", &format!("/api/v1/{route}"), &request)?;
    parse(&response)
}

type Id = (Kind, Option<String>, String);

fn id(kind: Kind, resource: &Resource) -> Id {
    (kind, resource.tenant.clone(), resource.name.clone())
}

/// Compares the files with the broker.
struct Planner<'a> {
    job: &'a Job,
    /// The route of the dry runs.
    route: &'static str,
    report: Report,
    declared: BTreeMap<Id, Declared>,
    /// The stored resources that the files have not been seen to declare.
    extra: BTreeMap<Id, Resource>,
    /// Where each claim is made first.
    claims: BTreeMap<String, String>,
    changes: Vec<Change>,
    unread: Vec<UnreadFile>,
    local_connectors: LocalConnectors,
}

impl<'a> Planner<'a> {
    fn load(job: &'a Job, args: &ApplyArgs) -> Result<Planner<'a>, Failure> {
        let dir = &args.dir;
        let is_reader = args.dry_run && job.client.scope()?.is_some_and(|scope| scope.role != Role::Admin);
        let (list_route, route) = if is_reader { ("drift", "drift") } else { ("export", "apply") };
        if is_reader {
            eprintln!(
                "mast: passwords and other secrets are not compared, because this token is not an admin's"
            );
        }
        let tenant = job.tenant(args.tenant.clone())?;
        let is_one_file = tenant.is_some();
        if !dir.is_dir() {
            return Err(failed(dir, &"expected a directory; -t selects one tenant's file in it"));
        }
        let is_whole = tenant.is_none() && file_of(dir, None).exists();
        let tenants = tenant.map_or_else(|| tenants_in(dir), |name| Ok(vec![name]))?;
        let plans = if is_one_file { Vec::new() } else { plans_in(dir)? };
        if !is_whole && tenants.is_empty() && plans.is_empty() {
            return Err(failed(
                dir,
                &format_args!(
                    "expected a directory with {BROKER_FILE}, plans/NAME.toml or tenants/NAME.toml"
                ),
            ));
        }
        let (mut report, mut declared) = (Report::default(), BTreeMap::<Id, Declared>::new());
        let mut resolver = Resolver::new(
            dir,
            &job.client.token,
            job.client.scope()?.and_then(|scope| scope.tenant),
            args.trust_references,
        );
        for name in &plans {
            for one in read_plan(dir, name, &mut resolver, &mut report) {
                declared.insert(id(one.kind, &one.resource), one);
            }
            report.refuse_if_full()?;
        }
        for owner in is_whole.then_some(None).into_iter().chain(tenants.iter().map(|name| Some(&**name))) {
            for one in read(dir, owner, &mut resolver, &mut report) {
                match declared.get(&id(one.kind, &one.resource)) {
                    Some(first) => report.add(&one, "", &format!("it is also at {}", first.place())),
                    None => drop(declared.insert(id(one.kind, &one.resource), one)),
                }
            }
            report.refuse_if_full()?;
        }
        let mut all = if is_whole { stored(job, list_route, None)? } else { Vec::new() };
        for name in tenants.iter().filter(|_| !is_whole) {
            if job.client.exists(&format!("/api/v1/tenants/{}", escape(name)))? {
                all.extend(stored(job, list_route, Some(name))?);
            }
        }
        let undeclared = all
            .iter()
            .filter(|(kind, resource)| *kind == Kind::Tenant && !declared.contains_key(&id(*kind, resource)));
        let undeclared = Vec::from_iter(undeclared.filter_map(|(_, resource)| resource.tenant.as_deref()));
        let unread = if is_one_file { Vec::new() } else { unread::find(dir, &resolver, &undeclared)? };
        let mut local_connectors = LocalConnectors::default();
        for (_, resource) in all.iter().filter(|(kind, _)| *kind == Kind::Connector) {
            local_connectors.set(resource);
        }
        let extra = all.into_iter().map(|(kind, resource)| (id(kind, &resource), resource)).collect();
        Ok(Planner {
            job,
            route,
            report,
            declared,
            extra,
            claims: BTreeMap::new(),
            changes: Vec::new(),
            unread,
            local_connectors,
        })
    }

    fn note(&mut self, kind: Kind, resource: Resource, mut outcome: Outcome) {
        let Some(declared) = self.declared.get(&id(kind, &resource)) else { return };
        for mistake in &outcome.mistakes {
            match declared.missing_file(&mistake.key).filter(|_| mistake.message == NOTHING_TO_KEEP) {
                Some(path) => self.report.add(
                    declared,
                    &mistake.key,
                    &format!("{}: {} does not exist", mistake.key, path.display()),
                ),
                // The unusable reference is already reported.
                None if mistake.message == NOTHING_TO_KEEP => {}
                None => self.report.add(declared, &mistake.key, &mistake.message),
            }
        }
        for claim in std::mem::take(&mut outcome.claims) {
            match self.claims.get(&claim) {
                Some(first) => self.report.add(declared, "", &format!("{claim} is also used at {first}")),
                None => drop(self.claims.insert(claim, declared.place())),
            }
        }
        self.extra.remove(&(kind, resource.tenant.clone(), outcome.name.clone()));
        if outcome.action != Action::None {
            outcome.changes.iter_mut().for_each(|change| declared.conceal(change));
            self.changes.push(Change::new(kind, resource, declared.label(), outcome));
        }
    }

    fn check(&mut self, prune: bool) -> Result<(), Failure> {
        let (mut progress, mut done) = (Progress::start(), 0);
        for kind in Kind::ALL {
            // A new stream must not overlap one that stays.
            let stays =
                |id: &Id| !prune && id.0 == kind && kind == Kind::Stream && !self.declared.contains_key(id);
            let staying = self.extra.iter().filter(|(id, _)| stays(id)).map(|(_, resource)| resource);
            let declared = self.declared.values().filter(|one| one.kind == kind).map(|one| &one.resource);
            let mut resources = Vec::from_iter(staying.chain(declared).cloned());
            resources.sort_by(|a, b| a.tenant.cmp(&b.tenant));
            let max = if matches!(kind, Kind::Identity | Kind::Connector) { 4 } else { MAX_RESOURCES };
            for request in requests(resources, max) {
                let outcomes = send(self.job, self.route, kind, request.clone(), true)?.items;
                done += request.len();
                request
                    .into_iter()
                    .zip(outcomes)
                    .for_each(|(resource, outcome)| self.note(kind, resource, outcome));
                if self.report.is_full() {
                    return Ok(());
                }
                progress.update(format_args!("checked {done} of {} resources", self.declared.len()));
            }
        }
        self.check_plans(prune);
        plan_conflicts::check(self.job, &self.declared, &mut self.report);
        // A stream or group that a tenant's plan takes over keeps its messages.
        let mut plans = plan_conflicts::Plans::new(self.job, &self.declared);
        self.extra.retain(|(kind, ..), resource| !plans.takes_over(*kind, resource));
        self.check_listener_tenants(prune)
    }

    /// Checks that the plans of each tenant and shared connector have a file, or exist and stay.
    fn check_plans(&mut self, prune: bool) {
        let mut stays = BTreeMap::new();
        for declared in self.declared.values() {
            let key = match declared.kind {
                Kind::Assignment => "plan",
                Kind::SharedConnector => "plans",
                _ => continue,
            };
            let Some(value) = declared.resource.spec.as_ref().and_then(|spec| spec.get(key)) else {
                continue;
            };
            let entries = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            for name in entries.iter().filter_map(Value::as_str) {
                if self.report.is_full() {
                    return;
                }
                let plan = (Kind::Plan, None, name.to_owned());
                let is_known = *stays.entry(name).or_insert_with(|| {
                    // A tenant's token cannot read plans, and the broker refuses to change its plan.
                    let exists = || self.job.client.exists(&plans::path_of(name)).unwrap_or(true);
                    self.declared.contains_key(&plan)
                        || !(prune && self.extra.contains_key(&plan)) && exists()
                });
                if !is_known {
                    let message =
                        format!("the plan {name:?} has no file, and the broker has none that stays");
                    self.report.add(declared, key, &message);
                }
            }
        }
    }

    fn check_listener_tenants(&mut self, prune: bool) -> Result<(), Failure> {
        for listener in self.declared.values().filter(|one| one.kind == Kind::Listener) {
            let Some(name) = listener.resource.spec.as_ref().and_then(|spec| spec.get("tenant")?.as_str())
            else {
                continue;
            };
            if self.report.is_full() {
                break;
            }
            let tenant = (Kind::Tenant, Some(name.to_owned()), String::new());
            let stays = !(prune && self.extra.contains_key(&tenant));
            if !(self.declared.contains_key(&tenant)
                || stays && self.job.client.exists(&format!("/api/v1/tenants/{}", escape(name)))?)
            {
                self.report.add(listener, "tenant", &format!("the tenant {name:?} has no file"));
            }
        }
        Ok(())
    }

    /// Checks that each change fits into the limits after those before it.
    fn check_limits(&mut self, prune: bool) {
        let mut totals = LimitTotals::default();
        for change in self.changes.iter().filter(|change| prune || change.action != Action::Delete) {
            if let Err(message) = totals.add(&change.resource, &change.limits)
                && let Some(declared) = self.declared.get(&id(change.kind, &change.resource))
            {
                self.report.add(declared, "", &message);
            }
        }
    }

    /// Checks that no change closes a cycle of local connectors after those before it.
    fn check_cycles(&mut self, prune: bool) {
        let applied = self.changes.iter().filter(|change| prune || change.action != Action::Delete);
        for change in applied.filter(|change| change.kind == Kind::Connector) {
            self.local_connectors.set(&change.resource);
            if let Some(cycle) = self.local_connectors.cycle_of(&change.resource)
                && let Some(declared) = self.declared.get(&id(change.kind, &change.resource))
            {
                self.report.add(declared, "to", &cycle);
            }
        }
    }

    /// Prints the files that were not read, but returns those that make a prune unsafe.
    fn report_unread(&self, prune: bool) -> Vec<String> {
        let deletes = prune && self.changes.iter().any(|change| change.action == Action::Delete);
        let mut refusals = Vec::new();
        let mut warnings = Vec::new();
        for UnreadFile { path, may_declare } in &self.unread {
            let line = format!(
                "{}: not read, because it is neither {BROKER_FILE}, plans/NAME.toml nor tenants/NAME.toml",
                path.display()
            );
            if deletes && *may_declare {
                refusals.push(format!("{line}; rename or move it before using --prune"));
            } else {
                warnings.push(line);
            }
        }
        warnings.iter().take(MAX_SHOWN).for_each(|line| eprintln!("mast: {line}"));
        if warnings.len() > MAX_SHOWN {
            eprintln!("mast: the same holds for {} more files", warnings.len() - MAX_SHOWN);
        }
        refusals
    }

    /// All changes in their order, or the mistakes. The second value has the missing files of secrets.
    fn finish(mut self, prune: bool) -> Result<(Vec<Change>, Vec<PathBuf>), Failure> {
        let gone =
            BTreeSet::from_iter(self.extra.keys().filter(|id| id.0 == Kind::Tenant).map(|id| id.1.clone()));
        let mut refusals = Vec::new();
        for kind in Kind::ALL {
            // A tenant's resources are deleted with it.
            let extra = self
                .extra
                .iter()
                .filter(|(id, _)| id.0 == kind && (kind == Kind::Tenant || !gone.contains(&id.1)));
            let deletions =
                Vec::from_iter(extra.map(|(_, resource)| Resource { spec: None, ..resource.clone() }));
            for request in requests(deletions, MAX_RESOURCES) {
                for (resource, outcome) in
                    request.clone().into_iter().zip(send(self.job, self.route, kind, request, true)?.items)
                {
                    let cannot =
                        |message: &str| format!("{} cannot be deleted: {message}", label(kind, &resource));
                    refusals.extend(
                        outcome.mistakes.iter().filter(|_| prune).map(|mistake| cannot(&mistake.message)),
                    );
                    if outcome.action == Action::Delete {
                        let label = label(kind, &resource);
                        self.changes.push(Change::new(
                            kind,
                            resource,
                            label,
                            Outcome { changes: Vec::new(), ..outcome },
                        ));
                    }
                }
            }
        }
        self.changes.sort_by_key(Change::order);
        self.check_limits(prune);
        self.check_cycles(prune);
        refusals.extend(self.report_unread(prune));
        self.report.refuse_if_any(refusals)?;
        Ok((self.changes, self.declared.into_values().flat_map(Declared::into_missing_files).collect()))
    }
}

pub fn run(args: ApplyArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let mut planner = Planner::load(&job, &args)?;
    planner.check(args.prune)?;
    planner.report.refuse_if_full()?;
    let route = planner.route;
    let (mut changes, kept) = planner.finish(args.prune)?;
    for change in changes.iter_mut().filter(|change| args.prune && change.action == Action::Delete) {
        change.describe_data(&job);
    }
    let revokes_own_token = changes.iter().any(Change::replaces_bootstrap)
        && job.client.read::<mast_api::tokens::Scope>("/api/v1/scope")?.bootstrap;
    if revokes_own_token {
        // No request can follow these.
        changes.sort_by_key(Change::replaces_bootstrap);
        eprintln!("mast: the files have a permanent global token, which revokes the bootstrap token");
    }
    for change in changes.iter().filter(|change| change.kind == Kind::Rule) {
        if let Some(list) = change.resource.spec.as_ref().and_then(|spec| spec.get(RULES)?.as_array()) {
            rules::warn_about(&job, change.resource.tenant.as_deref(), list);
        }
    }
    for path in kept.iter().take(MAX_SHOWN_FILES) {
        eprintln!("mast: {} does not exist, so the stored value is kept", path.display());
    }
    if kept.len() > MAX_SHOWN_FILES {
        eprintln!("mast: the same holds for {} more files", kept.len() - MAX_SHOWN_FILES);
    }
    let wanted =
        Vec::from_iter(changes.iter().filter(|change| args.prune || change.action != Action::Delete));
    let schedule =
        Schedule::of(&wanted).map_err(|mistake| Failure::new(format!("{mistake}; nothing was changed")))?;
    let preview = Preview::load(&job, route, &schedule)?;
    let to_accept = preview.consequences();
    if job.json {
        let shown = |change: &Change| {
            let Change { kind, resource: Resource { tenant, name, .. }, action, keys, deletes, .. } = change;
            let action =
                if *action == Action::Delete && !args.prune { json!("extra") } else { json!(action) };
            let mut shown =
                json!({ "kind": kind, "tenant": tenant, "name": name, "action": action, "changes": keys });
            if let Some(data) = deletes {
                shown["deletes"] = json!(data);
            }
            shown
        };
        job.show(&changes.iter().map(shown).collect())?;
        eprint!("{}", consequences::text(to_accept.iter().copied()));
    } else {
        print(changes.iter().map(|change| change.text(args.prune)).collect::<String>().as_bytes())?;
        print(consequences::text(to_accept.iter().copied()).as_bytes())?;
    }
    if args.dry_run {
        preview.warnings.iter().for_each(|warning| eprintln!("mast: warning: {}", show::printable(warning)));
    } else {
        if !to_accept.is_empty() {
            consequences::get_consent(args.access.yes)?;
        }
        if !args.access.yes && wanted.iter().any(|change| change.deletes.is_some()) {
            confirm("Delete these resources with their messages and other data?")?;
        }
        execution::run(&job, &schedule, &preview, wanted.len())?;
    }
    let count = |action: Action| wanted.iter().filter(|change| change.action == action).count();
    let (created, updated, deleted) = (count(Action::Create), count(Action::Update), count(Action::Delete));
    let summary = match args.dry_run {
        _ if changes.is_empty() => "No changes.\n".to_owned(),
        _ if wanted.is_empty() => {
            format!("Nothing to change without --prune; {} not in the files.\n", changes.len())
        }
        true if !to_accept.is_empty() => {
            let to_confirm = counted(to_accept.iter().map(|one| one.total).sum::<usize>(), "consequence");
            format!(
                "{created} to create, {updated} to update, {deleted} to delete; {to_confirm} to confirm.\n"
            )
        }
        true => format!("{created} to create, {updated} to update, {deleted} to delete.\n"),
        false => format!("{created} created, {updated} updated, {deleted} deleted.\n"),
    };
    if !job.json {
        print(summary.as_bytes())?;
    }
    if args.dry_run && !changes.is_empty() {
        Err(Failure { message: String::new(), code: EXIT_DRIFT })
    } else {
        Ok(())
    }
}
