//! `mast user`: a tenant's users.

use super::args::{UserArgs, UserCommand, UserFields};
use super::bans::Revocations;
use super::devices::get;
use super::http::escape;
use super::report::counted;
use super::{Failure, Job, read_password};
use super::{given, parse, print, progress, show};
use mast_api::configured::FileUser;
use mast_api::nodes::Gathered;
use mast_api::rotations::{NewRotation, Rotations};
use mast_api::user_batch::{UserAction, UserBatch, UsersChanged};
use mast_api::user_import::{CREDENTIAL_COLUMNS, Imported, UserImport};
use mast_api::users::{NewUser, UserChange, UserView};
use mast_base::user_file::{self, Limit};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The most names in a request for several users.
const BATCH_NAMES: usize = 150;

impl UserFields {
    /// With `reads_password`, the change has a password from standard input, or its SCRAM verifier.
    fn into_change(self, reads_password: bool) -> Result<UserChange, Failure> {
        let UserFields { hash, scram, client_id, client_type, attribute, superuser, groups } = self;
        let mut change = UserChange { hash, client_id, client_type, superuser, ..UserChange::default() };
        change.groups = groups.map(|groups| groups.into_iter().filter(|group| !group.is_empty()).collect());
        for text in &attribute {
            let (name, value) = text
                .split_once('=')
                .ok_or_else(|| Failure::usage(format!("--attribute {text}: write NAME=VALUE")))?;
            change.attributes.get_or_insert_default().insert(name.to_owned(), value.to_owned());
        }
        if reads_password && scram {
            let hash = mast_net::auth::hash::StoredHash::create_scram(read_password()?.as_bytes());
            change.hash = Some(hash.map_err(|error| Failure::new(error.to_string()))?.to_string());
        } else if reads_password {
            change.password = Some(read_password()?);
        }
        Ok(change)
    }
}

fn read_csv(file: &Path) -> Result<String, Failure> {
    let read = Limit::USER_CSV.read(file).and_then(|bytes| Ok(user_file::spreadsheet::decode(&bytes)?));
    let csv = read.map_err(|error| Failure::new(format!("{}: {error}", file.display())))?;
    if csv.is_windows_1252 {
        eprintln!("mast: {} is not UTF-8; reading it as Windows-1252", file.display());
    }
    Ok(csv.text)
}

fn import(job: &Job, path: &str, body: &UserImport) -> Result<Gathered<Imported>, Failure> {
    let text = "importing users; a plain password takes longer than a hash";
    let response = progress::while_waiting(text, || job.client.send("POST", path, &given(body)))?;
    let response: Gathered<Imported> = parse(&response)?;
    if let Imported { incomplete: None, imported, corrected, skipped, ignored_columns, .. } = &response.body {
        let mut sentence = format!("imported {}", counted(imported, "user"));
        if let Some(corrected) = corrected {
            sentence += &format!(", corrected the hash format of {}", counted(corrected, "user"));
        }
        if let Some(skipped) = skipped {
            sentence += &format!(", and skipped {}", counted(skipped, "existing user"));
        }
        if !ignored_columns.is_empty() {
            sentence += &format!("; ignored columns: {}", show::cell(&json!(ignored_columns)));
        }
        job.report(sentence);
    }
    Ok(response)
}

/// Imports users and writes their generated passwords. The file is created first, since they can be received only once.
fn import_with_passwords(job: &Job, path: &str, body: &UserImport, output: &Path) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::new(format!("{}: {error}", output.display()));
    let mut file =
        std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(output).map_err(failed)?;
    let mut response = import(job, path, body).inspect_err(|_| drop(std::fs::remove_file(output)))?;
    let text = response.body.credentials.take().unwrap_or_else(|| CREDENTIAL_COLUMNS.join(",") + "\n");
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)?;
    match &response.body.incomplete {
        Some(cause) => Err(Failure::new(format!("{cause}; keep {}", output.display()))),
        None => job.show(&json!(response)),
    }
}

/// Enables, disables or deletes users.
fn change_all(job: &Job, base: &str, action: UserAction, names: &[String]) -> Result<(), Failure> {
    let done = match action {
        UserAction::Enable => "enabled",
        UserAction::Disable => "disabled",
        UserAction::Delete => "deleted",
    };
    if let [name] = names {
        let path = format!("{base}/users/{}", escape(name));
        if action == UserAction::Delete {
            return job.remove(&path, format!("{done} the user {name}"));
        }
        let change = UserChange { enabled: Some(action == UserAction::Enable), ..UserChange::default() };
        return job.change("PATCH", &path, &given(&change), format!("{done} the user {name}"));
    }
    let mut changed = 0;
    for names in names.chunks(BATCH_NAMES) {
        let batch = UserBatch { action, names: names.iter().cloned().collect() };
        let response = job.client.send("POST", &format!("{base}/user-batch"), &batch);
        let stopped =
            |failure: Failure| Failure::new(format!("{}; {changed} users were changed", failure.message));
        changed += parse::<UsersChanged>(&response.map_err(stopped)?)?.changed;
    }
    job.report(format!("{done} {changed} of {}", counted(names.len(), "user")));
    job.show(&json!(UsersChanged { changed }))
}

