//! The dynamic security plugin's JSON file, in the formats of Mosquitto 2.0 and 2.1.

use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct File {
    #[serde(rename = "defaultACLAccess")]
    pub defaults: Defaults,
    pub clients: Vec<Client>,
    pub groups: Vec<Group>,
    pub roles: Vec<Role>,
    pub anonymous_group: Option<String>,
    change_index: Option<f64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Defaults {
    pub publish_client_send: bool,
    pub publish_client_receive: bool,
    pub subscribe: bool,
    pub unsubscribe: bool,
}

#[derive(Deserialize)]
pub(super) struct Client {
    pub username: String,
    pub clientid: Option<String>,
    #[serde(default)]
    pub disabled: bool,
    #[serde(default)]
    roles: Vec<Reference>,
    pub password: Option<String>,
    salt: Option<String>,
    iterations: Option<u32>,
    encoded_password: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Group {
    groupname: String,
    #[serde(default)]
    roles: Vec<Reference>,
    #[serde(default)]
    clients: Vec<Reference>,
}

#[derive(Deserialize)]
struct Reference {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    priority: Option<i64>,
}

#[derive(Deserialize)]
pub(super) struct Role {
    pub rolename: String,
    #[serde(default)]
    pub acls: Vec<Acl>,
    pub allowwildcardsubs: Option<bool>,
}

#[derive(Deserialize)]
pub(super) struct Acl {
    pub acltype: AclType,
    pub topic: String,
    #[serde(default)]
    pub allow: bool,
    #[serde(default)]
    pub priority: i64,
}

/// Within a role, literal subscription rules are checked before patterns.
#[derive(Clone, Copy, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub(super) enum AclType {
    SubscribeLiteral,
    SubscribePattern,
    PublishClientReceive,
    PublishClientSend,
    UnsubscribeLiteral,
    UnsubscribePattern,
}

/// Higher priorities come first, and equal ones in the order of their names.
fn rank(priority: Option<i64>, name: &str) -> (Reverse<i64>, &str) {
    (Reverse(priority.unwrap_or(-1)), name)
}

fn in_order(roles: &[Reference]) -> impl Iterator<Item = &str> {
    let mut ranked: Vec<_> = roles.iter().map(|role| rank(role.priority, &role.name)).collect();
    ranked.sort();
    ranked.into_iter().map(|(_, name)| name)
}

impl Client {
    /// The password hash in the notation of a password file.
    pub fn hash(&self) -> Option<String> {
        let parts =
            || Some(format!("$7${}${}${}", self.iterations?, self.salt.as_ref()?, self.password.as_ref()?));
        self.encoded_password.clone().or_else(parts)
    }
}

impl File {
    /// Whether `%c` and `%u` are placeholders, which they are from Mosquitto 2.1.
    pub fn has_placeholders(&self) -> bool {
        self.change_index.is_some()
            || self.clients.iter().any(|client| client.encoded_password.is_some())
            || self.roles.iter().any(|role| role.allowwildcardsubs.is_some())
    }

    /// The roles, clients and groups that are referred to but not defined, each with its kind.
    pub fn undefined(&self) -> BTreeSet<(&'static str, &str)> {
        let roles = self.clients.iter().flat_map(|client| &client.roles);
        let roles = roles.chain(self.groups.iter().flat_map(|group| &group.roles));
        let members = self.groups.iter().flat_map(|group| &group.clients);
        let used: BTreeSet<_> = roles
            .map(|role| ("role", &*role.name))
            .chain(members.map(|member| ("client", &*member.name)))
            .chain(self.anonymous_group.as_deref().map(|name| ("group", name)))
            .collect();
        let roles = self.roles.iter().map(|role| ("role", &*role.rolename));
        let defined: BTreeSet<_> = roles
            .chain(self.clients.iter().map(|client| ("client", &*client.username)))
            .chain(self.groups.iter().map(|group| ("group", &*group.groupname)))
            .collect();
        &used - &defined
    }

    /// For each client, its roles in the order of evaluation: its own, then those of its groups.
    pub fn roles_of_clients(&self) -> Vec<Vec<&str>> {
        let mut memberships = std::collections::HashMap::<&str, Vec<_>>::new();
        for group in &self.groups {
            for member in &group.clients {
                memberships
                    .entry(&member.name)
                    .or_default()
                    .push((rank(member.priority, &group.groupname), group));
            }
        }
        memberships.values_mut().for_each(|groups| groups.sort_by_key(|(rank, _)| *rank));
        let of_groups = |client: &Client| {
            memberships
                .get(&*client.username)
                .into_iter()
                .flatten()
                .flat_map(|(_, group)| in_order(&group.roles))
        };
        self.clients.iter().map(|client| in_order(&client.roles).chain(of_groups(client)).collect()).collect()
    }

    pub fn roles_of_anonymous(&self) -> Vec<&str> {
        let group = self.groups.iter().find(|group| Some(&group.groupname) == self.anonymous_group.as_ref());
        group.into_iter().flat_map(|group| in_order(&group.roles)).collect()
    }
}
