//! `EMQX_` environment variables, as the lines of an env file, a shell script or Compose's `environment` section. A line
//! whose value depends on something outside the file is refused.

use super::node::{Node, Value};
use super::{MAX_DEPTH, SyntaxError, TOO_DEEP, hocon};
use crate::report::Place;

const PREFIX: &str = "EMQX_";
const NO_ASSIGNMENT: &str =
    "expected NAME=VALUE, - NAME=VALUE or NAME: VALUE; put the variables into a file of their own";
const OPEN_QUOTE: &str = "a quoted value must be complete, and alone on its line";
const SUBSTITUTION: &str = "substitutions are not resolved; write the value itself, as NAME='VALUE'";

pub struct Variable {
    pub name: String,
    /// The keys of the setting that it replaces.
    pub path: Vec<String>,
    pub value: Node,
}

/// Whether a line of the text starts with a variable of EMQX.
pub fn is_variable_file(text: &str) -> bool {
    text.lines().any(|line| {
        let line = line.trim_start_matches([' ', '\t', '-']).trim_start_matches("export ");
        line.trim_start_matches([' ', '"', '\'']).starts_with(PREFIX)
    })
}

/// Whether a key or a value in a configuration file looks like a variable that holds a setting.
pub fn is_variable(text: &str) -> bool {
    let name = text.split('=').next().unwrap_or_default().to_ascii_uppercase();
    name.strip_prefix(PREFIX).is_some_and(|rest| rest.contains("__") || rest == "AUTHENTICATION")
}

/// EMQX's variables, in the order of their lines.
pub fn parse(text: &str, file: &Place) -> Result<Vec<Variable>, SyntaxError> {
    let mut variables = Vec::new();
    let mut lines = (1..).zip(text.lines()).peekable();
    while let Some((line, indented)) = lines.next() {
        let content = indented.trim();
        if content.is_empty() || content.starts_with('#') || content == "environment:" {
            continue;
        }
        let assigned = match Block::start(content) {
            Some(block) => {
                let is_inside = |(_, next): &(usize, &str)| {
                    next.trim().is_empty() || indentation(next) > indentation(indented)
                };
                block.assignment(std::iter::from_fn(|| lines.next_if(is_inside)).map(|(_, next)| next))
            }
            None => assignment(content),
        };
        let found = assigned.and_then(|(name, text)| variable(name, &text, &file.at(line)));
        variables.extend(found.map_err(|problem| SyntaxError { line, problem })?);
    }
    Ok(variables)
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

/// A YAML block scalar: a value on the indented lines after `|` or `>`.
struct Block<'a> {
    /// `None` in a list, where the value starts with the name.
    name: Option<&'a str>,
    is_folded: bool,
}

impl<'a> Block<'a> {
    fn start(line: &'a str) -> Option<Block<'a>> {
        let (name, indicator) = match line.strip_prefix("- ") {
            Some(indicator) => (None, indicator),
            None => {
                let (name, rest) = split_name(line).ok()?;
                (Some(name), rest.strip_prefix(": ")?)
            }
        };
        match indicator.split(" #").next()?.trim() {
            ">" | ">-" | ">+" => Some(Block { name, is_folded: true }),
            "|" | "|-" | "|+" => Some(Block { name, is_folded: false }),
            _ => None,
        }
    }

    fn assignment(self, lines: impl Iterator<Item = &'a str>) -> Result<(String, String), &'static str> {
        let mut text = String::new();
        let mut margin = None;
        // Folding joins only adjacent lines that both start at the margin.
        let mut may_join = false;
        for line in lines {
            if line.trim().is_empty() {
                may_join = false;
                continue;
            }
            let margin = *margin.get_or_insert_with(|| indentation(line));
            if indentation(line) < margin {
                return Err("each line of the value must be indented as far as its first");
            }
            let is_at_margin = self.is_folded && indentation(line) == margin;
            if !text.is_empty() {
                text.push(if may_join && is_at_margin { ' ' } else { '\n' });
            }
            text.push_str(&line[margin..]);
            may_join = is_at_margin;
        }
        let text = without_substitutions(&text)?;
        match self.name {
            Some(name) => Ok((name.to_owned(), text)),
            None => list_item(&text),
        }
    }
}

/// `None` for a variable of another program.
fn variable(name: String, text: &str, place: &Place) -> Result<Option<Variable>, &'static str> {
    let Some(keys) = name.strip_prefix(PREFIX) else {
        let is_foreign = !name.contains(char::is_lowercase) && !text.contains(PREFIX);
        return if is_foreign { Ok(None) } else { Err(NO_ASSIGNMENT) };
    };
    if !keys.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return Err(NO_ASSIGNMENT);
    }
    let path = Vec::from_iter(keys.split("__").filter(|key| !key.is_empty()).map(str::to_ascii_lowercase));
    if path.len() > MAX_DEPTH {
        return Err(TOO_DEEP);
    }
    let value = setting(text, place)?;
    Ok(Some(Variable { name, path, value }))
}

