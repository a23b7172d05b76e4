//! Converts the PostgreSQL backend of the plugin mosquitto-go-auth to `[postgres_auth]`.

use super::line::{Line, Options};
use super::plan::Plan;
use crate::document::Document;
use crate::report::Outcome;
use mast_config::postgres_auth::has_parameter;

/// The values that the plugin passes to its ACL query as `$2`.
const READ: u8 = 1;
const WRITE: u8 = 2;
const SUBSCRIBE: u8 = 4;

/// The column `hash`, which can be text or `bytea`, with escapes for the bytes outside ASCII.
const HASH_TEXT: &str = "encode(CASE WHEN pg_typeof(hash) = 'bytea'::regtype THEN hash::bytea ELSE convert_to(hash::text, 'UTF8') END, 'escape')";
/// A hash whose salt is `part[2]`, with that salt in base64.
const ENCODED_SALT: &str =
    "part[1] || replace(encode(decode(part[2], 'escape'), 'base64'), chr(10), '') || part[3]";

/// The options that decide neither who logs in nor what a client may do. With one backend, prefixes select nothing.
const UNNEEDED_OPTIONS: &str = "log_level log_dest log_file retry_count exhaust_backend_first check_prefix prefixes strip_prefix \
    use_clientid_as_username pg_connect_tries pg_max_life_time pg_sslkey cache cache_type cache_reset cache_refresh cache_mode \
    cache_host cache_port cache_password cache_db auth_cache_seconds acl_cache_seconds auth_jitter_seconds acl_jitter_seconds \
    password_path acl_path";
/// mast reads these from each hash. They can start with `pg_`.
const HASHER_OPTIONS: &str = "hasher hasher_cost hasher_salt_size hasher_salt_encoding hasher_iterations hasher_keylen \
    hasher_algorithm hasher_memory hasher_parallelism";
/// How the options of the other backends start.
const OTHER_BACKENDS: [&str; 11] =
    ["files_", "grpc_", "http_", "js_", "jwt_", "ldap_", "mongo_", "mysql_", "plugin_", "redis_", "sqlite_"];

const ACL_CHANGES: &str = "a client's topics are now read when it logs in and every auth.recheck_interval, and a change \
    disconnects it; a user with over 1,020 topics or 256 KiB of them is refused; a wider filter such as # is granted, and gets only the topics \
    returned for both 1 and 4; a shared subscription needs its whole filter to be readable; %c matches no client ID with /";

fn is_unneeded(option: &str) -> bool {
    UNNEEDED_OPTIONS.split(' ').any(|name| name == option)
        || HASHER_OPTIONS.split(' ').any(|name| name == option.trim_start_matches("pg_"))
        || OTHER_BACKENDS.iter().any(|prefix| option.starts_with(prefix))
}

/// How mast connects to the database.
struct Tls {
    mode: &'static str,
    /// Why a database that the plugin accepted may fail.
    doubt: Option<&'static str>,
}

impl Tls {
    /// The plugin takes an unknown mode, such as `prefer`, as `verify-full`. Its driver checks a CA with `require` too.
    fn new(mode: Option<&str>, has_ca: bool) -> Tls {
        match mode {
            Some("disable") => Tls { mode: "disable", doubt: None },
            Some("require" | "verify-ca") if has_ca => Tls { mode: "verify-ca", doubt: None },
            Some("require" | "verify-ca") => Tls {
                mode: "verify-full",
                doubt: Some(
                    "unlike the plugin, mast verifies the database's certificate and host name; unless a public CA has \
                     issued it, set postgres_auth.ca_file, and sslmode=verify-ca if it names another host",
                ),
            },
            None if !has_ca => Tls {
                mode: "verify-full",
                doubt: Some(
                    "pg_sslmode is missing, so mast requires verified TLS, as the plugin does from version 2.0; with an \
                     earlier one, set sslmode=disable in postgres_auth.url",
                ),
            },
            Some(_) | None => Tls { mode: "verify-full", doubt: None },
        }
    }
}

