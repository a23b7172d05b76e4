//! The checks of `mast doctor`: the configuration, the files that it names, system limits, ports and the store.

pub(crate) use mast_net::listen::holder;

use mast_base::user_file::pki::Pem;
use std::{fmt::Display, io, net::SocketAddr, os::unix::net::UnixStream, path::Path, sync::Arc};

use mast_core::tenant::registry::Registry;
use rustix::process::{Resource, getrlimit};

use crate::engine::unused_store;
use crate::ownership::KeepOwner;
use crate::{banner, identity, serve};
use holder::holder_of;
use mast_base::clock::Clock;
use mast_base::validity::Validity;
use mast_cluster::binary;
use mast_cluster::credentials::Credentials;
use mast_config::{Config, Endpoint, Listener, Role, Sources};
use mast_nats::version::known_faults;
use mast_net::auth::Checked;
use mast_net::listen::bind;
use mast_net::listen::member_tls::MemberTls;
use mast_obs::process;
use mast_store::StoreError;
use mast_store::check::check_with_tail;
use mast_store::files::Files;
use mast_store::files::os::OsFiles;

/// A lower limit on open files is probably a system default that nobody chose for a broker.
const LOW_FILE_LIMIT: u64 = 4096;
/// Free space for fewer journal files than this gets a warning.
const SPARE_SEGMENTS: u64 = 16;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grade {
    Good,
    /// The broker works, but perhaps not as intended.
    Remark,
    /// The broker would not start, or could not serve clients.
    Bad,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub grade: Grade,
    pub topic: &'static str,
    /// What was found, and how to fix it.
    pub text: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, grade: Grade, topic: &'static str, text: impl Display) {
        self.0.push(Finding { grade, topic, text: text.to_string() });
    }
}

/// Runs all checks. It changes nothing, except that a lock file may appear in the store's directory.
pub fn examine(sources: &Sources) -> Vec<Finding> {
    let mut found = Findings::default();
    let config = match sources.load() {
        Ok(config) => config,
        Err(errors) => {
            for error in &errors.0 {
                found.add(Grade::Bad, "configuration", error);
            }
            return found.0;
        }
    };
    let file = config.file.as_deref().map_or("no file, defaults".into(), |f| f.display().to_string());
    found.add(Grade::Good, "configuration", file);
    for advice in banner::advice(&config) {
        found.add(Grade::Remark, "configuration", advice);
    }
    match Checked::read(&config) {
        Err(error) => found.add(Grade::Bad, "authentication", error),
        Ok(checked) => {
            checked.remarks().iter().for_each(|r| found.add(Grade::Remark, "authentication", r));
        }
    }
    if let Some(problem) = backup_problem(&config) {
        found.add(Grade::Remark, "backups", problem);
    }
    check_certificates(&config, &mut found);
    check_open_files(&config, &mut found);
    check_memory(&config, &mut found);
    for listener in &config.listeners {
        check_endpoint(listener, &mut found);
    }
    for address in &config.admin_addresses {
        check_port(*address, "admin", "admin.bind", false, &mut found);
    }
    check_identity(&config, &mut found);
    match config.cluster.role {
        Role::AllInOne => check_store(&config, &mut found),
        Role::Core | Role::Edge | Role::CoreEdge => check_cluster(&config, &mut found),
    }
    found.0
}

/// A running broker raises an alarm instead, because a network file system can hang.
pub(crate) fn backup_problem(config: &Config) -> Option<String> {
    let directory = config.backup.dir.as_ref()?;
    match mast_admin::jobs::s3::Location::of(directory) {
        Ok(None) => {}
        Ok(Some(location)) => {
            let error = mast_admin::jobs::backup_bucket::BackupBucket::open(&location).err()?;
            return Some(format!("backup.dir: scheduled backups will fail with this environment: {error}"));
        }
        Err(error) => return Some(format!("backup.dir: {error}, so scheduled backups will fail")),
    }
    let problem = match rustix::fs::access(directory, rustix::fs::Access::WRITE_OK) {
        _ if !directory.is_dir() => "is not a directory",
        Err(_) => "is not writable for this user",
        Ok(()) => return None,
    };
    Some(format!("backup.dir: {} {problem}, so scheduled backups will fail", directory.display()))
}

