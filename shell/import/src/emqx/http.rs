//! Converts the HTTP authentication and authorization services.

use super::TENANT;
use super::format::node::Node;
use super::plan::Plan;
use super::rule::Unknown;
use crate::document::Document;
use crate::report::Outcome;
use mast_admin::objects::tenant_identity::IdentityObject;
use mast_config::authorization::AuthorizationSettings;
use mast_config::given::Settings;
use mast_config::tenant_identity::Part;
use mast_config::unfilled;
use std::collections::BTreeMap;

/// The HTTP client sets these itself.
const TRANSPORT_HEADERS: [&str; 4] = ["connection", "content-length", "keep-alive", "transfer-encoding"];

/// The settings that both services have.
struct Request<'a> {
    texts: [(&'static str, &'a str); 4],
    lists: [(&'static str, Vec<String>); 2],
    /// The TLS options, if they name a CA.
    trust: Option<&'a Node>,
}

impl Request<'_> {
    /// Fails if mast would send a placeholder without filling it in.
    fn settings(&self, part: Part) -> Result<Settings, String> {
        let mut settings = Settings::new();
        settings.extend(self.texts.map(|(key, text)| (key.into(), text.into())));
        settings.extend(self.lists.clone().map(|(key, list)| (key.into(), list.into())));
        unfilled::check_change(part, &settings, &Settings::new()).map_err(|problem| problem.message)?;
        Ok(settings)
    }

    fn report_default_body(&self, plan: &mut Plan<'_>, node: &Node) {
        let [(_, body), _] = &self.lists;
        if body.is_empty() {
            let note =
                "it is empty, so mast sends its standard fields, which for a login include the password";
            plan.report.add(Outcome::Changed, node.place(), "body", note);
        }
    }

    /// Neither broker knows the password after the login. Returns whether the body has asked for it.
    fn remove_password(&mut self) -> bool {
        let [(_, body), _] = &mut self.lists;
        let has_password = body.iter().any(|field| field.contains("${password}"));
        for field in body {
            *field = field.replace("${password}", "");
        }
        has_password
    }

    fn has_placeholder(&self, name: &str) -> bool {
        let lines = self.lists.iter().flat_map(|(_, list)| list).map(String::as_str);
        let texts = self.texts.iter().map(|(_, text)| *text).chain(lines);
        texts
            .flat_map(|text| text.split("${").skip(1))
            .any(|rest| rest.trim_start_matches('.').starts_with(name))
    }
}

/// The `headers` of an object, by their names in lower case.
pub(super) fn headers(node: &Node) -> BTreeMap<String, &str> {
    let entries = node.entries("headers").into_iter();
    entries
        .filter_map(|(name, value)| {
            Some((name.to_ascii_lowercase(), value.scalar().or_else(|| value.expected("a string"))?))
        })
        .filter(|(name, _)| !TRANSPORT_HEADERS.contains(&name.as_str()))
        .collect()
}

pub(super) fn header_lines(headers: &BTreeMap<String, &str>) -> Vec<String> {
    headers.iter().map(|(name, value)| format!("{name}: {value}")).collect()
}

/// Keeps these options out of the list of those that were not converted. The report says that mast always verifies servers.
pub(super) fn accept_verification(ssl: &Node) {
    for option in ["enable", "verify"].into_iter().filter_map(|key| ssl.get(key)) {
        option.mark_reported();
    }
}

