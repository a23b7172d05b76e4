//! Creates users from CSV: all of them, or none.

use super::Routes;
use super::users::{NewUser, check_new, creation_time, hash_of, new_user, owned_by_file};
use super::wire::{Body, Caller, Names, answer};
use crate::admin::Admin;
use crate::model::problem::Problem;
use crate::model::records::UserObject;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::HashMap;
use utoipa_axum::routes;

/// An import is one commit, and a cluster's holds 1,000 writes.
const MAX_ROWS: usize = 900;
/// Hashing has to end before the request times out.
const MAX_PASSWORDS: usize = 200;
const MAX_COLUMNS: usize = 256;
const MAX_REPORTED: usize = 50;
const COLUMNS: [&str; 8] =
    ["name", "password", "hash", "client_type", "groups", "client_id", "superuser", "enabled"];

#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct UserImport {
    /// A header row and up to 900 users, of which up to 200 have a `password` instead of a `hash`. Other columns: `name`,
    /// `client_type`, `groups` (separated by `;` or `,`), `client_id`, `superuser`, `enabled` and `attribute.NAME`.
    csv: String,
}

#[derive(Serialize, utoipa::ToSchema)]
struct Imported {
    imported: usize,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(import_users))
}

fn rejected(message: impl Into<String>) -> Problem {
    Problem::invalid(message, "nothing was imported; correct the file and send it again").at("csv")
}

fn user_of(header: &[String], row: &csv::StringRecord) -> Result<NewUser, Problem> {
    let mut user = json!({ "name": "" });
    for (at, cell) in row.iter().enumerate().filter(|(_, cell)| !cell.trim().is_empty()) {
        let (column, text) = (header.get(at).map_or("", String::as_str), cell.trim());
        match (column, &*text.to_ascii_lowercase()) {
            ("", _) => return Err(rejected(format!("column {} has no header", at + 1))),
            ("password", _) if text != cell || cell.contains(char::is_control) => {
                return Err(rejected(
                    "the password has surrounding spaces, a control character or an unclosed quote",
                ));
            }
            ("name", _) if text.contains("E+") && text.replace(',', ".").parse::<f64>().is_ok() => {
                return Err(rejected("a spreadsheet has rounded this name; format the column as text"));
            }
            ("superuser" | "enabled", "true" | "yes" | "1") => user[column] = json!(true),
            ("superuser" | "enabled", "false" | "no" | "0") => user[column] = json!(false),
            ("superuser" | "enabled", _) => return Err(rejected(format!("{column} must be true or false"))),
            ("client_type", name @ ("device" | "application")) => user[column] = json!(name),
            ("client_type", _) => return Err(rejected("client_type must be device or application")),
            ("groups", _) => {
                user[column] =
                    text.split([';', ',']).map(str::trim).filter(|group| !group.is_empty()).collect()
            }
            _ => match column.strip_prefix("attribute.") {
                Some(name) => user["attributes"][name] = json!(text),
                None => user[column] = json!(text),
            },
        }
    }
    let user = NewUser::deserialize(user).map_err(|error| rejected(error.to_string()))?;
    check_new(&user).map(|()| user)
}

type Row = (usize, Result<NewUser, Problem>);

