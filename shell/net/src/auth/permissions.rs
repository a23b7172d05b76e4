//! Authorization rules: ordered rules from the configuration, and access control lists from files. Also explains
//! decisions and warns about rules that have no effect.

use std::{fmt::Write, path::PathBuf, sync::Arc};

use mast_core::{
    authz::{
        Access, Acl, Effect, Layer, Policy, Request, Rule, RuleList, Subject, Verdict, Who, private_topics,
    },
    ids::TenantId,
    message::QoS,
    tenant::{registry::Registry, rules::Rules},
    topic,
};

use super::{
    acl_file::{self, AclFileError},
    state::tenant_suffix,
};
use mast_config::{Config, DefaultAccess, RuleLists};

/// The warning about a rule list without a grant.
pub const ONLY_DENIALS: &str = "no rule allows anything, so every topic is denied by default unless another list allows it; \
                                add allow rules to each tenant's list";

/// The audience of an explanation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    /// Sees file paths and the origins of rules.
    Operator,
    /// Does not see the node's file paths.
    Tenant,
}

/// An access control list and the file that it was read from.
#[derive(Debug, Clone)]
struct AclFile {
    acl: Arc<Acl>,
    path: PathBuf,
}

/// All rules of the node and its tenants.
#[derive(Debug, Clone)]
pub struct Permissions {
    ordered: RuleLists,
    shared: Option<AclFile>,
    /// The tenants' own access control lists, sorted by tenant name.
    tenant_acls: Vec<(String, AclFile)>,
    listener_acls: Vec<(String, AclFile)>,
    allow_otherwise: bool,
}

impl Permissions {
    /// Reads the files that the configuration names.
    pub fn read(config: &Config) -> Result<Self, AclFileError> {
        let read = |path: &PathBuf| Ok(AclFile { acl: Arc::new(acl_file::read(path)?), path: path.clone() });
        let mut tenant_acls = Vec::new();
        for (name, tenant) in &config.tenant_sections {
            if let Some(path) = &tenant.acl_file {
                tenant_acls.push((name.clone(), read(path)?));
            }
        }
        let mut listener_acls = Vec::new();
        for listener in &config.listeners {
            if let Some(path) = &listener.acl_file {
                listener_acls.push((listener.name.clone(), read(path)?));
            }
        }
        Ok(Self {
            ordered: config.rules.clone(),
            shared: config.auth.acl_file.as_ref().map(read).transpose()?,
            tenant_acls,
            listener_acls,
            allow_otherwise: config.auth.default_access == DefaultAccess::Allow,
        })
    }

    /// The access control list for tenants that have none of their own.
    pub fn shared(&self) -> Acl {
        self.shared.as_ref().map_or_else(Acl::allow_all, |file| Acl::clone(&file.acl))
    }

    /// Returns a copy with the stored rule lists added. Lists from the configuration take precedence.
    pub fn with(
        &self,
        node: Option<&Arc<RuleList>>,
        tenants: impl Iterator<Item = (String, Arc<RuleList>)>,
    ) -> Self {
        let mut permissions = self.clone();
        permissions.ordered.node = permissions.ordered.node.or_else(|| node.cloned());
        for (tenant, list) in tenants {
            permissions.ordered.tenants.entry(tenant).or_insert(list);
        }
        permissions
    }

    /// Converts to the form that shards use. Rules of tenants that are not in `registry` are skipped.
    pub fn rules(&self, registry: &Registry) -> Rules {
        let mut rules = Rules::shared(self.shared.as_ref().map(|file| Arc::clone(&file.acl)));
        rules.set_node(self.ordered.node.clone());
        rules.set_allow_otherwise(self.allow_otherwise);
        for (tenant, file) in &self.tenant_acls {
            if let Some(id) = registry.id(tenant) {
                rules.give(id, Arc::clone(&file.acl));
            }
        }
        for (listener, file) in &self.listener_acls {
            rules.give_listener(listener, Arc::clone(&file.acl));
        }
        for (tenant, list) in &self.ordered.tenants {
            if let Some(id) = registry.id(tenant) {
                rules.give_ordered(id, Arc::clone(list));
            }
        }
        rules
    }

    /// The node's rules, if the configuration has them.
    pub const fn node_rules(&self) -> Option<&Arc<RuleList>> {
        self.ordered.node.as_ref()
    }

    /// Adds one tenant's lists to `rules`. Rules of the configuration take precedence over the `stored` ones.
    pub fn give_tenant(&self, rules: &mut Rules, id: TenantId, name: &str, stored: Option<&Arc<RuleList>>) {
        if let Some(file) = self.own_acl(name) {
            rules.give(id, Arc::clone(&file.acl));
        }
        if let Some(list) = self.ordered.tenants.get(name).or(stored) {
            rules.give_ordered(id, Arc::clone(list));
        }
    }

