//! Fuzz target `import_emqx`: EMQX's export, its tables, and its configuration, ACL and user files.

use mast_import::Source;
use mast_import::emqx::{Import, Inputs};
use std::io;
use std::path::{Path, PathBuf};

const CONFIG: &[u8] = b"authentication = [{mechanism = password_based, backend = built_in_database}]
authorization.sources = [{type = file}, {type = built_in_database}]";

/// The files, each with the contents that it has unless the input replaces them.
const FILES: [(&str, &[u8]); 4] =
    [("export", b""), ("emqx.conf", CONFIG), ("acl.conf", b""), ("users.csv", b"user_id,password")];
const TABLES: [&str; 5] =
    ["emqx_authn_mnesia", "emqx_acl", "emqx_banned", "emqx_banned_rules", "emqx_retainer_message"];

struct Files<'a>([(&'a str, &'a [u8]); 4]);

impl Source for Files<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.0.iter().find(|(name, _)| path == Path::new(name));
        file.map(|(_, bytes)| bytes.to_vec()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }
}

/// Packs a table, because a mutated archive would only fail its checksums.
fn export_of(table: &str, contents: &[u8]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, bytes) in [
        ("META.hocon", &b"version = 5.8.9"[..]),
        ("cluster.hocon", &[][..]),
        (&format!("mnesia/{table}"), contents),
    ] {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes.len() as u64);
        builder.append_data(&mut header, path, bytes).expect("a short path");
    }
    builder.into_inner().expect("an archive in memory")
}

/// Imports an installation in which the input is one file or table. The first byte, from `0`, selects which.
///
/// # Panics
///
/// If the report hides an error or contains a control character, or the import writes an invalid rule.
pub fn import_emqx(data: &[u8]) {
    let Some((selector, contents)) = data.split_first() else { return };
    let index = usize::from(selector.wrapping_sub(b'0')) % (FILES.len() + TABLES.len());
    let export = index.checked_sub(FILES.len()).map(|table| export_of(TABLES[table], contents));
    let mut files = Files(FILES);
    match &export {
        Some(export) => files.0[0].1 = export,
        None => files.0[index].1 = contents,
    }
    let inputs = Inputs {
        files: vec!["export".into(), "emqx.conf".into()],
        acl: Some("acl.conf".into()),
        users: vec!["users.csv".into()],
        ..Inputs::default()
    };
    let import = Import::read(&files, &inputs, "/out".as_ref());
    let text = import.report().to_string();
    assert_eq!(text.lines().any(|line| line == "Errors"), import.report().errors() > 0);
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'));
    assert!(!text.contains("not valid TOML"), "{text}");
    assert!(!text.contains("cannot be converted: tenant.default.rule"), "{text}");
}
