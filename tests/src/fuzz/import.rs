//! Fuzz target `import`: Mosquitto's configuration and the files that it refers to.

use mast_import::Source;
use mast_import::mosquitto::Import;
use std::io;
use std::path::{Path, PathBuf};

/// The files in the input. The first is the main file; a path whose stem ends in a digit selects the part with that
/// index.
struct Parts<'a>(Vec<&'a [u8]>);

impl Source for Parts<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let digit = path.file_stem().and_then(|stem| stem.to_str()?.chars().last()?.to_digit(10));
        let part = digit.and_then(|digit| self.0.get(digit as usize));
        part.map(|part| part.to_vec()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(vec![dir.join("1.conf")])
    }
}

/// Imports up to three files, separated by `~`.
///
/// # Panics
///
/// If the report hides an error or contains a control character.
pub fn import(data: &[u8]) {
    let parts = Parts(data.splitn(3, |byte| *byte == b'~').collect());
    let import =
        Import::read(&parts, "0".as_ref(), "/out".as_ref(), &mut |step| assert!(step.done <= step.total));
    let text = import.report().to_string();
    assert_eq!(text.lines().any(|line| line == "Errors"), import.report().errors() > 0);
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'));
    assert!(!text.contains("not valid TOML"), "{text}");
}
