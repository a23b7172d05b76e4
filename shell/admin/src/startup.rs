//! Starts the admin layer once the shards run.

use crate::access::{ended_logins, tokens};
use crate::changes::reconcile::Cause;
use crate::changes::remote_changes;
use crate::jobs::{erasures, memberships, plans, tenant_changes, tenant_deletion, unloaded_tenants};
use crate::node::{client_binding, max_age, subscription_checks};
use crate::resources::{bans, enrollments, rotations, weak_hashes};
use crate::{Admin, CHANGE_TIMEOUT, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::{MarkObject, TokenObject};
use mast_base::task;
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

/// How often to check whether another node's bootstrap token has arrived.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause before an edge tries again to store the bootstrap token.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Admin {
    /// Completes startup once the shards run: applies the stored objects, starts the background tasks, creates the
    /// bootstrap token and resumes interrupted tenant deletions.
    pub async fn begin(self: &Arc<Admin>) -> Result<(), Problem> {
        weak_hashes::start(self);
        enrollments::start(self);
        self.reconcile(Cause::Startup).await?;
        for warning in [client_binding::further_warnings(self), unloaded_tenants::warnings(self)].concat() {
            mast_base::warn!("{warning}");
        }
        if let Some(warning) = self.control.missing_tenants_warning() {
            mast_base::warn!("{warning}");
        }
        task::spawn(bans::remove_expired(Arc::clone(self)));
        task::spawn(rotations::remove_ended(Arc::clone(self)));
        task::spawn(ended_logins::keep_deleting(Arc::clone(self)));
        task::spawn(subscription_checks::run(Arc::clone(self)));
        task::spawn(max_age::run(Arc::clone(self)));
        task::spawn(erasures::run(Arc::clone(self)));
        task::spawn(plans::run(Arc::clone(self)));
        task::spawn(memberships::run(Arc::clone(self)));
        if self.is_shared() {
            task::spawn(tenant_changes::receive_changes(Arc::clone(self)));
            task::spawn(remote_changes::apply_changes(Arc::clone(self)));
        }
        self.bootstrap().await?;
        let ending: Vec<String> = {
            let state = self.state();
            let ending = state.tenants.values().filter(|stored| stored.value.ending);
            ending.map(|stored| stored.value.name.clone()).collect()
        };
        for name in ending {
            tenant_deletion::start(self, name);
        }
        Ok(())
    }

    /// Stores the bootstrap token unless there is one. An edge waits for as long as the cluster does not respond, and
    /// reports a conflict only once it has received the stored token.
    async fn store_bootstrap_token(self: &Arc<Admin>, token: &TokenObject) -> Result<u64, Problem> {
        loop {
            let token = token.clone();
            let committed = self.change(|admin| async move {
                let mark = admin.state().mark();
                if mark.bootstrapped {
                    return Err(Problem::write_conflict());
                }
                let mut batch = admin.batch(SELF);
                batch.put(&admin.state(), token)?;
                batch.put_unaudited(MarkObject { bootstrapped: true, ..mark })?;
                admin.commit(batch).await
            });
            match committed.await {
                Err(problem) if problem.is_write_conflict() => {
                    let known = async {
                        while !self.state().mark().bootstrapped {
                            tokio::time::sleep(BOOTSTRAP_POLL_INTERVAL).await;
                        }
                    };
                    if tokio::time::timeout(CHANGE_TIMEOUT, known).await.is_ok() {
                        return Err(problem);
                    }
                }
                Err(problem) if self.is_shared() && matches!(problem.code, "slow" | "store_unavailable") => {}
                result => return result,
            }
            mast_base::warn!("waiting for the cluster: it has not confirmed the bootstrap token");
            tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
        }
    }

    /// At the first start, creates the bootstrap token and logs where it is.
    async fn bootstrap(self: &Arc<Admin>) -> Result<(), Problem> {
        let config = self.control.config();
        if self.state().mark().bootstrapped {
            // Another edge may have stored its own token while this one was down, or revoked this one's.
            if self.is_shared()
                && let Ok(text) = std::fs::read_to_string(config.data_dir.join(tokens::BOOTSTRAP_FILE))
                && tokens::find(&self.state(), text.trim(), self.now()).is_none()
            {
                tokens::remove_bootstrap_file(&config.data_dir);
            }
            return Ok(());
        }
        if config.admin_addresses.is_empty() {
            return Ok(());
        }
        let random = |_| Problem::no_random();
        let (token, digest) = tokens::generate().map_err(random)?;
        let id = tokens::generate_id().map_err(random)?;
        // The file is written before the commit, so that a crash cannot leave a stored token that nobody knows.
        if let Err(error) = tokens::write_bootstrap_file(&config.data_dir, &token) {
            mast_base::error!(%error, "the bootstrap token could not be written to the data directory; run `mast token reset`");
        }
        let object = TokenObject {
            id,
            description: "bootstrap".into(),
            digest,
            tenant: None,
            read_only: false,
            operator: false,
            expires: None,
            created: self.now(),
            bootstrap: true,
            created_by: None,
            created_with: None,
        };
        if let Err(problem) = self.store_bootstrap_token(&object).await {
            if !problem.is_write_conflict() {
                return Err(problem);
            }
            // The stored token may be this node's own, from an attempt that timed out.
            let is_own = self.state().tokens.values().any(|stored| stored.value.digest == object.digest);
            if !is_own {
                tokens::remove_bootstrap_file(&config.data_dir);
                mast_base::info!("another node created the bootstrap token: see that node's log");
                return Ok(());
            }
        }
        let file = config.data_dir.join(tokens::BOOTSTRAP_FILE);
        mast_base::warn!(
            file = %file.display(),
            "first start: the token for administration is in this file. Use it as \
             MAST_TOKEN with `mast token create`, or as `Authorization: Bearer` at /api/v1; it is \
             revoked when a permanent global token replaces it"
        );
        // Not as a log event, which others may collect and read.
        let mut stderr = std::io::stderr();
        if stderr.is_terminal() {
            writeln!(stderr, "\nThe token for administration is {token}\n").unwrap_or_default();
        }
        Ok(())
    }
}
