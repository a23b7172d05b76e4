//! A client's view of long rule lists. The rules stay in the list that all clients share; the client keeps one bit per
//! rule, and the values of its placeholders.

use super::index::{Position, Uses};
use super::ordered::{Action, Effect, OrderedRule, QosSet, RuleList};
use super::policy::Who;
use super::principal::{Access, Layer, Request, ResolvedRule, Verdict};
use crate::identity::Claims;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The rules of one list whose conditions hold for a client.
#[derive(Clone, Debug)]
pub(super) struct SharedRules {
    /// How many of the client's own resolved rules are evaluated before these.
    after: usize,
    layer: Layer,
    list: RuleList,
    /// A bit per rule.
    applies: Box<[u64]>,
    tenant: Box<str>,
    user: Option<Box<str>>,
    client_id: Box<str>,
    claims: Claims,
}

impl SharedRules {
    /// `applying` holds the indexes of the rules whose conditions hold.
    pub fn new(list: &RuleList, layer: Layer, who: &Who<'_>, applying: &[u32], after: usize) -> SharedRules {
        let mut applies = alloc::vec![0; list.rules().len().div_ceil(64)];
        applying.iter().for_each(|rule| applies[*rule as usize / 64] |= 1 << (rule % 64));
        SharedRules {
            after,
            layer,
            list: list.clone(),
            applies: applies.into(),
            tenant: who.tenant.into(),
            user: who.user.map(Box::from),
            client_id: who.client_id.into(),
            claims: who.claims.clone(),
        }
    }

    pub const fn after(&self) -> usize {
        self.after
    }

    fn who(&self) -> Who<'_> {
        Who {
            tenant: &self.tenant,
            user: self.user.as_deref(),
            client_id: &self.client_id,
            claims: &self.claims,
        }
    }

    fn applies(&self, rule: u32) -> bool {
        self.applies[rule as usize / 64] & (1 << (rule % 64)) != 0
    }

    /// The rules that apply, with their indexes.
    pub fn rules(&self) -> impl Iterator<Item = (u32, &OrderedRule)> {
        (0..).zip(self.list.rules()).filter(|(index, _)| self.applies(*index))
    }

    /// The number of rules that [`SharedRules::copy_into`] appends.
    pub fn count(&self) -> usize {
        self.rules().map(|(_, rule)| rule.topics.len().max(1)).sum()
    }

    /// Appends the rules in the form that short lists have.
    pub fn copy_into(&self, out: &mut Vec<ResolvedRule>) {
        let end = out.len() + self.count();
        self.rules().for_each(|(index, rule)| rule.resolve(self.layer, index, &self.who(), out));
        // A topic with an unusable value yields no rule. One that matches nothing keeps the count the same in a replay.
        let (action, qos, layer) = (Action::Publish, QosSet::of(&[]), self.layer);
        let filler = ResolvedRule {
            filter: None,
            exact: false,
            allow: false,
            action,
            qos,
            retain: None,
            is_general: false,
            layer,
            index: 0,
        };
        out.resize(end, filler);
    }

    /// Like [`SharedRules::copy_into`], for the rules that have a topic in common with a filter.
    pub fn copy_overlapping(&self, filter: &str, out: &mut Vec<ResolvedRule>) {
        let index = self.list.index();
        let candidates = index.covering(filter).chain(index.narrower(filter)).flatten();
        let mut positions = Vec::from_iter(candidates.filter(|position| self.applies(position.rule)));
        positions.sort_unstable();
        let resolved = positions.into_iter().filter_map(|position| {
            let rule = &self.list.rules()[position.rule as usize];
            rule.for_topic(rule.topics.get(position.topic as usize), self.layer, position.rule, &self.who())
        });
        out.extend(resolved.filter(|rule| rule.overlaps(filter)));
    }

    /// The verdict of the first rule that matches.
    pub fn check(&self, request: &Request<'_>) -> Option<Verdict> {
        let index = self.list.index();
        let mut first = None;
        let mut visit = |uses: &Uses| first = self.first_match(uses, first, request).or(first);
        index.covering(request.topic).for_each(&mut visit);
        if request.access == Access::Subscribe {
            index.narrower(request.topic).for_each(&mut visit);
        }
        let rule = first?.rule;
        let allowed = self.list.rules()[rule as usize].effect == Effect::Allow;
        Some(Verdict { allowed, layer: self.layer, rule: Some(rule) })
    }

    /// The first of a filter's uses that matches, if it precedes `before`.
    fn first_match(&self, uses: &Uses, before: Option<Position>, request: &Request<'_>) -> Option<Position> {
        let rules = self.list.rules();
        if !rules[uses[0].rule as usize].action.includes(request.access) {
            return None;
        }
        let earlier = uses.iter().take_while(|position| before.is_none_or(|before| **position < before));
        let (position, resolved) = earlier
            .filter(|position| self.applies(position.rule))
            .map(|position| {
                (*position, rules[position.rule as usize].for_all_topics(self.layer, position.rule))
            })
            .find(|(_, resolved)| resolved.matches_qos_and_retain(request))?;
        let matches = match rules[position.rule as usize].topics.get(position.topic as usize) {
            None => true,
            Some(topic) => match topic.plain() {
                Some(filter) => resolved.matches_topic(filter, request),
                None => topic
                    .filter(&self.who(), !resolved.allow)
                    .is_some_and(|filter| resolved.matches_topic(&filter, request)),
            },
        };
        matches.then_some(position)
    }
}
