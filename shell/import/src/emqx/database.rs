//! Converts a PostgreSQL authenticator, and an authorization source in the same database, to one query of `[postgres_auth]`.

use super::differences::LONG_PASSWORDS;
use super::format::node::Node;
use super::http::accept_verification;
use super::plan::Plan;
use super::users::hash_format;
use crate::document::Document;
use crate::report::Outcome;
use mast_config::postgres_auth::has_parameter;

const WIDER_FILTERS: &str = "a filter that is wider than a row, such as # for own/1, is now granted, and gets every topic that a \
    row or a later rule allows";
const TABLE: &str = "postgres_auth";
const STORED_HASH: &str = "coalesce(found->>'password_hash', found->>'password')";
const SALT: &str = "convert_to(coalesce(found->>'salt', ''), 'UTF8')";
/// mast renames no client, so it requires this ID. `*` would be a pattern, and an empty one refuses the login.
const CLIENT_ID: &str = "CASE WHEN strpos(found->>'clientid_override', '*') > 0 THEN '' \
    ELSE nullif(found->>'clientid_override', '') END";
const ATTRIBUTE_PREFIX: &str = "client_attrs.";
const ATTRIBUTES: &str = "(SELECT jsonb_object_agg(substr(key, 14), value) FROM jsonb_each_text(found) \
    WHERE key ~ '^client_attrs[.]' AND value IS NOT NULL)";
const BOUND_ID: &str = "mast renames no client, so a user whose row has this column gets 0x85 (2) unless it connects with that \
    client ID";

/// A converted authenticator.
pub(super) struct Database {
    url: String,
    username: String,
    /// The columns that are derived from EMQX's row, which is `found`.
    columns: String,
    query: String,
}

fn url_of(node: &Node) -> String {
    let server = node.text("server").unwrap_or_default();
    let database = node.text("database").unwrap_or_default();
    let options = if node.flag("ssl.enable") == Some(true) { "?sslmode=verify-full" } else { "" };
    format!("postgres://{server}/{database}{options}")
}

/// The node's query with mast's parameters.
fn query_of(node: &Node) -> Result<String, &'static str> {
    let mut query = node.text("query").ok_or("it has no query")?.trim().trim_end_matches(';').to_owned();
    for (placeholder, parameter) in [("${username}", "$1"), ("${clientid}", "$2")] {
        query = query.replace(&format!("\"{placeholder}\""), parameter).replace(placeholder, parameter);
    }
    if query.contains("${") {
        Err("its query has other placeholders than ${username} and ${clientid}")
    } else {
        Ok(query)
    }
}

/// Whether a query names attributes that a login's row cannot carry: a whole object, or one that selects a namespace.
fn has_special_attributes(query: &str) -> bool {
    let is_special = |name: &str| query.contains(&format!("{ATTRIBUTE_PREFIX}{name}\""));
    query.matches("client_attrs").count() > query.matches(ATTRIBUTE_PREFIX).count()
        || is_special("tns")
        || is_special("tenant")
}

/// An SQL expression for the hash in mast's form.
fn hash_expression(format: &str) -> Result<String, &'static str> {
    let base64 = |bytes: &str| format!("replace(encode({bytes}, 'base64'), chr(10), '')");
    let salt = base64(SALT);
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    Ok(match Vec::from_iter(format.split(':'))[..] {
        ["bcrypt"] => STORED_HASH.to_owned(),
        [name @ ("sha256" | "sha512"), position @ ("prefix" | "suffix" | "disable")] => {
            format!("'${name}${position}$' || {salt} || '$' || {STORED_HASH}")
        }
        ["plain", position @ ("prefix" | "suffix" | "disable")] => {
            format!(
                "'$sha256${position}$' || {salt} || '$' || encode(sha256(convert_to({STORED_HASH}, 'UTF8')), 'hex')"
            )
        }
        ["pbkdf2", name @ ("sha" | "sha256" | "sha384" | "sha512"), iterations] if is_number(iterations) => {
            let key = base64(&format!("decode({STORED_HASH}, 'hex')"));
            format!("'PBKDF2${name}${iterations}$' || {salt} || '$' || {key}")
        }
        _ => return Err("mast lacks its hash algorithm"),
    })
}