/// The name, and the value as the process would receive it.
fn assignment(line: &str) -> Result<(String, String), &'static str> {
    if let Some(item) = line.strip_prefix("- ") {
        return list_item(&compose_value(item.trim_start())?);
    }
    let (name, rest) = split_name(line.trim_start_matches("export ").trim_start())?;
    let value = match rest.strip_prefix(": ") {
        Some(value) => compose_value(value.trim_start())?,
        None => shell_value(rest.trim_start().strip_prefix('=').ok_or(NO_ASSIGNMENT)?.trim_start())?,
    };
    Ok((name.to_owned(), value))
}

fn list_item(item: &str) -> Result<(String, String), &'static str> {
    let (name, rest) = split_name(item)?;
    Ok((name.to_owned(), rest.strip_prefix('=').ok_or(NO_ASSIGNMENT)?.to_owned()))
}

fn split_name(text: &str) -> Result<(&str, &str), &'static str> {
    match text.find(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c)) {
        Some(end) if end > 0 => Ok(text.split_at(end)),
        _ => Err(NO_ASSIGNMENT),
    }
}

fn compose_value(text: &str) -> Result<String, &'static str> {
    if text.starts_with(['|', '>', '*', '&', '!', '#']) {
        return Err("write the value itself, on the line of its name");
    }
    without_substitutions(&unquote(text)?)
}

/// Compose substitutes variables even within single quotes, and reads `$$` as `$`.
fn without_substitutions(value: &str) -> Result<String, &'static str> {
    if value.split("$$").any(has_substitution) { Err(SUBSTITUTION) } else { Ok(value.replace("$$", "$")) }
}

fn shell_value(text: &str) -> Result<String, &'static str> {
    let value = unquote(text)?;
    let is_literal = text.starts_with('\'') || !(has_substitution(&value) || value.contains('`'));
    if is_literal { Ok(value) } else { Err(SUBSTITUTION) }
}

fn has_substitution(text: &str) -> bool {
    text.split('$').skip(1).any(|rest| rest.starts_with(|c: char| c.is_alphanumeric() || "_{(".contains(c)))
}

/// Removes the outer quotes, and a comment.
fn unquote(text: &str) -> Result<String, &'static str> {
    let mut chars = text.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        return Ok(text.split(" #").next().unwrap_or_default().trim_end().to_owned());
    };
    let mut value = String::new();
    loop {
        match chars.next().ok_or(OPEN_QUOTE)? {
            '\\' if quote == '"' => match chars.next() {
                Some(escaped @ ('"' | '\\')) => value.push(escaped),
                _ => return Err("the escape is ambiguous; write the value as NAME='VALUE'"),
            },
            next if next == quote => break,
            next => value.push(next),
        }
    }
    let rest = chars.as_str();
    let is_last = rest.is_empty() || (rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#'));
    if is_last { Ok(value) } else { Err(OPEN_QUOTE) }
}

/// EMQX reads a value as HOCON, and as a string if that fails.
fn setting(text: &str, place: &Place) -> Result<Node, &'static str> {
    let text = text.trim();
    if text.starts_with(['"', '[', '{']) || text == "null" {
        if let Ok(node) = hocon::parse_value(text, place) {
            return Ok(node);
        }
        // Only an IPv6 address is meant as a string.
        if text.parse::<std::net::SocketAddr>().is_err() {
            return Err("the value is not valid HOCON, or continues on the next line");
        }
    } else if text.contains(['#', '\'', '\n']) || text.contains(&format!(" {PREFIX}")) {
        return Err("the value is ambiguous; write it as NAME='\"VALUE\"', with one variable on a line");
    }
    Ok(Node::new(place.clone(), Value::Text(text.to_owned())))
}
