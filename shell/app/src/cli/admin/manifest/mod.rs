//! `mast export` and `mast apply`: the admin registry as a directory of files. See docs/apply.md.

mod apply;
mod change;
mod cycles;
mod execution;
mod export;
mod plan_conflicts;
mod read;
mod references;
mod schedule;
mod unread;

use super::contexts::failed;
use super::http::escape;
use super::progress::Progress;
use super::{Failure, Job};
pub use apply::{ApplyArgs, run as apply};
pub use export::{ExportArgs, run as export};
use mast_api::manifest::format::{Kind, Resource};
use mast_api::wire::Page;
use std::path::{Path, PathBuf};

const BROKER_FILE: &str = "broker.toml";
const TENANTS_DIR: &str = "tenants";
const PLANS_DIR: &str = "plans";

fn file_of(dir: &Path, tenant: Option<&str>) -> PathBuf {
    tenant.map_or_else(|| dir.join(BROKER_FILE), |name| dir.join(TENANTS_DIR).join(format!("{name}.toml")))
}

fn file_of_plan(dir: &Path, name: &str) -> PathBuf {
    dir.join(PLANS_DIR).join(format!("{name}.toml"))
}

/// The tenants that have a file in the directory, sorted.
fn tenants_in(dir: &Path) -> Result<Vec<String>, Failure> {
    names_in(dir.join(TENANTS_DIR), "tenant")
}

fn plans_in(dir: &Path) -> Result<Vec<String>, Failure> {
    names_in(dir.join(PLANS_DIR), "plan")
}

fn names_in(dir: PathBuf, kind: &str) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    let entries = match std::fs::read_dir(&dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(names),
        entries => entries.map_err(|error| failed(&dir, &error))?,
    };
    let mut others = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| failed(&dir, &error))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        match name.strip_suffix(".toml") {
            _ if name.starts_with('.') || name.ends_with(".md") || path.is_dir() => {}
            Some(tenant) => names.push(tenant.to_owned()),
            None => others.push(name),
        }
    }
    names.sort();
    // Ignoring a misnamed file would let --prune delete what it declares.
    let is_orphaned = |name: &&String| names.iter().all(|tenant| name.split('.').next() != Some(tenant));
    match others.iter().find(is_orphaned) {
        Some(name) => {
            Err(failed(&dir.join(name), &format!("a {kind}'s file is NAME.toml; rename or move this one")))
        }
        None => Ok(names),
    }
}

/// The broker's resources, or those of one tenant, in the order of their kinds.
fn stored(job: &Job, route: &str, tenant: Option<&str>) -> Result<Vec<(Kind, Resource)>, Failure> {
    let (mut all, mut progress) = (Vec::new(), Progress::start());
    let scope = tenant.map(|name| format!("&tenant={}", escape(name))).unwrap_or_default();
    for kind in Kind::ALL.into_iter().filter(|kind| tenant.is_none() || kind.exists_in(true)) {
        let mut after = String::new();
        loop {
            let Page::<Resource> { items, next, .. } =
                job.client.read(&format!("/api/v1/{route}?kind={}{scope}{after}", kind.name()))?;
            all.extend(items.into_iter().map(|resource| (kind, resource)));
            progress.update(format_args!("read {} resources", all.len()));
            let Some(next) = &next else { break };
            after = format!("&after={}", escape(next));
        }
    }
    Ok(all)
}
