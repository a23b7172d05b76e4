//! Parses a table of users as spreadsheets save it and as people type it.

use super::user_csv_cells;
use super::users::{NewUser, check_profile};
use mast_base::model::client_type::ClientType;
use mast_base::model::problem::Problem;
use mast_base::user_file::invisible;
use mast_config::nearest::nearest;
use mast_net::auth::foreign_hash::HashFormat;
use std::collections::BTreeMap;

const MAX_ROWS: usize = 250_000;
/// Including blank ones, with which a spreadsheet can fill its 1,048,576 rows.
const MAX_LINES: usize = 1_100_000;
const MAX_COLUMNS: usize = 256;
const COLUMNS: [&str; 8] =
    ["name", "password", "hash", "client_type", "groups", "client_id", "superuser", "enabled"];
/// Only a table with hashes can have this column.
const SALT: &str = "salt";
const ATTRIBUTE: &str = "attribute.";
/// A column with such a word in its name may hold a credential or restrict a user, so ignoring it could grant access.
const ACCESS_WORDS: [&str; 25] = [
    "allow",
    "aktiv",
    "pass",
    "pw",
    "hash",
    "salt",
    "secret",
    "able",
    "activ",
    "lock",
    "ban",
    "delet",
    "expir",
    "revok",
    "suspend",
    "status",
    "valid",
    "admin",
    "role",
    "acl",
    "tenant",
    "group",
    "attr",
    "client",
    "namespace",
];
/// An unknown column with such a value may say whether a user has access.
const STATES: [&str; 8] = ["false", "f", "disabled", "inactive", "blocked", "locked", "deleted", "revoked"];
/// The labels that spreadsheets give a row of totals.
const TOTALS: [&str; 12] = [
    "total",
    "totals",
    "subtotal",
    "grand total",
    "total users",
    "sum",
    "count",
    "summe",
    "gesamt",
    "ergebnis",
    "totale",
    "totaal",
];

pub(super) fn rejected(message: impl Into<String>) -> Problem {
    Problem::invalid(message, "nothing was imported; correct the file and send it again").at("csv")
}

fn too_many_columns() -> Problem {
    rejected(format!("a row has more than {MAX_COLUMNS} columns"))
}

fn wrong_row_count() -> Problem {
    rejected(format!("expected a header row and 1 to {MAX_ROWS} users"))
}

/// Completes the hashes of a table that, like EMQX's, has bare digests and their salts.
pub(super) struct Digests {
    format: Option<HashFormat>,
    has_guessed: bool,
}

impl Digests {
    pub fn new(format: Option<&str>) -> Result<Digests, Problem> {
        let format = format.map(str::parse::<HashFormat>).transpose();
        let format =
            format.map_err(|message| Problem::invalid(message, "nothing was imported").at("hash_format"))?;
        Ok(Digests { format, has_guessed: false })
    }

    pub fn warning(&self) -> Option<&'static str> {
        self.has_guessed.then_some(
            "the algorithm is a guess: the hashes were read as salted SHA-2, but PBKDF2 looks the same; test a login, and if it \
             fails, import the file again with --hash-format and --skip-existing (API: hash_format, skip_existing)",
        )
    }

    /// `salt` is `None` if the table has no such column.
    fn complete(&mut self, hash: &str, salt: Option<&str>) -> Result<String, Problem> {
        let is_bare = hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_bare && salt.is_none_or(str::is_empty) {
            return Ok(hash.to_owned());
        }
        let Some(format) = self.format.or(salt.and(HashFormat::guess(hash))) else {
            return Err(rejected(
                "unsupported password hash; if it is SHA-2 or PBKDF2, set --hash-format (API: hash_format)",
            ));
        };
        self.has_guessed |= is_bare && self.format.is_none();
        let converted = format.convert(hash, salt.unwrap_or_default().as_bytes());
        converted.map(|hash| hash.to_string()).map_err(|problem| rejected(problem.to_string()))
    }
}

