//! Converts the built-in user database and user files.

use super::TENANT;
use super::format::node::Node;
use super::format::term::Term::{Atom, Bytes};
use super::format::user_file::{self, Credential, Superuser, UserFile};
use super::installation::{Tables, UNKNOWN_RECORD};
use super::plan::Plan;
use crate::report::{Outcome, Place};
use mast_base::clock::Clock;
use mast_base::model::records::UserObject;
use mast_core::identity::{RESERVED_USER_REASON, is_reserved_user};
use mast_net::auth::foreign_hash::{HashFormat, quick_hash};
use std::collections::BTreeMap;
use std::path::Path;

pub(super) const TABLE: &str = "emqx_authn_mnesia";
const DEFAULT_BOOTSTRAP_FILE: &str = "${EMQX_ETC_DIR}/auth-built-in-db-bootstrap.csv";
/// Further users that need a decision are only counted.
const MAX_LISTED: usize = 20;

struct User {
    place: Place,
    /// The hash in mast's format, or why there is none.
    hash: Result<String, String>,
    is_superuser: bool,
}

/// The users of all sources. The first entry for a name is kept.
#[derive(Default)]
struct Users {
    by_name: BTreeMap<String, User>,
    decisions: usize,
    is_incomplete: bool,
}

impl Users {
    fn report(&mut self, plan: &mut Plan<'_>, place: &Place, name: &str, note: &str) {
        self.decisions += 1;
        if self.decisions <= MAX_LISTED {
            plan.report.add(Outcome::Decision, place, &format!("user {name:.64}"), note);
        }
    }

    fn leave_out(&mut self, plan: &mut Plan<'_>, place: &Place, name: &str, reason: &str) {
        self.is_incomplete = true;
        self.report(plan, place, name, &format!("left out: {reason}"));
    }

    /// `precedence` explains which entry of a repeated user is kept.
    fn add_file(&mut self, plan: &mut Plan<'_>, path: &Path, file: UserFile, format: &str, precedence: &str) {
        let origin = Place::file(path);
        if !file.ignored_columns.is_empty() {
            let names = format!("{:.200}", file.ignored_columns.join(", "));
            plan.report.add(Outcome::Decision, &origin, "ignored columns", names);
        }
        if file.has_removed_quotes {
            let note = "removed from all quoted cells, because EMQX could not read this file and a spreadsheet adds them";
            plan.report.add(Outcome::Changed, &origin, "quotes", note);
        }
        for row in file.rows {
            let place = origin.at(row.line);
            if row.has_namespace {
                self.leave_out(plan, &place, &row.name, "namespaces are not converted to tenants");
                continue;
            }
            if let Some(kept) = self.by_name.get(&row.name) {
                let note = format!("a duplicate of the entry in {}; {precedence}", kept.place);
                self.report(plan, &place, &row.name, &note);
                continue;
            }
            if row.superuser == Superuser::Unclear {
                let note = "not a superuser, because EMQX accepts only `true`, in lower case";
                self.report(plan, &place, &row.name, note);
            }
            if row.has_quotes {
                let note = "quotes are part of its name or password, as in EMQX; remove any that a spreadsheet has added";
                self.report(plan, &place, &row.name, note);
            }
            let hash = match &row.credential {
                Credential::Password(password) if password.is_empty() => Err("it has no password".into()),
                Credential::Password(password) => hash_password(password.as_bytes()),
                Credential::Hash { digest, salt } => convert_hash(format, digest.as_bytes(), salt.as_bytes()),
            };
            let is_superuser = row.superuser == Superuser::Yes;
            self.by_name.insert(row.name, User { place, hash, is_superuser });
        }
    }
}

