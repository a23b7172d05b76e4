//! `mast export`: writes the resources as TOML files, with references in place of secrets and hashes.

use super::{Failure, failed, file_of, file_of_plan, plans_in, stored, tenants_in};
use crate::cli::admin::{Access, print};
use clap::Args;
use mast_api::manifest::format::{Kind, Layout, RULES, Resource, Spec, plan_part};
use mast_api::manifest::schema;
use mast_config::connector::HIDDEN;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use toml_writer::{ToTomlKey, ToTomlValue};

pub(super) const SECRETS_DIR: &str = "secrets";
/// These keys lead their table. The others follow in alphabetical order.
const FIRST_KEYS: [&str; 7] = ["name", "type", "url", "filter", "effect", "action", "role"];
const MAX_LINE: usize = 100;

#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    access: Access,
    /// The directory to write.
    #[arg(required_unless_present = "schema")]
    dir: Option<PathBuf>,
    /// Export only this tenant. Default: MAST_TENANT, then the token's tenant, then everything.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Replace the files of an earlier export, and remove those of deleted tenants and plans.
    #[arg(long)]
    force: bool,
    /// Only print the JSON Schema of the files.
    #[arg(long, conflicts_with = "dir")]
    schema: bool,
}

fn toml(value: &Value) -> String {
    match value {
        Value::String(text) => text.to_toml_value(),
        Value::Array(items) => {
            let items = Vec::from_iter(items.iter().map(toml));
            match items.join(", ") {
                line if line.len() <= MAX_LINE => format!("[{line}]"),
                _ => format!("[\n  {},\n]", items.join(",\n  ")),
            }
        }
        Value::Object(keys) => {
            let pairs = keys.iter().map(|(key, value)| format!("{} = {}", key.to_toml_key(), toml(value)));
            format!("{{ {} }}", Vec::from_iter(pairs).join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn lines(spec: &Spec) -> String {
    let mut pairs = Vec::from_iter(spec);
    pairs
        .sort_by_key(|(key, _)| FIRST_KEYS.iter().position(|first| first == key).unwrap_or(FIRST_KEYS.len()));
    pairs.into_iter().map(|(key, value)| format!("{} = {}\n", key.to_toml_key(), toml(value))).collect()
}

/// A file name for any text, which stays distinct where case is ignored.
fn file_name(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_';
    let plain: String =
        text.to_ascii_lowercase().chars().map(|c| if is_plain(c) { c } else { '_' }).take(64).collect();
    if plain == text { plain } else { format!("{plain}~{:.12}", mast_admin::access::tokens::digest_of(text)) }
}

/// Where an export puts the secrets of a tenant, or of the broker.
pub(super) fn secrets_dir_of(tenant: Option<&str>) -> String {
    tenant.map_or_else(
        || format!("{SECRETS_DIR}/broker"),
        |name| format!("{SECRETS_DIR}/tenants/{}", file_name(name)),
    )
}

/// The text of one file, in the order that TOML needs.
#[derive(Default)]
struct Document {
    root: String,
    limits: String,
    tables: String,
}

impl Document {
    fn add(&mut self, kind: Kind, name: &str, spec: &Spec) {
        let table = kind.table();
        match kind.layout() {
            Layout::Root => self.root += &lines(spec),
            Layout::File => {
                for (key, value) in spec {
                    let Some((part, name)) = plan_part(key) else { continue };
                    let keys: Spec = match part.layout() {
                        Layout::Root | Layout::Rules => Spec::from([(key.clone(), value.clone())]),
                        _ => serde_json::from_value(value.clone()).unwrap_or_default(),
                    };
                    self.add(part, name, &keys);
                }
            }
            Layout::Table => self.tables += &format!("\n[{table}]\n{}", lines(spec)),
            Layout::Named => self.tables += &format!("\n[{table}.{}]\n{}", name.to_toml_key(), lines(spec)),
            Layout::Ban => self.tables += &format!("\n[[{table}]]\n{}", lines(spec)),
            Layout::Limit if spec.len() > 1 => self.limits += &format!("{name} = {}\n", toml(&json!(spec))),
            Layout::Limit => self.limits += &format!("{name} = {}\n", toml(&json!(spec.get("value")))),
            Layout::Rules => {
                let rules: Vec<Spec> = serde_json::from_value(json!(spec.get(RULES))).unwrap_or_default();
                if rules.is_empty() {
                    self.root += &format!("{table} = []\n");
                }
                rules.iter().for_each(|rule| self.tables += &format!("\n[[{table}]]\n{}", lines(rule)));
            }
        }
    }

    fn text(&self, schema: &str) -> String {
        let limits = if self.limits.is_empty() { "" } else { "\n[limits]\n" };
        format!("#:schema {schema}\n{}{limits}{}{}", self.root, self.limits, self.tables)
    }
}

/// The files that references name.
#[derive(Default)]
struct Secrets {
    hashes: Vec<(String, String)>,
    withheld: Vec<String>,
}

impl Secrets {
    fn extract(&mut self, kind: Kind, resource: &mut Resource) {
        let dir = secrets_dir_of(resource.tenant.as_deref());
        for (key, value) in resource.spec.iter_mut().flatten() {
            let path = format!("{dir}/{}.{}.{}", kind.name(), file_name(&resource.name), file_name(key));
            match value.as_str() {
                Some(hash) if kind.hash_key() == Some(key) => {
                    self.hashes.push((path.clone(), format!("{hash}\n")))
                }
                Some(HIDDEN) if kind.has_settings() => self.withheld.push(path.clone()),
                _ => continue,
            }
            *value = json!({ "file": path });
        }
    }
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let write = || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(path)?
            .write_all(text.as_bytes())
    };
    write().map_err(|error| failed(path, &error))
}

pub fn run(args: ExportArgs) -> Result<(), Failure> {
    let Some(dir) = args.dir else { return print(schema::document().as_bytes()) };
    let job = args.access.job()?;
    let tenant = job.tenant(args.tenant)?;
    let mut earlier = vec![file_of(&dir, tenant.as_deref())];
    if tenant.is_none() {
        earlier.extend(tenants_in(&dir)?.iter().map(|name| file_of(&dir, Some(name))));
        earlier.extend(plans_in(&dir)?.iter().map(|name| file_of_plan(&dir, name)));
    }
    earlier.retain(|path| path.exists());
    if let Some(path) = earlier.first().filter(|_| !args.force) {
        return Err(failed(
            path,
            &"the file exists; --force replaces it, including its comments and references",
        ));
    }

    let widens_prune = tenant.is_none() && !earlier.is_empty() && !file_of(&dir, None).exists();

    let (resources, mut secrets) = (stored(&job, "export", tenant.as_deref())?, Secrets::default());
    let (count, mut documents) =
        (resources.len(), BTreeMap::from([(file_of(&dir, tenant.as_deref()), Document::default())]));
    for (kind, mut resource) in resources {
        secrets.extract(kind, &mut resource);
        let path = match kind.layout() {
            Layout::File => file_of_plan(&dir, &resource.name),
            _ => file_of(&dir, resource.tenant.as_deref()),
        };
        documents.entry(path).or_default().add(kind, &resource.name, &resource.spec.unwrap_or_default());
    }
    if !secrets.hashes.is_empty() || !secrets.withheld.is_empty() {
        // The file itself must be committed, or a clone would not ignore its secrets.
        write(&dir.join(SECRETS_DIR).join(".gitignore"), "*\n!.gitignore\n", 0o666)?;
    }
    secrets.hashes.iter().try_for_each(|(path, hash)| write(&dir.join(path), hash, 0o600))?;
    write(&dir.join("schema.json"), &schema::document(), 0o666)?;
    for (path, document) in &documents {
        let schema = if *path == file_of(&dir, None) { "./schema.json" } else { "../schema.json" };
        write(path, &document.text(schema), 0o666)?;
        earlier.retain(|other| other != path);
    }
    earlier.iter().try_for_each(|path| std::fs::remove_file(path).map_err(|error| failed(path, &error)))?;

    if widens_prune {
        eprintln!(
            "mast: added broker.toml, so `mast apply --prune` now also deletes tenants that have no file"
        );
    }
    secrets.withheld.retain(|path| !dir.join(path).exists());
    for path in secrets.withheld.iter().map(|path| dir.join(path)) {
        path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(|error| failed(&path, &error))?;
        eprintln!("mast: secrets are not exported; another broker needs {}", path.display());
    }
    job.show(&json!({ "directory": dir, "files": documents.len(), "resources": count }))
}
