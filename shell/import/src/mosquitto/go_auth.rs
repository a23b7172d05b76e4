//! Converts the PostgreSQL backend of the plugin mosquitto-go-auth to `[postgres_auth]`.

use super::line::{Line, Options};
use super::plan::Plan;
use crate::document::Document;
use crate::report::Outcome;

/// The values that the plugin passes to its ACL query as `$2`.
const READ: u8 = 1;
const WRITE: u8 = 2;
const SUBSCRIBE: u8 = 4;

const ACL_CHANGES: &str = "a client's topics are now read when it logs in and every auth.recheck_interval, and a change \
    disconnects it; a user with over 1,020 topics is refused; a wider filter such as # is granted, and gets only the topics \
    returned for both 1 and 4; a shared subscription needs its whole filter to be readable; %c matches no client ID with /";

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

    fn query(&self) -> Option<String> {
        let mut query =
            format!("SELECT (SELECT * FROM {} AS found LIMIT 1) AS hash", self.subquery("pg_userquery")?);
        if let Some(count) = self.subquery("pg_superquery")
            && self.text("disable_superuser") != Some("true")
        {
            query += &format!(", (SELECT * FROM {count} AS found LIMIT 1)::bigint > 0 AS superuser");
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
        if self.text("backends") != Some("postgres") || self.line("pg_register").is_some() {
            return Err(
                "mosquitto-go-auth is converted only with PostgreSQL as its only backend; HTTP authentication ([http_auth]) replaces most others",
            );
        }
        if self.line("pg_sslcert").is_some() {
            return Err("mast cannot present a client certificate to the database");
        }
        let host = self.text("pg_host").unwrap_or("localhost");
        let port = self.text("pg_port").unwrap_or("5432");
        let name = self.text("pg_dbname").unwrap_or_default();
        let mode = self.tls().mode;
        let mut document = Document::default();
        let table = document.table("postgres_auth", &plugin.place);
        table.set("url", format!("postgres://{host}:{port}/{name}?sslmode={mode}"));
        table.set("username", self.text("pg_user").unwrap_or_default());
        table.set("password", self.text("pg_password").unwrap_or_default());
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
        let note = "its users now log in through [postgres_auth], whose parameters are text";
        plan.note(plugin, Outcome::Changed, note);
        if let Some(doubt) = self.tls().doubt {
            plan.note(plugin, Outcome::Decision, doubt);
        }
        for line in self.0.lines() {
            match line.option.trim_start_matches("plugin_opt_") {
                "pg_aclquery" => plan.note(line, Outcome::Changed, ACL_CHANGES),
                "backends" | "disable_superuser" | "pg_host" | "pg_port" | "pg_dbname" | "pg_user"
                | "pg_password" | "pg_userquery" | "pg_superquery" | "pg_sslmode" | "pg_sslrootcert" => {
                    plan.note(line, Outcome::CarriedOver, "")
                }
                _ => plan.note(line, Outcome::NotNeeded, ""),
            }
        }
    }
}
