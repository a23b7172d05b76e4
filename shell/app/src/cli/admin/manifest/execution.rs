//! Sends the requests of a [`Schedule`], after it has asked the broker for their consequences.

use super::apply::{requests, send};
use super::change::Change;
use super::schedule::Schedule;
use super::{Failure, Job, Progress};
use crate::cli::admin::http::{Client, parse};
use crate::cli::admin::show;
use mast_admin::resources::plans::copies::TENANTS_PER_STEP;
use mast_api::manifest::format::{Applied, ApplyRequest, Kind, MAX_RESOURCES, ResourceList};
use mast_base::model::consequences::Consequences;
use mast_net::auth::client_binding::MAX_WARNINGS;
use std::collections::BTreeSet;

/// How many resources of a kind the broker stores well within a request's timeout.
const fn per_request(kind: Kind) -> usize {
    match kind {
        // These create tenants, which wait for their groups together.
        Kind::Assignment => TENANTS_PER_STEP,
        _ if kind.is_slow() => 1,
        _ => MAX_RESOURCES,
    }
}

/// Sends changes as one transaction. Returns them in the order of the response's items.
fn send_transaction<'a>(
    client: &Client,
    route: &str,
    changes: &[&'a Change],
    dry_run: bool,
) -> Result<(Vec<&'a Change>, Applied), Failure> {
    let mut changes = changes.to_vec();
    changes.sort_by_key(|change| change.kind);
    let mut lists = Vec::from_iter(changes.chunk_by(|a, b| a.kind == b.kind).map(|alike| ResourceList {
        kind: alike[0].kind,
        resources: alike.iter().map(|change| change.resource.clone()).collect(),
    }));
    let ResourceList { kind, resources } = lists.remove(0);
    let request = ApplyRequest { kind, resources, dry_run, cycles_checked: false, with: Some(lists) };
    let applied = parse(&client.send("POST", &format!("/api/v1/{route}"), &request)?)?;
    Ok((changes, applied))
}

/// What the transactions of a schedule would do.
pub(super) struct Preview {
    /// For each transaction.
    consequences: Vec<Option<Consequences>>,
    pub warnings: Vec<String>,
}

impl Preview {
    pub fn load(job: &Job, route: &str, schedule: &Schedule<'_>) -> Result<Preview, Failure> {
        let mut preview = Preview { consequences: Vec::new(), warnings: Vec::new() };
        for transaction in &schedule.transactions {
            let changes = [schedule.new_plans_of(transaction), transaction.clone()].concat();
            let (_, applied) = send_transaction(&job.client, route, &changes, true)?;
            preview.consequences.push(applied.consequences);
            preview.warnings.extend(applied.warnings);
        }
        Ok(preview)
    }

    pub fn consequences(&self) -> Vec<&Consequences> {
        self.consequences.iter().flatten().collect()
    }
}

struct Execution<'a> {
    job: &'a Job,
    progress: Progress,
    done: usize,
    total: usize,
    shown_warnings: BTreeSet<String>,
}

impl Execution<'_> {
    fn stopped(&self, change: &Change, cause: &str) -> Failure {
        let Execution { done, total, .. } = self;
        let name = change.label();
        Failure::new(format!(
            "{name}: {cause}\nmast: stopped after {done} of {total} changes; apply again to make the rest"
        ))
    }

    fn finish_request(&mut self, changes: &[&Change], applied: Applied) -> Result<(), Failure> {
        for (change, outcome) in changes.iter().zip(&applied.items) {
            if let Some(mistake) = outcome.mistakes.first() {
                return Err(self.stopped(change, &mistake.message));
            }
        }
        for warning in applied.warnings {
            if self.shown_warnings.len() < MAX_WARNINGS && self.shown_warnings.insert(warning.clone()) {
                eprintln!("mast: warning: {}", show::printable(&warning));
            }
        }
        self.done += changes.len();
        self.progress.update(format_args!("made {} of {} changes", self.done, self.total));
        Ok(())
    }

    fn apply_by_kind(&mut self, changes: &[&Change]) -> Result<(), Failure> {
        for mut alike in changes.chunk_by(|a, b| a.order() == b.order()) {
            let kind = alike[0].kind;
            let resources = alike.iter().map(|change| change.resource.clone()).collect();
            for request in requests(resources, per_request(kind)) {
                let (sent, later) = alike.split_at(request.len());
                let applied = send(self.job, "apply", kind, request, false)
                    .map_err(|failure| self.stopped(sent[0], &failure.message))?;
                self.finish_request(sent, applied)?;
                alike = later;
            }
        }
        Ok(())
    }

    fn apply_at_once(&mut self, changes: &[&Change], accepted: Option<&Consequences>) -> Result<(), Failure> {
        let client = self.job.client.confirming(accepted);
        let (sent, applied) = send_transaction(&client, "apply", changes, false)
            .map_err(|failure| self.stopped(changes[0], &failure.message))?;
        self.finish_request(&sent, applied)
    }
}

/// Makes the `total` changes of a schedule. The user has accepted the consequences in `preview`.
pub(super) fn run(
    job: &Job,
    schedule: &Schedule<'_>,
    preview: &Preview,
    total: usize,
) -> Result<(), Failure> {
    let mut execution =
        Execution { job, progress: Progress::start(), done: 0, total, shown_warnings: BTreeSet::new() };
    execution.apply_by_kind(&schedule.first)?;
    for (transaction, accepted) in schedule.transactions.iter().zip(&preview.consequences) {
        execution.apply_at_once(transaction, accepted.as_ref())?;
    }
    for transaction in &schedule.new_tenants {
        execution.apply_at_once(transaction, None)?;
    }
    execution.apply_by_kind(&schedule.rest)
}
