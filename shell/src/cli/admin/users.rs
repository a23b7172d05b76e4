//! `mast user`: a tenant's users.

use super::args::{UserArgs, UserCommand, UserFields};
use super::devices::{get, items};
use super::http::escape;
use super::report::counted;
use super::user_sessions::UserSessions;
use super::{Failure, Job, read_password};
use super::{print, progress, show};
use mast_base::user_file::{self, Limit};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The most names in a request for several users.
const BATCH_NAMES: usize = 150;

impl UserFields {
    fn body(self) -> Result<Map<String, Value>, Failure> {
        let mut body = Map::new();
        if let Some(hash) = self.hash {
            body.insert("hash".into(), json!(hash));
        }
        if let Some(pattern) = self.client_id {
            body.insert("client_id".into(), json!(pattern));
        }
        if let Some(mut groups) = self.groups {
            groups.retain(|group| !group.is_empty());
            body.insert("groups".into(), json!(groups));
        }
        if let Some(superuser) = self.superuser {
            body.insert("superuser".into(), json!(superuser));
        }
        if let Some(client_type) = self.client_type {
            body.insert("client_type".into(), json!(client_type));
        }
        if !self.attribute.is_empty() {
            let mut attributes = Map::new();
            for text in &self.attribute {
                let (name, value) = text
                    .split_once('=')
                    .ok_or_else(|| Failure::usage(format!("--attribute {text}: write NAME=VALUE")))?;
                attributes.insert(name.to_owned(), json!(value));
            }
            body.insert("attributes".into(), Value::Object(attributes));
        }
        Ok(body)
    }
}

/// Reads a password, and returns it or its SCRAM verifier as a field of a request.
fn password_field(scram: bool) -> Result<(String, Value), Failure> {
    let password = read_password()?;
    if !scram {
        return Ok(("password".into(), json!(password)));
    }
    let hash = mast_net::auth::hash::StoredHash::create_scram(password.as_bytes());
    Ok(("hash".into(), json!(hash.map_err(|error| Failure::new(error.to_string()))?.to_string())))
}

/// A user's attributes without `removed` and with `added`. The API replaces them as a whole.
fn merge_attributes(user: &Value, added: Option<Value>, removed: &[String]) -> Result<Value, Failure> {
    let mut attributes = user["attributes"].as_object().cloned().unwrap_or_default();
    for name in removed {
        attributes.remove(name).ok_or_else(|| Failure::new(format!("the user has no attribute {name}")))?;
    }
    if let Some(Value::Object(added)) = added {
        attributes.extend(added);
    }
    Ok(Value::Object(attributes))
}

fn read_csv(file: &Path) -> Result<String, Failure> {
    let read = Limit::USER_CSV.read(file).and_then(|bytes| Ok(user_file::spreadsheet::decode(&bytes)?));
    let csv = read.map_err(|error| Failure::new(format!("{}: {error}", file.display())))?;
    if csv.is_windows_1252 {
        eprintln!("mast: {} is not UTF-8; reading it as Windows-1252", file.display());
    }
    Ok(csv.text)
}

fn import(job: &Job, path: &str, body: &Value) -> Result<Value, Failure> {
    let text = "importing users; a plain password takes longer than a hash";
    let response = progress::while_waiting(text, || job.client.send("POST", path, Some(body)))?;
    if response["incomplete"].is_null() {
        let mut sentence = format!("imported {}", counted(&response["imported"], "user"));
        if let Some(skipped) = response["skipped"].as_u64() {
            sentence += &format!(", and skipped {}", counted(skipped, "existing user"));
        }
        if response["ignored_columns"].is_array() {
            sentence += &format!("; ignored columns: {}", show::cell(&response["ignored_columns"]));
        }
        job.report(sentence);
    }
    Ok(response)
}

/// Imports users and writes their generated passwords. The file is created first, since they can be received only once.
fn import_with_passwords(job: &Job, path: &str, mut body: Value, output: &Path) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::new(format!("{}: {error}", output.display()));
    let mut file =
        std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(output).map_err(failed)?;
    body["generate_passwords"] = json!(true);
    let mut response = import(job, path, &body).inspect_err(|_| drop(std::fs::remove_file(output)))?;
    let credentials =
        response.as_object_mut().and_then(|fields| fields.remove("credentials")).unwrap_or_default();
    let text = credentials.as_str().unwrap_or("name,password\n");
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)?;
    match response["incomplete"].as_str() {
        Some(cause) => Err(Failure::new(format!("{cause}; keep {}", output.display()))),
        None => job.show(&response),
    }
}

/// Enables, disables or deletes users.
fn change_all(job: &Job, base: &str, action: &str, names: &[String]) -> Result<(), Failure> {
    if let [name] = names {
        let path = format!("{base}/users/{}", escape(name));
        return match action {
            "delete" => job.change("DELETE", &path, None, format!("deleted the user {name}")),
            _ => job.change(
                "PATCH",
                &path,
                Some(&json!({ "enabled": action == "enable" })),
                format!("{action}d the user {name}"),
            ),
        };
    }
    let mut changed = 0;
    for names in names.chunks(BATCH_NAMES) {
        let response = job.client.send(
            "POST",
            &format!("{base}/user-batch"),
            Some(&json!({ "action": action, "names": names })),
        );
        let stopped =
            |failure: Failure| Failure::new(format!("{}; {changed} users were changed", failure.message));
        changed += response.map_err(stopped)?["changed"].as_u64().unwrap_or(0);
    }
    job.report(format!("{action}d {changed} of {}", counted(names.len(), "user")));
    job.show(&json!({ "changed": changed }))
}

