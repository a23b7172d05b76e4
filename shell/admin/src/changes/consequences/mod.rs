//! Finds what a change would do beyond its evident purpose: the messages that it would delete, the clients that it would lock
//! out and the topics that it would open. [`Admin::commit`] refuses such a change until its sender has confirmed that,
//! and [`Admin::check_reload`] such a configuration.
//!
//! The stored objects before and after a batch give its *hazards*. A hazard is a consequence unless its count is zero.

mod access;
pub mod backlogs;
mod client_ids;
pub mod counting;
mod demotions;
mod departures;
mod retention;
mod returns;
pub mod review;
mod view;

use self::backlogs::RuleChange;
use self::counting::{Count, Probe};
use self::review::Review;
use self::view::{Proposal, View};
use crate::{Admin, Batch, SELF};
use aws_lc_rs::digest;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mast_base::model::consequences::{Consequence, Consequences, Effect};
use mast_base::model::problem::Problem;
use mast_config::Config;

/// The most consequences that a response lists.
const MAX_LISTED: usize = 1000;
const CONFIRMATION_BYTES: usize = 12;

/// A possible consequence.
struct Hazard {
    effect: Effect,
    tenant: String,
    object: String,
    /// What changes, without a count.
    cause: String,
    probe: Probe,
    /// Those who are known to be affected without asking the shards.
    users: Count,
}

impl Hazard {
    fn consequence(&self, counted: Count) -> Option<Consequence> {
        let Hazard { effect, tenant, cause, users, .. } = self;
        let count = counted.max(*users);
        // Open topics stay open for the clients that come later.
        if count == Count::ZERO && *effect != Effect::Opens {
            return None;
        }
        let extent = match effect {
            Effect::Deletes => format!("this deletes {}", count.of("message")),
            Effect::LocksOut | Effect::Opens => {
                format!("it has {} and {}", users.of("user"), counted.of("session"))
            }
        };
        Some(Consequence {
            effect: *effect,
            tenant: tenant.clone(),
            object: self.object.clone(),
            count: count.known,
            is_lower_bound: count.is_lower_bound,
            message: format!("tenant {tenant}: {cause}; {extent}"),
        })
    }
}

/// What the stored objects reveal about a change.
#[derive(Default)]
struct Findings {
    hazards: Vec<Hazard>,
    rule_change: Option<RuleChange>,
    /// Effects that need no confirmation, but that the response names.
    warnings: Vec<String>,
}

