//! `mast apply`: checks all files against the broker, shows the differences, and then makes the changes.

use super::read::{Declared, Report, label, read};
use super::{BROKER_FILE, Failure, Job, Progress, escape, failed, file_of, stored, tenants_in, unexpected};
use crate::cli::admin::{Access, confirm, print};
use clap::Args;
use mast_api::manifest::format::{
    Action, Applied, ApplyRequest, KeyChange, Kind, MAX_RESOURCES, NOTHING_TO_KEEP, Outcome, Resource,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const EXIT_DRIFT: u8 = 3;
/// Half of the default `limits.max_admin_body`.
const MAX_REQUEST_BYTES: usize = 512 << 10;
const MAX_SHOWN_FILES: usize = 10;
const MAX_SHOWN_CHARS: usize = 200;

#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[command(flatten)]
    access: Access,
    /// The directory with broker.toml and tenants/NAME.toml. Without broker.toml, only the tenants that have files are affected.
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
    /// Do not ask in a terminal before deleting tenants.
    #[arg(short, long)]
    yes: bool,
}

struct Change {
    kind: Kind,
    resource: Resource,
    action: Action,
    keys: Vec<KeyChange>,
}

impl Change {
    /// Deletions that free a port, filter or name come first. Credentials and rules are replaced before the old ones go.
    fn order(&self) -> (u8, Kind) {
        match (self.action, self.kind) {
            (
                Action::Delete,
                Kind::Listener | Kind::Stream | Kind::Group | Kind::Identity | Kind::Connector,
            ) => (0, self.kind),
            (Action::Delete, Kind::Tenant) => (3, self.kind),
            (Action::Delete, _) => (2, self.kind),
            _ => (1, self.kind),
        }
    }

    fn text(&self, prune: bool) -> String {
        let name = label(self.kind, &self.resource);
        let mut text = match self.action {
            Action::Create => format!("+ {name}\n"),
            Action::Update | Action::None => format!("~ {name}\n"),
            Action::Delete if prune => format!("- {name}\n"),
            Action::Delete => format!("? {name} is not in the files; --prune deletes it\n"),
        };
        for KeyChange { key, before, after } in &self.keys {
            let (before, after) = (entries(before), entries(after));
            // Of a list, only the entries from the first to the last difference.
            let same = if before == after {
                0
            } else {
                before.iter().zip(&after).take_while(|(a, b)| a == b).count()
            };
            let (before, after) = (&before[same..], &after[same..]);
            let end = if before == after {
                0
            } else {
                before.iter().rev().zip(after.iter().rev()).take_while(|(a, b)| a == b).count()
            };
            for (sign, values) in [('-', before), ('+', after)] {
                for value in values[..values.len() - end].iter().map(ToString::to_string) {
                    let more = if value.chars().count() > MAX_SHOWN_CHARS { "..." } else { "" };
                    text += &format!("    {sign} {key}: {value:.MAX_SHOWN_CHARS$}{more}\n");
                }
            }
        }
        text
    }
}

fn entries(value: &Value) -> Vec<&Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) if items.iter().any(Value::is_object) => items.iter().collect(),
        _ => vec![value],
    }
}

/// Divides resources of one kind into requests. A tenant's resources stay together if they fit, so that the broker can
/// compare them with each other.
fn requests(resources: Vec<Resource>, max: usize) -> Vec<Vec<Resource>> {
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

fn send(job: &Job, kind: Kind, resources: Vec<Resource>, dry_run: bool) -> Result<Vec<Outcome>, Failure> {
    let response =
        job.client.send("POST", "/api/v1/apply", Some(&json!(ApplyRequest { kind, resources, dry_run })))?;
    Ok(serde_json::from_value::<Applied>(response).map_err(unexpected)?.items)
}

type Id = (Kind, Option<String>, String);

fn id(kind: Kind, resource: &Resource) -> Id {
    (kind, resource.tenant.clone(), resource.name.clone())
}

/// Compares the files with the broker.
struct Planner<'a> {
    job: &'a Job,
    report: Report,
    declared: BTreeMap<Id, Declared>,
    /// The stored resources that the files have not been seen to declare.
    extra: BTreeMap<Id, Resource>,
    /// Where each claim is made first.
    claims: BTreeMap<String, String>,
    changes: Vec<Change>,
}

