//! Parses a rule's SQL, and gives mast's expression for each field that it selects.

use super::condition;
use crate::document::Section;

pub(super) const MAX_SQL_BYTES: usize = 8192;
/// A path is repeated for each use of its name, and a comparison repeats it for each member.
const MAX_PATH_BYTES: usize = 512;
/// The fields of EMQX's messages, each with mast's expression.
const FIELDS: [(&str, &str); 10] = [
    ("id", "id"),
    ("clientid", "client_id"),
    ("username", "username"),
    ("topic", "topic"),
    ("qos", "qos"),
    ("payload", "text"),
    ("timestamp", "time"),
    ("publish_received_at", "time"),
    ("event", "\"message.publish\""),
    ("flags", FLAGS),
];
const FLAGS: &str = "{\"dup\": false, \"retain\": retain}";
const FILLED_LEVELS: &str = "levels.filter(level, level != \"\")";
/// How the result of `SELECT *` differs from EMQX's.
pub(super) const MISSING_FIELDS: &str = "the body lacks peerhost, peername, node, pub_props, client_attrs and metadata, its qos is 1 for 2, and its id has another form";
/// EMQX's event topics, in the old and the new spelling, each with mast's event.
const EVENTS: [(&str, &str); 6] = [
    ("$events/client_connected", "connect"),
    ("$events/client/connected", "connect"),
    ("$events/client_disconnected", "disconnect"),
    ("$events/client/disconnected", "disconnect"),
    ("$events/session_subscribed", "subscribe"),
    ("$events/session/subscribed", "subscribe"),
];

/// `SELECT fields FROM topics WHERE condition`.
pub(super) struct Query<'a> {
    /// Names and expressions.
    fields: Vec<(&'a str, String)>,
    /// Whether it has `*`, which also selects a message's properties.
    selects_all: bool,
    topics: Vec<&'a str>,
    /// mast's client events, in place of topics.
    events: Vec<&'static str>,
    condition: Option<String>,
}

pub(super) fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// The text after a leading keyword.
pub(super) fn after<'a>(text: &'a str, keyword: &str) -> Option<&'a str> {
    let (start, rest) = text.trim_start().split_at_checked(keyword.len())?;
    start.eq_ignore_ascii_case(keyword).then_some(rest.trim_start())
}

/// The characters that are outside quotes and parentheses, with their offsets.
fn outermost(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut quote = None;
    let mut depth = 0_usize;
    text.char_indices().filter(move |(_, c)| {
        match (quote, *c) {
            (Some(open), c) if open == c => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(*c),
            (None, '(') => depth += 1,
            (None, ')') => depth = depth.saturating_sub(1),
            (None, _) => return depth == 0,
        }
        false
    })
}

/// The items of a list with commas.
pub(super) fn items(list: &str) -> Vec<&str> {
    let ends = outermost(list).filter(|(_, c)| *c == ',').map(|(at, _)| at).chain([list.len()]);
    let mut start = 0;
    ends.map(|end| list[std::mem::replace(&mut start, end + 1)..end].trim()).collect()
}

/// The text before and after a keyword.
fn split_at_keyword<'a>(text: &'a str, keyword: &str) -> Option<(&'a str, &'a str)> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '.';
    outermost(text).find_map(|(at, _)| {
        let (before, rest) = text.split_at(at);
        let (word, rest) = rest.split_at_checked(keyword.len())?;
        let is_keyword =
            word.eq_ignore_ascii_case(keyword) && !before.ends_with(is_word) && !rest.starts_with(is_word);
        is_keyword.then(|| (before.trim(), rest.trim()))
    })
}

fn expression(field: &str) -> Option<String> {
    if let Some(path) = field.strip_prefix("payload.") {
        let is_valid = path.len() <= MAX_PATH_BYTES && path.split('.').all(is_identifier);
        return is_valid.then(|| field.to_owned());
    }
    let known = match &*field.replace(char::is_whitespace, "") {
        "flags.retain" => "retain",
        "now_timestamp()" | "now_timestamp('second')" => "int(time) / 1000",
        "now_timestamp('millisecond')" => "time",
        call if call.starts_with("nth(") => return topic_level(call),
        _ => FIELDS.iter().find(|(name, _)| *name == field)?.1,
    };
    Some(known.to_owned())
}

/// Converts `nth(2,tokens(topic,'/'))`, which counts the levels that are not empty.
fn topic_level(call: &str) -> Option<String> {
    let (number, list) = call.strip_prefix("nth(")?.split_once(',')?;
    let index = number.parse::<u16>().ok()?.checked_sub(1)?;
    matches!(list, "tokens(topic,'/'))" | "split(topic,'/'))").then(|| format!("{FILLED_LEVELS}[{index}]"))
}

/// The level of the topic, from 1, that an expression selects.
pub(super) fn level_of(expression: &str) -> Option<u16> {
    expression.strip_prefix(FILLED_LEVELS)?.trim_matches(['[', ']']).parse::<u16>().ok()?.checked_add(1)
}