/// A password file takes precedence over a stored user of the same name.
fn warn_about_file_users(job: &Job, base: &str, names: &[String]) {
    let query = if let [name] = names { format!("?search={}", escape(name)) } else { String::new() };
    let names = BTreeSet::from_iter(names.iter().map(String::as_str));
    for FileUser { name, .. } in
        job.all::<FileUser>(&format!("{base}/file-users{query}"), u64::MAX).unwrap_or_default()
    {
        if names.contains(name.as_str()) {
            job.report(format!("warning: a password file has a user {name}, which keeps logging in with its own password; change it with `mast passwd`"));
        }
    }
}

/// Disables or deletes users. The broker disconnects their clients.
fn lock_out(job: &Job, base: &str, action: UserAction, names: &[String]) -> Result<(), Failure> {
    warn_about_file_users(job, base, names);
    change_all(job, base, action, names)?;
    Ok(())
}

fn rotations(job: &Job, base: &str, user: Option<String>) -> Result<(), Failure> {
    let query = user.map(|name| format!("?user={}", escape(&name))).unwrap_or_default();
    let found = get(job, &format!("{base}/rotations{query}"))?;
    if job.json {
        return job.show(&found);
    }
    let found: Rotations = parse(&found)?;
    if found.incomplete {
        eprintln!(
            "mast: more clients may use an old password: the list is full, or a node has restarted since the rotation began"
        );
    }
    let tables = [
        show::table(&found.rotations, &["user", "started", "until"]),
        show::table(&found.clients, &["user", "client", "uses_old", "at", "address"]),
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
                return job.list(&of_files, &["name", "source", "file", "weak_hash"], u64::MAX);
            }
            let columns = [
                "name",
                "enabled",
                "superuser",
                "client_id",
                "attributes",
                "client_type",
                "groups",
                "weak_hash",
            ];
            let mut rows: Vec<Value> = job.all(&format!("{users}{query}"), u64::MAX)?;
            Revocations::read(&job, job.scope.get()).mark_users(&mut rows);
            job.table(rows, &columns)?;
            if !job.json && job.all::<FileUser>(&of_files, 1).is_ok_and(|found| !found.is_empty()) {
                eprintln!("mast: password files have more users; --files lists them");
            }
            Ok(())
        }
        UserCommand::Import { file, skip_existing, generate_passwords, hash_format, quick_hashes } => {
            let body = UserImport {
                csv: read_csv(&file)?,
                skip_existing: skip_existing.then_some(true),
                generate_passwords: generate_passwords.is_some().then_some(true),
                hash_format,
                quick_hashes: quick_hashes.then_some(true),
            };
            let path = format!("{base}/user-import");
            match generate_passwords {
                Some(output) => import_with_passwords(&job, &path, &body, &output),
                None => job.show(&json!(import(&job, &path, &body)?)),
            }
        }
        UserCommand::Rotate { name, finish: true, .. } => job.remove(
            &format!("{}/rotation", at(&name)),
            format!("the old password of {name} no longer works; the clients that used it are disconnected"),
        ),
        UserCommand::Rotate { name, expires_in, extend, .. } => {
            let password = if extend { None } else { Some(read_password()?) };
            job.change(
                "POST",
                &format!("{}/rotation", at(&name)),
                &NewRotation { password, hash: None, expires_in },
                format!(
                    "the old password of {name} works for another {expires_in} seconds, beside the new one"
                ),
            )
        }
        UserCommand::Rotations { name } => rotations(&job, &base, name),
        UserCommand::Show { name } => job.get(&at(&name)),
        UserCommand::Create { name, fields } => {
            warn_about_file_users(&job, &base, std::slice::from_ref(&name));
            let reads_password = fields.hash.is_none();
            let UserChange { password, hash, client_id, client_type, attributes, groups, superuser, enabled } =
                fields.into_change(reads_password)?;
            let body = NewUser {
                name,
                password,
                hash,
                client_id,
                client_type,
                attributes: attributes.unwrap_or_default(),
                groups: groups.unwrap_or_default(),
                superuser: superuser.unwrap_or(false),
                enabled,
            };
            job.change("POST", &users, &given(&body), format!("created the user {}", body.name))
        }
        UserCommand::Set { name, fields, password, remove_attribute, replace_attributes } => {
            warn_about_file_users(&job, &base, std::slice::from_ref(&name));
            let reads_password = password || fields.scram;
            let mut change = fields.into_change(reads_password)?;
            if replace_attributes {
                change.attributes.get_or_insert_default();
            } else if change.attributes.is_some() || !remove_attribute.is_empty() {
                // The API replaces the attributes as a whole.
                let UserView { mut attributes, revision, .. } = job.client.read(&at(&name))?;
                for name in &remove_attribute {
                    let unknown = || Failure::new(format!("the user has no attribute {name}"));
                    attributes.remove(name).ok_or_else(unknown)?;
                }
                attributes.extend(change.attributes.unwrap_or_default());
                change.attributes = Some(attributes);
                job.client.revision = Some(revision);
            }
            let sentence = format!(
                "updated the user {name}; a client whose password or permissions have changed is disconnected"
            );
            job.change("PATCH", &at(&name), &given(&change), sentence)
        }
        UserCommand::Enable { names } => change_all(&job, &base, UserAction::Enable, &names),
        UserCommand::Disable { names, disconnect: _ } => lock_out(&job, &base, UserAction::Disable, &names),
        UserCommand::Delete { names, disconnect: _ } => lock_out(&job, &base, UserAction::Delete, &names),
    }
}