impl<'a> Planner<'a> {
    fn load(job: &'a Job, dir: &Path, tenant: Option<String>) -> Result<Planner<'a>, Failure> {
        if !dir.is_dir() {
            return Err(failed(dir, &"expected a directory; -t selects one tenant's file in it"));
        }
        let is_whole = tenant.is_none() && file_of(dir, None).exists();
        let tenants = tenant.map_or_else(|| tenants_in(dir), |name| Ok(vec![name]))?;
        if !is_whole && tenants.is_empty() {
            return Err(failed(
                dir,
                &format_args!("expected a directory with {BROKER_FILE} or tenants/NAME.toml"),
            ));
        }
        let (mut report, mut declared) = (Report::default(), BTreeMap::<Id, Declared>::new());
        for owner in is_whole.then_some(None).into_iter().chain(tenants.iter().map(|name| Some(&**name))) {
            for one in read(dir, owner, &mut report) {
                match declared.get(&id(one.kind, &one.resource)) {
                    Some(first) => report.add(&one, "", &format!("it is also at {}", first.place())),
                    None => drop(declared.insert(id(one.kind, &one.resource), one)),
                }
            }
        }
        let mut all = if is_whole { stored(job, None)? } else { Vec::new() };
        for name in tenants.iter().filter(|_| !is_whole) {
            if job.client.exists(&format!("/api/v1/tenants/{}", escape(name)))? {
                all.extend(stored(job, Some(name))?);
            }
        }
        let extra = all.into_iter().map(|(kind, resource)| (id(kind, &resource), resource)).collect();
        Ok(Planner { job, report, declared, extra, claims: BTreeMap::new(), changes: Vec::new() })
    }

    fn note(&mut self, kind: Kind, resource: Resource, outcome: Outcome) {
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
        for claim in outcome.claims {
            match self.claims.get(&claim) {
                Some(first) => self.report.add(declared, "", &format!("{claim} is also used at {first}")),
                None => drop(self.claims.insert(claim, declared.place())),
            }
        }
        self.extra.remove(&(kind, resource.tenant.clone(), outcome.name));
        if outcome.action != Action::None {
            self.changes.push(Change { kind, resource, action: outcome.action, keys: outcome.changes });
        }
    }

    fn check(&mut self, prune: bool) -> Result<(), Failure> {
        let (mut progress, mut done) = (Progress::start(), 0);
        for kind in Kind::ALL {
            // Those that stay count against the tenant's limits, and a new stream must not overlap them.
            let stays = |id: &Id| {
                !prune
                    && id.0 == kind
                    && matches!(kind, Kind::Stream | Kind::Group)
                    && !self.declared.contains_key(id)
            };
            let staying = self.extra.iter().filter(|(id, _)| stays(id)).map(|(_, resource)| resource);
            let declared = self.declared.values().filter(|one| one.kind == kind).map(|one| &one.resource);
            let mut resources = Vec::from_iter(staying.chain(declared).cloned());
            resources.sort_by(|a, b| a.tenant.cmp(&b.tenant));
            let max = if matches!(kind, Kind::Identity | Kind::Connector) { 4 } else { MAX_RESOURCES };
            for request in requests(resources, max) {
                let outcomes = send(self.job, kind, request.clone(), true)?;
                done += request.len();
                request
                    .into_iter()
                    .zip(outcomes)
                    .for_each(|(resource, outcome)| self.note(kind, resource, outcome));
                progress.update(format_args!("checked {done} of {} resources", self.declared.len()));
            }
        }
        self.check_listener_tenants(prune)
    }

    fn check_listener_tenants(&mut self, prune: bool) -> Result<(), Failure> {
        for listener in self.declared.values().filter(|one| one.kind == Kind::Listener) {
            let Some(name) = listener.resource.spec.as_ref().and_then(|spec| spec.get("tenant")?.as_str())
            else {
                continue;
            };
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
                    request.clone().into_iter().zip(send(self.job, kind, request, true)?)
                {
                    let cannot =
                        |message: &str| format!("{} cannot be deleted: {message}", label(kind, &resource));
                    refusals.extend(
                        outcome.mistakes.iter().filter(|_| prune).map(|mistake| cannot(&mistake.message)),
                    );
                    if outcome.action == Action::Delete {
                        self.changes.push(Change {
                            kind,
                            resource,
                            action: Action::Delete,
                            keys: Vec::new(),
                        });
                    }
                }
            }
        }
        let mistakes = [self.report.into_lines(), refusals].concat();
        if !mistakes.is_empty() {
            mistakes.iter().for_each(|line| eprintln!("{line}"));
            let count = if mistakes.len() == 1 {
                "1 mistake".to_owned()
            } else {
                format!("{} mistakes", mistakes.len())
            };
            return Err(Failure::new(format!("{count}; nothing was changed")));
        }
        self.changes.sort_by_key(Change::order);
        Ok((self.changes, self.declared.into_values().flat_map(Declared::into_missing_files).collect()))
    }
}

