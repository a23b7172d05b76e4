//! `store.on_damage = "salvage"`: replaces a damaged store with a copy of its intact data, and keeps the original.
//!
//! The copy is written to `store.new`, and the report into the original. One atomic exchange then swaps the two, so the data
//! directory always has a store. After a crash, `store.new` is therefore the original if it has a report, and otherwise a copy.

use mast_base::task;
use mast_obs::Health;
use mast_store::files::Files;
use mast_store::files::os::OsFiles;
use mast_store::salvage::salvage_with_findings;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const COPY: &str = "new";
/// mast never deletes an original. A disk that has damaged this many stores needs an operator.
const ORIGINALS: [&str; 3] = ["damaged", "damaged.2", "damaged.3"];
const REPORT: &str = "salvage-report.txt";
/// How many lines of a report the alarm quotes.
const QUOTED_LINES: usize = 5;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A store's directory, and the places beside it.
pub(super) struct Place {
    /// Without symbolic links, so that the copy is on the store's own disk.
    store: PathBuf,
}

impl Place {
    /// `None` if there is no store.
    pub fn of(data_dir: &Path) -> Option<Place> {
        Some(Place { store: data_dir.join("store").canonicalize().ok()? })
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        self.store.with_added_extension(suffix)
    }

    /// Opens the directory above the store, and keeps other processes from salvaging in it.
    fn lock_parent(&self) -> io::Result<File> {
        let parent = File::open(self.store.parent().unwrap_or(&self.store))?;
        parent
            .try_lock()
            .map_err(|error| io::Error::other(format!("another process is salvaging it: {error}")))?;
        Ok(parent)
    }

    fn free_name(&self) -> io::Result<PathBuf> {
        let free = ORIGINALS.iter().map(|suffix| self.beside(suffix)).find(|path| !path.exists());
        free.ok_or_else(|| {
            let first = self.beside(ORIGINALS[0]);
            let count = ORIGINALS.len();
            io::Error::other(format!(
                "{count} damaged stores are kept already; check the disk, and remove {}*",
                first.display()
            ))
        })
    }

    /// Completes a salvage that was interrupted after its exchange.
    pub fn finish_interrupted(&self) -> io::Result<()> {
        if self.beside(COPY).join(REPORT).exists() {
            self.keep_original(&self.lock_parent()?)?;
        }
        Ok(())
    }

    fn keep_original(&self, parent: &File) -> io::Result<()> {
        fs::rename(self.beside(COPY), self.free_name()?)?;
        parent.sync_all()
    }

    /// After an error, the store is still the damaged one, unless only the last rename has failed.
    pub fn salvage(&self, cause: &str, entropy: u64) -> io::Result<()> {
        let parent = self.lock_parent()?;
        self.free_name()?;
        let copy = self.beside(COPY);
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        if let Err(error) = self.copy_and_exchange(&copy, &parent, cause, entropy) {
            // It may have filled the disk.
            fs::remove_dir_all(&copy).unwrap_or_default();
            return Err(error);
        }
        parent.sync_all()?;
        self.keep_original(&parent)
    }

    fn copy_and_exchange(&self, copy: &Path, parent: &File, cause: &str, entropy: u64) -> io::Result<()> {
        let from: Arc<dyn Files> = Arc::new(OsFiles::new(&self.store)?);
        let to: Arc<dyn Files> = Arc::new(OsFiles::new(copy)?);
        let findings = salvage_with_findings(&from, &to, entropy).map_err(io::Error::other)?;
        let mut report = File::create(self.store.join(REPORT))?;
        report.write_all(format!("cause: {cause}\n{findings}").as_bytes())?;
        report.sync_all()?;
        from.sync_dir()?;
        parent.sync_all()?;
        renameat_with(CWD, copy, CWD, &self.store, RenameFlags::EXCHANGE).map_err(|error| {
            io::Error::other(format!("{} cannot be exchanged with its copy: {error}", self.store.display()))
        })
    }

    fn originals(&self) -> Vec<PathBuf> {
        ORIGINALS.iter().map(|suffix| self.beside(suffix)).filter(|path| path.join(REPORT).exists()).collect()
    }

    /// Raises an alarm for as long as a damaged original is kept.
    pub fn raise_alarm(self, health: &Health) {
        let mut originals = self.originals();
        if originals.is_empty() {
            return;
        }
        let alarm = health.register("salvage");
        let text = describe(&originals);
        mast_base::warn!("{text}");
        alarm.troubled(&text);
        task::spawn(async move {
            while !originals.is_empty() {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let present = self.originals();
                if present.is_empty() {
                    alarm.ready();
                } else if present != originals {
                    alarm.troubled(&describe(&present));
                }
                originals = present;
            }
        });
    }
}

fn describe(originals: &[PathBuf]) -> String {
    let describe_one = |original: &PathBuf| {
        let report = original.join(REPORT);
        let summary =
            summarize(&report).unwrap_or_else(|error| format!("its report cannot be read: {error}"));
        format!(
            "the store was damaged, and mast started on its intact data ({summary}). Read {}, and then move or delete {}",
            report.display(),
            original.display()
        )
    };
    Vec::from_iter(originals.iter().map(describe_one)).join("; ")
}

/// The first lines on closed access, which matters most, and then on losses.
fn summarize(report: &Path) -> io::Result<String> {
    let mut quoted = [("closed: ", Vec::new()), ("lost: ", Vec::new())];
    let mut total = 0;
    for line in BufReader::new(File::open(report)?).lines() {
        let line = line?;
        if let Some((_, lines)) = quoted.iter_mut().find(|(prefix, _)| line.starts_with(prefix)) {
            total += 1;
            if lines.len() < QUOTED_LINES {
                lines.push(line);
            }
        }
    }
    let mut lines = Vec::from_iter(quoted.into_iter().flat_map(|(_, lines)| lines).take(QUOTED_LINES));
    if total == 0 {
        lines.push("nothing was lost".to_owned());
    } else if total > lines.len() {
        lines.push(format!("and {} more", total - lines.len()));
    }
    Ok(lines.join("; "))
}
