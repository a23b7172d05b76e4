//! Finds the nats-server binary and checks that its version is supported.

use super::embedded::Embedded;
use mast_config::Config;
use mast_nats::version::{check_version, known_faults};
use std::path::{Path, PathBuf};
use std::process::Command;

const NAME: &str = "nats-server";
const INSTALL_HINT: &str = "run `mast install-nats-server`, or get it from https://github.com/nats-io/nats-server/releases and \
                   put it beside mast or on the PATH, or name it with --nats-server (cluster.server)";

/// Finds the binary for this configuration: `cluster.server`, else the embedded one, else as [`find`] does.
pub fn find_for(config: &Config) -> Result<PathBuf, String> {
    if !cfg!(target_os = "linux") {
        return Err("the core and edge roles need Linux; on this system, run a single node".to_owned());
    }
    let configured = config.cluster.server.as_deref();
    let Some(embedded) = Embedded::find().filter(|_| configured.is_none()) else { return find(configured) };
    let checked = |unpacked: std::io::Result<PathBuf>| {
        find(Some(&unpacked.map_err(|error| format!("cannot unpack the embedded {NAME}: {error}"))?))
    };
    // Some systems do not allow running a program from memory.
    checked(embedded.to_memory()).or_else(|_| checked(embedded.to_dir(&config.data_dir)))
}

/// Finds the binary: `configured`, else the one next to mast's executable, else one on the `PATH`.
///
/// # Errors
/// No binary was found, or it is too old. The message says how to install one.
pub fn find(configured: Option<&Path>) -> Result<PathBuf, String> {
    let path = match configured {
        Some(path) if path.is_file() => path.to_owned(),
        Some(path) => {
            return Err(format!("cluster.server: {} is not a file; {INSTALL_HINT}", path.display()));
        }
        None => {
            let own = std::env::current_exe().ok().and_then(|exe| exe.parent().map(Path::to_owned));
            let paths = std::env::var_os("PATH").unwrap_or_default();
            let mut candidates =
                own.into_iter().chain(std::env::split_paths(&paths)).map(|dir| dir.join(NAME));
            candidates
                .find(|path| path.is_file())
                .ok_or_else(|| format!("{NAME} not found; {INSTALL_HINT}"))?
        }
    };
    let place = path.display();
    let version = supported_version(&path).map_err(|error| format!("{place}: {error}; {INSTALL_HINT}"))?;
    mast_base::debug!(%place, version, "nats-server found");
    Ok(path)
}

/// Logs a warning if the server of this connection should be upgraded.
pub(crate) fn warn_of_known_faults(client: &async_nats::Client) {
    if let Some(warning) = known_faults(&client.server_info().version) {
        mast_base::warn!("{warning}");
    }
}

/// The version that a binary reports.
///
/// # Errors
/// It does not run, is another program or is too old.
pub fn supported_version(path: &Path) -> Result<String, String> {
    let output = Command::new(path).arg("--version").output();
    let output = output.map_err(|error| format!("it cannot be started: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text
        .trim()
        .strip_prefix("nats-server: ")
        .ok_or_else(|| format!("it does not report a {NAME} version"))?;
    check_version(version).map_err(|error| error.to_string())?;
    Ok(version.to_owned())
}
