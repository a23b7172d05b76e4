//! Converts a rule's `WHERE` clause: comparisons of a field with a constant, joined by either `AND` or `OR`.

use super::query::MAX_SQL_BYTES;

/// mast's expression for the clause. `field` returns the expression for a name.
pub(super) fn convert(clause: &str, field: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut comparisons = Vec::new();
    let mut bytes = 0;
    let mut joint = None;
    let mut rest = clause;
    loop {
        let (name, tail) = rest.split_at(rest.find(is_operator)?);
        let (operator, tail) = tail.split_at(tail.find(|c| !is_operator(c))?);
        let tail = tail.trim_start();
        let length = match tail.strip_prefix('\'') {
            Some(text) => text.find('\'')? + 2,
            None => tail.find(char::is_whitespace).unwrap_or(tail.len()),
        };
        let (constant, tail) = tail.split_at(length);
        let term = comparison(&field(name.trim())?, operator, constant)?;
        bytes += term.len();
        // No expression of mast can be that long.
        if bytes > MAX_SQL_BYTES {
            return None;
        }
        comparisons.push(term);
        if tail.trim().is_empty() {
            return Some(comparisons.join(joint.unwrap_or_default()));
        }
        let (word, tail) = tail.trim_start().split_once(char::is_whitespace)?;
        let next = match word.to_ascii_lowercase().as_str() {
            "and" => " && ",
            "or" => " || ",
            _ => return None,
        };
        if *joint.get_or_insert(next) != next {
            return None;
        }
        rest = tail;
    }
}

/// The text as a string literal, unless it needs escapes.
fn quote(text: &str) -> Option<String> {
    (!text.contains(|c: char| c.is_control() || "\"\\".contains(c))).then(|| format!("\"{text}\""))
}

fn is_operator(c: char) -> bool {
    "=<>!".contains(c)
}

/// In EMQX, every comparison with a missing value is false, and text is compared with a number as a number.
fn comparison(field: &str, operator: &str, constant: &str) -> Option<String> {
    let operator = match operator {
        "=" => "==",
        "<>" => "!=",
        "!=" | "<" | "<=" | ">" | ">=" => operator,
        _ => return None,
    };
    let is_member = field.starts_with("payload.");
    let mut terms = Vec::new();
    if is_member {
        let ends = field.match_indices('.').skip(1).map(|(end, _)| end).chain([field.len()]);
        terms.extend(ends.map(|end| format!("has({})", &field[..end])));
    } else if matches!(field, "client_id" | "username") {
        terms.push(format!("{field} != null"));
    } else if !matches!(field, "topic" | "text") {
        return None;
    }
    if let Some(text) = constant.strip_prefix('\'') {
        // For a member of another type, only equality is sure to select no more than in EMQX.
        if operator != "==" && (is_member || operator != "!=") {
            return None;
        }
        terms.push(format!("{field} {operator} {}", quote(text.strip_suffix('\'')?)?));
    } else {
        // Larger whole numbers would be rounded.
        let number = constant.parse::<f64>().ok().filter(|number| number.abs() < 1e15)?;
        terms.push(format!("double({field}) {operator} {number:?}"));
    }
    Some(terms.join(" && "))
}
