//! Keeps the TLS files of a node with a cluster token up to date, in `nats/tls/`.

use crate::authority::{self, Subject};
use mast_base::clock::system_time;
use mast_base::user_file::Limit;
use mast_config::cluster::with_port;
use mast_config::cluster_token::Token;
use mast_config::{Cluster, Config};
use mast_net::listen::member_tls::{MemberTls, Revision};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const NODE_FILE: &str = "node.pem";
const CA_FILE: &str = "ca.pem";

/// What the files were last made from.
struct Written {
    token: Token,
    issued_at: u64,
    revision: Option<Revision>,
}

pub(crate) struct OwnCertificate {
    directory: PathBuf,
    node_name: String,
    cluster: Cluster,
    /// The token from which the running server's passwords come.
    started_with: Token,
    written: Option<Written>,
}

/// A file that a crash damages is issued again at the next start, so it is not synced.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    std::fs::rename(new, path)
}

fn host_of(address: &str) -> Option<String> {
    let full = with_port(address, 1)?;
    Some(full.rsplit_once(':')?.0.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase())
}

impl OwnCertificate {
    /// Writes the files below the server's directory `home`, and names them in `config`.
    pub fn install(config: &mut Config, token: &Token, home: &Path) -> Result<OwnCertificate, String> {
        let directory = home.join("tls");
        config.cluster.tls_cert = Some(directory.join(NODE_FILE));
        config.cluster.tls_key = Some(directory.join(NODE_FILE));
        config.cluster.tls_ca = Some(directory.join(CA_FILE));
        let mut own = OwnCertificate {
            directory,
            node_name: config.node_name.clone(),
            cluster: config.cluster.clone(),
            started_with: token.clone(),
            written: None,
        };
        own.write(token.clone())?;
        Ok(own)
    }

    /// Renews the files if they are old, missing or changed, or the token has changed. After an error, they stay as they were.
    pub fn renew_if_due(&mut self) -> Result<(), String> {
        let token = Token::configured(&self.cluster).map_err(|error| error.to_string());
        let token = token.and_then(|token| {
            token
                .filter(|token| token.is_related_to(&self.started_with))
                .ok_or_else(|| "it has none of the secrets with which this node started".to_owned())
        });
        match token {
            Ok(token) => self.write(token),
            Err(error) => {
                // The certificate must not expire meanwhile.
                let last = self.written.as_ref().map_or(&self.started_with, |written| &written.token);
                self.write(last.clone())?;
                Err(format!(
                    "this node still uses its previous token, because of cluster.secret_file: {error}"
                ))
            }
        }
    }

    /// A core node's certificate names all core nodes, because nats-server verifies a peer that it dials by IP address against
    /// the first host name that it knows.
    fn subject(&self, token: &Token) -> Subject {
        let mut hosts = BTreeSet::new();
        if self.cluster.role.is_core() {
            let addresses = token.cores().iter().chain(&self.cluster.cores).chain([&self.node_name]);
            hosts.extend(addresses.filter_map(|address| host_of(address)));
            let bind = self.cluster.members_bind().parse::<IpAddr>().ok();
            hosts.extend(bind.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
        }
        let role = if self.cluster.role.is_core() { "core" } else { "edge" };
        Subject { name: format!("{} ({role})", self.node_name), hosts: Vec::from_iter(hosts) }
    }

    fn revision(&self) -> Option<Revision> {
        MemberTls::of(&self.cluster).map(|files| files.revision())
    }

    fn write(&mut self, token: Token) -> Result<(), String> {
        // nats-server judges certificates by the machine's clock, not by the cluster's time.
        let now = system_time().0 / 1000;
        let is_current = self.written.as_ref().is_some_and(|written| {
            written.token == token
                && !authority::is_due(written.issued_at, now)
                && written.revision == self.revision()
        });
        if is_current {
            return Ok(());
        }
        let read = |name| Limit::SMALL.read_text(self.directory.join(name)).unwrap_or_default();
        let node = read(NODE_FILE);
        let issued_at = authority::issued_at(&node).filter(|at| !authority::is_due(*at, now)).unwrap_or(now);
        let issued = authority::issue(&token, &self.subject(&token), issued_at)
            .map_err(|error| format!("cannot issue this node's certificate: {error}"))?;
        let failed = |error: io::Error| {
            format!("cannot write this node's certificate to {}: {error}", self.directory.display())
        };
        match std::fs::DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(error)),
            Ok(()) | Err(_) => {}
        }
        // Unchanged files are not written again, so that a node can start on a full disk.
        if read(CA_FILE) != issued.authorities {
            replace(&self.directory.join(CA_FILE), &issued.authorities).map_err(failed)?;
        }
        if node != issued.node {
            replace(&self.directory.join(NODE_FILE), &issued.node).map_err(failed)?;
            mast_base::info!("issued this node's certificate");
        }
        self.written = Some(Written { token, issued_at, revision: self.revision() });
        Ok(())
    }
}
