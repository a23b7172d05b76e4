//! The state of an import in progress: its report, its configuration, its other files and its stored records.

use super::format::node::Node;
use super::{Import, Inputs};
use crate::chain::{self, WholeChain};
use crate::document::Document;
use crate::report::{Outcome, Place, Report};
use crate::source::Source;
use crate::staging::CONFIG_FILE;
use mast_base::model::records::{self, Object};
use mast_base::user_file::Limit;
use mast_base::user_file::pki::Pem;
use mast_core::store::port::{Expect, Write};
use std::path::{Component, Path, PathBuf};

/// The ways in which a configuration names EMQX's `etc` directory.
pub(super) const ETC_PREFIXES: [&str; 5] =
    ["${EMQX_ETC_DIR}/", "etc/", "./etc/", "/etc/emqx/", "/opt/emqx/etc/"];
/// EMQX's root directory in its container image, which the host usually lacks.
const CONTAINER_ROOT: &str = "/opt/emqx/";

pub(super) struct PemSetting {
    pub text: String,
    /// `None` if the setting holds the text itself, as in an export.
    path: Option<PathBuf>,
}

pub(super) struct Plan<'a> {
    pub source: &'a dyn Source,
    pub inputs: &'a Inputs,
    pub report: Report,
    pub document: Document,
    out: &'a Path,
    files: Vec<(String, Vec<u8>)>,
    writes: Vec<Write>,
    is_closed: bool,
    has_user_bans: bool,
    has_unbound_tokens: bool,
}

