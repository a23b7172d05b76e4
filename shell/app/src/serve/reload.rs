//! Reloads the configuration and the files that it names while the broker runs.

use super::lifecycle::{Host, Prepared, log_warnings};
use super::{Engine, ServeError, TlsByName};
use mast_admin::process::ADMIN_LISTENER;
use mast_cluster::credentials::{Credentials, User};
use mast_config::{Config, Role, Store, limit_ceilings};
use mast_net::auth::{AuthState, Checked};
use mast_net::listen::member_tls::MemberTls;
use mast_net::listen::tls::{PreparedTls, TlsListener};
use mast_obs::notify::Phase;
use std::sync::Arc;

/// The state that a reload replaces.
pub(super) struct Reloader {
    pub config: Arc<Config>,
    /// The configuration at startup, to which settings that need a restart are compared.
    started: Arc<Config>,
    /// The result of `cluster_passwords` at startup.
    cluster_passwords: Result<Vec<String>, String>,
    auth: Arc<AuthState>,
    tls: TlsByName,
}

impl Reloader {
    pub fn new(Prepared { config, auth, tls, .. }: &Prepared) -> Reloader {
        Reloader {
            started: Arc::clone(config),
            cluster_passwords: cluster_passwords(config),
            config: Arc::clone(config),
            auth: Arc::clone(auth),
            tls: tls.clone(),
        }
    }

    /// Ends a start with former queue limits. The start has logged the file's warnings.
    pub async fn apply_file_limits(&mut self, host: &impl Host, engine: &mut impl Engine) {
        if let Err(error) = self.load_and_apply(host, engine).await {
            mast_base::error!(%error, "keeping the previous queue limits");
        }
    }

    /// Logs and returns the outcome: the warnings, or the error.
    pub async fn reload(
        &mut self,
        host: &impl Host,
        engine: &mut impl Engine,
    ) -> Result<Vec<String>, ServeError> {
        host.report(Phase::Reloading);
        let result = self.load_and_apply(host, engine).await;
        match &result {
            Ok(remarks) => {
                log_warnings(remarks);
                mast_base::info!("the configuration was reloaded");
            }
            Err(error) => mast_base::error!(%error, "the reload failed; keeping the previous configuration"),
        }
        host.report(Phase::Ready);
        result
    }

    /// Reads and validates everything before it changes anything. Returns the warnings.
    async fn load_and_apply(
        &mut self,
        host: &impl Host,
        engine: &mut impl Engine,
    ) -> Result<Vec<String>, ServeError> {
        let mut config = host.load_config()?;
        if config.node.name.is_none() && self.started.node.name.is_none() {
            // The name may come from the identity file instead of the host.
            config.node_name.clone_from(&self.started.node_name);
        }
        let config = Arc::new(config);
        engine.check_reload(&config).await.map_err(ServeError::Engine)?;
        let checked = Checked::read(&config)?;
        let mut prepared: Vec<(&TlsListener, PreparedTls)> = Vec::new();
        for listener in &config.listeners {
            if let (Some(files), Some(tls)) = (&listener.tls, self.tls.get(&listener.name)) {
                prepared.push((tls, tls.prepare(files)?));
            }
        }
        if let (Some(files), Some(tls)) = (config.admin.tls(), self.tls.get(ADMIN_LISTENER)) {
            prepared.push((tls, tls.prepare(&files)?));
        }
        // These files are loaded whenever they change, but a reload must not report success if they are unusable.
        if let Some(files) = MemberTls::of(&config.cluster) {
            files.inspect()?;
        }
        let mut remarks =
            [checked.remarks(), limit_ceilings::remarks(&config), needs_restart(&self.started, &config)]
                .concat();
        let passwords = cluster_passwords(&config);
        if passwords != self.cluster_passwords {
            remarks.push(
                passwords
                    .err()
                    .unwrap_or_else(|| "changes to the cluster's secret require a restart".to_owned()),
            );
        }
        // Tenants can be added by a reload, so their removal shows only against the previous one.
        for remark in needs_restart(&self.config, &config) {
            if remark.contains("tenant") && !remarks.contains(&remark) {
                remarks.push(remark);
            }
        }
        self.auth.replace(checked)?;
        for (tls, prepared) in prepared {
            tls.apply(prepared);
        }
        host.set_log_level(config.node.log_level)?;

        self.config = Arc::clone(&config);
        super::applied_limits::save(&config);
        remarks.extend(engine.reload(&config));
        Ok(remarks)
    }
}

/// Reveals a change in `cluster.secret_file`, whose content is not part of the configuration.
fn cluster_passwords(config: &Config) -> Result<Vec<String>, String> {
    if config.cluster.role == Role::AllInOne {
        return Ok(Vec::new());
    }
    Ok(Credentials::of(&config.cluster)?.dial_passwords(User::Route))
}

/// A warning for each changed setting that needs a restart.
fn needs_restart(old: &Config, new: &Config) -> Vec<String> {
    let keeps_sockets = old.listeners.len() == new.listeners.len()
        && old.listeners.iter().zip(&new.listeners).all(|(old, new)| old.has_same_sockets(new));
    let mut fixed = new.cluster.clone();
    (fixed.telemetry, fixed.trim_interval) = (old.cluster.telemetry.clone(), old.cluster.trim_interval);
    // `on_damage` matters only at the next start.
    let store = Store { on_damage: old.store.on_damage, ..new.store };
    let changed = [
        ("listener.*", !keeps_sockets),
        ("node.shards", old.node.shards != new.node.shards),
        ("node.share_threads", old.node.share_threads != new.node.share_threads),
        ("node.data_dir", old.data_dir != new.data_dir),
        (
            "admin",
            (&old.admin.bind, &old.admin.token, old.admin.scheme())
                != (&new.admin.bind, &new.admin.token, new.admin.scheme()),
        ),
        ("store", old.store != store),
        ("the caches sized from limits.memory_budget", old.limits.memory_budget != new.limits.memory_budget),
        (
            "mqtt.max_packet_size (increases, with a memory budget)",
            old.limits.memory_budget > 0 && old.mqtt.max_packet_size < new.mqtt.max_packet_size,
        ),
        ("record", old.record != new.record),
        ("cluster", old.cluster != fixed),
        ("the tenant list (removals)", old.tenants.iter().any(|name| !new.tenants.contains(name))),
        ("tenant.*.spread", old.tenants == new.tenants && old.placed_tenants() != new.placed_tenants()),
    ];
    let message = |key: &str| format!("changes to {key} require a restart");
    changed.into_iter().filter(|(_, changed)| *changed).map(|(key, _)| message(key)).collect()
}
