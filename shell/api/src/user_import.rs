//! Creates users from CSV. All rows are checked first, then stored and activated in batches.

use super::Routes;
use super::user_csv::{self, Digests, rejected};
use super::users::{
    NewUser, bind_by_default, check_credential, check_new, creation_time, hash_of, new_user, owned_by_file,
};
use super::wire::{Caller, Names, json_response};
use crate::routing::routes;
use axum::body::Body;
use axum::response::Response;
use http_body_util::BodyExt;
use mast_admin::node::client_binding;
use mast_admin::{Admin, Batch};
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use mast_base::sync::lock;
use mast_base::task;
use mast_base::user_file::Limit;
use mast_base::user_file::mistakes::MAX_SHOWN;
use mast_config::budget;
use mast_net::auth::foreign_hash::{differ_in_format, quick_hash};
use mast_net::auth::hash::StoredHash;
use mast_obs::process;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The largest CSV file, with room for its escapes in JSON.
const MAX_BODY: Limit = Limit::mebibytes(48);
/// Imports above `limits.max_admin_body` that may run at once, each for another tenant.
const MAX_LARGE_IMPORTS: usize = 2;
/// The measured peak memory of an import, per user and per byte of its request.
const MEMORY_PER_USER: u64 = 6 << 10;
const MEMORY_PER_BYTE: u64 = 6;
/// Users per commit on a single node.
const BATCH_ROWS: usize = 900;
const BATCH_BYTES: usize = 1 << 20;
/// Attempts to store a batch while other nodes make changes.
const BATCH_ATTEMPTS: u32 = 10;
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);
/// Less than the admin endpoint's timeout, so that the caller learns that the import continues.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// Hashing has to end before the request times out.
const MAX_PASSWORDS: usize = 200;
const MAX_GENERATED: usize = 50_000;
/// The passwords that are generated in one turn.
const GENERATE_ROWS: usize = 500;
/// The header of [`Imported::credentials`].
pub const CREDENTIAL_COLUMNS: [&str; 4] = ["name", "password", "login", "client_id"];
const RESUME: &str = "to import the rest, repeat it with --skip-existing (API: skip_existing)";

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserImport {
    /// Up to 32 MiB: a header row and up to 250,000 users, of which up to 200 have a `password` instead of a `hash`. Other
    /// columns: `name`, `client_type`, `groups` (separated by `;` or `,`), `client_id`, `superuser`, `enabled` and `attribute.NAME`.
    pub csv: String,
    /// Skip the rows of existing users instead of rejecting the file. Only `hash_format` can change those users.
    pub skip_existing: Option<bool>,
    /// Give up to 50,000 users without a password or hash a random password.
    pub generate_passwords: Option<bool>,
    /// How hexadecimal hashes were computed, such as `sha256:suffix` or `pbkdf2:sha256:4096`. With a `salt` column, the default
    /// is SHA-256 or SHA-512 with the salt on either side. An existing user with the same digest gets this format.
    pub hash_format: Option<String>,
    /// Store passwords as salted SHA-256, which is weak. Any number of rows can then have a `password`.
    pub quick_hashes: Option<bool>,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Imported {
    pub imported: usize,
    /// Present with `skip_existing`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,
    /// The existing users whose hash format was corrected, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corrected: Option<usize>,
    /// The generated passwords, as CSV with `name` and `password`. They cannot be read again. A name has the prefix `tenant:`
    /// if its login needs that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
    /// With status 202: why some of the users in `credentials` may not exist yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
    /// The columns that mast does not know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_columns: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A valid table.
struct Checked {
    rows: Vec<NewUser>,
    /// This many of the first rows only correct the hash format of an existing user.
    corrections: usize,
    skipped: Option<usize>,
    ignored_columns: Vec<String>,
    warning: Option<String>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(import_users))
}

/// The tenants with a large import in progress.
static LARGE_IMPORTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A tenant's entry in [`LARGE_IMPORTS`].
struct Permit(String);

impl Permit {
    fn acquire(tenant: &str) -> Result<Permit, Problem> {
        let mut running = lock(&LARGE_IMPORTS);
        if running.len() < MAX_LARGE_IMPORTS && running.insert(tenant.to_owned()) {
            return Ok(Permit(tenant.to_owned()));
        }
        Err(Problem::new(
            429,
            "throttled",
            "another large import is in progress",
            "try again in a few seconds",
        ))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&LARGE_IMPORTS).remove(&self.0);
    }
}

