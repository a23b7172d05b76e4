//! Reads the files of `mast apply`, resolves their references, and remembers the line of each key.

use super::references::{Field, Resolved, Resolver};
use super::{Failure, file_of, file_of_plan};
use crate::cli::admin::report::counted;
use mast_api::manifest::format::{KeyChange, needs_reference};
use mast_api::manifest::format::{Kind, Layout, RULES, Resource, Spec, ban_name, plan_parts};
use mast_api::manifest::schema::unknown;
use mast_base::user_file::lines::Lines;
use mast_base::user_file::mistakes::{MAX_SHOWN, shortened};
use mast_base::user_file::{self, toml_items};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A larger file reports only its first syntax error, because each byte could be another.
const MAX_RECOVERED_BYTES: usize = 256 << 10;

/// Mistakes, which are shown in the order of their files and lines. It keeps one more than it shows.
#[derive(Default)]
pub(super) struct Report(BTreeSet<(Rc<Path>, usize, String)>);

impl Report {
    pub fn add(&mut self, declared: &Declared, key: &str, message: &str) {
        let text = format!("{}: {}", declared.label(), declared.concealed(key, message));
        self.add_at(&declared.file, declared.line_of(key), &text);
    }

    fn add_at(&mut self, file: &Rc<Path>, line: usize, text: &str) {
        self.0.insert((Rc::clone(file), line, shortened(text)));
        if self.0.len() > MAX_SHOWN + 1 {
            self.0.pop_last();
        }
    }

    /// Whether it is useless to look for further mistakes.
    pub fn is_full(&self) -> bool {
        self.0.len() > MAX_SHOWN
    }

    pub fn refuse_if_full(&self) -> Result<(), Failure> {
        if self.is_full() { self.refuse_if_any(Vec::new()) } else { Ok(()) }
    }

    /// Prints the mistakes, and then `others`, which have no line.
    pub fn refuse_if_any(&self, others: Vec<String>) -> Result<(), Failure> {
        let count = match self.0.len() + others.len() {
            0 => return Ok(()),
            count if count > MAX_SHOWN => format!("more than {MAX_SHOWN} mistakes"),
            count => counted(count, "mistake"),
        };
        let located = self.0.iter().map(|(file, line, text)| format!("{}:{line}: {text}", file.display()));
        for line in located.chain(others).take(MAX_SHOWN) {
            eprintln!("{line}");
        }
        Err(Failure::new(format!("{count}; nothing was changed")))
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
    /// The references, by key. Output shows them in place of their values.
    references: BTreeMap<String, Value>,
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
        // A ban is named after one of its values.
        self.concealed(
            self.resource.name.split_once(':').unwrap_or_default().0,
            &label(self.kind, &self.resource),
        )
    }

    /// A text about a key, without the value that its reference gave it.
    fn concealed(&self, key: &str, text: &str) -> String {
        let value = self.resource.spec.as_ref().and_then(|spec| spec.get(key)?.as_str());
        match value.zip(self.references.get(key)) {
            Some((value, reference)) if !mast_config::secret::is_secret(key) => {
                let escaped = value.escape_debug().to_string();
                text.replace(if text.contains(&escaped) { &escaped } else { value }, &reference.to_string())
            }
            Some(_) | None => text.to_owned(),
        }
    }

