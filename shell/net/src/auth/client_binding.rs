//! Warns about rules that allow topics by client ID (`%c`) to clients that can choose that ID, and so any device's topics.

use super::jwt::JwtVerifier;
use super::logins::Logins;
use super::password_file::PasswordFile;
use mast_config::certificate_rule::CertificateRule;
use mast_config::{Config, UsernameFrom};
use mast_core::authz::client_binding::{binds, may_apply, may_apply_in, trusts_client_id};
use mast_core::authz::{Acl, Conditions, OrderedRule, RuleList, Who};
use mast_core::identity::Claims;
use mast_core::tenant::registry::Registry;
use mast_core::tenant::rules::Rules;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A check of all tenants stops after this many warnings.
pub const MAX_WARNINGS: usize = 10;
/// A tenant's check stops after about this many comparisons of a user with a condition.
const MAX_COMPARISONS: usize = 1_000_000;

/// A kind of login that does not bind the client ID.
pub enum Unbound<'a> {
    StoredUser { name: &'a str, claims: Claims },
    FileUser(&'a str),
    Anonymous,
    Tokens,
    Certificates,
}

impl Unbound<'_> {
    fn is_subject_to(&self, rule: &OrderedRule, tenant: &str) -> bool {
        let no_claims = Claims::default();
        let (user, claims) = match self {
            Unbound::StoredUser { name, claims } => (Some(*name), claims),
            Unbound::FileUser(name) => (Some(*name), &no_claims),
            Unbound::Anonymous => (None, &no_claims),
            // Their users and claims are unknown.
            Unbound::Tokens | Unbound::Certificates => return true,
        };
        may_apply(rule, &Who { tenant, user, client_id: "", claims })
    }

    /// The clients and a fix. A tenant can read this, so it names nothing from the node's files.
    fn describe(&self) -> (String, &'static str) {
        match self {
            Unbound::StoredUser { name, .. } => {
                (format!("the user {name:?}"), "set each user's client_id to %u (--client-id %u)")
            }
            Unbound::FileUser(_) => {
                ("the users of a password file".to_owned(), "use stored users whose client_id is %u")
            }
            Unbound::Anonymous => ("anonymous clients".to_owned(), "set allow_anonymous = false"),
            Unbound::Tokens => ("clients with a token".to_owned(), "set client_id_claim"),
            Unbound::Certificates => (
                "clients with a certificate".to_owned(),
                "map them with a certificate rule whose client_id is %u",
            ),
        }
    }
}

/// Whether the users of a certificate rule can choose their client ID.
pub(super) fn is_unbound(rule: &CertificateRule) -> bool {
    rule.client_id.as_ref().is_none_or(|pattern| !binds(pattern))
}

/// The unbound logins that the configuration gives one tenant.
#[derive(Default)]
struct TenantLogins {
    files: Vec<Arc<PasswordFile>>,
    has_anonymous: bool,
    has_certificates: bool,
}

/// The unbound logins of the configuration, by tenant.
#[derive(Default)]
pub struct ConfiguredLogins {
    tenants: BTreeMap<String, TenantLogins>,
    /// The warnings that the configuration draws on its own, without stored users and rules.
    pub warnings: Vec<String>,
}

impl ConfiguredLogins {
    /// `common` has the files of the node and of the tenants, and `of_listeners` those of single listeners.
    pub(super) fn new(
        config: &Config,
        common: Option<&Logins>,
        of_listeners: &BTreeMap<String, Arc<Logins>>,
    ) -> ConfiguredLogins {
        let mut tenants = BTreeMap::<String, TenantLogins>::new();
        for (tenant, section) in &config.tenant_sections {
            if section.password_file.is_some() {
                let file = common.and_then(|logins| logins.file_for(Some(tenant.as_str())));
                tenants.entry(tenant.clone()).or_default().files.extend(file.cloned());
            }
        }
        let unbound_rules = Vec::from_iter(config.certificate_rules.iter().filter(|rule| is_unbound(rule)));
        for tenant in unbound_rules.iter().filter_map(|rule| rule.tenant.clone()) {
            tenants.entry(tenant).or_default().has_certificates = true;
        }
        let has_rule_without_tenant = unbound_rules.iter().any(|rule| rule.tenant.is_none());
        for listener in &config.listeners {
            let Some(tenant) = listener.tenant.as_ref().or(config.default_tenant.as_ref()) else { continue };
            let own = tenants.entry(tenant.clone()).or_default();
            let logins = of_listeners.get(&listener.name).map(Arc::as_ref).or(common);
            if let Some(file) = logins.and_then(|logins| logins.file_for(listener.tenant.as_deref()))
                && !own.files.iter().any(|known| Arc::ptr_eq(known, file))
            {
                own.files.push(Arc::clone(file));
            }
            own.has_anonymous |= listener.allow_anonymous;
            own.has_certificates |= has_rule_without_tenant
                || listener.proxy_identity
                || listener.tls.as_ref().is_some_and(|tls| tls.username_from != UsernameFrom::None);
        }
        ConfiguredLogins { tenants, warnings: Vec::new() }
    }

    /// Fills [`ConfiguredLogins::warnings`].
    pub(super) fn check(
        &mut self,
        config: &Config,
        registry: &Registry,
        rules: &Rules,
        tokens: Option<&JwtVerifier>,
    ) {
        let warning = |tenant: &String| {
            ClientIdRules::of(config, registry, rules, tenant)?.warning(self.of_tenant(tenant, tokens))
        };
        let warnings = config.tenants.iter().filter_map(warning).take(MAX_WARNINGS).collect();
        self.warnings = warnings;
    }