/// The consequences among counted hazards, followed by those for `backlogs`. Their confirmation leaves out the counts, which change
/// with every message.
fn consequences_among(
    hazards: &[Hazard],
    counts: Vec<Count>,
    backlogs: Vec<Consequence>,
) -> Option<Consequences> {
    let mut items = Vec::new();
    let mut hash = digest::Context::new(&digest::SHA256);
    for (hazard, count) in hazards.iter().zip(counts) {
        if let Some(consequence) = hazard.consequence(count) {
            hash.update(format!("{}\n{}\n{}\n", hazard.tenant, hazard.object, hazard.cause).as_bytes());
            items.push(consequence);
        }
    }
    for consequence in backlogs {
        hash.update(format!("{}\n{}\nbacklogs\n", consequence.tenant, consequence.object).as_bytes());
        items.push(consequence);
    }
    let total = items.len();
    items.truncate(MAX_LISTED);
    let hash = hash.finish();
    let confirmation = hash.as_ref()[..CONFIRMATION_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
    (total > 0).then_some(Consequences { items, total, confirmation })
}

impl Admin {
    fn examine(&self, batch: &Batch) -> Findings {
        let Some(proposal) = Proposal::of(batch) else { return Findings::default() };
        let config = self.control.config();
        let mut tenants = proposal.tenants(&self.state(), || self.control.tenant_names());
        // The others have no clients: they are new, or are being deleted or restored.
        tenants.retain(|tenant| self.control.tenant(tenant).is_some());
        let state = self.state();
        let before = View::current(&state, &config);
        let after = before.with(&proposal);
        let mut hazards = access::hazards(before, after, &self.catalog(), &tenants);
        hazards.extend(client_ids::of_rules(before, after, &self.control.auth, &self.catalog(), &tenants));
        hazards.extend(client_ids::of_tokens(before, after, &self.catalog(), &tenants));
        hazards.extend(retention::hazards(before, after, &tenants));
        let rule_change = RuleChange::of(before, after, &tenants);
        Findings { hazards, rule_change, warnings: departures::warnings(before, after, &tenants) }
    }

    async fn assess(&self, hazards: &[Hazard], rule_change: Option<RuleChange>) -> Option<Consequences> {
        if hazards.is_empty() && rule_change.is_none() {
            return None;
        }
        let probes = Vec::from_iter(hazards.iter().map(|hazard| &hazard.probe));
        let backlogs = async {
            match &rule_change {
                Some(change) => change.consequences(self).boxed().await,
                None => Vec::new(),
            }
        };
        let (counts, backlogs) = tokio::join!(counting::count(self, &probes), backlogs);
        consequences_among(hazards, counts, backlogs)
    }

    /// The consequences, unless the current [`Review`] confirms them.
    async fn unconfirmed(&self, hazards: &[Hazard], rule_change: Option<RuleChange>) -> Option<Consequences> {
        let consequences = self.assess(hazards, rule_change).await?;
        if let Some(review) = Review::current() {
            if review.confirms(&consequences) {
                return None;
            }
            review.add_unconfirmed(consequences.clone());
        }
        Some(consequences)
    }

    /// Refuses a reload if the tenants, rules or limits of its configuration have consequences that the current [`Review`] does not confirm.
    pub fn check_reload<'a>(&'a self, config: &Config) -> BoxFuture<'a, Result<(), String>> {
        let mut hazards = returns::hazards(self, config);
        let current = self.control.config();
        let tenants = self.control.tenant_names();
        let state = self.state();
        let before = View::current(&state, &current);
        let after = before.reloaded(config);
        hazards.extend(access::hazards(before, after, &self.catalog(), &tenants));
        hazards.extend(client_ids::of_rules(before, after, &self.control.auth, &self.catalog(), &tenants));
        for tenant in &tenants {
            retention::of_queues(before, after, tenant, &mut hazards);
            hazards.extend(retention::of_max_age(before, after, tenant));
        }
        let rule_change = RuleChange::of(before, after, &tenants);
        Box::pin(async move {
            let Some(consequences) = self.unconfirmed(&hazards, rule_change).await else { return Ok(()) };
            let message = Problem::needs_confirmation(consequences).message;
            Err(format!("{message}; confirm it with `mast reload --yes`, or undo the edit"))
        })
    }

    /// The consequences that committing a batch would have now. The current [`Review`] gets its warnings.
    pub fn preview(&self, batch: Batch) -> BoxFuture<'_, Option<Consequences>> {
        let Findings { hazards, rule_change, warnings } = self.examine(&batch);
        if let Some(review) = Review::current() {
            review.add_warnings(warnings);
        }
        Box::pin(async move { self.assess(&hazards, rule_change).await })
    }

    /// Refuses a batch whose consequences the current [`Review`] does not confirm. Otherwise it returns the warnings about it.
    pub(super) fn check_consequences<'a>(
        &'a self,
        batch: &Batch,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        let Findings { hazards, rule_change, warnings } = self.examine(batch);
        // The broker's own changes have consequences only if they come from the configuration file.
        let is_of_file = batch.who == SELF;
        Box::pin(async move {
            let Some(consequences) = self.unconfirmed(&hazards, rule_change).await else {
                return Ok(warnings);
            };
            let mut problem = Problem::needs_confirmation(consequences);
            if is_of_file {
                problem.message += "; the stored settings stay until `mast reload --yes` confirms it";
                problem.hint = "confirm it, or undo the edit of the configuration file".to_owned();
            }
            Err(problem)
        })
    }
}