/// Calls `visit` with the line number and the user of each row. Returns the names of the ignored columns. Fails if the table
/// as a whole is unusable.
pub(super) fn parse(
    text: &str,
    digests: &mut Digests,
    mut visit: impl FnMut(usize, Result<NewUser, Problem>),
) -> Result<Vec<String>, Problem> {
    let text = text.trim_start_matches('\u{FEFF}').replace("\r\n", "\n").replace('\r', "\n");
    // Excel may name its delimiter in a first line.
    let (named, text) = match text.strip_prefix("sep=").and_then(|rest| rest.split_at_checked(1)) {
        Some((delimiter, rest)) => (delimiter.bytes().next(), rest),
        None => (None, &*text),
    };
    let delimiter =
        named.or_else(|| text.trim_start().bytes().find(|byte| b",;\t|".contains(byte))).unwrap_or(b',');
    let text = without_padding(text, char::from(delimiter))?;
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .from_reader(text.as_bytes());
    // The CSV reader reports a row's position as that of any blank lines before it, so skip those.
    let line = |at: &csv::Position| {
        at.line() as usize + text.bytes().skip(at.byte() as usize).take_while(|byte| *byte == b'\n').count()
    };
    let (mut row, mut header, mut rows) = (csv::StringRecord::new(), None, 0);
    while rows <= MAX_ROWS && reader.read_record(&mut row).map_err(|error| rejected(error.to_string()))? {
        if row.len() > MAX_COLUMNS {
            return Err(too_many_columns());
        }
        match &header {
            _ if row.as_slice().trim().is_empty() => {}
            None => header = Some(header_of(&row)?),
            Some(header) => {
                rows += 1;
                visit(row.position().map_or(0, line), user_of(header, &row, digests));
            }
        }
    }
    if !(1..=MAX_ROWS).contains(&rows) {
        return Err(wrong_row_count());
    }
    Ok(header.into_iter().flatten().filter(|column| is_unknown(column)).collect())
}

fn is_unknown(column: &str) -> bool {
    !column.is_empty() && !COLUMNS.contains(&column) && column != SALT && !column.starts_with(ATTRIBUTE)
}

/// Whether an unknown column may be a misspelling of one that the header lacks, or say who has access.
fn is_ambiguous(column: &str, header: &[String]) -> bool {
    let absent = COLUMNS.into_iter().filter(|known| !header.iter().any(|present| present == known));
    let is_typo = nearest(column, absent)
        .is_some_and(|known| known.len().abs_diff(column.len()) <= 1 && column.starts_with(&known[..1]));
    is_typo || column.contains('.') || ACCESS_WORDS.iter().any(|word| column.contains(word))
}

/// Removes the spaces around quoted cells. If the header has spaces next to its delimiters, as in `name, password`, it also
/// removes those around other cells. Otherwise they could belong to a password. Rows of only delimiters become empty
/// lines. It stops at the first cell beyond the limits.
fn without_padding(text: &str, delimiter: char) -> Result<String, Problem> {
    let header = text.trim_start().lines().next().unwrap_or_default();
    let padded = [format!("{delimiter} "), format!(" {delimiter}")].iter().any(|pair| header.contains(pair));
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    let (mut line, mut column) = (1, 1);
    while !rest.is_empty() {
        if line > MAX_LINES {
            return Err(wrong_row_count());
        }
        if column > MAX_COLUMNS {
            return Err(too_many_columns());
        }
        if column == 1 {
            rest = without_empty_cells(rest, delimiter);
        }
        let unpadded = if delimiter == ' ' { rest } else { rest.trim_start_matches(' ') };
        let quoted = unpadded.starts_with('"');
        if quoted {
            // A doubled quote closes and reopens the cell.
            rest = unpadded;
            while let Some(inner) = rest.strip_prefix('"') {
                let (part, after) = rest.split_at(inner.find('"').map_or(rest.len(), |at| at + 2));
                out.push_str(part);
                rest = after;
            }
        }
        let (cell, after) = rest.split_at(rest.find([delimiter, '\n']).unwrap_or(rest.len()));
        out.push_str(match (quoted, padded) {
            (true, _) => cell.trim_end_matches(' '),
            (false, true) => cell.trim_matches(' '),
            (false, false) => cell,
        });
        let mut after = after.chars();
        let end = after.next();
        (line, column) = if end == Some('\n') { (line + 1, 1) } else { (line, column + 1) };
        out.extend(end);
        rest = after.as_str();
    }
    Ok(out)
}