fn request(node: &Node) -> Result<Request<'_>, &'static str> {
    let url = node.text("url").ok_or("it has no URL")?;
    let mut headers = headers(node);
    headers.entry("accept".into()).or_insert("application/json");
    let is_form = headers.remove("content-type").is_some_and(|value| value.contains("x-www-form-urlencoded"));
    let mut body = Vec::new();
    for (name, value) in node.entries("body") {
        body.push(format!("{name}={}", value.scalar().ok_or("mast cannot send a nested body")?));
    }
    if !url.starts_with("https:")
        && let Some(unused) = node.get("ssl")
    {
        unused.mark_reported();
    }
    let ssl = if url.starts_with("https:") { node.get("ssl") } else { None };
    if let Some(ssl) = ssl {
        accept_verification(ssl);
    }
    if ssl.is_some_and(|ssl| ssl.text("certfile").is_some()) {
        return Err("mast cannot present a client certificate to the service");
    }
    Ok(Request {
        texts: [
            ("url", url),
            ("wire", "emqx"),
            ("method", node.text("method").unwrap_or("post")),
            ("body_format", if is_form { "form" } else { "json" }),
        ],
        lists: [("body", body), ("headers", header_lines(&headers))],
        trust: ssl.filter(|ssl| ssl.text("cacertfile").is_some()),
    })
}

pub(super) fn authenticator(plan: &mut Plan<'_>, node: &Node) -> Result<(), String> {
    let request = request(node)?;
    request.settings(Part::Http)?;
    request.report_default_body(plan, node);
    let mut document = Document::default();
    // EMQX asks at every login, so a service may accept a password only once.
    let table = document.table("http_auth", node.place()).set("cache_ttl", "0s");
    for (key, text) in request.texts {
        table.set(key, text);
    }
    for (key, list) in request.lists {
        table.set(key, list);
    }
    if let Some(ssl) = request.trust {
        table.set_path("ca_file", &plan.pem_file(ssl, "cacertfile")?);
    }
    plan.document.append(document.validated()?);
    let note = "a client without a user name is refused, with 0x88 (3) if the service allows it; the attribute \
                `tenant` must name a tenant of mast; each connected client's request is repeated every \
                auth.recheck_interval with the header `mast-recheck: true`, and a denial disconnects it";
    plan.report.add(Outcome::Changed, node.place(), "HTTP logins", note);
    Ok(())
}

pub(super) fn authorizer(
    plan: &mut Plan<'_>,
    config: &Node,
    node: &Node,
    allows_ignored: bool,
    unknown: Unknown,
) -> Result<(), String> {
    let mut request = request(node)?;
    request.report_default_body(plan, node);
    if request.remove_password() {
        let note = "a field with ${password} is now empty; EMQX sent the placeholder itself";
        plan.report.add(Outcome::Changed, node.place(), "body", note);
    }
    if (unknown.user_names || unknown.token_user_names) && request.has_placeholder("username") {
        return Err("it decides by user names that no authenticator verifies; turn authentication on for every listener, and check a \
                    token's user name with verify_claims".into());
    }
    if unknown.attributes && request.has_placeholder("client_attrs") {
        return Err("it decides by attributes, and client_attrs_init is not converted".into());
    }
    let mut settings = request.settings(Part::Authorization)?;
    settings.insert("no_match".into(), if allows_ignored { "allow" } else { "deny" }.into());
    if config.flag("authorization.cache.enable") == Some(false)
        || !config.items("authorization.cache.excludes").is_empty()
    {
        settings.insert("cache_ttl".into(), "0s".into());
    } else {
        settings.insert("cache_ttl".into(), config.text("authorization.cache.ttl").unwrap_or("1m").into());
    }
    if let Some(ssl) = request.trust {
        settings.insert("ca".into(), plan.pem(ssl, "cacertfile")?.text.into());
    }
    AuthorizationSettings::parse(&settings).map_err(|invalid| invalid.to_string())?;
    let object = IdentityObject {
        tenant: TENANT.into(),
        part: Part::Authorization,
        settings: settings.into(),
        approved: true,
        claims: Vec::new(),
        locked: None,
    };
    plan.store(node.place(), &object);
    let note = "the service is stored in the data directory, so mast.toml alone does not restrict clients; a failed request \
                never allows, whatever no_match says, and disconnects the client if its retries fail too";
    plan.report.add(Outcome::Changed, node.place(), "HTTP authorization", note);
    Ok(())
}