/// The plugin's options.
#[derive(Clone)]
pub(super) struct GoAuth(Options);

impl GoAuth {
    /// `None` if the options are not those of this plugin with a PostgreSQL backend.
    pub fn recognize(options: &Options) -> Option<GoAuth> {
        options.get("plugin_opt_pg_userquery").map(|_| GoAuth(options.clone()))
    }

    fn line(&self, name: &str) -> Option<&Line> {
        self.0.get(&format!("plugin_opt_{name}"))
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.line(name)?.text().ok()
    }

    fn tls(&self) -> Tls {
        Tls::new(self.text("pg_sslmode"), self.text("pg_sslrootcert").is_some())
    }

    fn subquery(&self, name: &str) -> Option<String> {
        Some(format!("({}\n)", self.text(name)?.trim_end_matches([';', ' '])))
    }

    /// The topics that the ACL query returns for one kind of access.
    fn topics(acl_query: &str, access: u8) -> String {
        let query = acl_query.replace("$2", &format!("'{access}'"));
        format!("ARRAY(SELECT topic::text FROM {query} AS acl(topic))")
    }

    fn is_on(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    /// Whether PBKDF2 salts are stored as they are, which can be any bytes.
    fn has_raw_salts(&self) -> bool {
        let prefix = if self.line("pg_hasher").is_some() { "pg_" } else { "" };
        let is_pbkdf2 = !matches!(self.text(&format!("{prefix}hasher")), Some("bcrypt" | "argon2id"));
        is_pbkdf2 && self.text(&format!("{prefix}hasher_salt_encoding")) == Some("utf-8")
    }

    /// `None` if nobody is a superuser. The plugin cannot run a query without `$1`.
    fn superuser_query(&self) -> Option<String> {
        if self.is_on("disable_superuser") {
            return None;
        }
        self.subquery("pg_superquery").filter(|query| has_parameter(query, 1))
    }

    /// An option as the plugin's driver reads it from a connection string.
    fn connection_value(&self, name: &str) -> Result<Option<String>, &'static str> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let quoted = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
        let has_more_settings = text.split_once([' ', '\t']).is_some_and(|(_, rest)| rest.contains('='));
        if text.contains('\\') || (quoted.is_none() && has_more_settings) {
            return Err(
                "a connection option has a backslash or further settings; write [postgres_auth] by hand",
            );
        }
        Ok(Some(quoted.unwrap_or(text).to_owned()))
    }