/// A password file takes precedence over a stored user of the same name.
fn warn_about_file_users(job: &Job, base: &str, names: &[String]) {
    let query = if let [name] = names { format!("?search={}", escape(name)) } else { String::new() };
    let names = BTreeSet::from_iter(names.iter().map(String::as_str));
    for user in job.all(&format!("{base}/file-users{query}"), u64::MAX).unwrap_or_default() {
        if let Some(name) = user["name"].as_str().filter(|name| names.contains(name)) {
            job.report(format!("warning: a password file has a user {name}, which keeps logging in with its own password; change it with `mast passwd`"));
        }
    }
}

/// Disables or deletes users, and deals with their connected clients.
fn lock_out(job: &Job, base: &str, action: &str, names: &[String], disconnect: bool) -> Result<(), Failure> {
    warn_about_file_users(job, base, names);
    change_all(job, base, action, names)?;
    if action == "delete"
        && !job.json
        && job.all(&format!("{base}/users"), 1).is_ok_and(|left| left.is_empty())
    {
        job.report("no stored user is left; if no other credentials are configured, a listener that allows anonymous clients accepts any password");
    }
    if disconnect {
        UserSessions::find(job, base, names)?.disconnect(job)?;
    } else if !job.json {
        match UserSessions::find(job, base, names) {
            Ok(sessions) => sessions.offer_to_disconnect(job)?,
            Err(failure) => job.report(format!(
                "connected clients stay connected, and could not be counted: {}",
                failure.message
            )),
        }
    }
    Ok(())
}

fn rotations(job: &Job, base: &str, user: Option<String>) -> Result<(), Failure> {
    let query = user.map(|name| format!("?user={}", escape(&name))).unwrap_or_default();
    let found = get(job, &format!("{base}/rotations{query}"))?;
    if job.json {
        return job.show(&found);
    }
    if found["incomplete"] == true {
        eprintln!(
            "mast: more clients may use an old password: the list is full, or a node has restarted since the rotation began"
        );
    }
    let tables = [
        show::table(items(&found["rotations"]), &["user", "started", "until"]),
        show::table(items(&found["clients"]), &["user", "client", "uses_old", "at", "address"]),
    ];
    print(tables.join("\n").as_bytes())
}

pub fn user(args: UserArgs) -> Result<(), Failure> {
    let mut job = args.access.job()?;
    let base = args.scope.base(&job)?;
    let users = format!("{base}/users");
    let at = |name: &str| format!("{users}/{}", escape(name));
    match args.command {
        UserCommand::List { search, files } => {
            let query = search.map(|text| format!("?search={}", escape(&text))).unwrap_or_default();
            let of_files = format!("{base}/file-users{query}");
            if files {
                return job.list(&of_files, &["name", "source", "file"], u64::MAX);
            }
            let columns =
                ["name", "enabled", "superuser", "client_id", "attributes", "client_type", "groups"];
            job.list(&format!("{users}{query}"), &columns, u64::MAX)?;
            if !job.json && job.all(&of_files, 1).is_ok_and(|found| !found.is_empty()) {
                eprintln!("mast: password files have more users; --files lists them");
            }
            Ok(())
        }
        UserCommand::Import { file, skip_existing, generate_passwords } => {
            let mut body = json!({ "csv": read_csv(&file)? });
            if skip_existing {
                body["skip_existing"] = json!(true);
            }
            let path = format!("{base}/user-import");
            match generate_passwords {
                Some(output) => import_with_passwords(&job, &path, body, &output),
                None => job.show(&import(&job, &path, &body)?),
            }
        }
        UserCommand::Rotate { name, finish: true, .. } => job.change(
            "DELETE",
            &format!("{}/rotation", at(&name)),
            None,
            format!("the old password of {name} no longer works; connected clients stay connected"),
        ),
        UserCommand::Rotate { name, expires_in, extend, .. } => {
            let password = if extend { None } else { Some(read_password()?) };
            job.change(
                "POST",
                &format!("{}/rotation", at(&name)),
                Some(&json!({ "password": password, "expires_in": expires_in })),
                format!(
                    "the old password of {name} works for another {expires_in} seconds, beside the new one"
                ),
            )
        }
        UserCommand::Rotations { name } => rotations(&job, &base, name),
        UserCommand::Show { name } => job.get(&at(&name)),
        UserCommand::Create { name, fields } => {
            warn_about_file_users(&job, &base, std::slice::from_ref(&name));
            let (scram, mut body) = (fields.scram, fields.body()?);
            if !body.contains_key("hash") {
                body.extend([password_field(scram)?]);
            }
            body.insert("name".into(), json!(name));
            job.change("POST", &users, Some(&Value::Object(body)), format!("created the user {name}"))
        }
        UserCommand::Set { name, fields, password, remove_attribute, replace_attributes } => {
            warn_about_file_users(&job, &base, std::slice::from_ref(&name));
            let (scram, mut body) = (fields.scram, fields.body()?);
            if password || scram {
                body.extend([password_field(scram)?]);
            }
            if replace_attributes {
                body.entry("attributes").or_insert_with(|| json!({}));
            } else if body.contains_key("attributes") || !remove_attribute.is_empty() {
                let user = job.client.send("GET", &at(&name), None)?;
                let attributes = merge_attributes(&user, body.remove("attributes"), &remove_attribute)?;
                body.insert("attributes".into(), attributes);
                job.client.revision = user["revision"].as_u64();
            }
            job.change(
                "PATCH",
                &at(&name),
                Some(&Value::Object(body)),
                format!("updated the user {name}; a connected client is affected at its next login"),
            )
        }
        UserCommand::Enable { names } => change_all(&job, &base, "enable", &names),
        UserCommand::Disable { names, disconnect } => lock_out(&job, &base, "disable", &names, disconnect),
        UserCommand::Delete { names, disconnect } => lock_out(&job, &base, "delete", &names, disconnect),
    }
}