fn too_large() -> Problem {
    let message = format!("the CSV is larger than the limit of {}", Limit::USER_CSV);
    Problem::new(413, "body_too_large", message, "split the file").at("csv")
}

/// The bytes that the node can allocate before it starts to refuse the connections of all tenants.
fn free_memory(admin: &Admin) -> u64 {
    let limits = &admin.control.config().limits;
    let threshold = budget::bytes(limits).unwrap_or(u64::MAX) / 100 * u64::from(limits.memory_refuse_percent);
    threshold.saturating_sub(process::private_bytes().unwrap_or(0))
}

fn out_of_memory(free: u64) -> Problem {
    let users = (free / MEMORY_PER_USER).max(BATCH_ROWS as u64);
    let message = format!("the node's memory budget leaves room to import about {users} users at once");
    Problem::new(413, "too_large", message, "split the file, or raise limits.memory_budget").at("csv")
}

async fn receive(
    caller: &Caller,
    tenant: &str,
    body: &mut Body,
) -> Result<(Vec<u8>, Option<Permit>), Problem> {
    caller.tenant(tenant)?;
    owned_by_file(&caller.admin, tenant, caller.reader())?;
    let ordinary = caller.admin.control.config().limits.max_admin_body as usize;
    let (mut bytes, mut permit, free) = (Vec::new(), None, free_memory(&caller.admin));
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| Problem::new(400, "body", "the body could not be read", "send it again"))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        MAX_BODY.check(bytes.len() as u64).map_err(|_| too_large())?;
        if bytes.len() > ordinary && bytes.len() as u64 * MEMORY_PER_BYTE > free {
            return Err(out_of_memory(free));
        }
        if bytes.len() > ordinary && permit.is_none() {
            permit = Some(Permit::acquire(tenant)?);
        }
    }
    Ok((bytes, permit))
}

