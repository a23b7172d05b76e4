//! Saves a cluster token on this machine, and adds the keys that use it to the configuration file.

use crate::cli::{ConfigArgs, Failure};
use crate::identity::{self, Setup};
use mast_base::user_file::{self, Limit};
use mast_cluster::core_data::own_hosts;
use mast_config::cluster_token::{Token, TokenError, is_token};
use mast_config::kind::Value;
use mast_config::{Config, ConfigErrors, EXIT_CONFIG, FlagValue, Layers, Sources};
use mast_net::auth::password_file::replace_file;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;
use toml_writer::ToTomlValue;

const DEFAULT_FILE: &str = "/etc/mast/mast.toml";
const TOKEN_FILE: &str = "cluster-token";
const DEFAULT_ROLE: &str = "core,edge";
/// The user as which the packages run the broker.
const SERVICE_USER: &str = "mast";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Unchanged,
    Changed,
    /// The operator has to edit the configuration.
    Incomplete,
}

/// The configuration of this machine's node, which may not be valid until it has a token.
pub(super) struct LocalConfig {
    file: PathBuf,
    text: String,
    sources: Sources,
    layers: Layers,
}

fn invalid(errors: &ConfigErrors) -> Failure {
    Failure { message: format!("nothing changed: {errors}"), code: EXIT_CONFIG }
}

