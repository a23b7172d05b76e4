//! Converts the authorization sources to one list of tenant rules. A source that cannot be converted might deny
//! anything, so it becomes a rule that denies everything.

use super::conflicts::{Conflicts, DEFAULT_ACL_FILE, inline_rules};
use super::database::Database;
use super::format::node::Node;
use super::format::term::Term::{self, Atom, Integer, List, Tuple};
use super::format::{MAX_TEXT_BYTES, SyntaxError, consult};
use super::http;
use super::installation::{Installation, Tables, UNKNOWN_RECORD};
use super::layers::EMPTY_FILE;
use super::plan::Plan;
use super::rule::{self, Parts, Rule, Unknown};
use super::version::Version;
use crate::report::{Outcome, Place};
use std::slice;

const TABLE: &str = "emqx_acl";

/// How this installation finds and reads its ACL file.
#[derive(Clone, Copy)]
struct Dialect {
    default_file: Option<&'static str>,
    /// Whether `{allow, all}` covers topics that start with `$`.
    all_matches_dollar: bool,
    security_profile: &'static str,
}

pub(super) fn convert(
    plan: &mut Plan<'_>,
    emqx: &mut Installation,
    has_anonymous: bool,
    conflicts: Conflicts,
    database: Option<&Database>,
) {
    let config = &emqx.config;
    let mut zones = config.entries("zones").into_iter().map(|(_, zone)| zone).chain([config]);
    let attributes = zones.any(|zone| !zone.items("mqtt.client_attrs_init").is_empty());
    let unknown =
        Unknown { user_names: has_anonymous, token_user_names: plan.has_unbound_tokens(), attributes };
    let default_source = Node::empty(config.place().clone());
    let mut sources = Vec::new();
    if config.get("authorization.sources").is_none() {
        sources.push(("file", &default_source));
    }
    for node in config.items("authorization.sources").into_iter().filter(|node| node.is_enabled()) {
        sources.push((node.text("type").unwrap_or_default(), node));
    }
    let mut rules: Vec<Rule> = Vec::new();
    // The HTTP source, and the number of rules before it.
    let mut service = None;
    let mut seen = Vec::new();
    let mut why_unreachable = "left out, because an earlier rule decides everything";
    if conflicts.sources {
        why_unreachable = "left out, because the export and the files disagree";
        rules.push(Rule::for_everything(config.place(), false));
    }
    let dialect = Dialect {
        // An emqx.conf that was not passed may name other sources.
        default_file: emqx.has_main_file.then_some(DEFAULT_ACL_FILE),
        all_matches_dollar: emqx.version.is_some_and(Version::all_matches_dollar),
        security_profile: if emqx.is_hardened { "hardened" } else { "legacy" },
    };
    for (kind, node) in sources {
        let subject = format!("authorization source {kind:.32}");
        if rules.last().is_some_and(Rule::decides_all) {
            node.mark_reported();
            plan.report.add(Outcome::Changed, node.place(), &subject, why_unreachable);
            continue;
        }
        if !matches!(kind, "file" | "built_in_database") && rules.iter().any(Rule::decides_ordinary_topics) {
            node.mark_reported();
            let note = "left out, because it decides only topics that start with $; these are denied";
            plan.report.add(Outcome::Changed, node.place(), &subject, note);
            rules.push(Rule::for_everything(node.place(), false));
            continue;
        }
        let is_repeated = seen.contains(&kind);
        seen.push(kind);
        let converted = match kind {
            _ if is_repeated => Err("it appears twice".to_owned()),
            _ if node.text("precondition").is_some() => Err("mast has no preconditions".to_owned()),
            "file" => from_file(plan, node, dialect, unknown),
            "built_in_database" => from_table(plan, &mut emqx.tables, unknown).map_err(str::to_owned),
            "http" => {
                service = Some((node, rules.len()));
                continue;
            }
            // A login's ACL precedes all rules.
            "postgresql" => match database.filter(|_| rules.is_empty() && service.is_none()) {
                Some(database) => match database.add_acl(plan, node) {
                    Ok(()) => continue,
                    Err(reason) => Err(reason.to_owned()),
                },
                None => {
                    Err("it is converted only as the first source, if all clients log in through PostgreSQL"
                        .to_owned())
                }
            },
            _ => Err("mast cannot query it".to_owned()),
        };
        match converted {
            Ok(mut own) => {
                own.truncate(own.iter().position(Rule::decides_all).map_or(own.len(), |last| last + 1));
                plan.report.add(
                    Outcome::CarriedOver,
                    node.place(),
                    &subject,
                    format!("rules: {}", own.len()),
                );
                rules.extend(own);
            }
            Err(reason) => {
                why_unreachable = "left out, because it follows a source that is not converted";
                rules.push(deny_instead(plan, node, &subject, &reason));
            }
        }
    }
    if let Some(path) = &plan.inputs.acl
        && !seen.contains(&"file")
    {
        plan.report.add(
            Outcome::Decision,
            &Place::file(path),
            "not imported",
            "no converted authorization source uses a file",
        );
    }
    let no_match = config.text("authorization.no_match");
    if !rules.last().is_some_and(Rule::decides_all) {
        let allows = match no_match {
            Some(word) => word == "allow" && !conflicts.no_match,
            None => allows_by_default(plan, emqx, &rules),
        };
        rules.push(Rule::for_everything(config.place(), allows));
    }
    if let Some((node, position)) = service {
        add_service(plan, config, node, position, &mut rules, unknown);
    }
    if emqx.version.is_none_or(Version::wildcards_match_dollar) && rule::deny_dollar_topics(&mut rules) {
        let note =
            "a denied filter starts with +, so only those that are under $SYS or in a rule can be allowed";
        plan.report.add(Outcome::Changed, config.place(), "topics that start with $", note);
        rules.push(Rule::for_everything(config.place(), false));
    }
    for rule in &rules {
        rule.write(&mut plan.document);
    }
}