    /// Replaces a new value with its reference.
    pub fn conceal(&self, change: &mut KeyChange) {
        let is_hash = self.kind.hash_key() == Some(&change.key);
        let is_source = |key: &str| key == change.key || is_hash && mast_config::secret::is_secret(key);
        if let Some((key, reference)) = self.references.iter().find(|(key, _)| is_source(key)) {
            change.after = if *key == change.key { reference.clone() } else { json!({ key: reference }) };
            if !change.before.is_null() {
                change.before = json!(mast_base::masking::HIDDEN);
            }
        }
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

struct Reader<'a, 'b> {
    resolver: &'a mut Resolver<'b>,
    file: Rc<Path>,
    tenant: Option<&'a str>,
    lines: Lines,
    report: &'a mut Report,
    found: Vec<Declared>,
}

impl Reader<'_, '_> {
    fn mistake(&mut self, offset: usize, message: String) {
        self.report.add_at(&self.file, self.lines.at(offset), &message);
    }

    fn syntax_error(&mut self, text: &str, error: &toml::de::Error) {
        let span = error.span().unwrap_or_default();
        let unusual = text.get(span.clone()).unwrap_or_default().replace(['\t', '\n'], "");
        let cause = user_file::invisible::check(&unusual).err().map(|found| found.to_string());
        self.mistake(span.start, cause.unwrap_or_else(|| error.message().replace('\n', ", ")));
    }

    fn declare(&self, kind: Kind, name: &str, offset: usize) -> Declared {
        let (tenant, spec) = (self.tenant.map(str::to_owned), Some(Spec::new()));
        let resource = Resource { tenant, name: name.to_owned(), spec, keep: Vec::new() };
        let lines = BTreeMap::from([(String::new(), self.lines.at(offset))]);
        Declared {
            kind,
            resource,
            file: Rc::clone(&self.file),
            lines,
            missing: BTreeMap::new(),
            references: BTreeMap::new(),
        }
    }

    /// The value that a reference names. `None` if it is a secret's file that does not exist.
    fn resolve(
        &mut self,
        declared: &mut Declared,
        key: &str,
        reference: &Value,
    ) -> Result<Option<String>, String> {
        declared.references.insert(key.to_owned(), reference.clone());
        match self.resolver.resolve(Field { tenant: self.tenant, kind: declared.kind, key }, reference)? {
            Resolved::Text(text) => Ok(Some(text)),
            Resolved::MissingFile(path) => {
                declared.missing.insert(key.to_owned(), path);
                Ok(None)
            }
        }
    }

    /// `observe = [NAME, ...]`, as the configuration file has it.
    fn observe(&mut self, node: &Node<'_>) {
        let Ok(names) = mast_config::rule_forms::list(json_of(node)) else {
            return self.mistake(node.span().start, "observe takes a list of limits".to_owned());
        };
        for name in BTreeSet::from_iter(names) {
            if self.report.is_full() {
                return;
            }
            match self.found.iter_mut().find(|one| one.kind == Kind::Limit && one.resource.name == name) {
                Some(limit) => drop(
                    limit.resource.spec.get_or_insert_default().insert("observe".to_owned(), json!(true)),
                ),
                None => self.mistake(
                    node.span().start,
                    format!("{name:?} is listed in observe, but this section sets no value for it"),
                ),
            }
        }
    }

    fn set(&mut self, declared: &mut Declared, key: &str, node: &Node<'_>) {
        declared.lines.insert(key.to_owned(), self.lines.at(node.span().start));
        let value = match json_of(node) {
            value if value.is_object() && key != "attributes" => {
                self.resolve(declared, key, &value).map(|text| text.map(Value::from))
            }
            value if needs_reference(key, &value) => {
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
            // `[ban.NAME]`, as the configuration file has it. The ban is still named after its target.
            (Layout::Ban, DeValue::Table(bans)) if bans.values().all(|ban| ban.get_ref().is_table()) => {
                bans.values().for_each(|ban| self.table(kind, "", ban));
            }
            (Layout::Rules | Layout::Ban, _) => {
                self.mistake(node.span().start, format!("expected [[{}]] tables", kind.table()))
            }
            (Layout::Named | Layout::Limit, DeValue::Table(tables)) => {
                let mut observed = None;
                for (name, value) in tables {
                    if kind == Kind::Limit && name.get_ref() == "observe" {
                        observed = Some(value);
                    } else if kind == Kind::Limit && !value.get_ref().is_table() {
                        let mut declared = self.declare(kind, name.get_ref(), name.span().start);
                        self.set(&mut declared, "value", value);
                        self.found.push(declared);
                    } else {
                        self.table(kind, name.get_ref(), value);
                    }
                }
                if let Some(names) = observed {
                    self.observe(names);
                }
            }
            _ => self.table(kind, "", node),
        }
    }

    fn document(&mut self, document: &DeTable<'_>) {
        let (of_tenant, mut tenant) = (self.tenant.is_some(), self.declare(Kind::Tenant, "", 0));
        let tables = Vec::from_iter(
            Kind::ALL
                .into_iter()
                .filter(|kind| !matches!(kind.layout(), Layout::Root | Layout::File))
                .map(|kind| (kind.table(), kind)),
        );
        for (key, node) in document {
            if self.report.is_full() {
                break;
            }
            // Two kinds can have the same table, if their owners differ.
            let candidates = tables.iter().filter(|(name, _)| name == key.get_ref());
            match candidates.max_by_key(|(_, kind)| kind.exists_in(of_tenant)) {
                Some((_, kind)) if kind.exists_in(of_tenant) => self.section(*kind, node),
                Some((name, _)) => {
                    let file = if of_tenant { super::BROKER_FILE } else { "tenants/NAME.toml" };
                    self.mistake(key.span().start, format!("{name} belongs in {file}"));
                }
                None if of_tenant && key.get_ref() == "description" => {
                    self.set(&mut tenant, "description", node)
                }
                None if of_tenant && key.get_ref() == "plan" => {
                    let mut assignment = self.declare(Kind::Assignment, "", key.span().start);
                    self.set(&mut assignment, "plan", node);
                    self.found.push(assignment);
                }
                None => {
                    let known =
                        tables.iter().filter(|(_, kind)| kind.exists_in(of_tenant)).map(|(name, _)| &**name);
                    let known =
                        known.chain(of_tenant.then_some(["description", "plan"]).into_iter().flatten());
                    self.mistake(key.span().start, unknown("key", key.get_ref(), known));
                }
            }
        }
        self.found.extend(of_tenant.then_some(tenant));
    }

    /// Reads the tables as those of a tenant, and joins them into one resource.
    fn plan(&mut self, name: &str, document: &DeTable<'_>) {
        let mut plan = self.declare(Kind::Plan, name, 0);
        let parts = plan_parts().into_iter().filter(|kind| *kind != Kind::Tenant);
        let tables = Vec::from_iter(parts.map(|kind| (kind.table(), kind)));
        for (key, node) in document {
            if self.report.is_full() {
                break;
            }
            match tables.iter().find(|(name, _)| name == key.get_ref()) {
                Some((_, kind)) => self.section(*kind, node),
                None if key.get_ref() == "description" => self.set(&mut plan, "description", node),
                None => {
                    let known = tables.iter().map(|(name, _)| &**name).chain(["description"]);
                    self.mistake(key.span().start, unknown("key", key.get_ref(), known));
                }
            }
        }
        for part in std::mem::take(&mut self.found) {
            let keys = part.resource.spec.unwrap_or_default();
            let spec = plan.resource.spec.get_or_insert_default();
            if part.kind == Kind::Rule {
                spec.extend(keys);
                plan.lines.extend(part.lines.into_iter().filter(|(key, _)| !key.is_empty()));
                continue;
            }
            let path = match part.kind.layout() {
                Layout::Table => part.kind.table(),
                _ => format!("{}.{}", part.kind.table(), part.resource.name),
            };
            for (key, line) in part.lines {
                plan.lines.insert(if key.is_empty() { path.clone() } else { format!("{path}.{key}") }, line);
            }
            spec.insert(path, json!(keys));
        }
        self.found.push(plan);
    }
}

/// The resources in the file of a tenant, or of the broker.
pub(super) fn read(
    dir: &Path,
    tenant: Option<&str>,
    resolver: &mut Resolver<'_>,
    report: &mut Report,
) -> Vec<Declared> {
    read_file(file_of(dir, tenant).into(), tenant, resolver, report, |reader, document| {
        reader.document(document)
    })
}

/// The plan in its file, unless that cannot be read.
pub(super) fn read_plan(
    dir: &Path,
    name: &str,
    resolver: &mut Resolver<'_>,
    report: &mut Report,
) -> Vec<Declared> {
    read_file(file_of_plan(dir, name).into(), None, resolver, report, |reader, document| {
        reader.plan(name, document)
    })
}

fn read_file(
    file: Rc<Path>,
    tenant: Option<&str>,
    resolver: &mut Resolver<'_>,
    report: &mut Report,
    interpret: impl FnOnce(&mut Reader<'_, '_>, &DeTable<'_>),
) -> Vec<Declared> {
    let text = match user_file::read_text(&file) {
        Ok(text) => text.replace("\r\n", "\n"),
        Err(error) => {
            report.add_at(&file, 1, &error.to_string());
            return Vec::new();
        }
    };
    let mut reader = Reader { resolver, file, tenant, lines: Lines::of(&text), report, found: Vec::new() };
    if let Err(error) = toml_items::check(&text) {
        reader.mistake(error.offset, error.to_string());
        return Vec::new();
    }
    match parse(&text) {
        Ok(document) => interpret(&mut reader, document.get_ref()),
        Err(errors) => errors.iter().for_each(|error| reader.syntax_error(&text, error)),
    }
    reader.found
}

fn parse(text: &str) -> Result<Spanned<DeTable<'_>>, Vec<toml::de::Error>> {
    if text.len() > MAX_RECOVERED_BYTES {
        return DeTable::parse(text).map_err(|error| vec![error]);
    }
    let (document, errors) = DeTable::parse_recoverable(text);
    if errors.is_empty() { Ok(document) } else { Err(errors) }
}
