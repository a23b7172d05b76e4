//! The keys of each kind, and the JSON Schema of the files that `mast apply` reads.

use super::broker::ChainKeys;
use super::credentials::{OperatorKeys, TokenKeys, UserKeys};
use super::declarable::Mistakes;
use super::enrollments::EnrollmentKeys;
use super::format::{Kind, Layout, RULES, plan_part, plan_parts};
use super::plans::AssignmentKeys;
use super::policies::{BanKeys, LimitKeys, TenantKeys};
use super::services::{APPROVED, LOCKED};
use mast_admin::objects::listener_tls::ListenerTls;
use mast_admin::objects::listeners::ListenerObject;
use mast_admin::objects::rules::RuleSpec;
use mast_base::model::operators::BrandingObject;
use mast_config::connector::ConnectorKeys;
use mast_config::declared::{GroupKeys, StreamKeys};
use mast_config::kind::Kind as Accepts;
use mast_config::nearest::nearest;
use mast_config::selector::Selector;
use mast_config::table::Key;
use mast_config::tenant_identity::Part;
use mast_config::tenant_limits::OWN_KEYS;
use mast_config::{HttpAuth, Jwt};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use utoipa::ToSchema;

type Properties = Map<String, Value>;

fn of_type<T: ToSchema>() -> Properties {
    let (mut named, mut schema) = (Vec::new(), json!(T::schema()));
    T::schemas(&mut named);
    let mut properties = schema["properties"].take().as_object().cloned().unwrap_or_default();
    for property in properties.values_mut() {
        let name = property["$ref"].as_str().and_then(|path| path.rsplit('/').next());
        if let Some((_, schema)) = named.iter().find(|(own, _)| Some(own.as_str()) == name) {
            *property = json!(schema);
        }
    }
    properties
}

/// Settings may also be text, as on the command line.
fn of_key(key: &Key) -> (String, Value) {
    let types: &[&str] = match key.kind {
        Accepts::Bool | Accepts::Switch => &["boolean", "string"],
        Accepts::Int { .. } | Accepts::Size { .. } | Accepts::Port => &["integer", "string"],
        Accepts::List => &["array", "string"],
        Accepts::Qos => &["array", "integer", "string"],
        Accepts::Limit(_) => &["boolean", "integer", "string", "object"],
        _ => &["string"],
    };
    (key.name.to_owned(), json!({ "type": types, "description": key.doc }))
}

fn flag(name: &str, description: &str) -> (String, Value) {
    (name.to_owned(), json!({ "type": "boolean", "default": true, "description": description }))
}

macro_rules! define_any_switch {
    ($($switch:ident $columns:tt)*) => {
        /// The pattern that matches the kind of every switch.
        macro_rules! any_switch {
            () => { $(Kind::$switch)|* };
        }
    };
}

mast_base::with_switches!(define_any_switch);

fn properties(kind: Kind) -> Properties {
    let approved =
        flag(APPROVED, "If false, connectors.allow applies to its URLs, and a host name is not served.");
    let description = "If true, only a global caller can change it or read its settings. See docs/ownership.md for the default.";
    let locked = (LOCKED.to_owned(), json!({ "type": "boolean", "description": description }));
    match kind {
        Kind::Tenant => of_type::<TenantKeys>(),
        Kind::Plan => Properties::new(),
        Kind::Assignment => of_type::<AssignmentKeys>(),
        Kind::Limit => of_type::<LimitKeys>(),
        any_switch!() => kind.switch().map(super::switches::properties).unwrap_or_default(),
        Kind::Branding => of_type::<BrandingObject>(),
        Kind::Rule => {
            let mut keys = of_type::<RuleSpec>();
            for (name, as_in_configuration) in mast_config::rules::RuleKeys::KEYS.iter().map(of_key) {
                if let Some(own) = keys.get_mut(&name).filter(|own| own["type"] != "string") {
                    *own = json!({ "anyOf": [own, as_in_configuration] });
                }
            }
            keys
        }
        Kind::Ban => of_type::<BanKeys>(),
        Kind::User => of_type::<UserKeys>(),
        Kind::Enrollment => of_type::<EnrollmentKeys>(),
        Kind::Operator => of_type::<OperatorKeys>(),
        Kind::Token => of_type::<TokenKeys>(),
        Kind::Chain => of_type::<ChainKeys>(),
        Kind::Stream => StreamKeys::KEYS.iter().map(of_key).collect(),
        Kind::Group => GroupKeys::KEYS.iter().map(of_key).collect(),
        Kind::Connector => ConnectorKeys::KEYS.iter().map(of_key).chain([approved, locked]).collect(),
        Kind::SharedConnector => ConnectorKeys::KEYS.iter().chain(Selector::KEYS).map(of_key).collect(),
        Kind::Service => mast_config::selector::Selector::KEYS
            .iter()
            .chain(mast_config::service::ServiceKeys::KEYS)
            .map(of_key)
            .collect(),
        Kind::Authenticator => {
            let enabled = flag("enabled", "A disabled authenticator is skipped, but keeps its settings.");
            Jwt::KEYS.iter().chain(HttpAuth::KEYS).map(of_key).chain([enabled]).collect()
        }
        Kind::Identity => {
            let names = Part::ALL.into_iter().flat_map(Part::key_names);
            names
                .map(|name| (name.to_owned(), json!({ "type": ["string", "array"] })))
                .chain([approved, locked])
                .collect()
        }
        Kind::Listener => {
            let own =
                of_type::<ListenerObject>().into_iter().filter(|(key, _)| key != "name" && key != "tls");
            own.chain(of_type::<ListenerTls>()).collect()
        }
    }
}

