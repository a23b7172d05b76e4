//! The state of an import in progress: its report, its configuration document and its other output files.

use super::CONFIG_FILE;
use super::line::Line;
use crate::chain::{self, WholeChain};
use crate::document::{Document, Section};
use crate::report::{Outcome, Place, Report};
use crate::source::Source;
use mast_base::user_file::pki::Pem;
use std::path::{Path, PathBuf};

/// What a PEM file must contain.
#[derive(Clone, Copy)]
pub(super) enum PemKind {
    Certificates,
    Key,
    RevocationLists,
}

/// OpenSSL trusts only the files that `openssl rehash` has named, such as 9d66eef0.0.
fn is_hashed(path: &Path) -> bool {
    path.extension().is_some_and(|end| end.as_encoded_bytes().iter().all(u8::is_ascii_digit))
}

pub(super) struct Plan<'a> {
    pub source: &'a dyn Source,
    pub report: Report,
    pub document: Document,
    /// The main configuration file.
    pub main: Place,
    out: &'a Path,
    files: Vec<(String, Vec<u8>)>,
}

impl<'a> Plan<'a> {
    pub fn new(source: &'a dyn Source, out: &'a Path, main: Place) -> Plan<'a> {
        Plan {
            source,
            report: Report::default(),
            document: Document::default(),
            main,
            out,
            files: Vec::new(),
        }
    }

    pub fn table(&mut self, name: &str) -> &mut Section {
        self.document.table(name, &self.main)
    }

    /// Adds a report entry for an option line.
    pub fn note(&mut self, line: &Line, outcome: Outcome, note: impl Into<String>) {
        self.report.add(
            outcome,
            &line.place,
            Some(line.name()).filter(|name| !name.is_empty()).unwrap_or("line"),
            note,
        );
    }

    /// The value, or `None` after reporting the error.
    pub fn checked<T>(&mut self, line: &Line, value: Result<T, impl ToString>) -> Option<T> {
        value.map_err(|problem| self.note(line, Outcome::Error, problem.to_string())).ok()
    }

    /// Reads the file that an option names. Returns its path and text, or `None` after reporting the error.
    pub fn text_of(&mut self, line: &Line) -> Option<(PathBuf, String)> {
        let path = self.checked(line, line.path())?;
        let text = self.source.text(&path).map_err(|error| format!("{}: {error}", path.display()));
        self.checked(line, text).map(|text| (path, text))
    }

    /// Validates the PEM file that an option names, and returns its path. The file is not copied, so that renewals keep
    /// working.
    pub fn pem_file(&mut self, line: &Line, pem_kind: PemKind) -> Option<PathBuf> {
        let path = self.checked(line, line.path())?;
        let parsed = self.source.read_small(&path).map_err(|error| error.to_string()).and_then(|bytes| {
            let parsed = Pem::decode(&bytes).and_then(|pem| match pem_kind {
                PemKind::Certificates => pem.certificates().map(drop),
                PemKind::Key => pem.private_key().map(drop),
                PemKind::RevocationLists => pem.revocation_lists().map(drop),
            });
            parsed.map_err(|error| error.to_string())
        });
        self.checked(line, parsed.map_err(|problem| format!("{}: {problem}", path.display())))?;
        self.note(line, Outcome::CarriedOver, format!("mast reads {}", path.display()));
        Some(path)
    }

    /// Like [`Plan::pem_file`], for a server's certificate whose intermediates may be among the listener's CAs.
    pub fn server_chain(
        &mut self,
        cert: &Line,
        ca_file: Option<&Line>,
        ca_dir: Option<&Line>,
    ) -> Option<PathBuf> {
        let listed = ca_dir.and_then(|line| self.source.list(&line.path().ok()?).ok()).unwrap_or_default();
        let files = ca_file.and_then(|line| line.path().ok()).into_iter();
        let files = files.chain(listed.into_iter().filter(|path| is_hashed(path)));
        let authorities = Vec::from_iter(files.filter_map(|path| self.source.text(&path).ok())).join("\n");
        let whole = cert.path().ok().and_then(|path| {
            chain::complete(
                self.source,
                Some(&path),
                &self.source.read_small(&path).ok()?,
                authorities.as_bytes(),
            )
        });
        let (path, note) = match whole {
            Some(WholeChain::File(path)) => (path, chain::USES_FULL_CHAIN),
            Some(WholeChain::Copy(text)) => (self.add_file("server-chain", "pem", text), chain::USES_COPY),
            None => return self.pem_file(cert, PemKind::Certificates),
        };
        self.note(cert, Outcome::Changed, note);
        Some(path)
    }

    /// Returns one file with the CA certificates from a file option and a directory option, merging them if necessary.
    pub fn ca_file(&mut self, file: Option<&Line>, dir: Option<&Line>) -> Option<PathBuf> {
        let file = file.and_then(|line| self.pem_file(line, PemKind::Certificates));
        let Some(line) = dir else { return file };
        let dir = self.checked(line, line.path())?;
        let listed = self.source.list(&dir).map_err(|error| format!("{}: {error}", dir.display()));
        let mut paths = self.checked(line, listed)?;
        paths.retain(|path| is_hashed(path));
        paths.sort();
        let texts: Vec<String> =
            paths.iter().chain(&file).filter_map(|path| self.source.text(path).ok()).collect();
        self.checked(
            line,
            texts.first().ok_or("the directory has no certificates named by `openssl rehash`"),
        )?;
        let path = self.add_file("ca", "pem", texts.join("\n"));
        self.note(line, Outcome::Changed, format!("the certificates are copied to {}", path.display()));
        Some(path)
    }

    /// Adds a file to the output and returns its path. Reuses an earlier file with the same stem and content.
    pub fn add_file(&mut self, stem: &str, extension: &str, content: String) -> PathBuf {
        let same_kind = || self.files.iter().filter(|(name, _)| name.starts_with(stem));
        if let Some((name, _)) = same_kind().find(|(_, bytes)| bytes == content.as_bytes()) {
            return self.out.join(name);
        }
        let name = match same_kind().count() {
            0 => format!("{stem}.{extension}"),
            count => format!("{stem}-{}.{extension}", count + 1),
        };
        let path = self.out.join(&name);
        self.files.push((name, content.into_bytes()));
        path
    }

    /// The report and the files, of which the configuration is the last.
    pub fn finish(mut self) -> (Report, Vec<(String, Vec<u8>)>) {
        // After an error the document has gaps, which would be reported as further errors.
        let mut follow_on = Report::default();
        let report = if self.report.errors() == 0 { &mut self.report } else { &mut follow_on };
        let text = self.document.finish(&self.out.join(CONFIG_FILE), report);
        self.files.push((CONFIG_FILE.into(), text.into_bytes()));
        (self.report, self.files)
    }
}