fn unusable(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{}: {error}", path.display()))
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

/// The configuration with `lines` at the start of its `[cluster]` section.
fn with_lines(text: &str, lines: &str) -> String {
    let mut end = 0;
    for line in text.split_inclusive('\n') {
        end += line.len();
        if line.split('#').next().unwrap_or_default().trim() == "[cluster]" {
            let line_end = if line.ends_with('\n') { "" } else { "\n" };
            return format!("{}{line_end}{lines}{}", &text[..end], &text[end..]);
        }
    }
    let gap = if text.is_empty() {
        ""
    } else if text.ends_with('\n') {
        "\n"
    } else {
        "\n\n"
    };
    format!("{text}{gap}[cluster]\n{lines}")
}

/// The user and group to which root gives a new token file.
fn broker_owner(data_dir: &Path, config_file: &Path) -> Option<(u32, u32)> {
    let owner = |path: &Path| path.metadata().ok().map(|file| (file.uid(), file.gid()));
    if let Some(owner) = owner(data_dir) {
        return Some(owner);
    }
    // systemd creates the data directory at the first start.
    let service_user = || {
        let users = user_file::read_text("/etc/passwd").ok()?;
        let entry = users.lines().find_map(|line| line.strip_prefix(SERVICE_USER)?.strip_prefix(':'))?;
        let mut ids = entry.split(':').skip(1).map(|id| id.parse().ok());
        Some((ids.next()??, ids.next()??))
    };
    let candidates = [data_dir.ancestors().find_map(owner), owner(config_file)];
    candidates.into_iter().flatten().find(|(user, _)| *user != 0).or_else(service_user)
}

impl LocalConfig {
    pub fn read(file: Option<PathBuf>, data_dir: Option<&Path>) -> Result<LocalConfig, Failure> {
        let file = file.unwrap_or_else(|| DEFAULT_FILE.into());
        let file = std::path::absolute(&file).map_err(|error| unusable(&file, error))?;
        let text = match user_file::read_text(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| unusable(&file, error))?,
        };
        let data_dir = data_dir.map(|directory| directory.display().to_string());
        let sources = ConfigArgs { data_dir, ..ConfigArgs::of_file(Some(file.clone())) }.sources();
        let mut layers = Layers::default();
        layers.add_file(&file, &text);
        layers.add_env(sources.place.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        if !layers.errors.is_empty() {
            return Err(invalid(&ConfigErrors(layers.errors)));
        }
        Ok(LocalConfig { file, text, sources, layers })
    }

    fn setting(&self, key: &str) -> Option<&str> {
        let Value::Text(text) = &self.layers.get(&["cluster".to_owned(), key.to_owned()])?.value else {
            return None;
        };
        Some(text.as_str()).filter(|text| !text.is_empty())
    }

    pub fn cluster_name(&self) -> Option<&str> {
        self.setting("name")
    }

    fn token_file(&self) -> PathBuf {
        let path =
            self.setting("secret_file").map_or_else(|| self.file.with_file_name(TOKEN_FILE), PathBuf::from);
        std::path::absolute(&path).unwrap_or(path)
    }

    /// Where the secret is, for messages.
    fn place(&self) -> String {
        if self.setting("secret").is_some() {
            format!("cluster.secret ({})", self.layers.origin(&["cluster", "secret"]))
        } else {
            self.token_file().display().to_string()
        }
    }

    pub fn how_to_leave(&self) -> String {
        format!(
            "To replace the token, remove {} first. To move the node to another cluster, also stop it and run \
             `mast cluster forget`.",
            self.place()
        )
    }

    /// The text of the token or plain secret that this node has.
    fn secret(&self) -> Result<Option<String>, Failure> {
        if let Some(secret) = self.setting("secret") {
            return Ok(Some(secret.to_owned()));
        }
        if self.setting("secret_file").is_some_and(mast_config::cluster_token::reveals_secret) {
            return Err(Failure::new(
                "nothing changed: cluster.secret_file must name a file, but it is a token",
            ));
        }
        let path = self.token_file();
        match Limit::SMALL.read_text(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unusable(&path, error)),
            Ok(text) => Ok(Some(text).filter(|text| !text.trim().is_empty())),
        }
    }

    fn plain_secret(&self) -> Failure {
        Failure::new(format!(
            "nothing changed: {} is a plain secret, not a cluster token. To switch to a token, stop all nodes, and remove \
             cluster.secret or cluster.secret_file on each",
            self.place()
        ))
    }

    pub fn token(&self) -> Result<Option<Token>, Failure> {
        self.secret()?.map(|text| Token::parse(&text)).transpose().map_err(|error| match error {
            TokenError::NotAToken => self.plain_secret(),
            error => Failure::new(format!("nothing changed: {}: {error}", self.place())),
        })
    }

    /// The configuration that the node would have with this text, role and token.
    fn check(
        &self,
        text: &str,
        role: Option<&str>,
        token_file: Option<&Path>,
    ) -> Result<Config, ConfigErrors> {
        let mut sources = self.sources.clone();
        if let Some(role) = role {
            sources.flags.push(FlagValue {
                flag: "--role",
                path: &["cluster", "role"],
                value: role.to_owned(),
            });
        }
        if let Some(path) = token_file {
            let value = path.display().to_string();
            sources.flags.push(FlagValue { flag: "token", path: &["cluster", "secret_file"], value });
        }
        Ok(sources.check(Some((&self.file, text)))?.0)
    }

    /// Writes the token to a private file beside its place. `None` if the node has it already.
    fn stage(&self, token: &Token, target: &Path) -> Result<Option<NamedTempFile>, Failure> {
        match self.secret()? {
            Some(text) if !is_token(&text) => return Err(self.plain_secret()),
            Some(text) if Token::parse(&text).as_ref() == Ok(token) => return Ok(None),
            Some(_) if self.setting("secret").is_some() => {
                return Err(Failure::new(format!("nothing changed: replace the token in {}", self.place())));
            }
            Some(_) | None => {}
        }
        let directory = directory_of(target);
        let staged = fs::create_dir_all(directory).and_then(|()| {
            let mut file = tempfile::Builder::new().prefix(".cluster-token-").tempfile_in(directory)?;
            writeln!(file, "{}", token.expose())?;
            Ok(file)
        });
        staged.map(Some).map_err(|error: io::Error| {
            Failure::new(format!(
                "nothing changed: cannot save the token in {}: {}; run this as root, or name the configuration with -c",
                directory.display(),
                error.kind()
            ))
        })
    }

    /// A file that is replaced keeps its owner and mode.
    fn save(&self, staged: NamedTempFile, target: &Path, config: &Config) -> io::Result<()> {
        let former = target.metadata().ok().filter(|file| file.len() > 0);
        if rustix::process::geteuid().is_root() {
            let owner = former.as_ref().map(|file| (file.uid(), file.gid()));
            if let Some((user, group)) = owner.or_else(|| broker_owner(&config.data_dir, &self.file)) {
                fchown(staged.as_file(), Some(user), Some(group))?;
            }
        }
        if let Some(former) = former {
            staged.as_file().set_permissions(former.permissions())?;
        }
        staged.as_file().sync_all()?;
        staged.persist(target)?;
        File::open(directory_of(target))?.sync_all()
    }

    fn write(&self, text: &str) -> io::Result<()> {
        match self.file.metadata() {
            Ok(file) if !file.is_file() => return Err(io::Error::other("not a regular file")),
            Ok(_) => {}
            // Admin commands read the configuration as any user.
            Err(_) => drop(File::options().write(true).create_new(true).mode(0o644).open(&self.file)?),
        }
        replace_file(&self.file, text)
    }

    /// Makes this node a member of the token's cluster, and says what that took. Each step can be repeated, and the
    /// configuration changes last, so an interrupted command leaves a node that starts as before.
    pub fn install(&self, token: &Token, role: Option<&str>, setup: Setup) -> Result<Outcome, Failure> {
        let configured_role = self.setting("role");
        let role = role.or(configured_role.filter(|role| *role != "all-in-one")).unwrap_or(DEFAULT_ROLE);
        let token_file = self.token_file();
        let uses_file = self.setting("secret").is_none();
        let mut lines = String::new();
        if configured_role != Some(role) {
            lines += &format!("role = \"{role}\"\n");
        }
        if uses_file && self.setting("secret_file").is_none() {
            lines += &format!("secret_file = {}\n", token_file.to_string_lossy().as_ref().to_toml_value());
        }

        let target = fs::canonicalize(&token_file).unwrap_or_else(|_| token_file.clone());
        let staged = self.stage(token, &target)?;
        let readable = staged.as_ref().map(NamedTempFile::path).or(uses_file.then_some(&*token_file));
        let config = self.check(&self.text, Some(role), readable).map_err(|errors| invalid(&errors))?;
        let moving = identity::begin_move(&config, setup)
            .map_err(|error| Failure::new(format!("nothing changed: {error}")))?;
        let is_unchanged = staged.is_none() && lines.is_empty();
        if let Some(staged) = staged {
            self.save(staged, &target, &config).map_err(|error| unusable(&token_file, error))?;
            eprintln!("saved the token in {}", token_file.display());
        }
        let is_complete = lines.is_empty() || self.add(&lines, &config);
        warn_of_overrides(token, &config);
        if let Some(line) = &moving {
            eprintln!("{line}");
        }
        let name = &config.cluster.name;
        if !is_complete {
            return Ok(Outcome::Incomplete);
        }
        if is_unchanged && moving.is_none() {
            eprintln!(
                "nothing changed: this node already has the role {role} and the token of the cluster {name}"
            );
            return Ok(Outcome::Unchanged);
        }
        eprintln!(
            "start or restart mast to run this node as {role} in the cluster {name}; a new cluster is ready once all its \
             core nodes run, so use `systemctl start --no-block mast`"
        );
        Ok(Outcome::Changed)
    }

    /// Adds the lines if that gives the `wanted` settings, and prints them otherwise. Returns whether it added them.
    fn add(&self, lines: &str, wanted: &Config) -> bool {
        let text = with_lines(&self.text, lines);
        let file = self.file.display();
        let written = match self.check(&text, None, None) {
            Ok(config) if config.cluster.role == wanted.cluster.role && config.cluster.has_secret() => {
                self.write(&text).map_err(|error| error.to_string())
            }
            Ok(_) | Err(_) => Err("adding lines would conflict with the present settings".to_owned()),
        };
        match &written {
            Ok(()) => eprint!("added to [cluster] in {file}:\n{lines}"),
            Err(reason) => eprint!("{file} is unchanged: {reason}. Set this in [cluster] yourself:\n{lines}"),
        }
        written.is_ok()
    }
}

fn warn_of_overrides(token: &Token, config: &Config) {
    let cluster = &config.cluster;
    if cluster.name != token.name() {
        eprintln!("warning: cluster.name overrides the token's name, {}", token.name());
    }
    if !cluster.role.is_core() {
        return;
    }
    if cluster.cores != token.cores() {
        eprintln!("warning: cluster.cores overrides the token's addresses; remove it to use them");
    } else if own_hosts(config).is_empty() {
        eprintln!(
            "warning: none of the token's addresses seems to be this node; check them and cluster.route_port, add the node \
             with `mast cluster token --add`, or make it an edge"
        );
    }
}
