//! Chooses the tenants to which a shared definition applies.

use crate::kind::Kind;
use crate::table::section;
use mast_core::authz::glob_matches;
use mast_core::tenant::registry::check_name;

/// The most entries of each list. Every new tenant is compared with all of them.
const MAX_ENTRIES: usize = 1000;

section! {
    /// Selects each tenant that either list names.
    Selector {
        /// Tenant names, in which `*` stands for any text.
        tenants: Vec<String> = "", Kind::List;
        /// Plans whose tenants are selected too.
        plans: Vec<String> = "", Kind::List;
    }
}

/// Why a selector is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectorError {
    /// `tenants` or `plans`.
    pub key: &'static str,
    pub problem: String,
}

impl Selector {
    pub fn selects(&self, tenant: &str, plan: Option<&str>) -> bool {
        self.tenants.iter().any(|pattern| glob_matches(pattern, tenant))
            || plan.is_some_and(|plan| self.names_plan(plan))
    }

    pub fn names_plan(&self, plan: &str) -> bool {
        self.plans.iter().any(|name| name == plan)
    }

    /// Refuses entries that can match nothing. Only a running node knows which plans exist.
    pub fn check(&self) -> Result<(), SelectorError> {
        if self.tenants.is_empty() && self.plans.is_empty() {
            let problem = "no tenant is selected: set tenants, such as \"*\", or plans".to_owned();
            return Err(SelectorError { key: "tenants", problem });
        }
        let is_pattern = |text: &str| check_name(&text.replace('*', "x")).is_ok();
        check_list("tenants", &self.tenants, is_pattern, "a tenant's name, in which * stands for any text")?;
        check_list("plans", &self.plans, crate::connector::is_valid_name, "a plan's name")
    }
}

fn check_list(
    key: &'static str,
    entries: &[String],
    is_valid: impl Fn(&str) -> bool,
    expected: &str,
) -> Result<(), SelectorError> {
    if entries.len() > MAX_ENTRIES {
        return Err(SelectorError { key, problem: format!("has more than {MAX_ENTRIES} entries") });
    }
    match entries.iter().find(|entry| !is_valid(entry)) {
        Some(entry) => Err(SelectorError { key, problem: format!("{entry:.80?}: expected {expected}") }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selector(tenants: &[&str], plans: &[&str]) -> Selector {
        let owned = |list: &[&str]| list.iter().map(|entry| (*entry).to_owned()).collect();
        Selector { tenants: owned(tenants), plans: owned(plans) }
    }

    #[test]
    fn either_list_selects_and_an_empty_one_selects_nothing() {
        let both = selector(&["eu-*"], &["pro"]);
        assert!(both.selects("eu-1", None));
        assert!(both.selects("us-1", Some("pro")));
        assert!(!both.selects("us-1", Some("free")));
        assert!(!selector(&[], &["pro"]).selects("eu-1", None));
        assert!(!selector(&["eu"], &[]).selects("eu-1", Some("pro")));
    }

    #[test]
    fn entries_that_can_match_nothing_are_refused() {
        let key =
            |tenants: &[&str], plans: &[&str]| selector(tenants, plans).check().err().map(|error| error.key);
        assert_eq!(key(&["*", "a-*"], &["pro"]), None);
        assert_eq!(key(&[], &[]), Some("tenants"));
        assert_eq!(key(&["a/#"], &[]), Some("tenants"));
        assert_eq!(key(&[], &["*"]), Some("plans"));
    }
}