static PROPERTIES: LazyLock<BTreeMap<Kind, Properties>> =
    LazyLock::new(|| Kind::ALL.map(|kind| (kind, properties(kind))).into());

pub(super) fn is_tls_key(key: &str) -> bool {
    static KEYS: LazyLock<Properties> = LazyLock::new(of_type::<ListenerTls>);
    KEYS.contains_key(key)
}

/// The error for a name that is not among the known ones.
pub fn unknown<'a>(what: &str, name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known = Vec::from_iter(known);
    let hint = match nearest(name, known.iter().copied()) {
        Some(near) => format!("did you mean {near}?"),
        None if known.len() <= 16 => format!("there are {}", known.join(", ")),
        None => "schema.json lists the valid ones".to_owned(),
    };
    format!("unknown {what} {name:.64?}; {hint}")
}

pub(super) fn has_key(kind: Kind, key: &str) -> bool {
    match kind {
        Kind::Rule => key == RULES,
        Kind::Plan => plan_part(key).is_some(),
        _ => PROPERTIES[&kind].contains_key(key),
    }
}

pub(super) fn check_key(kind: Kind, key: &str) -> Result<(), Mistakes> {
    if has_key(kind, key) {
        return Ok(());
    }
    Err(Mistakes::at(key, unknown("key", key, PROPERTIES[&kind].keys().map(String::as_str))))
}

/// As in the configuration file, one text can stand for a list.
pub(super) fn as_list_if_needed(kind: Kind, key: &str, value: &Value) -> Value {
    let needs_list = PROPERTIES[&kind].get(key).is_some_and(|schema| schema["type"] == "array");
    if needs_list && value.is_string() { json!([value]) } else { value.clone() }
}

fn table(properties: Properties) -> Value {
    json!({ "type": "object", "additionalProperties": false, "properties": properties })
}

/// Lets a reference stand for a text, and requires one for a secret.
fn with_references(kind: Kind) -> Properties {
    let (mut properties, reference) = (PROPERTIES[&kind].clone(), json!({ "$ref": "#/$defs/reference" }));
    for (key, schema) in properties.iter_mut().filter(|_| kind != Kind::Rule) {
        if mast_config::secret::is_secret(key) {
            *schema = reference.clone();
        } else if schema["type"].to_string().contains("string") {
            *schema = json!({ "anyOf": [schema, reference] });
        }
    }
    properties
}

/// The schema of `broker.toml` and of the files of tenants and plans.
pub fn document() -> String {
    let mut tables = with_references(Kind::Tenant);
    tables.extend(with_references(Kind::Assignment));
    // One table stands for a tenant's connector and for a shared one.
    for kind in Kind::ALL.into_iter().filter(|kind| *kind != Kind::SharedConnector) {
        let mut keys = with_references(kind);
        if kind == Kind::Connector {
            keys.extend(with_references(Kind::SharedConnector));
        }
        let one = table(keys);
        let mut schema = match kind.layout() {
            Layout::Root | Layout::File => continue,
            Layout::Table => one,
            Layout::Named => json!({ "type": "object", "additionalProperties": one }),
            Layout::Limit => table(OWN_KEYS.iter().map(of_key).collect()),
            Layout::Rules | Layout::Ban => json!({ "type": "array", "items": one }),
        };
        schema["description"] = json!(match (kind.exists_in(true), kind.exists_in(false)) {
            _ if kind == Kind::Connector => {
                "In a tenant's file. In broker.toml, it is a shared connector, which needs tenants or plans."
            }
            (true, true) if plan_parts().contains(&kind) => "In any file.",
            (true, false) if plan_parts().contains(&kind) => "In the file of a tenant or a plan.",
            (true, true) => "In broker.toml or a tenant's file.",
            (true, false) => "Only in a tenant's file.",
            (false, _) => "Only in broker.toml.",
        });
        tables.insert(kind.table(), schema);
    }
    let mut reference = table(Map::from_iter([
        (
            "file".to_owned(),
            json!({ "type": "string", "description": "A path relative to the applied directory." }),
        ),
        ("env".to_owned(), json!({ "type": "string", "description": "An environment variable." })),
    ]));
    (reference["minProperties"], reference["maxProperties"]) = (json!(1), json!(1));
    let mut document = table(tables);
    document["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    document["title"] = json!("A file for mast apply");
    document["$defs"] = json!({ "reference": reference });
    format!("{document:#}\n")
}
