//! The configuration file that an import writes.

use super::report::{Outcome, Place, Report};
use mast_config::{ConfigError, Origin, Sources};
use rustix::process::{Resource, getrlimit};
use std::path::Path;
use toml_writer::ToTomlValue;

/// Loading a configuration that consists of rules takes about this many times its size.
const LOAD_FACTOR: u64 = 40;

/// Fails if this process could not load a configuration of that size, instead of letting it run out of memory.
fn check_memory(bytes: u64) -> Result<(), String> {
    let limits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    match limits.into_iter().chain([mast_obs::process::memory_budget()]).flatten().min() {
        Some(available) if bytes * LOAD_FACTOR > available => Err(format!(
            "loading it would take about {} MiB of memory, and there are {} MiB; replace the ACL entries for single devices \
             with one that has placeholders, or use more memory",
            (bytes * LOAD_FACTOR) >> 20,
            available >> 20
        )),
        Some(_) | None => Ok(()),
    }
}

/// A table, or one element of an array of tables.
pub(super) struct Section {
    header: String,
    /// The line of the source configuration that this section was converted from.
    origin: Place,
    lines: Vec<(&'static str, String)>,
}

impl Section {
    /// Sets a key, replacing any earlier value.
    pub fn set(&mut self, key: &'static str, value: impl ToTomlValue) -> &mut Section {
        self.lines.retain(|(other, _)| *other != key);
        self.lines.push((key, value.to_toml_value()));
        self
    }

    /// Sets a key to a path. Paths come from text, so the conversion is exact.
    pub fn set_path(&mut self, key: &'static str, path: &Path) -> &mut Section {
        self.set(key, &*path.to_string_lossy())
    }
}

#[derive(Default)]
pub(super) struct Document {
    sections: Vec<Section>,
}

impl Document {
    /// Returns the table with this dotted name, creating it if necessary.
    pub fn table(&mut self, name: &str, origin: &Place) -> &mut Section {
        let header = format!("[{name}]");
        match self.sections.iter().position(|section| section.header == header) {
            Some(index) => &mut self.sections[index],
            None => self.add(header, origin),
        }
    }

    /// A new element of the array of tables with this dotted name.
    pub fn element(&mut self, name: &str, origin: &Place) -> &mut Section {
        self.add(format!("[[{name}]]"), origin)
    }

    pub fn has_table(&self, name: &str) -> bool {
        self.sections.iter().any(|section| section.header == format!("[{name}]"))
    }

    fn add(&mut self, header: String, origin: &Place) -> &mut Section {
        self.sections.push_mut(Section { header, origin: origin.clone(), lines: Vec::new() })
    }

    pub fn append(&mut self, other: Document) {
        self.sections.extend(other.sections);
    }

    /// The document if it is a valid configuration by itself, and otherwise its first error.
    pub fn validated(mut self) -> Result<Document, String> {
        // This is the only key without a usable default.
        self.add("[node]".into(), &Place::file(Path::new(""))).set("data_dir", "/");
        let mut first = None;
        self.render(Path::new(""), |_, note| _ = first.get_or_insert(note));
        self.sections.pop();
        first.map_or(Ok(self), Err)
    }

    /// Renders the document as TOML and validates it. Each error is reported at the source line that its section came
    /// from.
    pub fn finish(&self, path: &Path, report: &mut Report) -> String {
        self.render(path, |place, note| report.add(Outcome::Error, place, "cannot be converted", note))
    }

    fn render(&self, path: &Path, mut on_error: impl FnMut(&Place, String)) -> String {
        let mut text =
            String::from("# Written by `mast import`. `mast config reference` describes every key.\n");
        let mut starts = Vec::new();
        let mut line = 1;
        for Section { header, origin, lines } in &self.sections {
            starts.push((line + 1, origin));
            let body: String = lines.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
            line += 2 + body.lines().count();
            text += &format!("\n{header}\n{body}");
        }
        if let Err(problem) = check_memory(text.len() as u64) {
            on_error(&Place::file(path), problem);
            return text;
        }
        for error in Sources::default().check(Some((path, &text))).err().map(|all| all.0).unwrap_or_default()
        {
            let (origin, note) = match &error {
                ConfigError::Invalid { origin, key, problem } => (origin, format!("{key}: {problem}")),
                ConfigError::WrongValue { origin, key, accepts, .. } => {
                    (origin, format!("{key} takes {accepts}"))
                }
                other => (&Origin::Default, other.to_string()),
            };
            let start = starts
                .iter()
                .rfind(|(start, _)| matches!(origin, Origin::File { line, .. } if line >= start));
            let place = start.map_or_else(|| Place::file(path), |(_, place)| (*place).clone());
            on_error(&place, note);
        }
        text
    }
}