fn check_identity(config: &Config, found: &mut Findings) {
    if unused_store::is_unused(config) {
        return found.add(
            Grade::Good,
            "data directory",
            "its single node's store has no data, so it can join a cluster",
        );
    }
    match identity::check(config) {
        Err(refusal) => found.add(Grade::Bad, "data directory", refusal),
        Ok(admitted) => {
            for warning in admitted.warnings.into_iter().chain(identity::unused_data(config)) {
                found.add(Grade::Remark, "data directory", warning);
            }
        }
    }
}

fn check_cluster(config: &Config, found: &mut Findings) {
    let cluster = &config.cluster;
    if let Err(error) = Credentials::of(cluster) {
        found.add(Grade::Bad, "cluster", error);
    }
    if cluster.nats.is_some() {
        return;
    }
    if let Some(Err(error)) = MemberTls::of(cluster).map(|files| files.inspect()) {
        found.add(Grade::Bad, "certificates", error);
    } else {
        for path in cluster.tls_cert.iter().chain(&cluster.tls_ca) {
            check_validity(path, found);
        }
    }
    if !cluster.role.is_core() {
        return;
    }
    let server = binary::find_for(config);
    let version = server.as_ref().ok().and_then(|path| binary::supported_version(path).ok());
    if let Some(warning) = version.as_deref().and_then(known_faults) {
        return found.add(Grade::Remark, "cluster", warning);
    }
    match server {
        Ok(path) if path.starts_with("/proc/self") => {
            found.add(Grade::Good, "cluster", "nats-server is embedded".to_owned())
        }
        Ok(path) => found.add(Grade::Good, "cluster", format!("{} is new enough", path.display())),
        Err(error) => found.add(Grade::Bad, "cluster", error),
    }
}

fn check_certificates(config: &Config, found: &mut Findings) {
    let listeners = match serve::load_tls(config) {
        Ok(listeners) => listeners,
        Err(error) => return found.add(Grade::Bad, "certificates", error),
    };
    for (listener, tls) in listeners {
        for crl in tls.crl_expiries().iter().filter(|crl| crl.expires <= Clock::wall().0 / 1000) {
            let issuer = mast_obs::log::ClientText::new(&crl.issuer, 256);
            let text = format!("listener {listener}: the CRL of {issuer} has expired; replace the crl file");
            found.add(Grade::Bad, "certificates", text);
        }
    }
    let mut seen = Vec::new();
    for files in config.listeners.iter().filter_map(|l| l.tls.as_ref()) {
        for path in std::iter::once(&files.cert).chain(&files.client_ca) {
            if !seen.contains(&path) {
                seen.push(path);
                check_validity(path, found);
            }
        }
    }
}

/// Checks the validity period of each certificate in a file.
fn check_validity(path: &Path, found: &mut Findings) {
    let place = path.display();
    let now = i64::try_from(Clock::wall().0 / 1000).unwrap_or(i64::MAX);
    let certificates: Vec<_> = match Pem::read(path).and_then(Pem::certificates) {
        Ok(all) => all,
        Err(error) => return found.add(Grade::Bad, "certificates", format!("{place}: {error}")),
    };
    for der in &certificates {
        let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
            found.add(Grade::Remark, "certificates", format!("{place}: a certificate cannot be parsed"));
            continue;
        };
        let validity = certificate.validity();
        let (from, to) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        let subject = certificate.subject().to_string();
        let subject = mast_obs::log::ClientText::new(&subject, 256);
        if now > to {
            let text =
                format!("{place}: {subject} expired {}; replace it, then send SIGHUP", validity.not_after);
            found.add(Grade::Bad, "certificates", text);
        } else if now < from {
            let text = format!(
                "{place}: {subject} is not valid until {}; is this machine's clock right?",
                validity.not_before
            );
            found.add(Grade::Bad, "certificates", text);
        } else if Validity::of(&certificate).renewal_due() <= now as u64 {
            let text = format!("{place}: {subject} expires soon, {}; renew it", validity.not_after);
            found.add(Grade::Remark, "certificates", text);
        } else {
            found.add(
                Grade::Good,
                "certificates",
                format!("{place}: {subject} until {}", validity.not_after),
            );
        }
    }
}

