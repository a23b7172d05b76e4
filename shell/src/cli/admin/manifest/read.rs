//! Reads the files of `mast apply`, resolves their references, and remembers the line of each key.

use super::file_of;
use mast_api::manifest::format::{Kind, Layout, RULES, Resource, Spec, ban_name};
use mast_api::manifest::schema::unknown;
use mast_base::user_file::lines::Lines;
use mast_base::user_file::{self, Limit};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Mistakes, which are shown in the order of their files and lines.
#[derive(Default)]
pub(super) struct Report(Vec<(Rc<Path>, usize, String)>);

impl Report {
    pub fn add(&mut self, declared: &Declared, key: &str, message: &str) {
        let text = format!("{}: {message}", declared.label());
        self.0.push((Rc::clone(&declared.file), declared.line_of(key), text));
    }

    pub fn into_lines(mut self) -> Vec<String> {
        self.0.sort();
        self.0.dedup();
        self.0.into_iter().map(|(file, line, text)| format!("{}:{line}: {text}", file.display())).collect()
    }
}

/// A resource and where it is written.
pub(super) struct Declared {
    pub kind: Kind,
    pub resource: Resource,
    file: Rc<Path>,
    /// By key path. The empty path is the resource itself.
    lines: BTreeMap<String, usize>,
    /// The files of the secrets that keep their stored values, by key.
    missing: BTreeMap<String, PathBuf>,
}

pub(super) fn label(kind: Kind, resource: &Resource) -> String {
    let name = Vec::from_iter(
        resource.tenant.iter().chain([&resource.name]).filter(|part| !part.is_empty()).cloned(),
    );
    let kind = if kind == Kind::Rule { RULES.to_owned() } else { kind.name() };
    format!("{kind} {}", name.join("/").escape_debug()).trim_end().to_owned()
}

impl Declared {
    pub fn label(&self) -> String {
        label(self.kind, &self.resource)
    }

    /// The line of a key, or else of the nearest table above it.
    fn line_of(&self, mut key: &str) -> usize {
        while !key.is_empty() && !self.lines.contains_key(key) {
            key = key.rsplit_once('.').map_or("", |(above, _)| above);
        }
        self.lines.get(key).copied().unwrap_or(1)
    }

    pub fn place(&self) -> String {
        format!("{}:{}", self.file.display(), self.line_of(""))
    }

    pub fn into_missing_files(self) -> impl Iterator<Item = PathBuf> {
        self.missing.into_values()
    }

    pub fn missing_file(&self, key: &str) -> Option<&Path> {
        self.missing.get(key).map(PathBuf::as_path)
    }
}

type Node<'a> = Spanned<DeValue<'a>>;

fn json_of(node: &Node<'_>) -> Value {
    match node.get_ref() {
        DeValue::String(text) => json!(text.as_ref()),
        DeValue::Integer(number) => match i128::from_str_radix(number.as_str(), number.radix()) {
            Ok(whole) => u64::try_from(whole).map_or_else(|_| json!(i64::try_from(whole).ok()), Value::from),
            Err(_) => json!(number.as_str()),
        },
        DeValue::Float(number) => json!(number.as_str().parse::<f64>().ok()),
        DeValue::Boolean(on) => json!(on),
        DeValue::Datetime(time) => json!(time.to_string()),
        DeValue::Array(items) => items.iter().map(json_of).collect(),
        DeValue::Table(table) => {
            table.iter().map(|(key, value)| (key.get_ref().to_string(), json_of(value))).collect()
        }
    }
}

/// A file's content. One line loses its line break; several keep theirs, as PEM has them.
fn content(text: &str) -> String {
    let text = text.replace("\r\n", "\n");
    let line = text.trim_end_matches('\n');
    if line.contains('\n') { format!("{line}\n") } else { line.to_owned() }
}

struct Reader<'a> {
    dir: &'a Path,
    file: Rc<Path>,
    tenant: Option<&'a str>,
    lines: Lines,
    report: &'a mut Report,
    found: Vec<Declared>,
}

