//! Converts one ACL rule. Where mast cannot express a part, an allow rule matches less and a deny rule more.

use super::TENANT;
use super::format::term::Term::{self, Atom, List, Tuple};
use super::pattern::{self, Pattern};
use crate::document::Document;
use crate::report::Place;
use mast_config::rules::is_filter;
use mast_core::authz::Network;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Each alternative of a condition repeats the rule's topics, so their number is limited.
const MAX_ALTERNATIVES: usize = 16;
/// A denied filter is repeated for each first level that starts with `$`, so their number is limited too.
const MAX_DOLLAR_LEVELS: usize = 16;
const INVALID_ACTION: &str = "the action must be publish, subscribe or all, optionally with qos and retain";

const UNVERIFIED_NAMES: &str = "user names on a listener without authentication";

/// Patterns for the names that EMQX inserts into a topic as several levels or as a wildcard.
const SPECIAL_NAMES: [&str; 3] = ["*/*", "*+*", "*#*"];

/// Conditions that must all hold, by their keys in mast's rules. One value of each must match.
type Clients = BTreeMap<&'static str, Vec<String>>;

/// What EMQX knew about some clients, but mast does not.
#[derive(Clone, Copy)]
pub(super) struct Unknown {
    /// Those of anonymous clients.
    pub user_names: bool,
    /// Those sent with a token. A rule cannot tell these clients from others.
    pub token_user_names: bool,
    pub attributes: bool,
}

#[derive(Default)]
struct Topics {
    filters: Vec<String>,
    /// Those with `eq`.
    literals: Vec<String>,
    /// One starts with an unknown value. That can start with `$`, which `#` does not match.
    has_unknown_start: bool,
}

impl Topics {
    fn are_all_under_sys(&self) -> bool {
        self.filters.iter().chain(&self.literals).all(|topic| topic.starts_with("$SYS/"))
    }

    fn has_root_wildcard(&self) -> bool {
        self.filters.iter().any(|filter| filter == "#")
    }
}

pub(super) struct Rule {
    place: Place,
    allows: bool,
    /// Alternatives.
    clients: Vec<Clients>,
    publishes: bool,
    subscribes: bool,
    qos: Vec<u8>,
    retain: Option<bool>,
    /// `None` is every topic.
    topics: Option<Topics>,
    /// Further denied filters for clients with special names, by the key of the name's condition.
    fallbacks: BTreeMap<&'static str, Vec<String>>,
    /// The part that could not be expressed.
    loss: Option<&'static str>,
}

/// A rule as EMQX has it. All terms of `who` must match.
pub(super) struct Parts<'a> {
    pub permission: &'a Term<'a>,
    pub who: &'a [&'a Term<'a>],
    pub action: &'a Term<'a>,
    pub topics: &'a [Term<'a>],
}

impl Rule {
    pub fn for_everything(place: &Place, allows: bool) -> Rule {
        Rule {
            place: place.clone(),
            allows,
            clients: vec![Clients::new()],
            publishes: true,
            subscribes: true,
            qos: Vec::new(),
            retain: None,
            topics: None,
            fallbacks: BTreeMap::new(),
            loss: None,
        }
    }