fn check_open_files(config: &Config, found: &mut Findings) {
    let hard = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let reserve = config.limits.reserved_files as u64;
    let room = hard.saturating_sub(reserve);
    let wanted = config.limits.max_connections as u64;
    let hint = "raise it with LimitNOFILE= in the unit, or in limits.conf";
    if room == 0 {
        let text =
            format!("the hard limit {hard} leaves none after limits.reserved_files ({reserve}); {hint}");
        found.add(Grade::Bad, "open files", text);
    } else if wanted > room {
        let text =
            format!("limits.max_connections is {wanted}, but the hard limit {hard} leaves {room}; {hint}");
        found.add(Grade::Bad, "open files", text);
    } else if hard < LOW_FILE_LIMIT {
        let text = format!("the hard limit {hard} leaves {room} connections; {hint}");
        found.add(Grade::Remark, "open files", text);
    } else {
        found.add(Grade::Good, "open files", format!("up to {room} connections"));
    }
}

fn check_memory(config: &Config, found: &mut Findings) {
    let system = process::memory_budget();
    let budget = if config.limits.memory_budget == 0 { system } else { Some(config.limits.memory_budget) };
    let (Some(budget), Some(system)) = (budget, system) else {
        return found.add(
            Grade::Remark,
            "memory",
            "the available memory is unknown, so there is no out-of-memory protection",
        );
    };
    if budget > system {
        let text = format!(
            "limits.memory_budget is {} MiB, but only {} MiB may be used here; lower it",
            budget >> 20,
            system >> 20
        );
        found.add(Grade::Bad, "memory", text);
    } else {
        found.add(Grade::Good, "memory", format!("{} MiB may be used", budget >> 20));
    }
}

fn check_endpoint(listener: &Listener, found: &mut Findings) {
    match &listener.endpoint {
        Endpoint::Tcp { addresses, optional_v6 } => {
            let key = format!("listener.{}", listener.name);
            for address in addresses {
                let optional = *optional_v6 && address.is_ipv6();
                check_port(*address, &listener.name, &key, optional, found);
            }
        }
        Endpoint::Unix { path, .. } => {
            let place = path.display();
            let parent = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
            match (UnixStream::connect(path), std::fs::symlink_metadata(path)) {
                (Ok(_), _) => {
                    let text = format!("{place}: in use by another process; stop it, or choose another path");
                    found.add(Grade::Bad, "ports", text);
                }
                (Err(_), Ok(file)) if !std::os::unix::fs::FileTypeExt::is_socket(&file.file_type()) => {
                    let text = format!("{place}: the path exists and is not a socket; remove it");
                    found.add(Grade::Bad, "ports", text);
                }
                (Err(_), _) if !parent.is_dir() => {
                    let text = format!("{place}: its directory does not exist; create it");
                    found.add(Grade::Bad, "ports", text);
                }
                (Err(_), _) => found.add(Grade::Good, "ports", format!("{place} is free")),
            }
        }
    }
}