/// Skips to the end of the first row if all its cells are empty.
fn without_empty_cells(text: &str, delimiter: char) -> &str {
    let count = text.bytes().take(MAX_COLUMNS - 1).take_while(|byte| char::from(*byte) == delimiter).count();
    if text[count..].starts_with('\n') { &text[count..] } else { text }
}

/// The standard spelling of a column's name.
fn column_of(name: &str) -> String {
    let Some((kind, attribute)) = name.split_once('.') else {
        let column = name.to_lowercase().replace(|c: char| c.is_whitespace() || c == '-', "_");
        return match &*column {
            "username" | "user_name" => "name".into(),
            "password_hash" => "hash".into(),
            "clientid" => "client_id".into(),
            "is_superuser" => "superuser".into(),
            "active" | "is_active" | "is_enabled" => "enabled".into(),
            _ => column,
        };
    };
    // Attribute names are case-sensitive. Capitals that style the whole heading are not part of the name.
    let is_styled = match kind {
        "ATTRIBUTE" => !attribute.contains(char::is_lowercase),
        "Attribute" => attribute.split(['_', '-']).all(|word| !word.chars().skip(1).any(char::is_uppercase)),
        _ => false,
    };
    if is_styled { name.to_lowercase() } else { format!("{}.{attribute}", kind.to_lowercase()) }
}

fn header_of(row: &csv::StringRecord) -> Result<Vec<String>, Problem> {
    let mut header = Vec::new();
    for (number, column) in (1..).zip(row.iter().map(str::trim).map(column_of)) {
        if !column.is_empty() && header.contains(&column) {
            return Err(rejected(format!("header: column {number} repeats {column}")));
        }
        header.push(column);
    }
    // EMQX calls the name `user_id`. Beside a name, that column is only a database's key.
    if !header.iter().any(|column| column == "name")
        && let Some(column) = header.iter_mut().find(|column| column.as_str() == "user_id")
    {
        *column = String::from("name");
    }
    let has_hash = header.iter().any(|column| column == "hash");
    if !has_hash && let Some(index) = header.iter().position(|column| column == SALT) {
        return Err(rejected(format!(
            "column {} has salts, so the column of their hashes must be named hash",
            index + 1
        )));
    }
    let has_name = header.iter().any(|column| column == "name");
    // Without a name, the row may be data, which an error must not quote.
    let is_refused = |column: &String| is_unknown(column) && (!has_name || is_ambiguous(column, &header));
    if let Some(index) = header.iter().position(is_refused) {
        let advice = if has_name {
            "it may affect access, so rename or remove it"
        } else {
            "remove any rows above the header"
        };
        return Err(rejected(format!(
            "column {} of the first row must be one of the headers {} or attribute.NAME; {advice}",
            index + 1,
            COLUMNS.join(", ")
        )));
    }
    if !has_name {
        return Err(rejected("header: the column name is missing"));
    }
    Ok(header)
}

fn flag(column: &str, text: &str) -> Result<bool, Problem> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "yes" | "y" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "0" => Ok(false),
        _ => Err(rejected(format!("{column} must be true or false"))),
    }
}

