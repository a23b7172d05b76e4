//! `mast backup` and `mast restore` with an `s3://` URL. The backup passes through an unnamed temporary file, because a
//! restore reads it twice, and a broker abandons a client that waits for a slow upload.

use super::Failure;
use super::backup::PROGRESS_INTERVAL;
use mast_admin::jobs::backup_bucket::BackupBucket;
use mast_admin::jobs::s3::Location;
use mast_base::clock::Clock;
use mast_base::timestamp::rfc3339;
use mast_runtime::backup::file::Totals;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;

/// `None` for an ordinary path.
pub(super) fn location(path: &Path) -> Result<Option<Location>, Failure> {
    Location::of(path).map_err(|error| Failure::usage(error.to_string()))
}

fn progress() -> impl FnMut(&str, u64) {
    let clock = Clock::new();
    let mut due = clock.mono().after(PROGRESS_INTERVAL);
    move |activity, bytes| {
        if clock.mono() >= due {
            due = clock.mono().after(PROGRESS_INTERVAL);
            eprintln!("mast: {activity}: {bytes} bytes");
        }
    }
}

/// A private file in `TMPDIR`, whose errors say so.
struct Temporary(File);

impl Temporary {
    fn explain(error: io::Error) -> io::Error {
        let directory = tempfile::env::temp_dir();
        io::Error::other(format!(
            "temporary file in {}: {error}; set TMPDIR to another directory",
            directory.display()
        ))
    }

    fn create() -> io::Result<Temporary> {
        tempfile::tempfile().map(Temporary).map_err(Temporary::explain)
    }

    fn rewound(mut self) -> io::Result<File> {
        self.0.rewind().map(|()| self.0)
    }
}

impl Write for Temporary {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(Temporary::explain)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The object that `mast backup` creates.
pub(super) struct Target {
    bucket: BackupBucket,
    name: String,
    url: String,
}

impl Target {
    /// Fails before the broker does any work, if the bucket cannot be listed.
    pub fn open(location: &Location, is_of_tenant: bool, force: bool) -> Result<Target, Failure> {
        if is_of_tenant && location.name().is_none() {
            return Err(Failure::usage(format!(
                "numbered backups cover all tenants, so give a tenant's backup a name, such as {}",
                location.url("tenant.backup")
            )));
        }
        let failed = |error| Failure::new(format!("{location}: {error}"));
        let bucket = BackupBucket::open(location).map_err(failed)?;
        let (name, exists) = match location.name() {
            Some(name) => (name.to_owned(), bucket.contains(name).map_err(failed)?),
            None => (bucket.next_name(Clock::wall().0).map_err(failed)?, false),
        };
        if exists && !force {
            return Err(Failure::new(format!("{location} exists; pass --force to replace it")));
        }
        Ok(Target { bucket, url: location.url(&name), name })
    }

    /// Uploads what `write` produces, and returns the object's URL.
    pub fn store(
        self,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Failure>,
    ) -> Result<(String, Totals), Failure> {
        let failed = |error| Failure::new(format!("backup failed: {}: {error}", self.url));
        let mut file = Temporary::create().map_err(failed)?;
        write(&mut file)?;
        let file = file.rewound().map_err(failed)?;
        let totals = self.bucket.upload(&self.name, file, &mut progress()).map_err(failed)?;
        Ok((self.url, totals))
    }
}

/// Downloads an object, or the newest backup under a prefix, and returns it with its URL. With `lists`, it first prints all
/// backups under the prefix.
pub(super) fn download(location: &Location, lists: bool) -> io::Result<(File, String)> {
    let bucket = BackupBucket::open(location)?;
    let files = if location.name().is_none() { bucket.list()? } else { Vec::new() };
    let name = location.name().or(BackupBucket::newest(&files)).ok_or_else(|| {
        io::Error::other(
            "there is no numbered backup under this prefix; the URL of a single object must end in .backup",
        )
    })?;
    let url = location.url(name);
    if lists {
        for file in &files {
            writeln!(
                io::stdout(),
                "{}  {}  {} bytes",
                file.path.display(),
                rfc3339(file.created),
                file.bytes
            )?;
        }
    }
    if !files.is_empty() {
        eprintln!("mast: reading the newest backup, {url}");
    }
    let mut file = Temporary::create()?;
    bucket.download(name, &mut file, &mut progress())?;
    Ok((file.rewound()?, url))
}