impl Database {
    pub fn convert(plan: &mut Plan<'_>, node: &Node) -> Result<Database, String> {
        let query = query_of(node)?;
        if !has_parameter(&query, 1) {
            return Err("its query does not select by ${username}".into());
        }
        if has_special_attributes(&query) {
            return Err("its query selects client_attrs as a whole, or the attribute tns or tenant".into());
        }
        let renames_clients = query.to_ascii_lowercase().contains("clientid_override");
        let hash = hash_expression(&hash_format(node))?;
        let superuser = "coalesce(found->>'is_superuser' ~ '^(true|[1-9][0-9]*)$', false)";
        let database = Database {
            url: url_of(node),
            username: node.text("username").unwrap_or_default().to_owned(),
            columns: format!(
                "{hash} AS hash, {superuser} AS superuser, {CLIENT_ID} AS client_id, {ATTRIBUTES} AS attributes"
            ),
            query,
        };
        let mut document = Document::default();
        let table = document.table(TABLE, node.place());
        table.set("url", &*database.url).set("query", database.select(""));
        super::connectors::set_login(node, table)?;
        if let Some(size) = node.text("pool_size").and_then(|size| size.parse::<u16>().ok()) {
            table.set("max_connections", size);
        }
        if let Some(ssl) = node.get("ssl").filter(|ssl| ssl.flag("enable") == Some(true)) {
            accept_verification(ssl);
            if ssl.text("certfile").is_some_and(|path| !path.is_empty()) {
                return Err("mast cannot present a client certificate to the database".into());
            }
            if ssl.text("cacertfile").is_some() {
                table.set("ca", plan.pem(ssl, "cacertfile")?.text);
            }
        }
        plan.document.append(document.validated()?);
        if renames_clients {
            plan.report.add(Outcome::Decision, node.place(), "clientid_override", BOUND_ID);
        } else if database.query.contains('*') {
            plan.report.add(Outcome::Changed, node.place(), "clientid_override", BOUND_ID);
        }
        let note = "all uses of ${username} now share one parameter, so cast name columns whose types differ; a client must spell its name as stored, even for a citext column; an outage refuses clients";
        plan.report.add(Outcome::Changed, node.place(), "query", note);
        let note = "a user whose hash is empty or malformed gets 0x88 (3), and hexadecimal digits match in either case";
        for note in [note, LONG_PASSWORDS] {
            plan.report.add(Outcome::Changed, node.place(), "password_hash", note);
        }
        Ok(database)
    }

    fn select(&self, more_columns: &str) -> String {
        let Database { columns, query, .. } = self;
        format!(
            "SELECT {columns}{more_columns} FROM (SELECT to_jsonb(emqx) AS found FROM ({query}\n) AS emqx) AS users"
        )
    }

    /// Makes the rows of an authorization source the ACL of each login.
    pub fn add_acl(&self, plan: &mut Plan<'_>, source: &Node) -> Result<(), &'static str> {
        if url_of(source) != self.url || source.text("username") != Some(&self.username) {
            return Err("it uses another database or user than the authenticator");
        }
        let rules = query_of(source)?;
        let acl = format!(
            ", (SELECT jsonb_agg(jsonb_strip_nulls(to_jsonb(rules))) FROM ({rules}\n) AS rules) AS acl"
        );
        plan.document.table(TABLE, source.place()).set("query", self.select(&acl));
        source.mark_reported();
        let note = "a client's rules are now read when it logs in and every auth.recheck_interval, and a change disconnects it; a client with an invalid row, or with over 1,024 rules (`all` counts twice), is refused";
        for note in [note, WIDER_FILTERS] {
            plan.report.add(Outcome::Changed, source.place(), "authorization source postgresql", note);
        }
        Ok(())
    }
}
