//! Finds the files that `mast apply` does not read. One of them may have been meant to declare what a prune deletes.

use super::export::SECRETS_DIR;
use super::references::Resolver;
use super::{BROKER_FILE, PLANS_DIR, TENANTS_DIR, failed, file_of, file_of_plan};
use crate::cli::Failure;
use std::path::{Path, PathBuf};

/// The most directory entries that are examined.
const MAX_ENTRIES: usize = 1_000_000;

pub(super) struct UnreadFile {
    pub path: PathBuf,
    /// Its name or its place suggests that it declares resources.
    pub may_declare: bool,
}

/// The files below a directory, relative to it. Hidden directories are skipped, and links are not followed.
fn files_in(root: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut dirs = vec![PathBuf::new()];
    let mut files = Vec::new();
    let mut entries = 0;
    while let Some(dir) = dirs.pop() {
        let Ok(listed) = std::fs::read_dir(root.join(&dir)) else {
            files.push(dir);
            continue;
        };
        for entry in listed {
            let entry = entry.map_err(|error| failed(&root.join(&dir), &error))?;
            let path = dir.join(entry.file_name());
            if !entry.file_type().is_ok_and(|kind| kind.is_dir())
                && path != Path::new(TENANTS_DIR)
                && path != Path::new(PLANS_DIR)
            {
                files.push(path);
            } else if !entry.file_name().to_string_lossy().starts_with('.') {
                dirs.push(path);
            }
            entries += 1;
            if entries > MAX_ENTRIES {
                return Err(failed(root, &format_args!("the directory has more than {MAX_ENTRIES} files")));
            }
        }
    }
    files.sort();
    Ok(files)
}

/// `undeclared` are the tenants that the broker has and the files lack.
pub(super) fn find(
    dir: &Path,
    resolver: &Resolver<'_>,
    undeclared: &[&str],
) -> Result<Vec<UnreadFile>, Failure> {
    let mut unread = Vec::new();
    for relative in files_in(dir)? {
        let path = dir.join(&relative);
        let name = relative.file_name().unwrap_or_default().to_string_lossy();
        let stem = name.trim_start_matches('.').split('.').next().unwrap_or_default();
        let is_known = [BROKER_FILE, "schema.json"].iter().any(|known| relative == Path::new(known));
        if is_known
            || path == file_of(dir, Some(stem))
            || path == file_of_plan(dir, stem)
            || resolver.has_read(&path)
        {
            continue;
        }
        let lowercase = relative.to_string_lossy().to_lowercase();
        let is_secret = relative.starts_with(SECRETS_DIR) && !lowercase.ends_with(".toml");
        let names_tenant = undeclared.iter().any(|tenant| tenant.eq_ignore_ascii_case(stem));
        if is_secret || name.ends_with(".md") || name.starts_with('.') && !names_tenant {
            continue;
        }
        // Such as acme.toml.bak beside acme.toml, which is examined itself.
        let is_copy = !lowercase.ends_with(".toml") && path.with_file_name(format!("{stem}.toml")).exists();
        let is_manifest = lowercase.contains(".toml")
            || lowercase.starts_with(TENANTS_DIR)
            || relative.starts_with(PLANS_DIR)
            || path.is_dir();
        unread.push(UnreadFile { path, may_declare: names_tenant || is_manifest && !is_copy });
    }
    Ok(unread)
}
