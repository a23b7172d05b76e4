//! EMQX's user files: JSON, and CSV as EMQX reads it or as a spreadsheet saves it. No error quotes a value.

use csv::StringRecord;
use serde::Deserialize;
use serde_json::Value;

const COLUMNS: [&str; 6] = ["user_id", "password", "password_hash", "salt", "is_superuser", "namespace"];
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
const MAX_COLUMNS: usize = 256;
const MAX_LINE_BYTES: usize = 64 << 10;
const MAX_TITLE_LINES: usize = 20;
const MAX_USERS: usize = 1_000_000;
const NO_HEADER: &str =
    "the first line must be user_id,password,is_superuser or user_id,password_hash,salt,is_superuser";

pub enum Credential {
    Password(String),
    Hash { digest: String, salt: String },
}

#[derive(Clone, Copy, PartialEq)]
pub enum Superuser {
    No,
    Yes,
    /// A value such as `TRUE` or `1`, which EMQX reads as false.
    Unclear,
}

pub struct Row {
    /// Zero in a JSON file.
    pub line: usize,
    pub name: String,
    pub credential: Credential,
    pub superuser: Superuser,
    pub has_namespace: bool,
    /// A cell starts with a quote, which was kept.
    pub has_quotes: bool,
}

#[derive(Default)]
pub struct UserFile {
    pub rows: Vec<Row>,
    pub ignored_columns: Vec<String>,
    /// Whether EMQX itself would not recognise the header.
    pub has_foreign_header: bool,
    /// Whether it has quotes, and was read as a spreadsheet's file.
    pub has_removed_quotes: bool,
}

pub fn parse(text: &str) -> Result<UserFile, String> {
    match text.trim_start().chars().next() {
        None => Err("the file is empty".into()),
        Some('[' | '{') => parse_json(text),
        Some('`' | '/') => Err("the file starts with a comment or a code fence; remove it".into()),
        // EMQX has no quoting, so a file that it can read must keep its quotes.
        Some(_) => match parse_csv(text, Quoting::Off) {
            Ok(file) if !file.has_foreign_header && !first_line(text).contains('\t') => Ok(file),
            _ => parse_csv(text, Quoting::On),
        },
    }
}

impl Superuser {
    fn parse(text: &str) -> Superuser {
        match text.to_ascii_lowercase().as_str() {
            _ if text == "true" => Superuser::Yes,
            "" | "false" | "f" | "no" | "n" | "0" | "null" => Superuser::No,
            _ => Superuser::Unclear,
        }
    }
}

#[derive(Deserialize)]
struct JsonUser {
    user_id: String,
    password: Option<String>,
    password_hash: Option<String>,
    salt: Option<String>,
    #[serde(default)]
    is_superuser: Value,
    namespace: Option<String>,
}

fn parse_json(text: &str) -> Result<UserFile, String> {
    // This bounds the memory before anything is allocated.
    if text.matches('{').count() > MAX_USERS || text.matches([',', '[']).count() > MAX_USERS * COLUMNS.len() {
        return Err("too many JSON values; split the file".into());
    }
    let users: Vec<JsonUser> = serde_json::from_str(text).map_err(|error| {
        if error.is_data() {
            let expected = "a list of objects with the strings user_id, and password or password_hash";
            format!("line {}, column {}: expected {expected}", error.line(), error.column())
        } else {
            format!("invalid JSON: {error}")
        }
    })?;
    let mut file = UserFile::default();
    for (number, user) in (1..).zip(users) {
        let credential = match (user.password, user.password_hash) {
            (Some(password), None) => Credential::Password(password),
            (None, Some(digest)) => Credential::Hash { digest, salt: user.salt.unwrap_or_default() },
            _ => return Err(format!("entry {number} must have either password or password_hash")),
        };
        let superuser = match user.is_superuser {
            Value::String(word) => Superuser::parse(&word),
            other => Superuser::parse(&other.to_string()),
        };
        let has_namespace = user.namespace.is_some_and(|name| !name.is_empty());
        file.rows.push(Row {
            line: 0,
            name: user.user_id,
            credential,
            superuser,
            has_namespace,
            has_quotes: false,
        });
    }
    Ok(file)
}

fn first_line(text: &str) -> &str {
    text.trim_start().lines().next().unwrap_or_default()
}

fn column_name(cell: &str) -> String {
    cell.trim().trim_matches('"').trim().to_lowercase().replace(|c: char| c.is_whitespace() || c == '-', "_")
}

#[derive(Clone, Copy, PartialEq)]
enum Quoting {
    Off,
    On,
}