/// The result for an operation that no rule matches, if the files lack `no_match`.
fn allows_by_default(plan: &mut Plan<'_>, emqx: &Installation, rules: &[Rule]) -> bool {
    let remedy = match emqx.version {
        _ if !emqx.has_main_file => "pass emqx.conf too",
        None => "its default depends on the version, so name that with --emqx-version",
        Some(version) => return version.allows_unmatched(),
    };
    let outcome =
        if rules.iter().any(Rule::decides_ordinary_topics) { Outcome::Changed } else { Outcome::Decision };
    let note = format!("not in these files, so mast denies what no rule matches; {remedy}");
    plan.report.add(outcome, emqx.config.place(), "authorization.no_match", note);
    false
}

fn deny_instead(plan: &mut Plan<'_>, node: &Node, subject: &str, reason: &str) -> Rule {
    plan.leave_out(node, subject, &format!("{reason}; everything that it would decide is denied"));
    Rule::for_everything(node.place(), false)
}

/// In mast, both the rules and the service must allow. Later rules that end in a denial would block all of the service's
/// grants, so the service's own default replaces them.
fn add_service(
    plan: &mut Plan<'_>,
    config: &Node,
    node: &Node,
    position: usize,
    rules: &mut Vec<Rule>,
    unknown: Unknown,
) {
    let subject = "authorization source http";
    let allows_rest = rules.iter().find(|rule| rule.decides_ordinary_topics()).is_some_and(Rule::allows)
        || rules.last().is_some_and(Rule::allows);
    if let Err(reason) = http::authorizer(plan, config, node, allows_rest, unknown) {
        rules.truncate(position);
        return rules.push(deny_instead(plan, node, subject, &reason));
    }
    let (outcome, note) = match rules.len() {
        1 => (Outcome::CarriedOver, ""),
        _ if allows_rest => (Outcome::Decision, "both the rules and the service must now allow an operation"),
        _ => (
            Outcome::Decision,
            "the service must also allow what earlier rules allow, and later rules are left out",
        ),
    };
    plan.report.add(outcome, node.place(), subject, note);
    if !allows_rest {
        rules.truncate(position);
        rules.push(Rule::for_everything(node.place(), true));
    }
}

