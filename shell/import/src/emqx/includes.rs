//! Follows the includes of a configuration file, within its own directory and EMQX's `etc`.

use super::format::hocon;
use super::format::node::Node;
use super::layers::{checked_syntax, decode};
use super::plan::{ETC_PREFIXES, Plan};
use crate::report::{Outcome, Place};
use std::path::{Component, Path, PathBuf};

const MAX_FILES: usize = 64;
const MAX_NESTING: usize = 8;

#[derive(Default)]
pub(super) struct Includes {
    /// The files that are being parsed, outermost first.
    open: Vec<PathBuf>,
    count: usize,
}

impl Includes {
    /// Parses the `text` of the file at `path`. Errors go to the report.
    pub fn parse(&mut self, plan: &mut Plan<'_>, path: &Path, text: &str) -> Option<Node> {
        let file = Place::file(path);
        self.open.push(path.to_owned());
        let mut include = |place: &Place, name: &str| {
            self.read(plan, path, place, name).unwrap_or_else(|| Node::empty(place.clone()))
        };
        let parsed = hocon::parse(text, &file, Some(&mut include));
        self.open.pop();
        checked_syntax(plan, &file, "configuration", parsed)
    }

    fn read(&mut self, plan: &mut Plan<'_>, parent: &Path, place: &Place, name: &str) -> Option<Node> {
        let found = self.find(plan, parent, name);
        let (path, bytes) = plan.checked(place, "include", found)?;
        plan.report.add(Outcome::CarriedOver, place, "include", path.display().to_string());
        let text = decode(plan, &Place::file(&path), &bytes)?;
        self.parse(plan, &path, &text)
    }

    fn find(&mut self, plan: &Plan<'_>, parent: &Path, name: &str) -> Result<(PathBuf, Vec<u8>), String> {
        self.count += 1;
        if self.count > MAX_FILES || self.open.len() > MAX_NESTING {
            return Err(format!(
                "at most {MAX_FILES} files are included, and at most {MAX_NESTING} levels deep"
            ));
        }
        let beside = parent.parent().unwrap_or(parent);
        let etc = plan.inputs.etc.as_deref().unwrap_or(beside);
        let candidates = match ETC_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) {
            Some(rest) => [(etc, rest), (beside, rest)],
            None => [(beside, name), (etc, name)],
        };
        let mut cause = String::new();
        for (directory, relative) in candidates {
            let is_inside = |part| matches!(part, Component::Normal(_) | Component::CurDir);
            if !Path::new(relative).components().all(is_inside) {
                return Err(format!(
                    "{name:.200} is outside EMQX's etc directory; copy it there, and correct the path"
                ));
            }
            let path = directory.join(relative);
            if self.open.contains(&path) {
                return Err(format!("{name:.200} includes itself"));
            }
            match plan.source.read_small(&path) {
                Ok(bytes) => return Ok((path, bytes)),
                Err(error) => cause = error.to_string(),
            }
        }
        // EMQX skips a missing file, but one that was not copied may restrict access.
        Err(format!("{name:.200}: {cause}; copy it, or remove this line if EMQX does not have it either"))
    }
}