/// Stores the users of the built-in authenticator. Returns whether all of them were converted.
pub(super) fn convert(plan: &mut Plan<'_>, authenticator: &Node, tables: &mut Tables) -> bool {
    let format = hash_format(authenticator);
    let origin = authenticator.place();
    let mut users = Users::default();
    let has_table = read_table(plan, tables, &format, &mut users.by_name);
    let inputs = plan.inputs;
    for path in inputs.users.iter().rev() {
        let text = plan.source.text(path).map_err(|error| error.to_string());
        let parsed = text.and_then(|text| user_file::parse(&text));
        let Some(mut file) = plan.checked(&Place::file(path), "users", parsed) else { continue };
        if file.rows.is_empty() {
            plan.report.add(Outcome::Decision, &Place::file(path), "users", "the file has none");
        }
        file.rows.reverse();
        let precedence =
            if has_table { "the export's entry is used, or else the last" } else { "the last entry is used" };
        users.add_file(plan, path, file, &format, precedence);
    }
    let bootstrap = Bootstrap::of(authenticator);
    // EMQX has loaded this file into its database, so a user that the export lacks has been deleted.
    if !has_table && let Err(reason) = bootstrap.read(plan, &format, &mut users) {
        users.is_incomplete = true;
        plan.report.add(Outcome::Decision, origin, "bootstrap_file", format!("left out: {reason}"));
    }
    if !has_table && inputs.users.is_empty() && users.by_name.is_empty() {
        users.is_incomplete = true;
        let note = "none were given; pass an export, or a CSV or JSON file with --users";
        plan.report.add(Outcome::Decision, origin, "users", note);
    }
    let by_client_id = authenticator.text("user_id_type") == Some("clientid");
    if by_client_id {
        plan.report.add(
            Outcome::Decision,
            origin,
            "user_id_type",
            "each device must also send its client ID as its user name",
        );
    }
    let created = Clock::wall().0;
    let mut stored = 0;
    for (name, User { place, mut hash, is_superuser }) in std::mem::take(&mut users.by_name) {
        if name.is_empty() || name.len() > 256 || name.contains(char::is_control) {
            hash = Err("a user name is 1 to 256 bytes without control characters".into());
        } else if is_reserved_user(&name) {
            hash = Err(RESERVED_USER_REASON.into());
        } else if by_client_id && name.contains(['*', '%']) {
            hash = Err("mast would read its client ID as a pattern".into());
        }
        let hash = match hash {
            Ok(hash) => hash,
            Err(problem) => {
                users.leave_out(plan, &place, &name, &problem);
                continue;
            }
        };
        let user = UserObject {
            tenant: TENANT.into(),
            client_id: by_client_id.then(|| name.clone()),
            name,
            hash,
            client_type: None,
            attributes: BTreeMap::new(),
            groups: Vec::new(),
            superuser: is_superuser,
            enabled: true,
            created,
            needs_prefix: false,
            replaced_hashes: Vec::new(),
            password_history: Vec::new(),
        };
        plan.store(&place, &user);
        stored += 1;
    }
    plan.report.add(Outcome::CarriedOver, origin, "users", format!("{stored} ({format})"));
    if users.decisions > MAX_LISTED {
        let subject = "further users that are left out, repeated or changed";
        plan.report.add(Outcome::Decision, origin, subject, (users.decisions - MAX_LISTED).to_string());
    }
    !users.is_incomplete
}

/// The text of a [`HashFormat`], or `plain` with the position of the salt.
pub(super) fn hash_format(authenticator: &Node) -> String {
    let setting = |key: &str| authenticator.get("password_hash_algorithm")?.text(key);
    let format = match setting("name").unwrap_or("sha256") {
        "bcrypt" => "bcrypt".to_owned(),
        "pbkdf2" => format!(
            "pbkdf2:{}:{}",
            setting("mac_fun").unwrap_or_default(),
            setting("iterations").unwrap_or_default()
        ),
        name => format!("{name}:{}", setting("salt_position").unwrap_or("prefix")),
    };
    if let Some(algorithm) = authenticator.get("password_hash_algorithm") {
        algorithm.mark_reported();
    }
    format!("{format:.64}")
}