/// Checks all rows, and reports their mistakes together. Blocks.
fn check(admin: &Admin, tenant: &str, body: Vec<u8>) -> Result<Checked, Problem> {
    if body.is_empty() {
        return Err(Problem::new(400, "body", "the request has no body", "send JSON with the field csv"));
    }
    let json = body.strip_prefix("\u{FEFF}".as_bytes()).unwrap_or(&body);
    let import: UserImport = serde_json::from_slice(json).map_err(|error| {
        let hint = "send JSON as /api/v1/openapi.json describes it";
        Problem::new(400, "body", format!("invalid request body: {error}"), hint)
    })?;
    drop(body);
    Limit::USER_CSV.check(import.csv.len() as u64).map_err(|_| too_large())?;
    let mut users: Vec<NewUser> = Vec::new();
    let (mut lines, mut mistakes, mut unreported) = (HashMap::new(), Vec::new(), 0);
    let mut skipped = (import.skip_existing == Some(true)).then_some(0);
    let free = free_memory(admin);
    let fits = |count: usize| count <= BATCH_ROWS || count as u64 * MEMORY_PER_USER <= free;
    let mut corrected = BTreeSet::new();
    let mut without_password = 0;
    let binds_new_users = client_binding::binds_new_users(admin, tenant);
    let mut digests = Digests::new(import.hash_format.as_deref())?;
    let ignored_columns = user_csv::parse(&import.csv, &mut digests, |line, user| {
        if !fits(users.len()) {
            return;
        }
        let checked = user.and_then(|mut user| {
            if import.generate_passwords != Some(true) {
                check_new(&user)?;
            }
            if let Some(other) = lines.insert(user.name.clone(), line) {
                return Err(rejected(format!("the name is also in row {other}")));
            }
            let stored_hash = admin
                .state()
                .get::<UserObject>(&[tenant, &user.name])
                .map(|stored| stored.value.hash.clone());
            if import.hash_format.is_some()
                && let Some(former) = &stored_hash
                && user.hash.as_deref().is_some_and(|hash| differ_in_format(former, hash))
            {
                corrected.insert(user.name.clone());
            } else if stored_hash.is_some() {
                without_password += usize::from(needs_password(&user));
                let exists = || {
                    rejected("this user already exists; to keep it, use --skip-existing (API: skip_existing)")
                };
                *skipped.as_mut().ok_or_else(exists)? += 1;
                return Ok(None);
            } else if binds_new_users {
                bind_by_default(&mut user)?;
            }
            check_credential(user.password.as_deref(), user.hash.as_deref()).map(|()| Some(user))
        });
        match checked {
            Ok(user) => users.extend(user),
            Err(problem) if mistakes.len() < MAX_SHOWN => {
                mistakes.push(format!("row {line}: {}", problem.message))
            }
            Err(_) => unreported += 1,
        }
    })?;
    if !fits(users.len()) {
        return Err(out_of_memory(free));
    }
    if unreported > 0 {
        mistakes.push(format!("and {unreported} more rows"));
    }
    users.sort_by_cached_key(|user| !corrected.contains(&user.name));
    let lost = (without_password > 0).then(|| lost_passwords(without_password));
    let mut warnings = Vec::from_iter(digests.warning().into_iter().chain(digest_warning(&users)));
    warnings.extend(lost.as_deref());
    let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    for user in &mut users {
        if import.quick_hashes == Some(true)
            && let Some(password) = user.password.take()
        {
            user.hash = Some(quick_hash(password.as_bytes()).map_err(|_| Problem::no_random())?.to_string());
        }
    }
    if users.iter().filter(|user| user.password.is_some()).count() > MAX_PASSWORDS {
        mistakes
            .push(format!("more than {MAX_PASSWORDS} rows have a password: split the file, or use hashes or --quick-hashes (API: quick_hashes)"));
    }
    if users.iter().filter(|user| needs_password(user)).count() > MAX_GENERATED {
        mistakes.push(format!("more than {MAX_GENERATED} rows need a password: split the file"));
    }
    if mistakes.is_empty() {
        Ok(Checked { rows: users, corrections: corrected.len(), skipped, ignored_columns, warning })
    } else {
        if skipped.is_none() {
            mistakes.extend(lost);
        }
        Err(rejected(mistakes.join("\n")))
    }
}

/// For an import that is repeated, because its response was lost.
fn lost_passwords(count: usize) -> String {
    let users = if count == 1 { "user" } else { "users" };
    format!(
        "no password was generated for {count} existing {users}, and those of an earlier import cannot be read again; if they \
         are lost, delete these users with `mast user delete` (API: user-batch) and repeat the import"
    )
}

/// A bare digest cannot be refused, because a generated password can look the same.
fn digest_warning(users: &[NewUser]) -> Option<&'static str> {
    let is_digest = |text: &String| {
        [32, 40, 64, 128].contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    users.iter().filter_map(|user| user.password.as_ref()).any(is_digest).then_some(
        "a password looks like a hexadecimal digest; if it is one, its text now logs in and the real password does not",
    )
}

const fn needs_password(user: &NewUser) -> bool {
    user.password.is_none() && user.hash.is_none()
}

/// A user with a generated password.
struct Credential {
    name: String,
    password: String,
    /// The ID that it is bound to, or a pattern with `*`. `None` if any will do.
    client_id: Option<String>,
}

/// Gives a hash to the users that need a password, and returns their credentials.
async fn generate_passwords(caller: &Caller, users: &mut [NewUser]) -> Result<Vec<Credential>, Problem> {
    let mut users = Vec::from_iter(users.iter_mut().filter(|user| needs_password(user)));
    let mut rows = Vec::new();
    for part in users.chunks_mut(GENERATE_ROWS) {
        let count = part.len();
        let generate =
            move || (0..count).map(|_| StoredHash::generate().map_err(|_| Problem::no_random())).collect();
        let generated: Vec<_> = caller.requester().compute(generate).await?;
        for (user, (password, hash)) in part.iter_mut().zip(generated) {
            user.hash = Some(hash.to_string());
            let client_id = user.client_id.as_ref().map(|pattern| pattern.replace("%u", &user.name));
            rows.push(Credential { name: user.name.clone(), password, client_id });
        }
    }
    Ok(rows)
}

