//! Resolves `{ env = "NAME" }` and `{ file = "PATH" }`. A tenant may have written its own file, which must not obtain the
//! operator's variables and files.

use super::export::{SECRETS_DIR, secrets_dir_of};
use crate::cli::admin::check_blanks;
use mast_api::manifest::format::Kind;
use mast_base::user_file::{Limit, pki};
use mast_config::secret::is_secret;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// The length of the shortest API token.
const MIN_TOKEN_BYTES: usize = 37;

/// The key that has a reference.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub tenant: Option<&'a str>,
    pub kind: Kind,
    pub key: &'a str,
}

pub(super) enum Resolved {
    Text(String),
    MissingFile(PathBuf),
}

pub(super) struct Resolver<'a> {
    dir: &'a Path,
    /// The token with which the files are applied.
    token: &'a str,
    token_tenant: Option<String>,
    is_trusted: bool,
    read_files: BTreeSet<PathBuf>,
}

/// One line loses its line break; several keep theirs, as PEM has them.
fn content(text: &str) -> String {
    let text = text.replace("\r\n", "\n");
    let line = text.trim_matches('\n');
    if line.trim().contains('\n') { format!("{line}\n") } else { line.to_owned() }
}

/// Whether a variable holds a credential of the broker or of this command.
fn is_own_variable(name: &str) -> bool {
    name == "MAST_TOKEN"
        || name.starts_with("MAST__") && ["SECRET", "PASSWORD", "TOKEN"].iter().any(|end| name.ends_with(end))
}

fn has_api_token(text: &str) -> bool {
    text.split(|character: char| !character.is_ascii_alphanumeric() && !"_-".contains(character))
        .any(|word| word.starts_with("mast_") && word.len() >= MIN_TOKEN_BYTES)
}

impl<'a> Resolver<'a> {
    pub const fn new(
        dir: &'a Path,
        token: &'a str,
        token_tenant: Option<String>,
        is_trusted: bool,
    ) -> Resolver<'a> {
        Resolver { dir, token, token_tenant, is_trusted, read_files: BTreeSet::new() }
    }

    pub fn has_read(&self, path: &Path) -> bool {
        path.canonicalize().is_ok_and(|path| self.read_files.contains(&path))
    }

    /// A file's path within the directory, after following links. `None` if it is outside.
    fn inside(&self, written: &str) -> Option<PathBuf> {
        let path = match self.dir.join(written).canonicalize() {
            Ok(path) => path.strip_prefix(self.dir.canonicalize().ok()?).ok()?.to_owned(),
            Err(_) => PathBuf::from(written.trim_start_matches("./")),
        };
        path.components().all(|part| matches!(part, Component::Normal(_))).then_some(path)
    }

    /// Why a tenant's file needs the operator's flag for this reference.
    fn risk(&self, field: Field<'_>, file: Option<&str>) -> Option<&'static str> {
        let own_secrets = secrets_dir_of(Some(field.tenant?));
        if let Some(written) = file {
            let Some(path) = self.inside(written) else { return Some("the file is outside the directory") };
            if path.starts_with(own_secrets) {
                return None;
            }
            let is_hidden = path.iter().any(|part| part.to_string_lossy().starts_with('.'));
            if is_hidden
                || ["broker", "tenants"]
                    .iter()
                    .any(|owner| path.starts_with(Path::new(SECRETS_DIR).join(owner)))
            {
                return Some("the file is hidden, or a secret of the broker or of another tenant");
            }
        }
        (!is_secret(field.key)).then_some("the tenant can read this key")
    }

    fn check_trust(&self, risk: Option<&str>) -> Result<(), String> {
        match risk {
            Some(risk) if !self.is_trusted => {
                Err(format!("{risk}; review the reference, and allow it with --trust-references"))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_credentials(&self, field: Field<'_>, source: &str, text: &str) -> Result<(), String> {
        let declares_token = field.kind == Kind::Token && field.key == "secret";
        if declares_token && field.tenant == self.token_tenant.as_deref() {
            return Ok(());
        }
        let is_own = is_own_variable(source)
            || source.ends_with(mast_admin::access::tokens::BOOTSTRAP_FILE)
            || text.contains(self.token);
        if is_own {
            return Err(format!("{source} holds a credential of mast itself, which no reference can use"));
        }
        self.check_trust(
            (field.tenant.is_some() && !declares_token && has_api_token(text))
                .then_some("it holds an API token"),
        )
    }

    pub fn resolve(&mut self, field: Field<'_>, reference: &Value) -> Result<Resolved, String> {
        let keys = Vec::from_iter(
            reference.as_object().into_iter().flatten().map(|(key, value)| (&**key, value.as_str())),
        );
        let (source, text) = match keys[..] {
            [("env", Some(name))] => {
                self.check_credentials(field, name, "")?;
                self.check_trust(self.risk(field, None))?;
                let text = std::env::var(name).map_err(|_| format!("the variable {name} is not set"))?;
                (format!("the variable {name}"), content(&text))
            }
            [("file", Some(written))] => {
                self.check_trust(self.risk(field, Some(written)))?;
                let path = self.dir.join(written);
                let text = match pki::read_as_text(&path, Limit::SMALL) {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                        return Ok(Resolved::MissingFile(path));
                    }
                    text => content(&text.map_err(|error| format!("{}: {error}", path.display()))?),
                };
                self.read_files.extend(path.canonicalize());
                let source = path.display().to_string();
                // A connector's settings are trimmed wherever they come from.
                if !matches!(field.kind, Kind::Connector | Kind::SharedConnector | Kind::Token)
                    && matches!(field.key, "password" | "secret")
                {
                    check_blanks(&text)
                        .map_err(|problem| format!("{source}: {problem}; remove it, or use a variable"))?;
                }
                (source, if text.trim().contains('\n') { text } else { text.trim().to_owned() })
            }
            _ => return Err("write a reference as { file = \"PATH\" } or { env = \"NAME\" }".to_owned()),
        };
        self.check_credentials(field, &source, &text)?;
        if text.is_empty() { Err(format!("{source} is empty")) } else { Ok(Resolved::Text(text)) }
    }
}