    /// Refuses the set-ups whose logins would work differently.
    fn check(&self) -> Result<(), &'static str> {
        if self.text("backends") != Some("postgres") || self.line("pg_register").is_some() {
            return Err(
                "mosquitto-go-auth is converted only with PostgreSQL as its only backend; HTTP authentication ([http_auth]) replaces most others",
            );
        }
        if self.line("pg_sslcert").is_some() {
            return Err("mast cannot present a client certificate to the database");
        }
        if self.is_on("check_prefix") && self.is_on("strip_prefix") {
            return Err(
                "strip_prefix is not converted; write [postgres_auth] with a query that removes the prefix from $1",
            );
        }
        if self.is_on("use_clientid_as_username") {
            return Err(
                "use_clientid_as_username is not converted, because mast identifies a user by its name",
            );
        }
        if !self.text("pg_userquery").is_some_and(|query| has_parameter(query, 1)) {
            return Err("pg_userquery lacks $1, so the plugin cannot run it");
        }
        let is_runnable =
            |query: &str| has_parameter(query, 1) && has_parameter(query, 2) && !has_parameter(query, 3);
        if !self.text("pg_aclquery").is_none_or(is_runnable) {
            return Err("pg_aclquery must use exactly $1 and $2, or the plugin cannot run it");
        }
        Ok(())
    }

    fn query(&self) -> Option<String> {
        let hash = if self.has_raw_salts() {
            format!(
                "(SELECT {ENCODED_SALT} FROM regexp_match({HASH_TEXT}, '^(.*[$])([^$]*)([$][^$]*)$') AS part)"
            )
        } else {
            HASH_TEXT.to_owned()
        };
        let users = self.subquery("pg_userquery")?;
        let mut query = format!("SELECT (SELECT {hash} FROM {users} AS found(hash) LIMIT 1) AS hash");
        if let Some(count) = self.superuser_query() {
            query += &format!(
                ", (SELECT mast_row::text FROM {count} AS mast_row LIMIT 1) ~ '^[(][1-9][0-9]*[)]$' AS superuser"
            );
        }
        if let Some(acl) = self.subquery("pg_aclquery") {
            let [read, write, subscribe] = [READ, WRITE, SUBSCRIBE].map(|access| Self::topics(&acl, access));
            query += &format!(
                ", jsonb_build_object('read', {read}, 'write', {write}, 'subscribe', {subscribe}) AS go_auth_acl"
            );
        }
        Some(query)
    }

    /// The section, or advice for the operator.
    pub fn convert(&self, plan: &Plan<'_>, plugin: &Line) -> Result<Document, &'static str> {
        self.check()?;
        let host = self.connection_value("pg_host")?.unwrap_or_else(|| "localhost".to_owned());
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let port = self.connection_value("pg_port")?.unwrap_or_else(|| "5432".to_owned());
        let name = self.connection_value("pg_dbname")?.unwrap_or_default();
        let mode = self.tls().mode;
        let mut document = Document::default();
        let table = document.table("postgres_auth", &plugin.place);
        table.set("url", format!("postgres://{host}:{port}/{name}?sslmode={mode}"));
        table.set("username", self.connection_value("pg_user")?.unwrap_or_default());
        table.set("password", self.connection_value("pg_password")?.unwrap_or_default());
        table.set("query", self.query().unwrap_or_default());
        if let Some(line) = self.line("pg_sslrootcert")
            && mode != "disable"
        {
            let text = line.path().ok().and_then(|path| plan.source.text(&path).ok());
            table.set("ca", text.ok_or("the file of pg_sslrootcert cannot be read")?);
        }
        document.validated().map_err(
            |_| "its host, database, user, TLS mode or query is invalid; write [postgres_auth] by hand",
        )
    }

    /// Reports each option of a plugin that is converted.
    pub fn report(&self, plan: &mut Plan<'_>, plugin: &Line) {
        let note = "its users now log in through [postgres_auth], whose queries share $1; cast a name column whose type differs from that in pg_userquery; a client must spell its name as stored, even for a citext column";
        plan.note(plugin, Outcome::Changed, note);
        if let Some(doubt) = self.tls().doubt {
            plan.note(plugin, Outcome::Decision, doubt);
        }
        for line in self.0.lines() {
            let (outcome, note) = match line.option.trim_start_matches("plugin_opt_") {
                "pg_aclquery" => (Outcome::Changed, ACL_CHANGES),
                "pg_superquery" if self.superuser_query().is_none() => {
                    (Outcome::NotNeeded, "the plugin does not run it with disable_superuser, or without $1")
                }
                "pg_superquery" => (
                    Outcome::CarriedOver,
                    "as in the plugin, a positive number makes a superuser, and a Boolean never does",
                ),
                "backends" | "disable_superuser" | "pg_host" | "pg_port" | "pg_dbname" | "pg_user"
                | "pg_password" | "pg_userquery" | "pg_sslmode" | "pg_sslrootcert" => {
                    (Outcome::CarriedOver, "")
                }
                option if is_unneeded(option) => (Outcome::NotNeeded, ""),
                _ => (
                    Outcome::Decision,
                    "left out: unknown option of mosquitto-go-auth; check that no login depends on it",
                ),
            };
            plan.note(line, outcome, note);
        }
    }
}