    /// Evaluates a request, and returns the verdict with an explanation. Returns `None` if the tenant does not exist.
    pub fn judge(
        &self,
        registry: &Registry,
        who: &Who<'_>,
        request: &Request<'_>,
        reader: Reader,
    ) -> Option<(Verdict, String)> {
        self.judge_by(&self.rules(registry), registry, who, request, reader)
    }

    /// Like [`Permissions::judge`], with `rules` that may also contain stored lists.
    pub fn judge_by(
        &self,
        rules: &Rules,
        registry: &Registry,
        who: &Who<'_>,
        request: &Request<'_>,
        reader: Reader,
    ) -> Option<(Verdict, String)> {
        let policy = rules.of_client(registry.id(who.tenant)?, who.claims);
        let principal = policy.resolve(who);
        let verdict = Verdict::before_rules(request).unwrap_or_else(|| match request.access {
            Access::Subscribe => principal.check_subscription(request.topic, request.qos),
            Access::Publish | Access::Receive => principal.check(request),
        });
        let shared = topic::split_share(request.topic).ok().flatten();
        let filter = shared.map_or(request.topic, |shared| shared.filter);
        if verdict.allowed
            && request.access != Access::Publish
            && let Some(denial) = private_topics::denial(who.user, who.claims, Some(&principal), filter)
        {
            return Some((
                denial,
                "only a superuser reads this topic without a rule that names it".to_owned(),
            ));
        }
        Some((verdict, self.explain(&policy, who.tenant, verdict, reader)))
    }

    /// Describes the rule that decided and where it is defined.
    fn explain(&self, policy: &Policy<'_>, tenant: &str, verdict: Verdict, reader: Reader) -> String {
        let path = |file: &AclFile| match reader {
            Reader::Operator => file.path.display().to_string(),
            Reader::Tenant => "the access control list".to_owned(),
        };
        let rule = |list: Option<&RuleList>| {
            let rule = verdict.rule.and_then(|n| list?.rules().get(n as usize));
            rule.map_or_else(String::new, |r| match reader {
                Reader::Operator => format!("rule \"{}\" ({})", r.name, r.origin),
                Reader::Tenant => format!("rule \"{}\"", r.name),
            })
        };
        match verdict.layer {
            Layer::Open => "there are no rules: everything is allowed".into(),
            Layer::Reserved => "$SYS topics are the broker's own".into(),
            Layer::Node => format!("{} of the node", rule(policy.node)),
            Layer::Tenant => rule(policy.tenant),
            Layer::Credential => "the ACL of its credential".into(),
            Layer::Listener => "the listener's access control list".into(),
            Layer::Service => "the authorization service".into(),
            Layer::Superuser => "a superuser, and no rule of the node matches".into(),
            Layer::List => {
                let file = self.acl_of_tenant(tenant);
                let line = verdict.rule.and_then(|n| file?.acl.rules().get(n as usize)).map(|r| r.line);
                match (file, line) {
                    (Some(file), Some(line)) => format!("{}:{line}", path(file)),
                    (Some(file), None) => path(file),
                    (None, _) => "an access control list".into(),
                }
            }
            Layer::NoRule => match (self.acl_of_tenant(tenant), verdict.allowed) {
                (Some(file), _) => format!("no rule matches, and no line of {}", path(file)),
                (None, true) => "no rule matches, and auth.default_access is \"allow\"".into(),
                (None, false) => "no rule matches".into(),
            },
        }
    }

    fn acl_of_tenant(&self, tenant: &str) -> Option<&AclFile> {
        self.own_acl(tenant).or(self.shared.as_ref())
    }

    fn own_acl(&self, tenant: &str) -> Option<&AclFile> {
        let at = self.tenant_acls.binary_search_by(|(name, _)| name.as_str().cmp(tenant)).ok()?;
        Some(&self.tenant_acls[at].1)
    }

    /// Warns about lists that only deny. Their author expects the other topics to stay open.
    fn warn_about_closed_lists(&self, remarks: &mut Vec<String>) {
        let allows = |list: &Arc<RuleList>| list.rules().iter().any(|rule| rule.effect == Effect::Allow);
        if self.allow_otherwise || self.shared.is_some() || self.ordered.node.as_ref().is_some_and(allows) {
            return;
        }
        if self.ordered.node.is_some()
            && !self.ordered.tenants.values().any(allows)
            && self.tenant_acls.is_empty()
        {
            remarks.push(format!("the node's rules: {ONLY_DENIALS}"));
        }
        for (tenant, list) in &self.ordered.tenants {
            if !allows(list) && self.own_acl(tenant).is_none() {
                remarks.push(format!("the rules of tenant {tenant}: {ONLY_DENIALS}"));
            }
        }
    }

