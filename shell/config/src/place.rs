//! The process environment that configuration defaults depend on. It is plain data, so that tests can supply their own.

use std::{collections::BTreeMap, path::PathBuf};

const SYSTEM_DIR: &str = "/var/lib/mast";

/// Environment variables and user of this process.
#[derive(Debug, Clone, Default)]
pub struct Place {
    pub variables: BTreeMap<String, String>,
    pub is_root: bool,
}

impl Place {
    /// Reads the environment of the running process.
    pub fn current() -> Self {
        // Skip variables that are not valid Unicode.
        let variables = std::env::vars_os()
            .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
            .collect();
        let is_root = rustix::process::geteuid().is_root();
        Self { variables, is_root }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|v| !v.is_empty())
    }

    /// The default data directory; `None` if even `HOME` is unset.
    pub fn data_dir(&self) -> Option<PathBuf> {
        // systemd may pass several directories, separated by colons; the first is the unit's main one.
        if let Some(dir) = self.get("STATE_DIRECTORY") {
            return dir.split(':').next().map(PathBuf::from);
        }
        let system = PathBuf::from(SYSTEM_DIR);
        if self.is_root {
            return Some(system);
        }
        let state = self.get("XDG_STATE_HOME").map(PathBuf::from).filter(|p| p.is_absolute());
        let state = state.or_else(|| self.get("HOME").map(|h| PathBuf::from(h).join(".local/state")));
        let own = state?.join("mast");
        // The package's user must find the service's data, although only the service gets STATE_DIRECTORY.
        let is_service_user = self.get("HOME") == Some(SYSTEM_DIR);
        Some(if is_service_user && (system.join("store").exists() || !own.exists()) { system } else { own })
    }

    /// The default node name: the host name.
    pub fn node_name(&self) -> String {
        let system = rustix::system::uname();
        let host = system.nodename().to_str().unwrap_or_default().trim();
        if host.is_empty() { "mast".into() } else { host.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(is_root: bool, variables: &[(&str, &str)]) -> Place {
        let variables = variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Place { variables, is_root }
    }

    #[test]
    fn the_default_data_directory_is_systemds_then_var_lib_for_root_then_the_xdg_one() {
        let dir = |p: Place| p.data_dir().map(|d| d.display().to_string());
        assert_eq!(
            dir(place(false, &[("STATE_DIRECTORY", "/var/lib/x:/y"), ("HOME", "/h")])),
            Some("/var/lib/x".into())
        );
        assert_eq!(dir(place(true, &[("HOME", "/root")])), Some("/var/lib/mast".into()));
        assert_eq!(dir(place(false, &[("XDG_STATE_HOME", "/s"), ("HOME", "/h")])), Some("/s/mast".into()));
        assert_eq!(
            dir(place(false, &[("XDG_STATE_HOME", "relative"), ("HOME", "/h")])),
            Some("/h/.local/state/mast".into())
        );
        assert_eq!(dir(place(false, &[("HOME", SYSTEM_DIR)])), Some(SYSTEM_DIR.into()));
        assert_eq!(dir(place(false, &[])), None);
    }
}
