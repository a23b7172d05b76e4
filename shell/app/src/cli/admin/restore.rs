//! `mast restore --online`: uploads a tenant's backup to a running broker, and waits for its restore.

use super::http::{Client, parse};
use super::progress::Progress;
use super::{Access, Failure, print};
use clap::Args;
use mast_admin::jobs::restore::checked::CheckedBackup;
use mast_admin::jobs::restore::online::{RestorePhase, RestoreStatus};
use mast_api::restore::{RestorePart, RestoreRequest};
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the broker may fail to report the status.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Decoding a part of this size keeps one of the broker's CPUs from its clients for well under a millisecond.
const MIN_PART_BYTES: u64 = 48 << 10;
/// A request that takes longer has mostly waited for the network, which larger parts make up for.
const SLOW_REQUEST: Duration = Duration::from_millis(5);

#[derive(Debug, Args)]
pub struct OnlineArgs {
    /// Restore one tenant into a running broker, which keeps serving the others. It needs a global token.
    #[arg(long, conflicts_with_all = ["check", "data_dir", "role", "join", "nats"])]
    online: bool,
    /// With --online: HOST:PORT or URL of one node's admin API. Default: MAST_ADMIN, then admin.bind.
    #[arg(long, value_name = "ADDRESS", requires = "online")]
    address: Option<String>,
    /// With --online: file containing the API token. Default: the token in MAST_TOKEN.
    #[arg(long, value_name = "FILE", requires = "online")]
    token_file: Option<PathBuf>,
    /// With --online: the broker, as `mast context` names it.
    #[arg(long, value_name = "NAME", requires = "online", conflicts_with = "address")]
    context: Option<String>,
    /// With --online: stop waiting after this time.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = super::args::duration, requires = "online")]
    timeout: Duration,
}

/// The share of the backup that the current phase has processed.
fn percent(status: &RestoreStatus) -> u64 {
    status.done_bytes.saturating_mul(100) / status.bytes.max(1)
}

fn describe(status: &RestoreStatus) -> String {
    match status.phase {
        RestorePhase::Uploading => format!("uploading the backup, {}%", percent(status)),
        RestorePhase::Checking => format!("checking the backup, {}%", percent(status)),
        RestorePhase::Deleting => "deleting the old data".to_owned(),
        RestorePhase::Loading => format!("loading the backup, {}%", percent(status)),
        RestorePhase::Verifying => "verifying the queues".to_owned(),
        _ => "opening the tenant".to_owned(),
    }
}

/// A restore that the broker has accepted.
struct Running {
    client: Client,
    path: String,
    status: RestoreStatus,
    progress: Progress,
    timeout: Duration,
}

impl Running {
    /// Shows the status. Fails at the deadline.
    fn report(&mut self, advice: &str) -> Result<(), Failure> {
        let seconds = self.progress.elapsed().as_secs();
        let state = describe(&self.status);
        if self.progress.elapsed() >= self.timeout {
            return Err(Failure::new(format!("timed out after {seconds} s while {state}; {advice}")));
        }
        self.progress.update(format_args!("restoring {}: {state} ({seconds} s)", self.status.tenant));
        Ok(())
    }

    fn upload(&mut self, backup: &CheckedBackup) -> Result<(), Failure> {
        let mut offset = 0;
        let mut part_bytes = MIN_PART_BYTES;
        while offset < backup.totals.bytes {
            self.report("nothing was changed")?;
            let started = self.progress.elapsed();
            part_bytes = part_bytes.min(self.status.part_bytes.max(1));
            let mut part = vec![0; part_bytes.min(backup.totals.bytes - offset) as usize];
            let read = backup.read_at(&mut part, offset);
            read.map_err(|error| {
                Failure::new(format!("cannot read the backup: {error}; nothing was changed"))
            })?;
            self.status = parse(&self.client.send("PUT", &self.path, &RestorePart::new(offset, &part))?)?;
            offset += part.len() as u64;
            let duration = self.progress.elapsed() - started;
            if duration > SLOW_REQUEST {
                part_bytes *= 2;
            } else {
                part_bytes = MIN_PART_BYTES.max(part_bytes / 2);
                std::thread::sleep(duration);
            }
        }
        Ok(())
    }

    fn wait(&mut self) -> Result<(), Failure> {
        let show = format!("`mast tenant show {}`", self.status.tenant);
        let mut last_response = self.progress.elapsed();
        while !matches!(self.status.phase, RestorePhase::Done | RestorePhase::Failed) {
            self.report(&format!("the restore continues, and {show} shows when it has finished"))?;
            std::thread::sleep(POLL_INTERVAL);
            match self.client.read(&self.path) {
                Ok(status) => {
                    self.status = status;
                    last_response = self.progress.elapsed();
                }
                Err(_) if self.progress.elapsed() < last_response + RESPONSE_TIMEOUT => {}
                Err(failure) => {
                    return Err(Failure::new(format!(
                        "lost track of the restore: {}\nIf the node has stopped, repeat this command.",
                        failure.message
                    )));
                }
            }
        }
        self.status.error.take().map_or(Ok(()), |error| Err(Failure::new(error)))
    }
}

impl OnlineArgs {
    pub const fn is_given(&self) -> bool {
        self.online
    }

    /// `config` is the file to read the address from.
    pub fn restore(
        self,
        backup: &CheckedBackup,
        config: Option<PathBuf>,
        force: bool,
    ) -> Result<(), Failure> {
        let Some(tenant) = backup.manifest.tenant.clone() else {
            return Err(Failure::new(
                "this is a backup of all tenants, but --online restores one; use a file from `mast backup --tenant`, or \
                 stop the broker and omit --online; nothing was changed",
            ));
        };
        let OnlineArgs { address, token_file, context, timeout, .. } = self;
        let client = Access { address, token_file, context, config, ..Access::default() }.job()?.client;
        let progress = Progress::start();
        let request = RestoreRequest::new(tenant.clone(), backup.totals.bytes, force);
        let status: RestoreStatus = parse(&client.send("POST", "/api/v1/restores", &request)?)?;
        let path = format!("/api/v1/restores/{}", status.id);
        let mut running = Running { client, path, status, progress, timeout };
        running.upload(backup)?;
        running.wait()?;
        drop(running.progress);
        for warning in &running.status.warnings {
            eprintln!("mast: warning: {warning}");
        }
        print(format!("restored the tenant {tenant} into the running broker: {}\n", backup.totals).as_bytes())
    }
}