fn make(job: &Job, changes: &[&Change]) -> Result<(), Failure> {
    let (mut progress, mut done) = (Progress::start(), 0);
    for alike in changes.chunk_by(|a, b| a.order() == b.order()) {
        let (kind, resources) = (alike[0].kind, alike.iter().map(|change| change.resource.clone()).collect());
        for request in requests(resources, if kind.is_slow() { 1 } else { MAX_RESOURCES }) {
            let stopped = |resource: &Resource, cause: &str| {
                let (name, total) = (label(kind, resource), changes.len());
                Failure::new(format!(
                    "{name}: {cause}\nmast: stopped after {done} of {total} changes; apply again to make the rest"
                ))
            };
            let outcomes = send(job, kind, request.clone(), false)
                .map_err(|failure| stopped(&request[0], &failure.message))?;
            for (resource, outcome) in request.iter().zip(outcomes) {
                outcome
                    .mistakes
                    .first()
                    .map_or(Ok(()), |mistake| Err(stopped(resource, &mistake.message)))?;
            }
            done += request.len();
            progress.update(format_args!("made {done} of {} changes", changes.len()));
        }
    }
    Ok(())
}

pub fn run(args: ApplyArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let mut planner = Planner::load(&job, &args.dir, job.tenant(args.tenant)?)?;
    planner.check(args.prune)?;
    let (changes, kept) = planner.finish(args.prune)?;
    for path in kept.iter().take(MAX_SHOWN_FILES) {
        eprintln!("mast: {} does not exist, so the stored value is kept", path.display());
    }
    if kept.len() > MAX_SHOWN_FILES {
        eprintln!("mast: the same holds for {} more files", kept.len() - MAX_SHOWN_FILES);
    }
    let wanted =
        Vec::from_iter(changes.iter().filter(|change| args.prune || change.action != Action::Delete));
    if job.json {
        let shown = |change: &Change| {
            let Change { kind, resource: Resource { tenant, name, .. }, action, keys } = change;
            let action =
                if *action == Action::Delete && !args.prune { json!("extra") } else { json!(action) };
            json!({ "kind": kind, "tenant": tenant, "name": name, "action": action, "changes": keys })
        };
        job.show(&changes.iter().map(shown).collect())?;
    } else {
        print(changes.iter().map(|change| change.text(args.prune)).collect::<String>().as_bytes())?;
    }
    if !args.dry_run {
        if !args.yes
            && wanted.iter().any(|change| (change.kind, change.action) == (Kind::Tenant, Action::Delete))
        {
            confirm("Delete these tenants with their users, sessions and messages?")?;
        }
        make(&job, &wanted)?;
    }
    let count = |action: Action| wanted.iter().filter(|change| change.action == action).count();
    let (created, updated, deleted) = (count(Action::Create), count(Action::Update), count(Action::Delete));
    let summary = match args.dry_run {
        _ if changes.is_empty() => "No changes.\n".to_owned(),
        _ if wanted.is_empty() => {
            format!("Nothing to change without --prune; {} not in the files.\n", changes.len())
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