/// The name with which a user logs in. It needs the `tenant:` prefix if the bare name means another user.
fn login_name(admin: &Admin, tenant: &str, name: &str) -> String {
    let is_held =
        admin.state().get::<UserObject>(&[tenant, name]).is_some_and(|user| user.value.needs_prefix);
    let found = admin.control.auth.passwords().map(|verifier| verifier.logins().find(None, name));
    let is_in_file = found.is_some_and(|found| found.known && found.owner.as_deref() != Some(tenant));
    if is_held || is_in_file { format!("{tenant}:{name}") } else { name.to_owned() }
}

/// `name` repeats `login`, because scripts read the login from the first column.
fn credentials_csv(admin: &Admin, tenant: &str, rows: Vec<Credential>) -> Option<String> {
    let mut csv = csv::Writer::from_writer(Vec::new());
    csv.write_record(CREDENTIAL_COLUMNS).ok()?;
    for Credential { name, password, client_id } in rows {
        let login = login_name(admin, tenant, &name);
        csv.write_record([login.clone(), password, login, client_id.unwrap_or_default()]).ok()?;
    }
    String::from_utf8(csv.into_inner().ok()?).ok()
}

/// Checked users on their way to the store.
struct Import {
    caller: Caller,
    tenant: String,
    users: Vec<UserObject>,
    /// See [`Checked::corrections`].
    corrections: usize,
}

impl Import {
    /// Stores the batch that follows the `stored` users, and returns their new number. Only within [`Admin::change`].
    async fn store_batch(self: Arc<Self>, stored: usize) -> Result<usize, Problem> {
        let Import { caller, tenant, users, corrections } = &*self;
        let admin = &caller.admin;
        let rows = if admin.is_shared() { Batch::MAX_WRITES } else { BATCH_ROWS };
        let next = &users[stored..users.len().min(stored + rows)];
        caller.tenant(tenant)?;
        let created = creation_time(admin, &next.iter().map(|user| &*user.name).collect());
        let mut batch = admin.batch(&caller.who);
        let mut count = 0_usize;
        let mut bytes = 0;
        for user in next {
            let existing =
                admin.state().get::<UserObject>(&[tenant, &user.name]).map(|found| found.value.clone());
            let is_correction = stored + count < *corrections;
            let user = match existing {
                None if !is_correction => UserObject { created, ..user.clone() },
                Some(existing) if is_correction && differ_in_format(&existing.hash, &user.hash) => {
                    UserObject { hash: user.hash.clone(), ..existing }
                }
                Some(_) | None => {
                    let event = if is_correction { "changed" } else { "created" };
                    return Err(rejected(format!("the user {:?} was {event} meanwhile", user.name)));
                }
            };
            count += 1;
            bytes += user.groups.iter().chain(user.attributes.values()).map(String::len).sum::<usize>();
            batch.put_unaudited(user)?;
            if bytes > BATCH_BYTES {
                break;
            }
        }
        // In a cluster, the audit record is also what detects a concurrent change.
        batch.note("import", format!("user/{tenant}/({count} users)"), Some(tenant))?;
        admin.commit(batch).await.map(|_| stored + count)
    }