impl Reader<'_> {
    fn mistake(&mut self, offset: usize, message: String) {
        self.report.0.push((Rc::clone(&self.file), self.lines.at(offset), message));
    }

    fn declare(&self, kind: Kind, name: &str, offset: usize) -> Declared {
        let (tenant, spec) = (self.tenant.map(str::to_owned), Some(Spec::new()));
        let resource = Resource { tenant, name: name.to_owned(), spec, keep: Vec::new() };
        let lines = BTreeMap::from([(String::new(), self.lines.at(offset))]);
        Declared { kind, resource, file: Rc::clone(&self.file), lines, missing: BTreeMap::new() }
    }

    /// The value that a reference names. `None` if it is a secret's file that does not exist.
    fn resolve(
        &self,
        declared: &mut Declared,
        key: &str,
        reference: &Value,
    ) -> Result<Option<String>, String> {
        let only = |own: &str| {
            reference[own].as_str().filter(|_| reference.as_object().is_some_and(|keys| keys.len() == 1))
        };
        let (source, text) = match (only("env"), only("file").map(|path| self.dir.join(path))) {
            (Some(name), _) => (
                format!("the variable {name}"),
                std::env::var(name).map_err(|_| format!("the variable {name} is not set"))?,
            ),
            (None, Some(path)) => match Limit::SMALL.read_text(&path) {
                Ok(text) => (path.display().to_string(), text),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    declared.missing.insert(key.to_owned(), path);
                    return Ok(None);
                }
                Err(error) => return Err(format!("{}: {error}", path.display())),
            },
            (None, None) => {
                return Err("write a reference as { file = \"PATH\" } or { env = \"NAME\" }".to_owned());
            }
        };
        Some(content(&text))
            .filter(|text| !text.is_empty())
            .map(Some)
            .ok_or_else(|| format!("{source} is empty"))
    }

    fn set(&mut self, declared: &mut Declared, key: &str, node: &Node<'_>) {
        declared.lines.insert(key.to_owned(), self.lines.at(node.span().start));
        let value = match json_of(node) {
            value if value.is_object() && key != "attributes" => {
                self.resolve(declared, key, &value).map(|text| text.map(Value::from))
            }
            value if declared.kind.is_secret(key, &value) => {
                Err("a secret cannot be written here; use { file = \"PATH\" } or { env = \"NAME\" }"
                    .to_owned())
            }
            value => Ok(Some(value)),
        };
        match value {
            Ok(Some(value)) => {
                drop(declared.resource.spec.get_or_insert_default().insert(key.to_owned(), value))
            }
            Ok(None) => declared.resource.keep.push(key.to_owned()),
            Err(message) => {
                self.report.add(declared, key, &format!("{key}: {message}"));
                // The broker still checks the other keys.
                declared.resource.keep.push(key.to_owned());
            }
        }
    }

    fn table(&mut self, kind: Kind, name: &str, node: &Node<'_>) {
        let mut declared = self.declare(kind, name, node.span().start);
        let DeValue::Table(table) = node.get_ref() else {
            let header =
                if kind.layout() == Layout::Named { format!("{}.NAME", kind.table()) } else { kind.table() };
            return self.mistake(node.span().start, format!("expected a table such as [{header}]"));
        };
        for (key, value) in table {
            self.set(&mut declared, key.get_ref(), value);
        }
        if let Some(spec) = declared.resource.spec.as_ref().filter(|_| kind == Kind::Ban) {
            declared.resource.name = ban_name(spec);
        }
        self.found.push(declared);
    }

    fn rules(&mut self, node: &Node<'_>, rules: &[Node<'_>]) {
        let mut declared = self.declare(Kind::Rule, "", node.span().start);
        for (at, rule) in rules.iter().enumerate() {
            declared.lines.insert(format!("{RULES}.{at}"), self.lines.at(rule.span().start));
            for (key, _) in rule.get_ref().as_table().into_iter().flatten() {
                declared
                    .lines
                    .insert(format!("{RULES}.{at}.{}", key.get_ref()), self.lines.at(key.span().start));
            }
        }
        declared.resource.spec = Some(Spec::from([(RULES.to_owned(), json_of(node))]));
        self.found.push(declared);
    }

    fn section(&mut self, kind: Kind, node: &Node<'_>) {
        match (kind.layout(), node.get_ref()) {
            (Layout::Rules, DeValue::Array(rules)) => self.rules(node, rules),
            (Layout::Ban, DeValue::Array(bans)) => bans.iter().for_each(|ban| self.table(kind, "", ban)),
            (Layout::Rules | Layout::Ban, _) => {
                self.mistake(node.span().start, format!("expected [[{}]] tables", kind.table()))
            }
            (Layout::Named | Layout::Limit, DeValue::Table(tables)) => {
                for (name, value) in tables {
                    if kind == Kind::Limit && !value.get_ref().is_table() {
                        let mut declared = self.declare(kind, name.get_ref(), name.span().start);
                        self.set(&mut declared, "value", value);
                        self.found.push(declared);
                    } else {
                        self.table(kind, name.get_ref(), value);
                    }
                }
            }
            _ => self.table(kind, "", node),
        }
    }

    fn document(&mut self, document: &DeTable<'_>) {
        let (of_tenant, mut tenant) = (self.tenant.is_some(), self.declare(Kind::Tenant, "", 0));
        let tables = Vec::from_iter(
            Kind::ALL.into_iter().filter(|kind| *kind != Kind::Tenant).map(|kind| (kind.table(), kind)),
        );
        for (key, node) in document {
            match tables.iter().find(|(name, _)| name == key.get_ref()) {
                Some((_, kind)) if kind.exists_in(of_tenant) => self.section(*kind, node),
                Some((name, _)) => {
                    let file = if of_tenant { super::BROKER_FILE } else { "tenants/NAME.toml" };
                    self.mistake(key.span().start, format!("{name} belongs in {file}"));
                }
                None if of_tenant && key.get_ref() == "description" => {
                    self.set(&mut tenant, "description", node)
                }
                None => {
                    let known =
                        tables.iter().filter(|(_, kind)| kind.exists_in(of_tenant)).map(|(name, _)| &**name);
                    let known = known.chain(of_tenant.then_some("description"));
                    self.mistake(key.span().start, unknown("key", key.get_ref(), known));
                }
            }
        }
        self.found.extend(of_tenant.then_some(tenant));
    }
}

/// The resources in the file of a tenant, or of the broker.
pub(super) fn read(dir: &Path, tenant: Option<&str>, report: &mut Report) -> Vec<Declared> {
    let file: Rc<Path> = file_of(dir, tenant).into();
    let text = match user_file::read_text(&file) {
        Ok(text) => text.replace("\r\n", "\n"),
        Err(error) => {
            report.0.push((file, 1, error.to_string()));
            return Vec::new();
        }
    };
    let mut reader = Reader { dir, file, tenant, lines: Lines::of(&text), report, found: Vec::new() };
    let (document, errors) = DeTable::parse_recoverable(&text);
    for error in &errors {
        reader.mistake(error.span().map_or(0, |span| span.start), error.message().replace('\n', ", "));
    }
    if errors.is_empty() {
        reader.document(document.get_ref());
    }
    reader.found
}