fn parse_csv(text: &str, quoting: Quoting) -> Result<UserFile, String> {
    if let Some(index) = text.lines().position(|line| line.len() > MAX_LINE_BYTES) {
        return Err(format!("line {}: longer than 64 KiB", index + 1));
    }
    let mut lines = text.lines().take(MAX_TITLE_LINES + 1);
    let delimiter = lines.find_map(|line| {
        DELIMITERS.into_iter().find(|delimiter| {
            line.split(*delimiter).take(MAX_COLUMNS).any(|cell| column_name(cell) == "user_id")
        })
    });
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .quoting(quoting == Quoting::On)
        .delimiter(delimiter.ok_or(NO_HEADER)? as u8)
        .from_reader(text.as_bytes());
    let mut header: Option<Header> = None;
    let mut rows = Vec::new();
    for record in reader.records() {
        let record = record.map_err(|error| error.to_string())?;
        // A record's position is that of any blank lines before it.
        let line = record.position().map_or(0, |at| {
            let rest = &text.as_bytes()[at.byte() as usize..];
            at.line() as usize + rest.iter().take_while(|byte| **byte == b'\n').count()
        });
        let at_line = |problem: &str| format!("line {line}: {problem}");
        let filled = record.iter().filter(|cell| !cell.trim().is_empty()).count();
        match &header {
            _ if filled == 0 => {}
            // A title, or Excel's `sep=;`.
            None if filled == 1 => {}
            None => header = Some(Header::parse(&record).map_err(at_line)?),
            // Concatenated files repeat their header.
            Some(header) if header.is_repeated_by(&record) => {}
            Some(_) if rows.len() == MAX_USERS => return Err(format!("more than {MAX_USERS} users")),
            Some(header) => rows.push(header.row(line, &record, quoting).map_err(at_line)?),
        }
    }
    let mut ignored_columns = header.ok_or(NO_HEADER)?.columns;
    ignored_columns.retain(|name| !name.is_empty() && !COLUMNS.contains(&name.as_str()));
    let has_foreign_header = !first_line(text).split([',', ' ']).any(|cell| cell == "user_id");
    let has_removed_quotes = quoting == Quoting::On && text.contains('"');
    Ok(UserFile { rows, ignored_columns, has_foreign_header, has_removed_quotes })
}

struct Header {
    columns: Vec<String>,
}

impl Header {
    fn parse(record: &StringRecord) -> Result<Header, &'static str> {
        if record.len() > MAX_COLUMNS {
            return Err("more than 256 columns");
        }
        let columns = Vec::from_iter(record.iter().map(column_name));
        let count = |name: &str| columns.iter().filter(|column| *column == name).count();
        if COLUMNS.into_iter().any(|name| count(name) > 1) {
            return Err("the header repeats a column");
        }
        if count("user_id") == 0 || count("password") == count("password_hash") {
            return Err(NO_HEADER);
        }
        if count("salt") > count("password_hash") {
            return Err("the file has salts, so the column of their hashes must be named password_hash");
        }
        Ok(Header { columns })
    }

    fn is_repeated_by(&self, record: &StringRecord) -> bool {
        self.columns.iter().zip(record).all(|(column, cell)| *column == column_name(cell))
    }

    fn row(&self, line: usize, record: &StringRecord, quoting: Quoting) -> Result<Row, &'static str> {
        if record.as_slice().contains('\n') {
            return Err("a cell has a line break or an unclosed quote");
        }
        if record.iter().any(|cell| cell.starts_with([' ', '\t']) && cell.trim_start().starts_with('"')) {
            return Err("remove the spaces before quoted cells");
        }
        if self.columns.iter().skip(record.len()).any(|column| !column.is_empty()) {
            return Err("the row has fewer cells than the header");
        }
        for (index, cell) in record.iter().enumerate() {
            if self.columns.get(index).is_none_or(String::is_empty) && !cell.trim().is_empty() {
                return Err(
                    "a cell has no header; name its column, or quote a value that contains the delimiter",
                );
            }
        }
        let cell = |name: &str| {
            let index = self.columns.iter().position(|column| column == name)?;
            // EMQX removes only plain spaces.
            let is_padding = |c: char| c == ' ' || quoting == Quoting::On && c.is_whitespace();
            record.get(index).map(|cell| cell.trim_matches(is_padding))
        };
        let text = |name: &str| cell(name).unwrap_or_default();
        let is_number = |name: &str| text(name).replace(',', ".").parse::<f64>().is_ok();
        if COLUMNS.into_iter().any(|name| text(name).contains("E+") && is_number(name)) {
            return Err("a spreadsheet has rounded a value; format its column as text");
        }
        if text("user_id") == "user_id" {
            return Err("a second header differs from the first; pass each file separately");
        }
        if ["Total", "TOTAL", "Sum"].contains(&text("user_id")) && is_number("password") {
            return Err("this looks like a row of totals; remove it, or pass this user in a JSON file");
        }
        let credential = match cell("password") {
            Some(password) => Credential::Password(password.into()),
            None => Credential::Hash { digest: text("password_hash").into(), salt: text("salt").into() },
        };
        Ok(Row {
            line,
            name: text("user_id").into(),
            credential,
            superuser: Superuser::parse(text("is_superuser")),
            has_namespace: !text("namespace").is_empty(),
            has_quotes: quoting == Quoting::Off && record.iter().any(|cell| cell.starts_with('"')),
        })
    }
}