    pub fn new(place: &Place, parts: &Parts<'_>, unknown: Unknown) -> Result<Rule, &'static str> {
        let mut rule = match parts.permission {
            Atom(word @ ("allow" | "deny")) => Rule::for_everything(place, *word == "allow"),
            _ => return Err("a rule must start with allow or deny"),
        };
        rule.clients = rule.all_of(parts.who, unknown);
        rule.set_action(parts.action).ok_or(INVALID_ACTION)?;
        if parts.topics != [Atom("all")] {
            let mut topics = Topics::default();
            for topic in parts.topics {
                rule.add_topic(&mut topics, topic, unknown)
                    .ok_or("a topic must be a string, or {eq, STRING}")?;
            }
            // The default ACL grants these to a user name, and mast lacks EMQX's topics there anyway.
            if rule.allows && topics.are_all_under_sys() {
                rule.loss.take_if(|loss| *loss == UNVERIFIED_NAMES);
            }
            if !topics.has_unknown_start {
                rule.topics = Some(topics);
            }
        }
        Ok(rule)
    }

    pub fn allows(&self) -> bool {
        self.allows
    }

    /// Whether it makes all later rules unreachable.
    pub fn decides_all(&self) -> bool {
        self.is_unconditional() && self.topics.is_none()
    }

    /// Whether later rules can decide at most the topics that start with `$`.
    pub fn decides_ordinary_topics(&self) -> bool {
        self.is_unconditional() && self.topics.as_ref().is_none_or(Topics::has_root_wildcard)
    }

    fn is_unconditional(&self) -> bool {
        let has_every_action =
            self.publishes && self.subscribes && self.qos.is_empty() && self.retain.is_none();
        has_every_action && self.clients.iter().any(Clients::is_empty)
    }

    /// How it differs from the original.
    pub fn difference(&self) -> Option<String> {
        let effect = if self.allows { "allows less" } else { "denies more" };
        let result = if self.clients.is_empty() { "; it is left out" } else { "" };
        self.loss.map(|part| format!("{effect} than in EMQX, because mast cannot match {part}{result}"))
    }

    /// Replaces a condition that cannot be expressed. `wider` matches at least the same clients.
    fn approximate(&mut self, part: &'static str, wider: Clients) -> Vec<Clients> {
        self.loss = Some(part);
        if self.allows { Vec::new() } else { vec![wider] }
    }

    fn who(&mut self, term: &Term<'_>, unknown: Unknown) -> Vec<Clients> {
        let known = match term.fields() {
            _ if *term == Atom("all") => Some(vec![Clients::new()]),
            [Atom("user" | "username"), _] if unknown.token_user_names && !self.allows => {
                Some(self.approximate("user names that verify_claims does not check", Clients::new()))
            }
            [Atom("user" | "username"), name] => self.name("users", name, unknown.user_names),
            [Atom("client" | "clientid"), name] => self.name("client_ids", name, false),
            [Atom("ipaddr"), network] => networks(std::slice::from_ref(network)),
            [Atom("ipaddrs"), List(list)] => networks(list),
            [Atom("client_attr"), name, value] if !unknown.attributes => attribute(name, value),
            [Atom("and"), List(terms)] => Some(self.all_of(&Vec::from_iter(terms), unknown)),
            [Atom("or"), List(terms)] => self.any_of(terms, unknown),
            _ => None,
        };
        known.unwrap_or_else(|| self.approximate("its client condition", Clients::new()))
    }

    fn name(&mut self, key: &'static str, term: &Term<'_>, is_unknown: bool) -> Option<Vec<Clients>> {
        let alternatives = match term.fields() {
            [Atom("re"), regex] => pattern::from_alternatives(&regex.text()?),
            _ => vec![term.text().map(|text| Pattern { is_exact: !text.contains('*'), text })?],
        };
        let is_exact = alternatives.iter().all(|pattern| pattern.is_exact);
        let mut patterns = Vec::new();
        for pattern in alternatives {
            patterns.push(escape(&pattern.text).filter(|text| !text.is_empty())?);
        }
        if is_unknown {
            self.loss = Some(UNVERIFIED_NAMES);
            if !self.allows {
                patterns.push(String::new());
            }
        }
        let clients = Clients::from([(key, patterns)]);
        Some(if is_exact {
            vec![clients]
        } else {
            self.approximate("its name or regular expression", clients)
        })
    }

    fn any_of(&mut self, terms: &[Term<'_>], unknown: Unknown) -> Option<Vec<Clients>> {
        let mut simple = Clients::new();
        let mut alternatives = Vec::new();
        for clients in terms.iter().flat_map(|term| self.who(term, unknown)) {
            if clients.len() == 1 && !clients.contains_key("attributes") {
                for (key, values) in clients {
                    simple.entry(key).or_default().extend(values);
                }
            } else {
                alternatives.push(clients);
            }
        }
        alternatives.extend(simple.into_iter().map(|condition| Clients::from([condition])));
        (alternatives.len() <= MAX_ALTERNATIVES).then_some(alternatives)
    }

    fn all_of(&mut self, terms: &[&Term<'_>], unknown: Unknown) -> Vec<Clients> {
        let mut product = vec![Clients::new()];
        for term in terms {
            let factor = self.who(term, unknown);
            if terms.len() > MAX_ALTERNATIVES || product.len() * factor.len() > MAX_ALTERNATIVES {
                return self.approximate("so many conditions", Clients::new());
            }
            for left in std::mem::take(&mut product) {
                for right in &factor {
                    let mut both = right.clone();
                    both.extend(left.clone());
                    if both.len() == left.len() + right.len() {
                        product.push(both);
                    } else {
                        product.extend(self.approximate("two conditions of one kind", both));
                    }
                }
            }
        }
        product
    }

    fn set_action(&mut self, action: &Term<'_>) -> Option<()> {
        let (name, options) = match action.fields() {
            [name, List(options)] => (name, &options[..]),
            _ => (action, &[][..]),
        };
        match name {
            Atom("publish") => self.subscribes = false,
            Atom("subscribe") => self.publishes = false,
            Atom("all") => {}
            _ => return None,
        }
        let mut levels: Option<Vec<&Term<'_>>> = None;
        // The first `retain` counts.
        for option in options.iter().rev() {
            match option.fields() {
                [Atom("qos"), List(list)] => levels.get_or_insert_default().extend(list),
                [Atom("qos"), level] => levels.get_or_insert_default().push(level),
                [Atom("retain"), Atom("all")] => self.retain = None,
                [Atom("retain"), Atom(flag)] => self.retain = Some(flag.parse().ok()?),
                _ if *option == Atom("retain") => self.retain = Some(true),
                _ => return None,
            }
        }
        let Some(levels) = levels else { return Some(()) };
        self.qos =
            levels.iter().map(|level| level.integer().filter(|qos| *qos <= 2)).collect::<Option<_>>()?;
        self.qos.sort_unstable();
        self.qos.dedup();
        match self.qos.len() {
            0 => self.clients.clear(),
            3 => self.qos.clear(),
            _ => {}
        }
        Some(())
    }

    fn add_topic(&mut self, topics: &mut Topics, term: &Term<'_>, unknown: Unknown) -> Option<()> {
        let text = match term {
            Tuple(pair) if pair.len() == 2 && pair[0] == Atom("eq") => format!("eq {}", pair[1].text()?),
            _ => term.text()?,
        };
        let literal = text.strip_prefix("eq ");
        let filter = literal.unwrap_or(&text);
        // Such a topic never matches in EMQX either.
        if filter.is_empty() || !is_filter(filter) || filter.starts_with("$share/") {
            return Some(());
        }
        let convert = if literal.is_some() { escape } else { template };
        // No condition selects the clients for which these have another value than in EMQX, or several levels.
        let is_uncertain = filter.contains("${client_attrs.")
            || (filter.contains("${username}") && (unknown.user_names || unknown.token_user_names));
        match convert(filter) {
            Some(converted) if literal.is_some() => topics.literals.push(converted),
            Some(converted) if self.allows => {
                if unknown.attributes && filter.contains("${client_attrs.") {
                    self.loss = Some("an attribute that only client_attrs_init sets");
                } else if unknown.user_names && filter.contains("${username}") {
                    self.loss = Some(UNVERIFIED_NAMES);
                }
                topics.filters.push(converted);
            }
            Some(converted) if !is_uncertain => {
                topics.filters.push(converted);
                for (placeholder, key) in [("${clientid}", "client_ids"), ("${username}", "users")] {
                    if filter.contains(placeholder) {
                        self.loss.get_or_insert("a placeholder whose value contains /, + or #");
                        self.fallbacks.entry(key).or_default().push(widen(filter));
                    }
                }
            }
            _ => {
                self.loss = Some("a placeholder in its topic");
                if !self.allows {
                    let wider = widen(filter);
                    topics.has_unknown_start |= wider == "#";
                    topics.filters.push(wider);
                }
            }
        }
        Some(())
    }

    /// mast's actions, each with its topics. An empty list is every topic.
    fn actions(&self) -> Vec<(&'static str, Vec<String>)> {
        let mut actions = Vec::new();
        let Some(Topics { filters, literals, .. }) = &self.topics else {
            if self.publishes && self.subscribes && self.retain.is_none() {
                return vec![("all", Vec::new())];
            }
            actions.extend(self.publishes.then_some(("publish", Vec::new())));
            actions.extend(self.subscribes.then_some(("subscribe", Vec::new())));
            return actions;
        };
        if self.publishes {
            let names = literals.iter().filter(|literal| !literal.contains(['+', '#']));
            actions.push(("publish", filters.iter().chain(names).cloned().collect()));
        }
        if self.subscribes && self.allows {
            // mast's `subscribe` would also accept a filter that only overlaps the rule's.
            actions.push(("subscribe-pattern", filters.clone()));
            actions.push(("subscribe-literal", literals.clone()));
            actions.push(("receive", filters.iter().chain(literals).cloned().collect()));
        } else if self.subscribes {
            // In EMQX, a rule's `+` also matches a subscription's `#`.
            let wider = filters.iter().filter_map(|filter| {
                let stem = filter.trim_end_matches("/#").strip_suffix('+')?;
                Some(format!("{stem}#"))
            });
            actions.push(("subscribe", filters.clone()));
            actions.push(("subscribe-literal", wider.chain(literals.iter().cloned()).collect()));
        }
        actions.retain(|(_, topics)| !topics.is_empty());
        actions
    }

    /// The denial of `filters` to those of its clients that have a special name under `key`.
    fn fallback(&self, key: &'static str, filters: &[String]) -> Rule {
        let mut clients = self.clients.clone();
        clients.retain_mut(|conditions| {
            let names = conditions.entry(key).or_insert_with(|| vec!["*".to_owned()]);
            if names.iter().any(|name| name.contains('*')) {
                *names = Vec::from(SPECIAL_NAMES.map(String::from));
            }
            names.retain(|name| name.contains(['/', '+', '#']));
            !names.is_empty()
        });
        // A leading value can start with `$`, which `#` does not match.
        let has_prefixes = filters.iter().all(|filter| filter != "#");
        Rule {
            clients,
            publishes: self.publishes,
            subscribes: self.subscribes,
            qos: self.qos.clone(),
            retain: self.retain,
            topics: has_prefixes.then(|| Topics { filters: filters.to_vec(), ..Topics::default() }),
            ..Rule::for_everything(&self.place, false)
        }
    }

    pub fn write(&self, document: &mut Document) {
        for (key, filters) in &self.fallbacks {
            self.fallback(key, filters).write(document);
        }
        for (action, topics) in self.actions() {
            for clients in &self.clients {
                let section = document.element(&format!("tenant.{TENANT}.rule"), &self.place);
                section.set("effect", if self.allows { "allow" } else { "deny" }).set("action", action);
                if !topics.is_empty() {
                    section.set("topics", &topics);
                }
                for (key, values) in clients {
                    section.set(key, values);
                }
                if !self.qos.is_empty() && action != "receive" {
                    section.set("qos", &self.qos);
                }
                if let Some(retain) = self.retain
                    && action == "publish"
                {
                    section.set("retain", retain);
                }
            }
        }
    }
}

/// Makes the leading wildcards of deny rules match topics that start with `$`, as they do in older versions of EMQX.
///
/// No filter of mast matches every such first level. A leading `+` is therefore repeated for the levels that allow rules
/// name, and later rules for every topic are narrowed to those levels. Returns whether a rule was narrowed.
pub(super) fn deny_dollar_topics(rules: &mut [Rule]) -> bool {
    let mut levels = BTreeSet::from(["$SYS".to_owned()]);
    for topics in rules.iter().filter(|rule| rule.allows).filter_map(|rule| rule.topics.as_ref()) {
        let first_levels =
            topics.filters.iter().chain(&topics.literals).filter_map(|filter| filter.split('/').next());
        // `${` starts a placeholder, whose value never starts a granted topic with `$`.
        let named = first_levels.filter(|level| level.starts_with('$') && !level.starts_with("${"));
        levels.extend(named.map(str::to_owned));
    }
    // Below this level, a filter would be a shared subscription.
    levels.remove("$share");
    let mut has_partial_denial = false;
    let mut has_narrowed = false;
    for rule in rules {
        if rule.allows {
            if has_partial_denial && rule.topics.is_none() {
                let filters =
                    levels.iter().map(|level| format!("{level}/#")).chain(["#".to_owned()]).collect();
                rule.topics = Some(Topics { filters, ..Topics::default() });
                has_narrowed = true;
            }
            continue;
        }
        let Some(topics) = &mut rule.topics else { continue };
        let has_plus = topics.filters.iter().any(|filter| filter.starts_with('+'));
        if topics.has_root_wildcard() || (has_plus && levels.len() > MAX_DOLLAR_LEVELS) {
            rule.topics = None;
            continue;
        }
        has_partial_denial |= has_plus;
        for filters in rule.fallbacks.values_mut().chain([&mut topics.filters]) {
            let tails = filters.iter().filter_map(|filter| filter.strip_prefix('+'));
            let copies: Vec<String> =
                tails.flat_map(|tail| levels.iter().map(move |level| format!("{level}{tail}"))).collect();
            filters.extend(copies);
        }
    }
    has_narrowed
}

fn networks(terms: &[Term<'_>]) -> Option<Vec<Clients>> {
    let sources: Vec<String> = terms.iter().map(network).collect::<Option<_>>()?;
    Some(if sources.is_empty() { Vec::new() } else { vec![Clients::from([("sources", sources)])] })
}

/// EMQX ignores the bits after the prefix, which mast refuses.
fn network(term: &Term<'_>) -> Option<String> {
    let mut text = term.text()?;
    if let Some((address, bits)) = text.split_once('/') {
        let bits: u32 = bits.parse().ok()?;
        let base: IpAddr = match address.parse().ok()? {
            IpAddr::V4(address) => (address & Ipv4Addr::from_bits(!u32::MAX.unbounded_shr(bits))).into(),
            IpAddr::V6(address) => (address & Ipv6Addr::from_bits(!u128::MAX.unbounded_shr(bits))).into(),
        };
        text = format!("{base}/{bits}");
    }
    Network::parse(&text).is_ok().then_some(text)
}

fn attribute(name: &Term<'_>, value: &Term<'_>) -> Option<Vec<Clients>> {
    let name = name.text().filter(|name| is_attribute(name))?;
    Some(vec![Clients::from([("attributes", vec![format!("{name}={}", escape(&value.text()?)?)])])])
}

fn is_attribute(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}

/// The text as a template without placeholders, if it can be written as one.
fn escape(text: &str) -> Option<String> {
    (!text.contains("${") && !text.contains('\0')).then(|| text.replace('%', "%%"))
}

/// The filter with `#` in place of all levels from its first placeholder on.
fn widen(filter: &str) -> String {
    let levels = filter.split('/').map_while(escape).chain(["#".to_owned()]);
    Vec::from_iter(levels).join("/")
}

fn template(filter: &str) -> Option<String> {
    let is_known = |after: &str| match after.split_once('}') {
        Some(("username" | "clientid", _)) => true,
        Some((name, _)) => name.strip_prefix("client_attrs.").is_some_and(is_attribute),
        None => false,
    };
    let converted = filter.replace('%', "%%").replace("${username}", "%u").replace("${clientid}", "%c");
    filter.split("${").skip(1).all(is_known).then_some(converted)
}
