//! Imports follow the layer tables in docs/architecture.md.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The modules in the first column of the table under `heading`, highest first.
fn documented_order(heading: &str) -> Vec<String> {
    let page = std::fs::read_to_string(format!("{ROOT}/docs/architecture.md")).expect("the page");
    let section =
        page.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('#'));
    let cells = section.filter_map(|row| row.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

fn sources(path: PathBuf) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name.to_string_lossy().ends_with("tests")) {
        Vec::new()
    } else if let Ok(entries) = path.read_dir() {
        entries.flat_map(|entry| sources(entry.expect("an entry").path())).collect()
    } else {
        path.extension().is_some_and(|extension| extension == "rs").then_some(path).into_iter().collect()
    }
}

/// The text without comments and unit tests.
fn code_of(source: &str) -> String {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    source.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join(" ")
}

/// The first segment of a path, or of each path in a `{...}` group.
fn first_segments(path: &str) -> Vec<&str> {
    fn word(text: &str) -> Option<&str> {
        text.trim_start()
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
            .filter(|word| !word.is_empty())
    }
    let (mut depth, mut segments) = (0, Vec::from_iter(word(path)));
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => segments.extend(word(&path[at + 1..])),
            _ => {}
        }
    }
    segments
}

/// The top-level modules named by a file that is `depth` modules below the crate root.
fn imports(source: &str, depth: usize) -> BTreeSet<String> {
    let code = code_of(source).replace(&"super::".repeat(depth), "crate::");
    code.split("crate::").skip(1).flat_map(first_segments).map(str::to_owned).collect()
}

/// `directory` is a crate's `src`, or that of one of its top-level modules.
fn check(directory: &str, heading: &str) {
    let (root, order) = (Path::new(ROOT).join(directory), documented_order(heading));
    let module = directory.split_once("src/").map(|(_, module)| module);
    let mut forbidden = Vec::new();
    for file in sources(root.clone()) {
        let path = file.strip_prefix(&root).expect("below the root").with_extension("");
        let modules: Vec<&str> =
            path.iter().filter_map(|part| part.to_str()).filter(|part| *part != "mod").collect();
        if matches!(modules[..], [] | ["lib" | "main", ..]) {
            continue;
        }
        let rank = order.iter().position(|name| name == modules[0]);
        let above = &order[..rank.unwrap_or_else(|| panic!("add {} to docs/architecture.md", modules[0]))];
        let mut source = std::fs::read_to_string(&file).expect("a source file");
        if let Some(module) = module {
            source =
                source.replace("crate::", "outside::").replace(&format!("outside::{module}::"), "crate::");
        }
        for imported in imports(&source, modules.len()) {
            if above.contains(&imported) {
                forbidden.push(format!("{imported} in {}.rs", path.display()));
            }
        }
    }
    assert!(forbidden.is_empty(), "imports of a higher layer: {forbidden:?}");
}

#[test]
fn core_modules_import_only_lower_layers() {
    check("core/src", "### Core layers");
}

#[test]
fn modules_of_the_binary_import_only_lower_layers() {
    check("shell/app/src", "### Layers of the binary");
}

#[test]
fn admin_modules_import_only_lower_layers() {
    check("shell/admin/src", "### Admin layers");
}

#[test]
fn modules_of_the_cluster_log_import_only_lower_layers() {
    check("shell/nats/src/log", "### Layers of the cluster's log");
}

/// Cargo rejects only cycles.
#[test]
fn shell_crates_depend_only_on_lower_crates() {
    let order = documented_order("### Shell crates");
    let mut found = 0;
    for entry in Path::new(ROOT).join("shell").read_dir().expect("the shell") {
        let entry = entry.expect("an entry");
        let Ok(manifest) = std::fs::read_to_string(entry.path().join("Cargo.toml")) else { continue };
        let name = entry.file_name().to_string_lossy().into_owned();
        let rank = order.iter().position(|listed| *listed == name);
        for higher in &order[..rank.unwrap_or_else(|| panic!("add {name} to docs/architecture.md"))] {
            assert!(!manifest.contains(&format!("\nmast-{higher}")), "{name} depends on {higher}");
        }
        found += 1;
    }
    assert_eq!(found, order.len(), "docs/architecture.md lists a crate that does not exist");
}

#[test]
fn shell_crates_log_with_the_macros_that_keep_their_targets_under_mast() {
    for name in documented_order("### Shell crates") {
        for file in sources(Path::new(ROOT).join("shell").join(name).join("src")) {
            let code = code_of(&std::fs::read_to_string(&file).expect("a source file"));
            for level in ["error", "warn", "info", "debug", "trace"] {
                assert!(!code.contains(&format!("tracing::{level}")), "{file:?}: use mast_base::{level}");
            }
        }
    }
}

#[test]
fn the_layering_check_finds_grouped_inline_and_relative_imports() {
    let source = "use crate::{\n a::{x, y},\n b,\n};\nuse super::super::c;\nuse super::sibling;\n\
                  fn f() { crate::d::g() }\n// crate::comment\npub use crate::e;";
    assert_eq!(Vec::from_iter(imports(source, 2)), ["a", "b", "c", "d", "e"]);
}

#[test]
fn shard_code_calls_mounted_message_new_and_never_message_new() {
    let root = Path::new(ROOT).join("core/src");
    let modules =
        ["shard", "admin", "retained", "group", "delivery", "quota", "report", "clients", "session"];
    for file in modules.into_iter().flat_map(|module| sources(root.join(module))) {
        let code = code_of(&std::fs::read_to_string(&file).expect("a source file"));
        let unmounted = code.replace("MountedMessage::new", "").contains("Message::new");
        assert!(!unmounted, "{file:?} calls Message::new instead of MountedMessage::new");
    }
}

#[test]
fn impl_shard_blocks_exist_only_in_the_shard_module() {
    let root = Path::new(ROOT).join("core/src");
    let extends =
        |file: &PathBuf| std::fs::read_to_string(file).expect("a source file").contains("impl Shard {");
    let extending: Vec<_> = sources(root.clone()).into_iter().filter(extends).collect();
    assert!(extending.iter().all(|file| file.starts_with(root.join("shard"))), "{extending:?}");
    assert!(extending.len() <= 22, "put new state in a component: {extending:?}");
}

#[test]
fn the_core_reads_the_log_through_one_interface() {
    let root = Path::new(ROOT).join("core/src");
    let messages = ["Read::Log", "Read::At", "Read::Bound", "ReadResult::Page", "ReadResult::Bound"];
    for file in sources(root.clone()) {
        if !["store", "recording"].iter().any(|module| file.starts_with(root.join(module))) {
            let code = code_of(&std::fs::read_to_string(&file).expect("a source file"));
            let used = Vec::from_iter(messages.iter().filter(|message| code.contains(**message)));
            assert!(used.is_empty(), "{} names {used:?}; use store::reader", file.display());
        }
    }
}
