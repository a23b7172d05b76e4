//! Fuzz target `config`: the text of a configuration file.

use mast_config::keys::SECTIONS;
use mast_config::kind::Kind;
use mast_config::reference::show;
use mast_config::{Config, ConfigErrors, Layers, Place, Sources};
use std::collections::BTreeMap;
use std::path::Path;

/// The placeholder that `mast config show` prints for a secret, and a secret that is valid for every key.
const MASK: &str = "\"********\"";
const SECRET: &str = "\"0123456789abcdef\"";

/// Sample values, including at least one that is valid for each kind of key.
const VALUES: [&str; 24] = [
    "true",
    "false",
    "0",
    "1",
    "3",
    "4096",
    "100000",
    "'auto'",
    "''",
    "'none'",
    "'30s'",
    "'1h'",
    "'64KiB'",
    "'8GiB'",
    "'1'",
    "'/x'",
    "'0660'",
    "'127.0.0.1'",
    "'http://a/'",
    "[]",
    "['1']",
    "['127.0.0.1']",
    "['HS256', 'ES256']",
    "[0, 1]",
];

/// Builds a configuration from the input. Each three bytes select a section, a key and a value.
fn settings(data: &[u8]) -> String {
    let mut lines = BTreeMap::new();
    for &[section, key, value] in data.as_chunks::<3>().0 {
        let section = &SECTIONS[usize::from(section) % SECTIONS.len()];
        let keys = Vec::from_iter(section.keys());
        let key = keys[usize::from(key) % keys.len()];
        let value = match key.kind {
            Kind::Choice(words) => format!("'{}'", words[usize::from(value) % words.len()]),
            _ => VALUES[usize::from(value) % VALUES.len()].to_owned(),
        };
        // "1" is a valid name in every section.
        lines.insert(format!("{}.{}", section.path.join(".").replace('*', "1"), key.name), value);
    }
    lines.iter().map(|(key, value)| format!("{key} = {value}\n")).collect()
}

fn check(text: &str) -> Result<(Config, Layers), ConfigErrors> {
    let variables = [("HOME".to_owned(), "/home/x".to_owned())].into();
    let place = Place { variables, is_root: false };
    Sources { place, ..Sources::default() }.check(Some((Path::new("mast.toml"), text)))
}

/// Parses the input as a configuration, or uses it to select settings if it is not UTF-8.
///
/// # Panics
///
/// If the output of `mast config show` for a valid configuration is invalid or means something else.
pub fn config(data: &[u8]) {
    let text = std::str::from_utf8(data).map_or_else(|_| settings(data), str::to_owned);
    let (config, layers) = match check(&text) {
        Ok(accepted) => accepted,
        Err(errors) => return assert!(!errors.to_string().is_empty()),
    };
    let shown = show(&layers, false);
    let (mut again, layers) =
        check(&shown.replace(MASK, SECRET)).unwrap_or_else(|errors| panic!("{errors}\n{shown}"));
    assert_eq!(show(&layers, false), shown);
    // Rules record their line numbers, which differ in the printed form, so only their counts are compared.
    assert_eq!(again.rules.tenants.len(), config.rules.tenants.len());
    again.rules.clone_from(&config.rules);
    if !shown.contains(MASK) {
        assert_eq!(again, config, "{shown}");
    }
}
