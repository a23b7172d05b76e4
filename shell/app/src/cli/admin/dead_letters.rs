//! Lists, resends and deletes the dead letters of a connector or a service.

use super::Job;
use super::http::{escape, parse};
use super::progress::Steps;
use super::report::counted;
use crate::cli::Failure;
use clap::Args;
use mast_api::dead_letters::DeadLettersTaken;
use mast_api::wire::Page;
use serde_json::{Value, json};
use std::time::Duration;

/// How long to go on while no dead letter can be taken.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Only this many of the oldest dead letters.
    #[arg(long)]
    count: Option<u64>,
    /// Only the dead letter with this ID, as `dead-letters` lists it.
    #[arg(long, conflicts_with = "count")]
    id: Option<String>,
}

/// `path` is that of their connector, and `owner` names it in messages.
pub(super) struct DeadLetters<'a> {
    pub job: &'a Job,
    pub path: String,
    pub owner: String,
}

impl DeadLetters<'_> {
    pub fn list(&self) -> Result<(), Failure> {
        let page: Page<Value> = self.job.client.read(&format!("{}/dead-letters", self.path))?;
        let total = page.total.unwrap_or(0);
        if !self.job.json && total > page.items.len() {
            eprintln!(
                "mast: showing {} of {total}; the others are erased, hidden from you or beyond the oldest 100",
                page.items.len()
            );
        }
        self.job.table(page.items, &["time", "id", "topic", "size", "reason"])
    }

    pub fn resend(&self, selection: Selection) -> Result<(), Failure> {
        self.take("POST", selection, "/resend", "resent")
    }

    pub fn purge(&self, selection: Selection) -> Result<(), Failure> {
        self.take("DELETE", selection, "", "deleted")
    }

    /// A request takes as many as it has time for.
    fn take(&self, method: &str, selection: Selection, action: &str, label: &str) -> Result<(), Failure> {
        let DeadLetters { job, path, owner } = self;
        let (mut wanted, mut total) = (selection.count, 0);
        let mut progress = Steps::start(TIMEOUT);
        while wanted != Some(0) {
            let query = match &selection.id {
                Some(id) => format!("?id={}", escape(id)),
                None => wanted.map(|count| format!("?count={count}")).unwrap_or_default(),
            };
            let taken = job.client.send(method, &format!("{path}/dead-letters{action}{query}"), &())?;
            let taken: DeadLettersTaken = parse(&taken)?;
            total += taken.count;
            wanted = Some(taken.remaining);
            let state = format!("{label} {total} dead letters; {} remain", taken.remaining);
            progress.update(taken.count > 0 || taken.remaining == 0, state)?;
        }
        drop(progress);
        job.report(format!("{label} {} of {owner}", counted(total, "dead letter")));
        job.show(&json!({ label: total }))
    }
}