    /// Each batch is a change of its own, so that other callers get their turn.
    async fn run(self: Arc<Self>) -> Result<(), Problem> {
        let (tenant, total) = (&self.tenant, self.users.len());
        let (mut progress, mut attempts, mut result) = (0, 1, Ok(()));
        while progress < total && result.is_ok() {
            match self.caller.requester().change(|_| Arc::clone(&self).store_batch(progress)).await {
                Ok(next) => (progress, attempts) = (next, 1),
                Err(problem) if problem.is_write_conflict() && attempts < BATCH_ATTEMPTS => {
                    tokio::time::sleep(CONFLICT_PAUSE * attempts).await;
                    attempts += 1;
                }
                Err(problem) => result = Err(problem),
            }
        }
        result.map_err(|problem| match progress {
            0 => problem,
            stored => {
                let message =
                    format!("the import stopped after {stored} of {total} users: {}", problem.message);
                mast_base::warn!(tenant, "{message}");
                Problem::new(503, "import_incomplete", message, RESUME)
            }
        })
    }
}

/// Creates users from CSV. If any row is invalid, the error has one line per row and nothing is imported.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/user-import", tag = "users", request_body = UserImport,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 201, body = Imported), (status = 202, body = Imported), (status = "4XX", body = Problem)))]
async fn import_users(
    caller: Caller,
    Names(tenant): Names<String>,
    mut body: Body,
) -> Result<Response, Problem> {
    let received = receive(&caller, &tenant, &mut body).await;
    // A client that is still sending would see a reset connection in place of the error. The request's timeout bounds this.
    while received.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
    let (bytes, permit) = received?;
    let admin = Arc::clone(&caller.admin);
    let owner = tenant.clone();
    let (passwords, mut generated) = tokio::sync::oneshot::channel();
    // A task of its own, so that the import completes even if the caller leaves.
    let task = task::spawn(async move {
        let _permit = permit;
        let (admin, name) = (Arc::clone(&caller.admin), tenant.clone());
        let checked = task::spawn_blocking(move || check(&admin, &name, bytes)).await;
        let Checked { mut rows, corrections, skipped, ignored_columns, warning } =
            checked.map_err(|_| Problem::slow())??;
        let credentials = generate_passwords(&caller, &mut rows).await?;
        if !credentials.is_empty() {
            // If the caller has left, nobody would ever know them.
            passwords.send(credentials).map_err(|_| Problem::slow())?;
        }
        let mut users = Vec::with_capacity(rows.len());
        for mut user in rows {
            let hash = match user.hash.take() {
                Some(hash) => hash,
                None => hash_of(&caller, user.password.take(), None).await?.unwrap_or_default(),
            };
            users.push(new_user(tenant.clone(), user, hash, caller.admin.now()));
        }
        let mut imported = Imported {
            imported: users.len() - corrections,
            corrected: (corrections > 0).then_some(corrections),
            skipped,
            ignored_columns,
            warning,
            ..Imported::default()
        };
        let requester = caller.requester();
        let import = Import { caller, tenant, users, corrections };
        let check = move || {
            let admin = &import.caller.admin;
            let new_users = &import.users[corrections..];
            admin.check_room(&import.tenant, new_users)?;
            let unbound = client_binding::warning_about_users(admin, &import.tenant, new_users);
            Ok((import, unbound))
        };
        let (import, unbound) = requester.compute(check).await?;
        imported.warning =
            imported.warning.take().into_iter().chain(unbound).reduce(|a, b| format!("{a}; {b}"));
        Arc::new(import).run().await.map(|()| imported)
    });
    let result = match tokio::time::timeout(RESPONSE_TIMEOUT, task).await {
        Ok(result) => result.map_err(|_| Problem::slow())?,
        Err(_) => {
            let hint = format!("check the list of users later; {RESUME}");
            Err(Problem::new(503, "import_incomplete", "the import is still running", hint))
        }
    };
    let credentials =
        task::spawn_blocking(move || credentials_csv(&admin, &owner, generated.try_recv().ok()?));
    match (result, credentials.await.map_err(|_| Problem::slow())?) {
        (Ok(imported), credentials) => Ok(json_response(201, &Imported { credentials, ..imported })),
        (Err(problem), credentials @ Some(_)) if problem.code == "import_incomplete" => {
            let incomplete = Some(format!("{}; {}", problem.message, problem.hint));
            Ok(json_response(202, &Imported { credentials, incomplete, ..Imported::default() }))
        }
        (Err(problem), _) => Err(problem),
    }
}