    /// `tokens` is the node's verifier, whose tokens can name any tenant.
    pub fn of_tenant<'a>(
        &'a self,
        tenant: &str,
        tokens: Option<&JwtVerifier>,
    ) -> impl Iterator<Item = Unbound<'a>> + use<'a> {
        let own = self.tenants.get(tenant);
        let kinds = [
            own.is_some_and(|own| own.has_anonymous).then_some(Unbound::Anonymous),
            own.is_some_and(|own| own.has_certificates).then_some(Unbound::Certificates),
            tokens.is_some_and(|tokens| !tokens.binds_client_id()).then_some(Unbound::Tokens),
        ];
        let files = own.into_iter().flat_map(|own| &own.files);
        kinds.into_iter().flatten().chain(files.flat_map(|file| file.users()).map(Unbound::FileUser))
    }
}

/// One rule or ACL line that allows topics by client ID.
struct Grant<'a> {
    description: String,
    /// `None` for a `pattern` line, which applies to all clients.
    rule: Option<&'a OrderedRule>,
}

impl<'a> Grant<'a> {
    /// `own` are the lists of the tenant and its plan.
    fn of_lists(tenant: &str, node: Option<&'a RuleList>, own: &[Option<&'a RuleList>]) -> Vec<Self> {
        let mut grants = Vec::new();
        for (list, owner_suffix) in
            std::iter::once((node, " of the node")).chain(own.iter().map(|list| (*list, "")))
        {
            for rule in list.into_iter().flat_map(|list| list.rules()) {
                if trusts_client_id(rule) && may_apply_in(rule, tenant) {
                    let description = format!("rule \"{}\"{owner_suffix}", rule.name);
                    grants.push(Grant { description, rule: Some(rule) });
                }
            }
        }
        grants
    }

    fn of_acl(acl: Option<&Acl>, owner_suffix: &str) -> Option<Self> {
        let line = acl?.client_id_pattern()?.line;
        Some(Grant {
            description: format!("line {line} of the access control list{owner_suffix}"),
            rule: None,
        })
    }

    fn comparisons(&self) -> usize {
        let Some(rule) = self.rule else { return 1 };
        let Conditions { tenants, users, groups, attributes, .. } = &rule.conditions;
        1 + tenants.len() + users.len() + groups.len() + attributes.len()
    }
}

/// The rules that allow a tenant's clients topics by client ID.
pub struct ClientIdRules<'a> {
    tenant: &'a str,
    grants: Vec<Grant<'a>>,
}

impl<'a> ClientIdRules<'a> {
    /// `None` if there are no such rules.
    pub fn of(
        config: &Config,
        registry: &Registry,
        rules: &'a Rules,
        tenant: &'a str,
    ) -> Option<ClientIdRules<'a>> {
        let id = registry.id(tenant)?;
        let policy = rules.of(id).unwrap_or_default();
        let mut grants = Grant::of_lists(tenant, policy.node, &[policy.tenant]);
        grants.extend(Grant::of_acl(policy.list, ""));
        for listener in &config.listeners {
            if listener.acl_file.is_some() && listener.tenant.as_deref().is_none_or(|own| own == tenant) {
                let claims = Claims::default().with_listener(Some(listener.name.as_str()));
                let acl = rules.of_client(id, &claims).list;
                grants.extend(Grant::of_acl(acl, &format!(" of listener {}", listener.name)));
            }
        }
        (!grants.is_empty()).then_some(ClientIdRules { tenant, grants })
    }

    /// Like [`ClientIdRules::of`], for lists that need not be active. `own` are those of the tenant and its plan.
    pub fn of_lists(
        tenant: &'a str,
        node: Option<&'a RuleList>,
        own: &[Option<&'a RuleList>],
    ) -> Option<ClientIdRules<'a>> {
        let grants = Grant::of_lists(tenant, node, own);
        (!grants.is_empty()).then_some(ClientIdRules { tenant, grants })
    }

    /// Like [`ClientIdRules::exposure`], with the tenant's name.
    pub fn warning<'b>(&self, logins: impl Iterator<Item = Unbound<'b>>) -> Option<String> {
        self.exposure(logins).map(|exposure| self.warning_of(&exposure))
    }

    pub fn warning_of(&self, exposure: &str) -> String {
        format!("in tenant {}, {exposure}", self.tenant)
    }

    /// Describes the first of `logins` to which one of the rules applies.
    pub fn exposure<'b>(&self, logins: impl Iterator<Item = Unbound<'b>>) -> Option<String> {
        let tenant = self.tenant;
        let comparisons: usize = self.grants.iter().map(Grant::comparisons).sum();
        for login in logins.take(MAX_COMPARISONS.div_ceil(comparisons)) {
            let applies =
                |grant: &&Grant<'_>| grant.rule.is_none_or(|rule| login.is_subject_to(rule, tenant));
            if let Some(grant) = self.grants.iter().find(applies) {
                let (clients, fix) = login.describe();
                return Some(format!(
                    "{} allows topics by client ID (%c), but {clients} can choose the client ID \
                     and so use another device's topics: replace %c with %u, or {fix}",
                    grant.description
                ));
            }
        }
        None
    }
}
