//! The log lines and advice at startup.

use mast_config::{Config, Durability};
use mast_net::listen::OpenListener;
use std::net::TcpListener;

const IN_CONTAINER: &str = "in a container, published ports do not reach these listeners. To let clients in, start it with \
    -e MAST__AUTH__ALLOW_ANONYMOUS=false and create a user with `mast user create`, or with =true to admit anyone";

const ANONYMOUS_ENDS: &str = "A tenant's first user ends its anonymous access, unless a listener with bind = [\"localhost\"] \
    has allow_anonymous = true";

/// Logs the broker's version and main settings, and the addresses of the admin endpoint.
pub fn log_start(config: &Config, admin_sockets: &[TcpListener]) {
    let role = config.cluster.role;
    mast_base::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = %config.node_name,
        data_dir = %config.data_dir.display(),
        durability = config.store.durability.as_str(),
        role = role.as_str(),
        "mast starts"
    );
    for address in admin_sockets.iter().flat_map(TcpListener::local_addr) {
        mast_base::info!(%address, "metrics and health");
        if role.has_clients() {
            mast_base::info!(url = format_args!("{}://{address}/", config.admin.scheme()), "web console");
        }
    }
}

/// Logs the advice once it is known whether the store has users or authenticators.
pub(crate) fn log_advice(config: &Config, auth: &mast_net::auth::AuthState) {
    let authenticates = auth.has_passwords() || auth.tokens().is_some() || auth.http().is_some();
    for advice in advice_for(config, authenticates) {
        mast_base::warn!("{advice}");
    }
}

/// An address that clients may connect to.
pub struct ListenerAddress {
    listener: String,
    kind: &'static str,
    address: String,
    access: &'static str,
}

/// The listeners' addresses, to be logged once they accept clients.
pub fn listener_addresses(listeners: &[OpenListener]) -> Vec<ListenerAddress> {
    let of = |listener: &OpenListener| {
        let settings = &listener.settings;
        let (name, kind) = (settings.name.clone(), settings.scheme());
        let access = if settings.allow_anonymous { "anonymous" } else { "authenticated" };
        let addresses = listener.sockets.addresses().into_iter();
        addresses.map(move |address| ListenerAddress { listener: name.clone(), kind, address, access })
    };
    listeners.iter().flat_map(of).collect()
}

impl ListenerAddress {
    /// Logs that the address accepts clients.
    pub fn log(&self) {
        let ListenerAddress { listener, kind, address, access } = self;
        mast_base::info!(%listener, kind, %address, access, "listening");
    }
}

/// Warnings about settings that are easy to get wrong.
pub fn advice(config: &Config) -> Vec<String> {
    advice_for(config, false)
}

fn advice_for(config: &Config, authenticates: bool) -> Vec<String> {
    let mut advice = config.remarks.clone();
    let open: Vec<&str> = config
        .listeners
        .iter()
        .filter(|l| l.allow_anonymous && !l.local_only())
        .map(|l| l.name.as_str())
        .collect();
    if !open.is_empty() {
        advice.push(format!(
            "anyone who can reach listener {} may connect: allow_anonymous is set",
            open.join(", ")
        ));
    } else if config.cluster.role.has_clients()
        && config.listeners.iter().all(|l| l.local_only() && l.allow_anonymous)
    {
        let text = if authenticates {
            "the configured listeners are on loopback only; set auth.allow_anonymous = false to require a login \
             everywhere and listen on all interfaces"
        } else {
            "no authentication is configured, so only this machine can connect; set auth.password_file \
             (`mast passwd`), or use `mast user create` and set auth.allow_anonymous = false"
        };
        let ends = config.listeners.iter().any(|l| l.is_anonymous_by_default);
        advice.push(if ends { format!("{text}. {ANONYMOUS_ENDS}") } else { text.to_owned() });
        if std::env::var_os("container").is_some() {
            advice.push(IN_CONTAINER.to_owned());
        }
    }
    for listener in config.listeners.iter().filter(|l| l.allow_anonymous && !l.local_only()) {
        if listener.ws.as_ref().is_some_and(|ws| ws.origins.is_empty()) {
            advice.push(format!(
                "web pages of other sites must log in; to admit them anonymously, set listener.{}.origins",
                listener.name
            ));
        }
    }
    match config.store.durability {
        Durability::Synced => {}
        Durability::Stored => advice.push(
            "durability is \"stored\": acknowledged messages survive a process crash, but not a power failure"
                .to_owned(),
        ),
        Durability::Memory => {
            advice.push(
                "durability is \"memory\": acknowledged messages do not survive the process".to_owned(),
            );
        }
    }
    let reachable = |a: &&std::net::SocketAddr| !a.ip().is_loopback();
    if config.admin.token.is_none()
        && let Some(address) = config.admin_addresses.iter().find(reachable)
    {
        advice.push(format!("anyone can read the node's metrics on {address}, and tenants' series need a token: set admin.token"));
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::{Place, Sources};

    fn advice_for(variables: &[(&str, &str)]) -> Vec<String> {
        let variables = variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let sources = Sources { place: Place { variables, is_root: true }, ..Sources::default() };
        advice(&sources.load().unwrap_or_else(|e| panic!("{e}")))
    }

    #[test]
    fn the_default_configuration_warns_that_only_local_clients_can_connect() {
        let advice = advice_for(&[]);
        assert!(advice.len() == 1 && advice[0].contains("only this machine"), "{advice:?}");
        assert!(advice[0].contains("allow_anonymous = true"), "{advice:?}");
    }

    #[test]
    fn anonymous_access_weak_durability_and_open_metrics_get_warnings() {
        let advice = advice_for(&[
            ("MAST__AUTH__ALLOW_ANONYMOUS", "true"),
            ("MAST__STORE__DURABILITY", "memory"),
            ("MAST__ADMIN__BIND", "0.0.0.0:18083"),
        ]);
        assert!(advice[0].contains("anyone who can reach listener mqtt, ws"), "{advice:?}");
        assert!(advice[1].contains("set listener.ws.origins"), "{advice:?}");
        assert!(advice[2].contains("do not survive the process"), "{advice:?}");
        assert!(advice[3].contains("admin.token"), "{advice:?}");
    }
}