fn selected_fields(list: &str) -> Option<Vec<(&str, String)>> {
    let mut fields = Vec::new();
    for item in items(list) {
        match split_at_keyword(item, "as") {
            None if item == "*" => fields.extend(FIELDS.map(|(name, value)| (name, value.to_owned()))),
            None if is_identifier(item) => fields.push((item, expression(item)?)),
            Some((field, name)) if is_identifier(name) => fields.push((name, expression(field)?)),
            None | Some(_) => return None,
        }
    }
    // A later field replaces an earlier one of the same name.
    let mut unique: Vec<(&str, String)> = Vec::new();
    for field in fields {
        unique.retain(|(name, _)| *name != field.0);
        unique.push(field);
    }
    Some(unique)
}

impl<'a> Query<'a> {
    pub fn parse(sql: &'a str) -> Option<Query<'a>> {
        let rest = after(sql, "select").filter(|rest| rest.len() <= MAX_SQL_BYTES)?;
        let (selected, rest) = split_at_keyword(rest, "from")?;
        let (sources, clause) =
            split_at_keyword(rest, "where").map_or((rest, None), |(sources, clause)| (sources, Some(clause)));
        let unquoted = |source: &'a str| source.strip_prefix(['"', '\''])?.strip_suffix(['"', '\'']);
        let sources: Vec<&str> = items(sources).into_iter().map(unquoted).collect::<Option<_>>()?;
        let selects_all = items(selected).contains(&"*");
        let event = |source: &&str| EVENTS.iter().find(|(topic, _)| topic == source).map(|(_, event)| *event);
        if let (Some(events), None) = (sources.iter().map(event).collect::<Option<Vec<_>>>(), clause) {
            return Some(Query {
                fields: Vec::new(),
                selects_all,
                topics: Vec::new(),
                events,
                condition: None,
            });
        }
        let is_plain = |topic: &&str| {
            !topic.starts_with('$') && !topic.contains(|c: char| c.is_whitespace() || "\"'".contains(c))
        };
        if !sources.iter().all(is_plain) {
            return None;
        }
        let fields = selected_fields(selected)?;
        let mut query = Query { fields, selects_all, topics: sources, events: Vec::new(), condition: None };
        if let Some(text) = clause {
            query.condition = Some(condition::convert(text, |name| query.operand(name))?);
        }
        Some(query)
    }

    /// The expression for a name in `WHERE`, in which a selected field hides the message's own.
    fn operand(&self, path: &str) -> Option<String> {
        let root = path.split('.').next()?;
        if self.fields.iter().any(|(name, _)| *name == root) { self.field(path) } else { expression(path) }
    }

    pub fn topics(&self) -> &[&'a str] {
        &self.topics
    }

    pub fn fields(&self) -> &[(&'a str, String)] {
        &self.fields
    }

    pub fn selects_all(&self) -> bool {
        self.selects_all
    }

    pub fn compares_user_name(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.contains("username != null"))
    }

    pub fn reads_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub fn set_selection(&self, table: &mut Section) {
        if self.reads_events() {
            table.set("events", &self.events);
            return;
        }
        table.set("topics", &self.topics).set("keep_qos0", true);
        if let Some(condition) = &self.condition {
            table.set("where", condition);
        }
    }

    /// The expression for the path in a placeholder.
    pub fn field(&self, path: &str) -> Option<String> {
        let path = path.trim().trim_start_matches('.');
        let (root, member) = path.split_once('.').map_or((path, None), |(root, member)| (root, Some(member)));
        let (_, value) = self.fields.iter().find(|(name, _)| *name == root)?;
        match (value.as_str(), member) {
            (_, None) => Some(value.clone()),
            ("text", Some(member)) => expression(&format!("payload.{member}")),
            (FLAGS, Some("retain")) => Some("retain".to_owned()),
            (_, Some(member)) if value.starts_with("payload.") => expression(&format!("{value}.{member}")),
            (_, Some(_)) => None,
        }
    }

    /// The expression for a template that is a single placeholder.
    pub fn resolve(&self, template: &str) -> Option<String> {
        self.field(template.trim().strip_prefix("${")?.strip_suffix('}')?)
    }
}

#[cfg(test)]
mod tests {
    use super::Query;

    #[test]
    fn a_rule_whose_expression_would_grow_with_the_square_of_its_length_is_refused() {
        let path = |members: usize| format!("payload{}", ".a".repeat(members));
        let is_converted = |sql: String| Query::parse(&sql).is_some();
        assert!(is_converted(format!("SELECT * FROM 't' WHERE {} = 1", path(20))));
        assert!(!is_converted(format!("SELECT * FROM 't' WHERE {} = 1", path(4000))));
        assert!(!is_converted(format!(
            "SELECT {} AS a FROM 't' WHERE a = 1{}",
            path(20),
            " OR a = 1".repeat(800)
        )));
    }
}