fn user_of(header: &[String], row: &csv::StringRecord, digests: &mut Digests) -> Result<NewUser, Problem> {
    let salt =
        header.iter().position(|column| column == SALT).map(|at| row.get(at).unwrap_or_default().trim());
    let mut user = NewUser {
        name: String::new(),
        password: None,
        hash: None,
        client_id: None,
        client_type: None,
        attributes: BTreeMap::new(),
        groups: Vec::new(),
        superuser: false,
        enabled: None,
    };
    for (at, cell) in row.iter().enumerate().filter(|(_, cell)| !cell.trim().is_empty()) {
        let (column, text) = (header.get(at).map_or("", String::as_str), cell.trim());
        if is_unknown(column) {
            if STATES.iter().any(|state| text.eq_ignore_ascii_case(state)) {
                return Err(rejected(format!(
                    "column {} may say that this user has no access; name it enabled, or remove it",
                    at + 1
                )));
            }
            // A note may have several lines, but an unclosed quote would swallow the following users.
            if cell
                .lines()
                .skip(1)
                .any(|line| line.matches([',', ';', '\t', '|']).count() + 1 >= header.len())
            {
                return Err(rejected(format!(
                    "column {} seems to contain further rows; check its quotes",
                    at + 1
                )));
            }
            continue;
        }
        // Control characters get a more specific error below.
        if !matches!(column, "password" | "hash") && !text.is_ascii() {
            invisible::check(text).map_err(|problem| rejected(format!("column {}: {problem}", at + 1)))?;
        }
        let in_cell = |problem: String| rejected(format!("column {}: {problem}", at + 1));
        if !column.is_empty() {
            user_csv_cells::check(column, text).map_err(in_cell)?;
        }
        match column {
            "" => return Err(rejected(format!("column {} has no header", at + 1))),
            "password" if text != cell || cell.contains(char::is_control) => {
                return Err(rejected(
                    "the password has surrounding spaces, a control character or an unclosed quote",
                ));
            }
            "password" => user.password = Some(text.into()),
            "name" => user.name = text.into(),
            "hash" => user.hash = Some(digests.complete(text, salt)?),
            SALT if text.contains(char::is_control) => {
                return Err(rejected("the salt has a control character or an unclosed quote"));
            }
            SALT => {}
            "client_id" => user.client_id = Some(text.into()),
            "superuser" => user.superuser = flag(column, text)?,
            "enabled" => user.enabled = Some(flag(column, text)?),
            "client_type" => {
                user.client_type = Some(match &*text.to_ascii_lowercase() {
                    "device" => ClientType::Device,
                    "application" => ClientType::Application,
                    _ => return Err(rejected("client_type must be device or application")),
                });
            }
            "groups" => user.groups = user_csv_cells::groups(text).map_err(in_cell)?,
            attribute => {
                user.attributes
                    .insert(attribute.strip_prefix(ATTRIBUTE).unwrap_or(attribute).into(), text.into());
            }
        }
    }
    if user.name.is_empty() {
        return Err(rejected("the name is empty"));
    }
    if user.hash.is_none() && salt.is_some_and(|salt| !salt.is_empty()) {
        return Err(rejected("the row has a salt but no hash"));
    }
    if is_total(&user) {
        return Err(rejected(
            "this looks like a row of totals; remove it, or create this user with `mast user create`",
        ));
    }
    check_profile(&user).map(|()| user)
}

fn is_total(user: &NewUser) -> bool {
    let label = user.name.split(':').next().unwrap_or_default().trim().to_lowercase();
    let has_password = user.password.as_ref().is_some_and(|text| text.parse::<f64>().is_err());
    TOTALS.contains(&&*label) && !has_password && user.hash.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_refused_at_its_first_cell_beyond_the_limits_and_blank_rows_keep_their_lines() {
        let cleaned = |text: &str| without_padding(text, ',').map_err(|problem| problem.message);
        assert_eq!(cleaned("name,\n,,\n,a\n"), Ok("name,\n\n,a\n".to_owned()));
        assert_eq!(cleaned(&format!("{}\n", ",".repeat(MAX_COLUMNS - 1))), Ok("\n".to_owned()));
        assert_eq!(cleaned(&format!("name\n{}\n", ",".repeat(MAX_COLUMNS))), Err(too_many_columns().message));
        assert!(user_csv_cells::groups(&",".repeat(1000)).is_err());
    }
}
