//! The resources of `mast export` and `mast apply`, as the API and the command line exchange them.

use mast_base::model::consequences::Consequences;
use mast_base::model::switches::Switch;
use mast_config::secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

/// The most resources in one request. Their changes and audit records fit into one commit.
pub const MAX_RESOURCES: usize = 100;

/// The same with [`ApplyRequest::with`]. Each takes up to four of the 1000 writes that a cluster accepts in a commit.
pub const MAX_TRANSACTION_RESOURCES: usize = 240;

/// The keys of a resource and their values.
pub type Spec = BTreeMap<String, Value>;

macro_rules! kinds {
    ($($object:ident {
        table: $table:ident,
        stored: $stored:expr,
        $(apply: $kind:ident { order: $order:literal, layout: $layout:ident, owner: $owner:ident, is_slow: $is_slow:literal },)?
    })*) => {
        /// The kinds of resource.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Kind {
            $($($kind = $order,)?)*
        }

        impl Kind {
            /// The kinds, in the order in which they are applied.
            pub const ALL: [Kind; [$($($order,)?)*].len()] = {
                let mut all = [Kind::Tenant; _];
                $($(all[$order] = Kind::$kind;)?)*
                all
            };

            pub const fn layout(self) -> Layout {
                match self {
                    $($(Kind::$kind => Layout::$layout,)?)*
                }
            }

            const fn owner(self) -> Owner {
                match self {
                    $($(Kind::$kind => Owner::$owner,)?)*
                }
            }

            /// Whether storing one may wait for a network or a session.
            pub const fn is_slow(self) -> bool {
                match self {
                    $($(Kind::$kind => $is_slow,)?)*
                }
            }
        }
    };
}

mast_base::with_resource_kinds!(kinds);

macro_rules! switch_kinds {
    ($($switch:ident $columns:tt)*) => {
        impl Kind {
            const fn of_switch(switch: Switch) -> Kind {
                match switch {
                    $(Switch::$switch => Kind::$switch,)*
                }
            }
        }
    };
}

mast_base::with_switches!(switch_kinds);

// The document lists the kinds in the order in which they are applied, which a derived schema would not.
impl PartialSchema for Kind {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new()
            .schema_type(Type::String)
            .description(Some("The kinds, in the order in which they are applied."))
            .enum_values(Some(Kind::ALL.map(Kind::name)))
            .into()
    }
}

impl ToSchema for Kind {
    fn name() -> Cow<'static, str> {
        "ResourceKind".into()
    }
}

/// Whose file can hold a resource.
enum Owner {
    Tenant,
    Broker,
    Either,
}

/// How a kind is written in a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Keys before the first table.
    Root,
    /// `[kind]`.
    Table,
    /// `[kind.NAME]`.
    Named,
    /// One key of `[limits]`.
    Limit,
    /// All `[[rule]]` tables together, under the key [`RULES`].
    Rules,
    /// One `[[ban]]` table.
    Ban,
    /// A file of its own, `plans/NAME.toml`.
    File,
}

/// The mistake of a resource that keeps a secret which the broker does not have.
pub const NOTHING_TO_KEEP: &str = "the broker has no stored value to keep";

pub const RULES: &str = "rules";

impl Kind {
    pub fn name(self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }

    /// The name of its table in a file.
    pub fn table(self) -> String {
        match self {
            Kind::Limit => "limits".to_owned(),
            Kind::SharedConnector => Kind::Connector.name(),
            _ => self.name(),
        }
    }

    /// The tenant switch that it stands for, if any.
    pub fn switch(self) -> Option<Switch> {
        Switch::ALL.into_iter().find(|switch| Kind::of_switch(*switch) == self)
    }

    /// Whether it can belong to a tenant, or else to the broker.
    pub const fn exists_in(self, tenant: bool) -> bool {
        match self.owner() {
            Owner::Tenant => tenant,
            Owner::Broker => !tenant,
            Owner::Either => true,
        }
    }

    /// Whether such a change can be part of a request with [`ApplyRequest::with`].
    pub fn is_transactional(self, action: Action) -> bool {
        match self {
            Kind::Assignment | Kind::Rule | Kind::Limit => true,
            Kind::Tenant => action == Action::Create,
            Kind::Plan => action != Action::Delete,
            Kind::Stream | Kind::Group | Kind::Service | Kind::SharedConnector => action == Action::Update,
            _ => self.switch().is_some_and(Switch::is_in_plans),
        }
    }

    /// Whether its keys can hold secrets that the broker stores.
    pub const fn has_settings(self) -> bool {
        matches!(self.layout(), Layout::Named) && self.hash_key().is_none()
    }

    /// The key of the hash that stands for a secret which the broker does not store.
    pub const fn hash_key(self) -> Option<&'static str> {
        match self {
            Kind::User | Kind::Operator => Some("hash"),
            Kind::Token | Kind::Enrollment | Kind::Service => Some("digest"),
            _ => None,
        }
    }
}