    /// Appends warnings for the log, such as rules that are never evaluated.
    pub fn remarks(&self, remarks: &mut Vec<String>) {
        self.warn_about_closed_lists(remarks);
        if let Some(node) = &self.ordered.node {
            warn_about_shadowed_rules("of the node", node, remarks);
            if let Some(rule) = node.decides_all().and_then(|n| node.rules().get(n as usize)) {
                remarks.push(format!(
                    "node rule \"{}\" ({}) matches every request: tenant rules and access control \
                     lists are never evaluated",
                    rule.name, rule.origin
                ));
            }
        }
        for (tenant, list) in &self.ordered.tenants {
            warn_about_shadowed_rules(&format!("of tenant {tenant}"), list, remarks);
            let all = list.decides_all().and_then(|n| list.rules().get(n as usize));
            if let (Some(rule), Some(file)) = (all, self.acl_of_tenant(tenant)) {
                remarks.push(format!(
                    "rule \"{}\" of tenant {tenant} ({}) matches every request: {} is never evaluated",
                    rule.name,
                    rule.origin,
                    file.path.display()
                ));
            }
        }
        if let Some(file) = &self.shared {
            warn_about_acl(&tenant_suffix(None), &file.acl, remarks);
        }
        for (listener, file) in &self.listener_acls {
            warn_about_acl(&format!(" of listener {listener}"), &file.acl, remarks);
        }
        for (tenant, file) in &self.tenant_acls {
            warn_about_acl(&tenant_suffix(Some(tenant)), &file.acl, remarks);
        }
    }
}

/// Warns about unreachable rules, with one warning for each rule that shadows others.
fn warn_about_shadowed_rules(whose: &str, list: &RuleList, remarks: &mut Vec<String>) {
    let rules = list.rules();
    let mut by_rule: std::collections::BTreeMap<u32, Vec<u32>> = std::collections::BTreeMap::new();
    for (hidden, by) in list.hidden() {
        by_rule.entry(by).or_default().push(hidden);
    }
    for (by, hidden) in by_rule {
        let (Some(rule), Some(first)) =
            (rules.get(by as usize), hidden.first().and_then(|n| rules.get(*n as usize)))
        else {
            continue;
        };
        let mut text = if hidden.len() == 1 {
            format!("rule \"{}\" {whose} ({}) is unreachable", first.name, first.origin)
        } else {
            let n = hidden.len();
            format!("{n} rules {whose}, such as \"{}\" ({}), are unreachable", first.name, first.origin)
        };
        // Writing to a String cannot fail.
        let written = write!(text, ": shadowed by the earlier rule \"{}\"", rule.name);
        debug_assert!(written.is_ok());
        remarks.push(text);
    }
}

fn warn_about_acl(owner_suffix: &str, acl: &Acl, remarks: &mut Vec<String>) {
    let literal =
        |r: &&Rule| r.subject != Subject::Pattern && (r.filter.contains("%c") || r.filter.contains("%u"));
    for rule in acl.rules().iter().filter(literal) {
        let line = rule.line;
        remarks.push(format!(
            "line {line} of the access control list{owner_suffix} is a `topic` line with %c or %u, which are \
             substituted only in `pattern` lines"
        ));
    }
    let is_foreign_wildcard = |level| matches!(level, "*" | "**" | ">" | "%U" | "%C");
    for rule in acl.rules().iter().filter(|rule| rule.filter.split('/').any(is_foreign_wildcard)) {
        remarks.push(format!(
            "line {} of the access control list{owner_suffix} matches `{}` literally: the wildcards are + and #, and the \
             placeholders %u and %c",
            rule.line, rule.filter
        ));
    }
    if acl.rules().is_empty() {
        remarks.push(format!("the access control list{owner_suffix} is empty: every topic is refused"));
    }
}

/// Builds an authorization request. The topic is validated first, as the broker does before it authorizes.
///
/// # Errors
/// Describes what is wrong with the topic.
pub fn checked_request(access: Access, topic: &str, qos: QoS, retain: bool) -> Result<Request<'_>, String> {
    let limits = topic::Limits::default();
    let wrong =
        |what: &str, why: &str| format!("\"{}\" is not a valid topic {what}: {why}", topic.escape_debug());
    match access {
        Access::Publish | Access::Receive => {
            topic::check_name(topic, &limits).map_err(|e| wrong("name", e.why()))?;
            Ok(Request { access, topic, qos, retain })
        }
        Access::Subscribe => {
            let shared = topic::split_share(topic).map_err(|e| wrong("filter", e.why()))?;
            let filter = shared.map_or(topic, |s| s.filter);
            topic::check_filter(filter, &limits).map_err(|e| wrong("filter", e.why()))?;
            // A replay in this spelling joins no group.
            let is_replay = topic.starts_with(mast_core::history::SHARED_PREFIX);
            Ok(Request::subscribe(if is_replay { filter } else { topic }, qos))
        }
    }
}
