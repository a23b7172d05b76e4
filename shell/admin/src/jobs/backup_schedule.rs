//! Writes a backup whenever the newest one in `backup.dir` is older than `backup.interval`.

use super::backup_bucket::BackupBucket;
use super::backup_directory::{self, BackupFile, Retention};
use super::s3::Location;
use crate::Admin;
use mast_base::sync::lock;
use mast_base::ticks::until_tick;
use mast_base::timestamp::rfc3339;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed write, unless the interval is shorter.
const RETRY_PAUSE: Duration = Duration::from_secs(600);
/// The longest pause between two listings of a bucket, each of which costs money.
const BUCKET_PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Status {
    files: Vec<BackupFile>,
    /// When the schedule began, or the time of the last backup that could be listed, in milliseconds since the epoch.
    since: Option<u64>,
    error: Option<String>,
    pause: Option<Pause>,
}

/// No check runs until this time, unless the settings change.
struct Pause {
    schedule: Schedule,
    until: Instant,
}

#[derive(Clone, PartialEq, Eq)]
struct Schedule {
    dir: PathBuf,
    interval: Duration,
    keep: usize,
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

impl Schedule {
    fn pause(&self, admin: &Admin, time: Duration) {
        let until = Instant::now() + time.min(self.interval);
        lock(&admin.backups.0).pause = Some(Pause { schedule: self.clone(), until });
    }

    /// Publishes a listing, and returns the time until a backup is due. One from the future counts as old, because the clock was
    /// set back.
    fn refresh(&self, admin: &Admin, listing: io::Result<Vec<BackupFile>>) -> io::Result<Duration> {
        let files = listing.inspect_err(|_| lock(&admin.backups.0).forget_files())?;
        let age = files.first().map(|newest| Duration::from_millis(admin.now().abs_diff(newest.created)));
        lock(&admin.backups.0).files = files;
        Ok(age.map_or(Duration::ZERO, |age| self.interval.saturating_sub(age)))
    }

    /// Takes a backup if one is due and `exclude` has excluded the other nodes. Returns the time until the next one.
    fn back_up_if_due<Guard>(
        &self,
        admin: &Admin,
        list: impl Fn() -> io::Result<Vec<BackupFile>>,
        exclude: impl FnOnce() -> io::Result<Option<Guard>>,
        add: impl FnOnce() -> io::Result<PathBuf>,
    ) -> io::Result<Duration> {
        let left = self.refresh(admin, list())?;
        if !left.is_zero() {
            return Ok(left);
        }
        // The original may use the same place, where the copy's backups would displace its own and count as the newest.
        if admin.state().holds_connectors() {
            return Err(io::Error::other(
                "a restored copy takes no backups; if it replaces the original, run `mast connector start`",
            ));
        }
        let Some(_guard) = exclude()? else { return Ok(Duration::ZERO) };
        if self.refresh(admin, list())?.is_zero() {
            let path = add().inspect_err(|_| self.pause(admin, RETRY_PAUSE))?;
            mast_base::info!(file = %path.display(), "scheduled backup complete");
        }
        self.refresh(admin, list())
    }

    /// A store is as old as its first audit record. Once that has been evicted, all backups count as its own.
    fn retention(&self, admin: &Admin) -> Retention {
        let state = admin.state();
        let first = state.audit.values().find(|record| record.value.number == 1);
        Retention::new(self.keep, first.map_or(0, |record| record.value.at))
    }

    fn check_directory(&self, admin: &Admin) -> io::Result<()> {
        let list = || backup_directory::list(&self.dir);
        let add =
            || backup_directory::add(&self.dir, admin.now(), self.retention(admin), |out| write(admin, out));
        self.back_up_if_due(admin, list, || backup_directory::lock(&self.dir), add).map(drop)
    }

    fn check_bucket(&self, admin: &Admin, location: &Location) -> io::Result<()> {
        self.pause(admin, BUCKET_PAUSE);
        let bucket = BackupBucket::open(location)?;
        let claim = || match admin.control.shared_store() {
            Some(cluster) => Ok(cluster.claim(&location.to_string())?.map(Some)),
            None => Ok(Some(None)),
        };
        let add = || bucket.add(admin.now(), self.retention(admin), |out| write(admin, out));
        let left = self.back_up_if_due(admin, || bucket.list(), claim, add)?;
        self.pause(admin, left.min(BUCKET_PAUSE));
        Ok(())
    }

    fn check(&self, admin: &Admin) -> Result<(), String> {
        // An invalid URL is not repeated, because it may contain a key.
        let checked = match Location::of(&self.dir).map_err(|error| format!("backup.dir: {error}"))? {
            Some(location) => self.check_bucket(admin, &location),
            None => self.check_directory(admin),
        };
        checked.map_err(|error| format!("{}: {error}", self.dir.display()))
    }
}

fn write(admin: &Admin, out: &mut dyn Write) -> io::Result<()> {
    mast_runtime::backup::write(admin.control.store(), super::backup::of_running(admin, None)?, out)
}

async fn check(admin: Arc<Admin>) {
    let settings = admin.control.config().backup.clone();
    let Some(dir) = settings.dir else {
        *lock(&admin.backups.0) = Status::default();
        return;
    };
    let schedule = Schedule { dir, interval: settings.interval, keep: settings.keep };
    lock(&admin.backups.0).since.get_or_insert(admin.now());
    let pause = lock(&admin.backups.0).pause.take();
    if let Some(pause) = pause.filter(|pause| pause.schedule == schedule && Instant::now() < pause.until) {
        lock(&admin.backups.0).pause = Some(pause);
        return;
    }
    let (sender, result) = tokio::sync::oneshot::channel();
    let own = Arc::clone(&admin);
    let work = move || drop(sender.send(schedule.check(&own)));
    // The runtime would wait for a blocking task at shutdown.
    let result = match std::thread::Builder::new().name("mast-backup".to_owned()).spawn(work) {
        Ok(_) => result.await.unwrap_or_else(|error| Err(error.to_string())),
        Err(error) => Err(error.to_string()),
    };
    let error = result.err();
    let mut status = lock(&admin.backups.0);
    if error.is_some() && error != status.error {
        mast_base::warn!(error, "scheduled backup failed; keeping the earlier ones");
    }
    status.error = error;
}

pub(crate) async fn run(admin: Weak<Admin>) {
    while let Some(admin) = admin.upgrade() {
        let pause = admin.control.config().backup.interval.min(POLL_INTERVAL);
        check(admin).await;
        tokio::time::sleep(until_tick(pause)).await;
    }
}
