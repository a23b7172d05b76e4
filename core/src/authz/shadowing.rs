//! Finds rules that are unreachable because an earlier rule matches all their requests.

use super::index::{Index, Uses, cost_of};
use super::ordered::OrderedRule;
use super::template::Template;
use crate::topic::covers;
use alloc::vec::Vec;

/// The analysis may do this much work per unit of the list's size, plus [`BASE_WORK`]. The unit is that of [`cost_of`].
const WORK_PER_UNIT: u64 = 32;
const BASE_WORK: u64 = 1 << 20;

/// The unreachable rules, each with the first rule that shadows it, and the work done. Once the work is used up, the
/// remaining rules count as reachable.
pub(super) fn hidden(rules: &[OrderedRule]) -> (Vec<(u32, u32)>, u64) {
    let size: u64 = rules.iter().flat_map(OrderedRule::filters).map(cost_of).sum();
    let can_shadow = |rule: &OrderedRule, filter: Option<&Template>| {
        rule.is_unconditional() && filter.is_none_or(|filter| filter.plain().is_some())
    };
    let index = Index::new(rules, can_shadow);
    let mut search = Search { rules, index: &index, work: 0, max_work: BASE_WORK + WORK_PER_UNIT * size };
    let found = (0..).zip(rules).filter_map(|(number, rule)| Some((number, search.shadow_of(number, rule)?)));
    (found.collect(), search.work)
}

struct Search<'a> {
    rules: &'a [OrderedRule],
    index: &'a Index,
    work: u64,
    max_work: u64,
}

impl<'a> Search<'a> {
    /// `None` once the work is used up.
    fn spend(&mut self, work: u64) -> Option<()> {
        self.work += work;
        (self.work <= self.max_work).then_some(())
    }

    fn shadow_of(&mut self, number: u32, later: &OrderedRule) -> Option<u32> {
        let mut topics = Vec::new();
        for filter in later.filters() {
            let covering = self.covering(number, later, filter).filter(|found| !found.is_empty())?;
            topics.push(covering);
        }
        // A shadowing rule covers every topic, so the topic with the fewest covering rules has all candidates.
        topics.sort_by_key(|covering| covering.iter().map(|uses| uses.len()).sum::<usize>());
        let mut first = number;
        for uses in &topics[0] {
            for candidate in uses.iter().map(|position| position.rule) {
                if candidate >= first {
                    break;
                }
                if self.covers_all(candidate, &topics[1..])? {
                    first = candidate;
                }
            }
        }
        (first < number).then_some(first)
    }

    /// The filters of earlier rules that cover `filter` of the rule `later`, with an action that includes its own.
    fn covering(
        &mut self,
        number: u32,
        later: &OrderedRule,
        filter: Option<&Template>,
    ) -> Option<Vec<&'a Uses>> {
        let inner = filter.map(Template::widest);
        let (index, mut found) = (self.index, Vec::new());
        self.spend(cost_of(None) * index.shapes() as u64)?;
        for uses in index.covering(inner.as_deref().unwrap_or("#")) {
            let rule = &self.rules[uses[0].rule as usize];
            let outer = rule.topics.get(uses[0].topic as usize);
            self.spend(cost_of(outer) + inner.as_ref().map_or(0, |inner| inner.len() as u64))?;
            let is_covered = match (outer.and_then(Template::plain), &inner) {
                (None, _) => true,
                (Some(outer), None) => outer == "#",
                (Some(outer), Some(inner)) => covers(outer, inner),
            };
            if is_covered && uses[0].rule < number && rule.action.contains(later.action) {
                found.push(uses);
            }
        }
        Some(found)
    }

    fn covers_all(&mut self, rule: u32, topics: &[Vec<&Uses>]) -> Option<bool> {
        for covering in topics {
            self.spend(cost_of(None) * covering.len() as u64)?;
            if !covering.iter().any(|uses| uses.binary_search_by_key(&rule, |position| position.rule).is_ok())
            {
                return Some(false);
            }
        }
        Some(true)
    }
}