impl<'a> Plan<'a> {
    pub fn new(source: &'a dyn Source, inputs: &'a Inputs, out: &'a Path) -> Plan<'a> {
        Plan {
            source,
            inputs,
            report: Report::default(),
            document: Document::default(),
            out,
            files: Vec::new(),
            writes: Vec::new(),
            is_closed: false,
            has_user_bans: false,
            has_unbound_tokens: false,
        }
    }

    /// The value, or `None` after reporting the error.
    pub fn checked<T>(&mut self, place: &Place, subject: &str, value: Result<T, impl ToString>) -> Option<T> {
        value.map_err(|problem| self.report.add(Outcome::Error, place, subject, problem.to_string())).ok()
    }

    pub fn leave_out(&mut self, node: &Node, subject: &str, reason: &str) {
        node.mark_reported();
        self.report.add(Outcome::Decision, node.place(), subject, format!("left out: {reason}"));
    }

    /// Makes every listener refuse all clients, because a restriction cannot be converted.
    pub fn close_listeners(&mut self, place: &Place, subject: &str, reason: &str) {
        self.is_closed = true;
        self.report.add(Outcome::Decision, place, subject, format!("every listener is closed: {reason}"));
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub fn note_user_ban(&mut self) {
        self.has_user_bans = true;
    }

    pub fn has_user_bans(&self) -> bool {
        self.has_user_bans
    }

    pub fn note_unbound_tokens(&mut self) {
        self.has_unbound_tokens = true;
    }

    /// Whether a token's user can differ from the CONNECT user name, by which EMQX decides.
    pub fn has_unbound_tokens(&self) -> bool {
        self.has_unbound_tokens
    }

    pub fn write(&mut self, write: Write) {
        self.writes.push(write);
    }

    pub fn store<O: Object>(&mut self, place: &Place, object: &O) {
        if let Some(value) = self.checked(place, O::KIND, records::encode(object)) {
            self.write(Write::Put { key: records::key(object), value, expect: Expect::Any });
        }
    }

    /// Adds a file to the output and returns its path. No part of its name comes from the input.
    pub fn add_file(&mut self, stem: &'static str, content: &[u8]) -> PathBuf {
        let name = format!("{stem}-{}", self.files.len() + 1);
        let path = self.out.join(&name);
        self.files.push((name, content.to_vec()));
        path
    }

    /// The path and the text of a file that a setting names in EMQX's `etc` directory.
    pub fn read_from_etc(&self, setting: &str) -> Result<(PathBuf, String), String> {
        let name = ETC_PREFIXES.iter().find_map(|prefix| setting.strip_prefix(prefix)).map(Path::new);
        let name = name
            .filter(|name| name.components().all(|part| matches!(part, Component::Normal(_))))
            .ok_or_else(|| format!("{setting:.200} is outside EMQX's etc directory; correct the path"))?;
        let path = self.inputs.etc.as_ref().ok_or("name EMQX's etc directory with --etc")?.join(name);
        let text =
            self.source.text(&path).map_err(|error| format!("{}: {error}; check --etc", path.display()))?;
        Ok((path, text))
    }

    /// The path under which mast finds the PEM data of a setting. A file is not copied, so that renewals keep working.
    pub fn pem_file(&mut self, options: &Node, key: &'static str) -> Result<PathBuf, String> {
        self.pem_file_of(key, options.text(key))
    }

    /// Like [`Plan::pem_file`], for the setting's value.
    pub fn pem_file_of(&mut self, key: &'static str, value: Option<&str>) -> Result<PathBuf, String> {
        let PemSetting { text, path } = self.pem_of(key, value)?;
        Ok(path.unwrap_or_else(|| self.add_file(key, text.as_bytes())))
    }

    /// A file with a listener's certificate and its intermediates, if those are in `cacertfile`.
    pub fn whole_chain(&mut self, options: &Node) -> Option<PathBuf> {
        let PemSetting { text, path } = self.pem(options, "certfile").ok()?;
        let authorities = self.pem_of("cacertfile", options.peek("cacertfile")?.scalar()).ok()?.text;
        let (path, note) =
            match chain::complete(self.source, path.as_deref(), text.as_bytes(), authorities.as_bytes())? {
                WholeChain::File(path) => (path, chain::USES_FULL_CHAIN),
                WholeChain::Copy(text) => (self.add_file("certfile", text.as_bytes()), chain::USES_COPY),
            };
        self.report.add(Outcome::Changed, options.get("cacertfile")?.place(), "certfile", note);
        Some(path)
    }

    pub fn pem(&self, options: &Node, key: &'static str) -> Result<PemSetting, String> {
        self.pem_of(key, options.text(key))
    }

    fn pem_of(&self, key: &'static str, value: Option<&str>) -> Result<PemSetting, String> {
        let value = value.ok_or_else(|| format!("{key} is not set"))?;
        let check = |bytes: &[u8]| {
            let parsed = Pem::decode(bytes).and_then(|pem| match key {
                "keyfile" => pem.private_key().map(drop),
                "public_key" => Ok(()),
                _ => pem.certificates().map(drop),
            });
            parsed.map_err(|error| format!("{key}: {error}"))
        };
        if value.contains("-----") {
            check(value.as_bytes())?;
            return Ok(PemSetting { text: value.to_owned(), path: None });
        }
        let path = self.locate(value).map_err(|problem| format!("{key} {problem}"))?;
        let text = self.source.text(&path).map_err(|error| format!("{key}: {}: {error}", path.display()))?;
        check(text.as_bytes())?;
        Ok(PemSetting { text, path: Some(path) })
    }

    /// The absolute path of the file that a setting names. An error does not quote the setting, which might be a key.
    fn locate(&self, setting: &str) -> Result<PathBuf, String> {
        let in_etc = ETC_PREFIXES.iter().find_map(|prefix| setting.strip_prefix(prefix));
        let path = match (&self.inputs.etc, in_etc) {
            (Some(etc), Some(name)) => etc.join(name),
            _ if setting.starts_with('/') => setting
                .strip_prefix(CONTAINER_ROOT)
                .filter(|_| self.source.text(Path::new(setting)).is_err())
                .and_then(|name| self.find_beside_etc(name))
                .unwrap_or_else(|| setting.into()),
            (None, _) => return Err("is relative to EMQX's directory; name its etc with --etc".into()),
            (Some(_), None) => self.find_beside_etc(setting).ok_or(
                "is not found beside EMQX's etc directory; copy the file there, or give its absolute path",
            )?,
        };
        std::path::absolute(path).map_err(|error| format!("cannot be found with --etc: {error}"))
    }

    /// A readable file in EMQX's root directory, which is taken to be the parent of `--etc`.
    fn find_beside_etc(&self, name: &str) -> Option<PathBuf> {
        let etc = self.inputs.etc.as_ref()?;
        let path =
            if etc.file_name().is_some() { etc.with_file_name(name) } else { etc.join("..").join(name) };
        self.source.text(&path).is_ok().then_some(path)
    }

    pub fn finish(mut self) -> Import {
        if self.report.errors() == 0 {
            let path = self.out.join(CONFIG_FILE);
            let text = self.document.finish(&path, &mut self.report);
            let loadable = Limit::TEXT.check(text.len() as u64);
            self.checked(&Place::file(&path), "too many ACL rules; combine them with placeholders", loadable);
            self.files.push((CONFIG_FILE.into(), text.into_bytes()));
        }
        Import { report: self.report, files: self.files, writes: self.writes }
    }
}