fn hash_password(password: &[u8]) -> Result<String, String> {
    quick_hash(password).map(|hash| hash.to_string()).map_err(|problem| problem.to_string())
}

fn convert_hash(format: &str, hash: &[u8], salt: &[u8]) -> Result<String, String> {
    let password = match format {
        "plain:disable" => Some(hash),
        "plain:prefix" => hash.strip_prefix(salt),
        "plain:suffix" => hash.strip_suffix(salt),
        _ => {
            let converted = format.parse::<HashFormat>()?.convert(&String::from_utf8_lossy(hash), salt);
            let hash = converted.map_err(|problem| problem.to_string())?;
            hash.check_cost().map_err(|problem| problem.to_string())?;
            return Ok(hash.to_string());
        }
    };
    hash_password(password.ok_or("its stored password lacks its salt")?)
}

fn read_table(
    plan: &mut Plan<'_>,
    tables: &mut Tables,
    format: &str,
    users: &mut BTreeMap<String, User>,
) -> bool {
    let place = tables.place(TABLE);
    let mut others = 0;
    let exists = tables.read(plan, TABLE, |_, fields| {
        let [key, Bytes(hash), Bytes(salt), superuser] = fields else { return Err(UNKNOWN_RECORD) };
        let [chain, name] = key.fields() else { return Err(UNKNOWN_RECORD) };
        if *chain == Atom("mqtt:global") || chain.text().as_deref() == Some("mqtt:global") {
            let hash = convert_hash(format, hash, salt);
            let user = User { place: place.clone(), hash, is_superuser: *superuser == Atom("true") };
            users.insert(name.text().unwrap_or_default(), user);
        } else {
            others += 1;
        }
        Ok(())
    });
    if others > 0 {
        plan.report.add(
            Outcome::Decision,
            &place,
            "not imported",
            format!("users of gateways or of single listeners: {others}"),
        );
    }
    exists
}

/// The file from which EMQX adds missing users when it starts.
struct Bootstrap<'a> {
    /// `None` if it is turned off.
    path: Option<&'a str>,
    has_hashes: bool,
}

impl<'a> Bootstrap<'a> {
    fn of(authenticator: &'a Node) -> Bootstrap<'a> {
        Bootstrap {
            path: authenticator.text_or("bootstrap_file", DEFAULT_BOOTSTRAP_FILE),
            has_hashes: authenticator.text("bootstrap_type") == Some("hash"),
        }
    }

    fn read(&self, plan: &mut Plan<'_>, format: &str, users: &mut Users) -> Result<(), String> {
        let Some(setting) = self.path else { return Ok(()) };
        if plan.inputs.users.iter().any(|passed| passed.file_name() == Path::new(setting).file_name()) {
            return Ok(());
        }
        let (path, text) = match plan.read_from_etc(setting) {
            Ok(found) => found,
            Err(_) if setting == DEFAULT_BOOTSTRAP_FILE => return Ok(()),
            Err(reason) => {
                return Err(format!("{reason}, or pass the file with --users, under the same name"));
            }
        };
        if text.trim().is_empty() {
            return Ok(());
        }
        let place = Place::file(&path);
        // EMQX also starts if it cannot read this file.
        let file = user_file::parse(&text).map_err(|problem| format!("{place}: {problem}"))?;
        if file.has_foreign_header {
            return Err("EMQX cannot read its header; pass it with --users to import it anyway".into());
        }
        if file.rows.iter().any(|row| matches!(row.credential, Credential::Hash { .. }) != self.has_hashes) {
            return Err("it does not match bootstrap_type; pass it with --users to import it anyway".into());
        }
        if !file.rows.is_empty() {
            let note = "imported; later changes to users are only in an export";
            plan.report.add(Outcome::Changed, &place, "bootstrap_file", note);
        }
        users.add_file(plan, &path, file, format, "a bootstrap file never replaces a user");
        Ok(())
    }
}
