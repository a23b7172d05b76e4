//! Writes a backup whenever the newest one in `backup.dir` is older than `backup.interval`.

use super::backup_directory::{self, BackupFile};
use crate::Admin;
use mast_base::sync::lock;
use mast_base::ticks::until_tick;
use mast_base::timestamp::rfc3339;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed write, unless the interval is shorter.
const RETRY_PAUSE: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Status {
    files: Vec<BackupFile>,
    /// When the schedule began, or the time of the last backup that could be listed, in milliseconds since the epoch.
    since: Option<u64>,
    error: Option<String>,
    retry_at: Option<(PathBuf, Instant)>,
}

impl Status {
    fn forget_files(&mut self) {
        self.since = self.files.drain(..).next().map(|newest| newest.created).or(self.since);
    }
}

/// What the last check found. Requests read this, because a network file system can hang.
#[derive(Default)]
pub struct BackupSchedule(Mutex<Status>);

impl BackupSchedule {
    /// Newest first.
    pub fn files(&self) -> Vec<BackupFile> {
        lock(&self.0).files.clone()
    }

    /// Whether the alarm is critical, and its message.
    pub fn alarm(&self, interval: Duration, now: u64) -> Option<(bool, String)> {
        let status = lock(&self.0);
        let last = status.files.first().map(|file| file.created).or(status.since)?;
        if Duration::from_millis(now.saturating_sub(last)) > 2 * interval + POLL_INTERVAL {
            let cause = status.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
            return Some((true, format!("no scheduled backup has succeeded since {}{cause}", rfc3339(last))));
        }
        status.error.as_ref().map(|error| (false, format!("the scheduled backup failed: {error}")))
    }
}

/// Lists the directory, and returns whether a backup is due. One from the future counts as old, because the clock was set back.
fn refresh(admin: &Admin, directory: &Path, interval: Duration) -> io::Result<bool> {
    let files = backup_directory::list(directory).inspect_err(|_| lock(&admin.backups.0).forget_files())?;
    let is_due = files
        .first()
        .is_none_or(|newest| Duration::from_millis(admin.now().abs_diff(newest.created)) >= interval);
    lock(&admin.backups.0).files = files;
    Ok(is_due)
}

fn back_up_if_due(admin: &Admin, directory: &Path, interval: Duration, keep: usize) -> io::Result<()> {
    if refresh(admin, directory, interval)?
        && let Some(_lock) = backup_directory::lock(directory)?
        && refresh(admin, directory, interval)?
    {
        let written = super::backup::of_running(admin, None).and_then(|contents| {
            backup_directory::add(directory, admin.now(), keep, |out| {
                mast_runtime::backup::write(admin.control.store(), contents, out)
            })
        });
        lock(&admin.backups.0).retry_at =
            written.is_err().then(|| (directory.to_owned(), Instant::now() + interval.min(RETRY_PAUSE)));
        let path = written?;
        mast_base::info!(file = %path.display(), "scheduled backup complete");
        refresh(admin, directory, interval)?;
    }
    Ok(())
}

async fn check(admin: Arc<Admin>) {
    let settings = admin.control.config().settings().backup.clone();
    let Some(directory) = settings.dir else {
        *lock(&admin.backups.0) = Status::default();
        return;
    };
    lock(&admin.backups.0).since.get_or_insert(admin.now());
    if lock(&admin.backups.0)
        .retry_at
        .as_ref()
        .is_some_and(|(failed, at)| *failed == directory && Instant::now() < *at)
    {
        return;
    }
    let name = directory.display().to_string();
    let (sender, result) = tokio::sync::oneshot::channel();
    let own = Arc::clone(&admin);
    let work = move || drop(sender.send(back_up_if_due(&own, &directory, settings.interval, settings.keep)));
    // The runtime would wait for a blocking task at shutdown.
    let result = match std::thread::Builder::new().name("mast-backup".to_owned()).spawn(work) {
        Ok(_) => result.await.unwrap_or_else(|error| Err(io::Error::other(error))),
        Err(error) => Err(error),
    };
    let error = result.err().map(|error| format!("{name}: {error}"));
    let mut status = lock(&admin.backups.0);
    if error.is_some() && error != status.error {
        mast_base::warn!(error, "scheduled backup failed; keeping the earlier ones");
    }
    status.error = error;
}

pub(crate) async fn run(admin: Weak<Admin>) {
    while let Some(admin) = admin.upgrade() {
        let pause = admin.control.config().settings().backup.interval.min(POLL_INTERVAL);
        check(admin).await;
        tokio::time::sleep(until_tick(pause)).await;
    }
}