fn from_file(
    plan: &mut Plan<'_>,
    source: &Node,
    dialect: Dialect,
    unknown: Unknown,
) -> Result<Vec<Rule>, String> {
    source.mark_reported();
    // An export has the active rules. The file in `etc` is stale once the dashboard has changed them.
    let (start, text) = match (inline_rules(source), &plan.inputs.acl) {
        (Some(node), acl) => {
            if let Some(path) = acl {
                plan.report.add(
                    Outcome::Changed,
                    &Place::file(path),
                    "not imported",
                    "the export has the active rules",
                );
            }
            (node.place().clone(), Ok(source.text("rules").unwrap_or_default().to_owned()))
        }
        (None, Some(path)) => (Place::file(path), plan.source.text(path)),
        (None, None) => {
            let setting =
                source.text("path").or(dialect.default_file).ok_or("pass its acl.conf with --acl")?;
            let (path, text) = plan
                .read_from_etc(setting)
                .map_err(|reason| format!("{reason}, or pass the file with --acl"))?;
            plan.report.add(Outcome::CarriedOver, &Place::file(&path), "ACL", "found with --etc");
            (Place::file(&path), Ok(text))
        }
    };
    let text = plan.checked(&start, "cannot be read", text).ok_or("it cannot be read")?;
    if text.trim().is_empty() && inline_rules(source).is_none() {
        plan.report.add(Outcome::Decision, &start, "ACL", EMPTY_FILE);
    }
    let terms = consult::parse(&text).map_err(|SyntaxError { line, problem }| {
        plan.report.add(Outcome::Error, &start.at(start.line + line), "ACL", problem);
        "it is invalid"
    })?;
    let all = &Atom("all");
    let ordinary_topics = [Term::Bytes("#".as_bytes().into())];
    let mut rules = Vec::new();
    for (line, term) in &terms {
        let place = start.at(start.line + line);
        let new = |permission, who, action, topics| {
            Rule::new(&place, &Parts { permission, who: &[who], action, topics }, unknown)
        };
        let rule = match term.fields() {
            [permission, who]
                if matches!(who.fields(), [Atom("security_profile"), Atom("legacy" | "hardened")]) =>
            {
                if who.fields().last() != Some(&Atom(dialect.security_profile)) {
                    continue;
                }
                new(permission, all, all, slice::from_ref(all))
            }
            [permission @ Atom("allow"), who] if !dialect.all_matches_dollar => {
                new(permission, who, all, ordinary_topics.as_slice())
            }
            [permission, who] => new(permission, who, all, slice::from_ref(all)),
            [permission, who, action, Atom("all")] => new(permission, who, action, slice::from_ref(all)),
            [permission, who, action, List(topics)] => new(permission, who, action, topics),
            _ => Err("expected {PERMISSION, WHO, ACTION, [TOPIC, ...]} or {PERMISSION, all}"),
        };
        let rule = plan.checked(&place, "ACL", rule).ok_or("it is invalid")?;
        if let Some(note) = rule.difference() {
            plan.report.add(Outcome::Decision, &place, "rule", note);
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// EMQX checks the rules for the client ID, then those for the user name, then those for all clients.
fn from_table(plan: &mut Plan<'_>, tables: &mut Tables, unknown: Unknown) -> Result<Vec<Rule>, &'static str> {
    let place = tables.place(TABLE);
    let mut groups: [Vec<Rule>; 3] = Default::default();
    let exists = tables.read(plan, TABLE, |plan, fields| {
        let [key, List(entries)] = fields else { return Err(UNKNOWN_RECORD) };
        let name = key.fields().last().and_then(Term::text).unwrap_or_default();
        let named = |kind| Tuple(vec![Atom(kind), Term::Bytes(name.as_bytes().into())]);
        // Each rule repeats the name.
        if name.len() * entries.len() > MAX_TEXT_BYTES {
            return Err("one client has too many rules");
        }
        let (group, owner) = match key.fields() {
            [Integer(2), _] => (0, named("clientid")),
            [Integer(1), _] => (1, named("username")),
            _ if *key == Integer(0) => (2, Atom("all")),
            _ => return Err(UNKNOWN_RECORD),
        };
        let all = Atom("all");
        for entry in entries {
            let [permission, condition @ .., action, topic] = entry.fields() else {
                return Err(UNKNOWN_RECORD);
            };
            let who = match condition {
                [] => [&owner, &all],
                [condition] => [&owner, condition],
                _ => return Err(UNKNOWN_RECORD),
            };
            let rule = Rule::new(
                &place,
                &Parts { permission, who: &who, action, topics: slice::from_ref(topic) },
                unknown,
            )?;
            if let Some(note) = rule.difference() {
                plan.report.add(Outcome::Decision, &place, format!("rule {name:.64}").trim_end(), note);
            }
            groups[group].push(rule);
        }
        Ok(())
    });
    if exists { Ok(groups.into_iter().flatten().collect()) } else { Err("its rules are only in an export") }
}