/// Each row with its line number.
fn parse(text: &str) -> Result<Vec<Row>, Problem> {
    let text = text.trim_start_matches('\u{FEFF}').replace("\r\n", "\n").replace('\r', "\n");
    // Excel may name its delimiter in a first line.
    let text = text.strip_prefix("sep=").and_then(|rest| rest.get(1..)).unwrap_or(&text);
    let delimiter = text.trim_start().bytes().find(|byte| b",;\t".contains(byte)).unwrap_or(b',');
    let reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .from_reader(text.as_bytes());
    let mut rows = Vec::new();
    for row in reader.into_records() {
        let row = row.map_err(|error| rejected(error.to_string()))?;
        // Every later row would take the memory of the widest one.
        if row.len() > MAX_COLUMNS {
            return Err(rejected(format!("a row has more than {MAX_COLUMNS} columns")));
        }
        if !row.as_slice().trim().is_empty() && rows.len() <= MAX_ROWS + 1 {
            rows.push(row);
        }
    }
    if !(2..=MAX_ROWS + 1).contains(&rows.len()) {
        return Err(rejected(format!("expected a header row and 1 to {MAX_ROWS} users")));
    }
    let mut header = Vec::new();
    for name in rows[0].iter().map(str::trim) {
        let column = match name.split_once('.') {
            Some((kind, attribute)) => format!("{}.{attribute}", kind.to_lowercase()),
            None => name.to_lowercase().replace(' ', "_"),
        };
        let number = header.len() + 1;
        if !name.is_empty() && header.contains(&column) {
            return Err(rejected(format!("header: column {number} repeats {column}")));
        }
        if !name.is_empty() && !COLUMNS.contains(&&*column) && !column.starts_with("attribute.") {
            return Err(rejected(format!(
                "column {number} of the first row must be one of the headers {} or attribute.NAME",
                COLUMNS.join(", ")
            )));
        }
        header.push(column);
    }
    if !header.iter().any(|column| column == "name") {
        return Err(rejected("header: the column name is missing"));
    }
    // A row's position is that of the blank lines before it.
    let line = |at: &csv::Position| {
        at.line() as usize + text.bytes().skip(at.byte() as usize).take_while(|byte| *byte == b'\n').count()
    };
    Ok(rows[1..].iter().map(|row| (row.position().map_or(0, line), user_of(&header, row))).collect())
}

/// Checks all rows, and reports their mistakes together.
async fn check(admin: &Admin, tenant: &str, rows: Vec<Row>) -> Result<Vec<NewUser>, Problem> {
    let (mut users, mut lines, mut mistakes) = (Vec::new(), HashMap::new(), Vec::new());
    for (line, user) in rows {
        let checked = async {
            let user = user?;
            if let Some(other) = lines.insert(user.name.clone(), line) {
                return Err(rejected(format!("the name is also in row {other}")));
            }
            if admin.state().get::<UserObject>(&[tenant, &user.name]).is_some() {
                return Err(rejected("this user already exists"));
            }
            // Only a valid password is slow to check.
            hash_of(
                user.password
                    .clone()
                    .filter(|password| user.hash.is_some() || password.len() > super::users::PASSWORD_MAX),
                user.hash.clone(),
            )
            .await
            .map(|_| user)
        };
        match checked.await {
            Ok(user) => users.push(user),
            Err(problem) => mistakes.push(format!("row {line}: {}", problem.what)),
        }
    }
    if let more @ 1.. = mistakes.drain(mistakes.len().min(MAX_REPORTED)..).count() {
        mistakes.push(format!("and {more} more rows"));
    }
    if users.iter().filter(|user| user.password.is_some()).count() > MAX_PASSWORDS {
        mistakes
            .push(format!("more than {MAX_PASSWORDS} rows have a password: split the file, or use hashes"));
    }
    if mistakes.is_empty() { Ok(users) } else { Err(rejected(mistakes.join("\n"))) }
}

/// Creates users from CSV. If any row is invalid, the error has one line per row and nothing is imported.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/user-import", tag = "users", request_body = UserImport,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 201, body = Imported), (status = "4XX", body = Problem)))]
async fn import_users(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(import): Body<UserImport>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    owned_by_file(&caller.admin, &tenant, caller.reader())?;
    let mut users = Vec::new();
    for mut user in check(&caller.admin, &tenant, parse(&import.csv)?).await? {
        users.push((hash_of(user.password.take(), user.hash.take()).await?.unwrap_or_default(), user));
    }
    caller
        .admin
        .clone()
        .change(|admin| async move {
            caller.tenant(&tenant)?;
            let (mut batch, imported) = (admin.batch(&caller.who), users.len());
            let created = creation_time(&admin, &users.iter().map(|(_, user)| &*user.name).collect());
            for (hash, user) in users {
                if admin.state().get::<UserObject>(&[&tenant, &user.name]).is_some() {
                    return Err(rejected(format!("the user {:?} was created meanwhile", user.name)));
                }
                batch.put_unseen(new_user(tenant.clone(), user, hash, created))?;
            }
            batch.note("import", format!("user/{tenant}/({imported} users)"), Some(&tenant))?;
            admin.commit(batch).await.map(|_| answer(201, &Imported { imported }))
        })
        .await
}