/// The kinds whose keys a plan's file can have. The tenant's is the description.
pub fn plan_parts() -> Vec<Kind> {
    let mut kinds = vec![Kind::Tenant, Kind::Limit];
    kinds.extend(Switch::ALL.into_iter().filter(|switch| switch.is_in_plans()).map(Kind::of_switch));
    kinds.extend([Kind::Rule, Kind::Stream, Kind::Group]);
    kinds
}

/// The kind and name of what a key of a plan holds: `description`, `rules`, the name of a switch, `limits.NAME`,
/// `stream.NAME` or `group.NAME`. The value of each but the first two is that kind's table.
pub fn plan_part(key: &str) -> Option<(Kind, &str)> {
    match key.split_once('.') {
        None if key == "description" => Some((Kind::Tenant, "")),
        None if key == RULES => Some((Kind::Rule, "")),
        None => Switch::named(key)
            .filter(|switch| switch.is_in_plans())
            .map(|switch| (Kind::of_switch(switch), "")),
        Some(("limits", name)) => Some((Kind::Limit, name)),
        Some(("stream", name)) => Some((Kind::Stream, name)),
        Some(("group", name)) => Some((Kind::Group, name)),
        Some(_) => None,
    }
}

/// The name of a ban: what it matches.
pub fn ban_name(spec: &Spec) -> String {
    let named = |key: &str| Some(format!("{key}:{}", spec.get(key)?.as_str()?));
    ["client_id", "user", "address"].into_iter().find_map(named).unwrap_or_default()
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resource {
    /// Absent for a resource of the broker.
    #[serde(default)]
    pub tenant: Option<String>,
    /// Empty if its owner has only one of the kind.
    #[serde(default)]
    pub name: String,
    /// The keys that docs/apply.schema.json describes. Null deletes the resource.
    #[schema(value_type = Option<BTreeMap<String, Value>>, required)]
    #[serde(deserialize_with = "Option::deserialize")]
    pub spec: Option<Spec>,
    /// Secret keys that keep their stored values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    pub kind: Kind,
    /// At most 100.
    pub resources: Vec<Resource>,
    /// Only report the mistakes and changes. The resources' tenants need not exist yet.
    #[serde(default)]
    pub dry_run: bool,
    /// The sender checks its whole plan for cycles of local connectors, so a dry run ignores the stored connectors.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cycles_checked: bool,
    /// Resources of further kinds. If it is present, all changes take effect at once, and a dry run reports their
    /// consequences. It takes 240 resources in all: plans, new tenants, assignments, rules, limits, presence and receipts, and
    /// updates of streams, groups, services and shared connectors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<Vec<ResourceList>>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResourceList {
    pub kind: Kind,
    pub resources: Vec<Resource>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = ResourceAction)]
pub enum Action {
    #[default]
    None,
    Create,
    Update,
    Delete,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Mistake {
    /// The path of the key at fault, such as `port` or `rules.2.effect`. Empty for the whole resource.
    pub key: String,
    pub message: String,
}

/// A key whose value changes. Secrets and hashes are masked.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct KeyChange {
    pub key: String,
    pub before: Value,
    pub after: Value,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = ResourceOutcome)]
pub struct Outcome {
    /// The name under which the resource is exported.
    pub name: String,
    pub action: Action,
    pub changes: Vec<KeyChange>,
    pub mistakes: Vec<Mistake>,
    /// What only one resource can have, such as a host name.
    pub claims: Vec<String>,
    #[serde(default)]
    pub limits: Vec<LimitUse>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// In the order of the request's resources. If any has a mistake, nothing was changed.
    pub items: Vec<Outcome>,
    /// After a change of rules or users: rules that allow topics by client ID to clients that can choose it. After a
    /// change of limits: the node's settings that keep them from taking effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// In a dry run with `with`: what the changes would do beyond their evident purpose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consequences: Option<Consequences>,
}

/// Whether a value must not be written into a file.
pub fn needs_reference(key: &str, value: &Value) -> bool {
    secret::is_secret(key) || value.as_str().is_some_and(|text| text.contains("PRIVATE KEY"))
}

/// What remains of a limit on a tenant's resources, and how much of it a change takes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LimitUse {
    pub limit: String,
    /// Before any change of the request.
    pub free: u64,
    /// Negative if the change frees some.
    pub taken: i64,
}

/// Adds up what a series of changes takes of each limit.
#[derive(Default)]
pub struct LimitTotals(BTreeMap<(Option<String>, String), i64>);

impl LimitTotals {
    /// # Errors
    /// This change is the first to exceed a limit.
    pub fn add(&mut self, resource: &Resource, uses: &[LimitUse]) -> Result<(), String> {
        let mut result = Ok(());
        for LimitUse { limit, free, taken } in uses {
            let total = self.0.entry((resource.tenant.clone(), limit.clone())).or_default();
            let free = i64::try_from(*free).unwrap_or(i64::MAX);
            if *total <= free && *total + taken > free {
                result = Err(format!("it exceeds {limit}"));
            }
            *total += taken;
        }
        result
    }
}
