//! Recognizes what databases and spreadsheets write into a cell in place of its value.

/// A missing value in the exports of databases.
const NULLS: [&str; 7] = ["null", "\\n", "(null)", "[null]", "<null>", "<nil>", "<na>"];
/// A missing value in the output of scripts. Outside a password, these can be real values.
const MISSING: [&str; 7] = ["nan", "na", "n/a", "none", "nil", "undefined", "-"];
/// The errors of spreadsheets that do not end with `!` or `?`, in several languages.
const ERRORS: [&str; 7] = ["#N/A", "#NV", "#N/D", "#N/B", "#Н/Д", "#SAKNAS", "#I/T"];
/// Far more than a user's groups, so that a list is not split without end.
const MAX_LIST_ITEMS: usize = 256;

fn is_formula_error(text: &str) -> bool {
    let name = text.strip_prefix('#').and_then(|rest| rest.strip_suffix(['!', '?']));
    let is_name =
        |name: &str| name.len() >= 3 && name.chars().all(|c| c.is_uppercase() || "/0¡¿".contains(c));
    let is_code = |code: &str| code.len() == 3 && code.parse::<u16>().is_ok();
    // A spreadsheet fills a cell that is too narrow for its number with `#`.
    let is_overflow = text.len() >= 3 && text.bytes().all(|byte| byte == b'#');
    ERRORS.contains(&text)
        || name.is_some_and(is_name)
        || text.strip_prefix("Err:").is_some_and(is_code)
        || is_overflow
}

/// Checks the trimmed cell of a known column. The error does not quote it, because it may be a password.
pub(super) fn check(column: &str, text: &str) -> Result<(), String> {
    let is_among = |words: &[&str]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_among(&NULLS) || (column == "password" && is_among(&MISSING)) {
        return Err(format!("this {column} cell stands for a missing value; fill it in, or leave it empty"));
    }
    if is_formula_error(text) {
        return Err(format!("a spreadsheet has put an error into this {column} cell; correct it"));
    }
    if (text.contains("E+") || text.contains("e+")) && text.replace(',', ".").parse::<f64>().is_ok() {
        return Err(format!("a spreadsheet has rounded this {column} cell; format the column as text"));
    }
    Ok(())
}

fn enclosed(text: &str, pairs: [(char, char); 2]) -> &str {
    pairs.into_iter().find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close)).unwrap_or(text)
}

/// The groups of `a;b` or `a,b`, or of an array as PostgreSQL, JSON and Python write it.
pub(super) fn groups(text: &str) -> Result<Vec<String>, String> {
    let mut groups = Vec::new();
    for (index, item) in enclosed(text, [('{', '}'), ('[', ']')]).split([';', ',']).enumerate() {
        if index == MAX_LIST_ITEMS {
            return Err("the cell lists too many groups".to_owned());
        }
        let group = enclosed(item.trim(), [('"', '"'), ('\'', '\'')]).trim();
        if group.starts_with(['{', '[', '(', '"', '\'']) || group.contains('|') {
            return Err("the groups are not a plain list; write them as a;b".to_owned());
        }
        check("groups", group)?;
        groups.extend((!group.is_empty()).then(|| group.to_owned()));
    }
    Ok(groups)
}
