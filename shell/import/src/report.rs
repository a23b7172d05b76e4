//! The import report: what happened to each option and file.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A line of a file. Line 0 stands for the whole file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub file: Arc<Path>,
    pub line: usize,
}

impl Place {
    pub fn file(path: &Path) -> Place {
        Place { file: path.into(), line: 0 }
    }

    pub fn at(&self, line: usize) -> Place {
        Place { file: Arc::clone(&self.file), line }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.file.display()),
            line => write!(f, "{}:{line}", self.file.display()),
        }
    }
}

/// What happened to an option. The report follows this order, so that entries that need attention appear last, next to
/// the prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    CarriedOver,
    NotNeeded,
    Changed,
    Decision,
    Error,
}

impl Outcome {
    const fn heading(self) -> &'static str {
        match self {
            Outcome::CarriedOver => "Carried over",
            Outcome::NotNeeded => "Not needed",
            Outcome::Changed => "Changed",
            Outcome::Decision => "Needs a decision",
            Outcome::Error => "Errors",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Entry {
    outcome: Outcome,
    place: Place,
    subject: String,
    note: String,
}

/// The findings of an import. It contains no option values that could be secrets.
#[derive(Debug, Default)]
pub struct Report {
    entries: Vec<Entry>,
    /// The files in the order in which they were first mentioned.
    files: Vec<Arc<Path>>,
}

impl Report {
    pub(super) fn add(&mut self, outcome: Outcome, place: &Place, subject: &str, note: impl Into<String>) {
        if !self.files.contains(&place.file) {
            self.files.push(Arc::clone(&place.file));
        }
        self.entries.push(Entry {
            outcome,
            place: place.clone(),
            subject: subject.into(),
            note: note.into(),
        });
    }

    fn count(&self, outcome: Outcome) -> usize {
        self.entries.iter().filter(|entry| entry.outcome == outcome).count()
    }

    /// The number of errors, which prevent the import.
    pub fn errors(&self) -> usize {
        self.count(Outcome::Error)
    }

    /// The number of things that were left out and need the operator's attention.
    pub fn decisions(&self) -> usize {
        self.count(Outcome::Decision)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut entries: Vec<&Entry> = self.entries.iter().collect();
        entries.sort_by_cached_key(|entry| {
            (entry.outcome, self.files.iter().position(|file| *file == entry.place.file), entry.place.line)
        });
        entries.dedup();
        for (index, group) in entries.chunk_by(|a, b| a.outcome == b.outcome).enumerate() {
            writeln!(f, "{}{}", if index > 0 { "\n" } else { "" }, group[0].outcome.heading())?;
            for Entry { place, subject, note, .. } in group {
                let line = format!("{place}: {subject}{}{note}", if note.is_empty() { "" } else { ": " });
                writeln!(f, "  {}", line.replace(char::is_control, " "))?;
            }
        }
        Ok(())
    }
}
