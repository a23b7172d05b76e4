//! Combines the builder's options, the configuration and the defaults for embedding.

use super::host::BrokerThread;
use super::{Broker, Error};
use mast_config::{Config, ConfigError, ConfigErrors, Endpoint, FlagValue, Layers, Role, Sources};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The options of a [`Broker`]. An option takes precedence over the configuration.
///
/// The configuration has the keys of the binary's `mast.toml`. These defaults differ:
///
/// | Unless configured | An embedded broker has |
/// | --- | --- |
/// | `[listener.*]` | One plain MQTT listener, `mqtt`, on a free port of 127.0.0.1 |
/// | `node.data_dir` | A temporary directory, which is removed when the broker stops |
/// | `node.shards` | One shard |
/// | `admin.bind` | No admin API |
#[derive(Clone, Debug, Default)]
#[must_use = "no broker runs until `start` is called"]
pub struct Builder {
    config: ConfigSource,
    data_dir: Option<PathBuf>,
    port: Option<u16>,
    shards: Option<u16>,
    admin_api: bool,
}

#[derive(Clone, Default)]
enum ConfigSource {
    #[default]
    Defaults,
    Text(String),
    File(PathBuf),
}

// The text may contain secrets.
impl std::fmt::Debug for ConfigSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConfigSource::Defaults => f.write_str("Defaults"),
            ConfigSource::Text(_) => f.write_str("Text(..)"),
            ConfigSource::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

impl Builder {
    /// Uses this TOML text as the configuration, instead of any earlier text or file.
    pub fn config_toml(self, text: impl Into<String>) -> Builder {
        Builder { config: ConfigSource::Text(text.into()), ..self }
    }

    /// Reads the configuration from this file, instead of any earlier text or file. A reload through the admin API reads it
    /// again.
    pub fn config_file(self, path: impl Into<PathBuf>) -> Builder {
        Builder { config: ConfigSource::File(path.into()), ..self }
    }

    /// Keeps the data in this directory, which is created if necessary. A later broker on the same directory finds the
    /// persistent sessions, retained messages and admin objects.
    pub fn data_dir(self, path: impl Into<PathBuf>) -> Builder {
        Builder { data_dir: Some(path.into()), ..self }
    }

    /// Sets the port of the plain MQTT listener. 0 chooses a free one.
    pub fn port(self, port: u16) -> Builder {
        Builder { port: Some(port), ..self }
    }

    /// Sets the number of shards, each of which has a thread: up to 1024, or 0 for one per CPU core.
    pub fn shards(self, shards: u16) -> Builder {
        Builder { shards: Some(shards), ..self }
    }

    /// Serves the admin API, console, metrics and health checks on a free port of 127.0.0.1. See [`Broker::admin_addr`] and
    /// [`Broker::admin_token`]. For a fixed address, set `admin.bind` in the configuration instead.
    pub fn admin_api(self) -> Builder {
        Builder { admin_api: true, ..self }
    }

    /// Starts the broker, and blocks until it has restored its data and clients can connect.
    ///
    /// # Errors
    /// See [`Error`]. A failed start leaves no thread, socket or temporary directory behind. The configuration must have the
    /// role `all-in-one` and at least one TCP listener.
    pub fn start(mut self) -> Result<Broker, Error> {
        let temporary_dir = self.choose_data_dir()?;
        let config = self.load_config().map_err(Error::config)?;
        if config.cluster.role != Role::AllInOne {
            let role = config.cluster.role.as_str();
            return Err(Error::config(format!(
                "`cluster.role` is {role}, but an embedded broker is a single node"
            )));
        }
        let tcp =
            config.listeners.iter().filter(|listener| matches!(listener.endpoint, Endpoint::Tcp { .. }));
        let main =
            tcp.min_by_key(|listener| listener.scheme() != "mqtt").map(|listener| listener.name.clone());
        let main = main.ok_or_else(|| Error::config("an embedded broker needs a TCP listener"))?;
        let data_dir = config.data_dir.clone();
        let (thread, addresses) = BrokerThread::start(self, config)?;
        let addr = addresses.listeners.iter().find(|(name, _)| *name == main).map(|(_, addr)| *addr);
        let addr = addr.ok_or_else(|| Error::failed(format!("listener {main} has no address")))?;
        Ok(Broker { thread, temporary_dir, data_dir, addr, addresses })
    }

    /// Creates a temporary data directory if neither the builder nor the configuration names one.
    fn choose_data_dir(&mut self) -> Result<Option<TempDir>, Error> {
        if self.data_dir.is_some()
            || self.read_config().map_err(Error::config)?.keys().is_set(&["node", "data_dir"])
        {
            return Ok(None);
        }
        let created =
            tempfile::Builder::new().prefix("mast-").permissions(PermissionsExt::from_mode(0o700)).tempdir();
        let dir = created.map_err(|source| Error::DataDir { path: std::env::temp_dir(), source })?;
        self.data_dir = Some(dir.path().to_owned());
        Ok(Some(dir))
    }

    fn read_config(&self) -> Result<ConfigText<'_>, ConfigErrors> {
        let (path, text) = match &self.config {
            ConfigSource::Defaults => (Path::new("config_toml"), String::new()),
            ConfigSource::Text(text) => (Path::new("config_toml"), text.clone()),
            ConfigSource::File(path) => {
                let unreadable =
                    |reason| ConfigError::Unreadable { path: path.display().to_string(), reason };
                let text = mast_base::user_file::read_text(path)
                    .map_err(|e| ConfigErrors(vec![unreadable(e.to_string())]))?;
                (path.as_path(), text)
            }
        };
        Ok(ConfigText { path, text })
    }

    /// Builds the configuration, at startup and for each reload. Options and defaults enter it as command line flags do.
    pub(super) fn load_config(&self) -> Result<Config, ConfigErrors> {
        let source = self.read_config()?;
        let configured = source.keys();
        // The default `Sources` has no environment variables.
        let mut sources = Sources { port: self.port, ..Sources::default() };
        let mut set =
            |flag, path, value: &str| sources.flags.push(FlagValue { flag, path, value: value.to_owned() });
        if configured.names("listener").is_empty() {
            set("Builder::port", &["listener", "mqtt", "bind"], "127.0.0.1");
            set("Builder::port", &["listener", "mqtt", "port"], "0");
        }
        if let Some(dir) = &self.data_dir {
            set("Builder::data_dir", &["node", "data_dir"], &dir.to_string_lossy());
        }
        if self.shards.is_some() || !configured.is_set(&["node", "shards"]) {
            set("Builder::shards", &["node", "shards"], &self.shards.unwrap_or(1).to_string());
        }
        if self.admin_api || !configured.is_set(&["admin", "bind"]) {
            set("Builder::admin_api", &["admin", "bind"], if self.admin_api { "127.0.0.1:0" } else { "" });
        }
        let (mut config, _) = sources.check(Some((source.path, &source.text)))?;
        if let Some(dir) = &self.data_dir {
            // A flag's value is text, which cannot hold every path.
            config.data_dir.clone_from(dir);
        }
        if let ConfigSource::File(path) = &self.config {
            config.file = Some(path.clone());
        }
        Ok(config)
    }
}

/// A configuration's text, and the name under which errors refer to it.
struct ConfigText<'a> {
    path: &'a Path,
    text: String,
}

impl ConfigText<'_> {
    /// The keys that the text sets. Mistakes are ignored here; building the configuration reports them.
    fn keys(&self) -> Layers {
        let mut layers = Layers::default();
        layers.add_file(self.path, &self.text);
        layers
    }
}