fn check_port(address: SocketAddr, name: &str, key: &str, optional: bool, found: &mut Findings) {
    let Err(error) = bind::tcp(address, 1) else {
        return found.add(Grade::Good, "ports", format!("{name} {address} is free"));
    };
    if error.kind() == io::ErrorKind::AddrInUse {
        return match holder_of(address.port()) {
            Some(holder) if holder.name == "mast" && holder.pid != std::process::id() => {
                let text = format!("{name} {address}: mast itself listens there (process {})", holder.pid);
                found.add(Grade::Remark, "ports", text);
            }
            Some(holder) => {
                let (pid, who) = (holder.pid, &holder.name);
                let text =
                    format!("{name} {address} is in use by {who} (process {pid}); stop it, or change {key}");
                found.add(Grade::Bad, "ports", text);
            }
            None => {
                let text = format!(
                    "{name} {address} is in use by a process that only root may see; `ss -ltnp` as root shows it. \
                     Stop it, or change {key}"
                );
                found.add(Grade::Bad, "ports", text);
            }
        };
    }
    if optional && matches!(error.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported) {
        return found.add(Grade::Remark, "ports", format!("{name} {address}: this machine has no IPv6"));
    }
    let hint = match error.kind() {
        io::ErrorKind::PermissionDenied => "; ports below 1024 need CAP_NET_BIND_SERVICE",
        io::ErrorKind::AddrNotAvailable => "; this machine has no such address",
        _ => "",
    };
    found.add(Grade::Bad, "ports", format!("{name} {address}: {error}{hint}; change {key}"));
}

fn check_store(config: &Config, found: &mut Findings) {
    let dir = config.data_dir.join("store");
    let place = dir.display();
    if !dir.exists() {
        let mut above = config.data_dir.as_path();
        while !above.exists()
            && let Some(parent) = above.parent()
        {
            above = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        }
        return match rustix::fs::access(above, rustix::fs::Access::WRITE_OK) {
            Ok(()) => found.add(Grade::Good, "store", format!("{place} will be created at the first start")),
            Err(_) => {
                let text = format!(
                    "{place} cannot be created: no permission to write to {}; choose another with --data-dir or \
                     node.data_dir",
                    above.display()
                );
                found.add(Grade::Bad, "store", text);
            }
        };
    }
    let _owner = KeepOwner::of(&config.data_dir);
    let checked = OsFiles::new(&dir)
        .map_err(|source| StoreError::Io { place: place.to_string(), what: "use", source })
        .and_then(|files| {
            let names: Vec<&str> = config.tenants.iter().map(String::as_str).collect();
            // An invalid tenant name is already reported as a configuration error.
            let registry =
                Registry::new(&names).map_err(|_| StoreError::Options("a tenant's name is invalid"))?;
            check_with_tail(&(Arc::new(files) as Arc<dyn Files>), &registry)
        });
    let (report, discarded) = match checked {
        Ok(checked) => checked,
        Err(StoreError::Locked { .. }) => {
            let text = format!("{place} is in use, so it was not read; check /readyz on the running broker");
            return found.add(Grade::Remark, "store", text);
        }
        Err(error) => return found.add(Grade::Bad, "store", error),
    };
    let (segments, mib) = (report.segments, report.bytes >> 20);
    let size = format!("{place}: {segments} journal files, {mib} MiB");
    match discarded {
        Some(tail) if tail.may_be_loss() => {
            let grade = if tail.is_truncated() { Grade::Bad } else { Grade::Remark };
            found.add(grade, "store", format!("a start would report: {tail}"));
        }
        Some(_) => {
            let text = format!("{size}, all intact; its tail was truncated by a crash, which is normal");
            found.add(Grade::Good, "store", text);
        }
        None => found.add(Grade::Good, "store", format!("{size}, all intact")),
    }
    let reserve = config.store.reserve_bytes;
    let free = report.free_bytes;
    let hint = "make room on the disk, or lower store.reserve_bytes";
    if free < reserve {
        let text = format!(
            "{} MiB are free, less than store.reserve_bytes: nothing would be stored; {hint}",
            free >> 20
        );
        found.add(Grade::Bad, "store", text);
    } else if free - reserve < SPARE_SEGMENTS * config.store.segment_size {
        let text = format!("{} MiB are free beyond the reserve; {hint}", (free - reserve) >> 20);
        found.add(Grade::Remark, "store", text);
    }
}
