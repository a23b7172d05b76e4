//! Tenants, topics, filters and keys as NATS subjects, and back.
//!
//! One MQTT level is one token, so `+` is `*` and `#` is `>`. A token keeps its bytes but for those that end a token,
//! mean something in a filter or break the protocol's lines: these, and what is not UTF-8, become `%XX`; the empty
//! token is `%` alone. The lines are broken by what Unicode calls white space too: clients split them there. Every topic ends with the token `$`, so that `a/#` is one subject and covers `a` as well.
//!
//! No text of a client comes to the wire on another way than through here: one space in a subject would end the
//! connection that all sessions of the node share.

use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::OWN;

/// The last token of every topic.
const END: &str = "$";

/// What the token of a space is called.
const SPACES: [(Space, &str); 11] = [
    (Space::Session, "session"),
    (Space::Filter, "filter"),
    (Space::Cursor, "cursor"),
    (Space::Window, "window"),
    (Space::Inbound, "inbound"),
    (Space::Group, "group"),
    (Space::Watermark, "watermark"),
    (Space::Admin, "admin"),
    (Space::Node, "node"),
    (Space::Outbox, "outbox"),
    (Space::Owner, "owner"),
];

/// What a subject of the stream stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    /// A message.
    Message {
        /// Name of its tenant.
        tenant: String,
        /// Its topic.
        topic: String,
        /// Where it lies.
        kind: Kind,
    },
    /// A key.
    Key(Key),
}

/// Where a message lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// In the log of its topic.
    Log,
    /// In the log, for some sessions alone.
    Spill,
    /// As the retained message of its topic.
    Retained,
}

impl Kind {
    const fn token(self) -> &'static str {
        match self {
            Kind::Log => "log",
            Kind::Spill => "spill",
            Kind::Retained => "ret",
        }
    }
}

/// Subjects under one root. Too long ones are `None`: the server ends a connection whose lines are too long.
#[derive(Clone, Debug)]
pub struct Subjects {
    root: String,
    partition: u16,
    max: usize,
    /// The subjects are keys of the state bucket, which has no messages and no partition token.
    bucket: bool,
}

fn is_plain(c: char) -> bool {
    !(c.is_control() || c.is_whitespace() || matches!(c, '.' | '*' | '>' | '%'))
}

fn push_escaped(out: &mut String, escape: char, byte: u8) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    out.push(escape);
    out.push(char::from(HEX[usize::from(byte >> 4)]));
    out.push(char::from(HEX[usize::from(byte & 15)]));
}

/// Adds `raw` as one token.
pub fn push_token(out: &mut String, raw: &[u8]) {
    if raw.is_empty() {
        out.push('%');
    }
    for chunk in raw.utf8_chunks() {
        let text = chunk.valid();
        let mut done = 0;
        for (at, c) in text.char_indices().filter(|(_, c)| !is_plain(*c)) {
            out.push_str(&text[done..at]);
            done = at + c.len_utf8();
            text[at..done].bytes().for_each(|byte| push_escaped(out, '%', byte));
        }
        out.push_str(&text[done..]);
        chunk.invalid().iter().for_each(|byte| push_escaped(out, '%', *byte));
    }
}

/// The bytes that a token was made of; `None` if it was not made by [`push_token`].
#[must_use]
pub fn read_token(token: &str) -> Option<Vec<u8>> {
    if !token.contains('%') {
        return (!token.is_empty() && token.chars().all(is_plain)).then(|| token.as_bytes().to_vec());
    }
    if token == "%" {
        return Some(Vec::new());
    }
    let mut out = Vec::with_capacity(token.len());
    let mut rest = token.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        let digit = |at: usize| char::from(*tail.get(at)?).to_digit(16);
        out.push((digit(0)? << 4 | digit(1)?) as u8);
        rest = &tail[2..];
    }
    // There are more ways to write the same bytes, but one thing has one subject.
    let mut ours = String::with_capacity(token.len());
    push_token(&mut ours, &out);
    (ours == token).then_some(out)
}

/// Like [`push_token`], with only the characters that a KV key allows: `=` takes the place of `%`.
pub(super) fn push_key_token(out: &mut String, raw: &[u8]) {
    if raw.is_empty() {
        out.push('=');
    }
    for byte in raw {
        if byte.is_ascii_alphanumeric() || b"-_/".contains(byte) {
            out.push(char::from(*byte));
        } else {
            push_escaped(out, '=', *byte);
        }
    }
}

/// The inverse of [`push_key_token`].
pub(super) fn read_key_token(token: &str) -> Option<Vec<u8>> {
    let raw: Vec<u8> = if token == "=" {
        Vec::new()
    } else {
        percent_encoding::percent_decode_str(&token.replace('=', "%")).collect()
    };
    let mut canonical = String::with_capacity(token.len());
    push_key_token(&mut canonical, &raw);
    (canonical == token).then_some(raw)
}

fn read_text(token: &str) -> Option<String> {
    String::from_utf8(read_token(token)?).ok()
}

impl Subjects {
    /// Subjects of `partition` under `root` (letters, digits, `-`, `_`), each at most `max` bytes long.
    #[must_use]
    pub fn new(root: &str, partition: u16, max: usize) -> Subjects {
        Subjects { root: root.to_owned(), partition, max, bucket: false }
    }

    /// The keys of the state bucket of the cluster `root`.
    pub(super) fn in_bucket(root: &str, max: usize) -> Subjects {
        Subjects { root: format!("$KV.{root}_state"), partition: 0, max, bucket: true }
    }

    pub(super) const fn is_bucket(&self) -> bool {
        self.bucket
    }

    fn push(&self, out: &mut String, raw: &[u8]) {
        out.push('.');
        if self.bucket { push_key_token(out, raw) } else { push_token(out, raw) }
    }

    fn begin(&self, kind: &str, names: &[&str]) -> String {
        let mut out = match (self.bucket, kind) {
            (false, _) => format!("{}.{kind}.{}", self.root, self.partition),
            // The second token of every key is a tenant.
            (true, "fence" | "lane") => format!("{}.{kind}.{OWN}", self.root),
            (true, _) => format!("{}.{kind}", self.root),
        };
        names.iter().for_each(|name| self.push(&mut out, name.as_bytes()));
        out
    }

    /// The first token of a space's keys.
    fn kind_of(&self, space: Space) -> &'static str {
        match (self.bucket, space) {
            (true, Space::Session) => "sessions",
            (true, Space::Outbox) => "outbox",
            (true, Space::Owner) => "owners",
            (true, _) if space.is_shared() => "meta",
            (true, _) => "clients",
            (false, _) if space.is_shared() => "pub",
            (false, _) => "key",
        }
    }

    /// All outbox entries of a client.
    pub(super) fn outbox(&self, tenant: &str, client: &str) -> Option<String> {
        self.bounded(self.begin("outbox", &[tenant, client]) + ".>")
    }

    /// All leases. A zero byte in a node's number starts another token.
    pub(super) fn leases(&self) -> [String; 2] {
        [".*.node", ".*.node.*"].map(|rest| self.begin(self.kind_of(Space::Node), &[OWN]) + rest)
    }

    fn bounded(&self, subject: String) -> Option<String> {
        (subject.len() <= self.max).then_some(subject)
    }

    /// All that the stream takes.
    #[must_use]
    pub fn all(&self) -> Vec<String> {
        ["log", "spill", "ret", "pub", "key", "fence", "lane", "usage"]
            .iter()
            .map(|k| self.all_of(k))
            .collect()
    }

    /// All subjects of a kind.
    #[must_use]
    pub fn all_of(&self, kind: &str) -> String {
        format!("{}.>", self.begin(kind, &[]))
    }

    /// Of a message of `topic`.
    #[must_use]
    pub fn topic(&self, kind: Kind, tenant: &str, topic: &str) -> Option<String> {
        if topic.len() > self.max {
            return None;
        }
        let mut out = self.begin(kind.token(), &[tenant]);
        for level in topic.split('/') {
            out.push('.');
            push_token(&mut out, level.as_bytes());
        }
        out.push('.');
        out.push_str(END);
        self.bounded(out)
    }

    /// Covers the topics that match `filter`, and those beginning with `$` that only look as if they did.
    #[must_use]
    pub fn filter(&self, kind: Kind, tenant: &str, filter: &str) -> Option<String> {
        if filter.len() > self.max {
            return None;
        }
        let mut out = self.begin(kind.token(), &[tenant]);
        for level in filter.split('/') {
            out.push('.');
            match level {
                "#" => {
                    out.push('>');
                    return self.bounded(out);
                }
                "+" => out.push('*'),
                _ => push_token(&mut out, level.as_bytes()),
            }
        }
        out.push('.');
        out.push_str(END);
        self.bounded(out)
    }

    /// All messages of a tenant.
    #[must_use]
    pub fn tenant(&self, kind: Kind, tenant: &str) -> String {
        format!("{}.>", self.begin(kind.token(), &[tenant]))
    }

    /// All keys under a tenant's name: those of which all nodes are told, and the others.
    #[must_use]
    pub fn keys_of(&self, tenant: &str) -> [String; 2] {
        (if self.bucket { ["meta", "*"] } else { ["pub", "key"] })
            .map(|token| format!("{}.>", self.begin(token, &[tenant])))
    }

    /// Of a key.
    #[must_use]
    pub fn key(&self, key: &Key) -> Option<String> {
        let (space, tenant, rest) = key.split()?;
        if rest.len() > self.max {
            return None;
        }
        let kind = self.kind_of(space);
        let (name, tail) = match rest.iter().position(|b| *b == 0) {
            Some(at) => (&rest[..at], Some(&rest[at + 1..])),
            None => (rest, None),
        };
        let mut out = self.begin(kind, &[tenant]);
        self.push(&mut out, name);
        let (_, token) = SPACES.iter().find(|(s, _)| *s == space)?;
        out.push('.');
        out.push_str(token);
        if let Some(tail) = tail {
            self.push(&mut out, tail);
        }
        self.bounded(out)
    }

    /// All keys of a client: those that concern all nodes, and the others.
    #[must_use]
    pub fn client(&self, tenant: &str, client: &str) -> Option<[String; 2]> {
        let shared =
            self.bounded(self.begin(self.kind_of(Space::Session), &[tenant, client]) + ".session")?;
        let own = self.bounded(self.begin(self.kind_of(Space::Filter), &[tenant, client]) + ".>")?;
        Some([shared, own])
    }

    /// The marker by which a node learns how far it was told.
    #[must_use]
    pub fn fence(&self, node: &str) -> String {
        self.begin("fence", &[node])
    }

    /// The marker that ends the batches of a lane.
    #[must_use]
    pub fn lane(&self, node: &str, lane: usize) -> String {
        format!("{}.{lane}", self.begin("lane", &[node]))
    }

    /// The markers of all lanes of all nodes.
    pub(super) fn all_lanes(&self) -> String {
        self.begin("lane", &[]) + ".*.*"
    }

    /// The subject on which each edge reports how much it has logged.
    pub(super) fn usage_reports(&self) -> String {
        self.begin("usage", &["report"])
    }

    /// A record of what tenants have in the log.
    #[must_use]
    pub fn usage(&self, record: u32) -> String {
        format!("{}.{record}", self.begin("usage", &[]))
    }

    /// What a subject stands for; `None` for markers and for what was not made here.
    #[must_use]
    pub fn read(&self, subject: &str) -> Option<Named> {
        let rest = subject.strip_prefix(self.root.as_str())?.strip_prefix('.')?;
        let mut tokens = rest.split('.');
        if self.bucket {
            let (kind, tenant) = (tokens.next()?, tokens.next()?);
            let key = read_key(tenant, tokens, read_key_token)?;
            return (self.kind_of(key.space()?) == kind).then_some(Named::Key(key));
        }
        let (kind, partition) = (tokens.next()?, tokens.next()?);
        if partition.parse() != Ok(self.partition) || partition.starts_with(['+', '0']) && partition != "0" {
            return None;
        }
        let tenant = read_text(tokens.next()?)?;
        let kind = match kind {
            "log" => Kind::Log,
            "spill" => Kind::Spill,
            "ret" => Kind::Retained,
            "pub" | "key" => {
                let key = read_key(&tenant, tokens, read_token)?;
                let shared = key.space().is_some_and(Space::is_shared);
                return (shared == (kind == "pub")).then_some(Named::Key(key));
            }
            _ => return None,
        };
        let mut levels: Vec<String> = Vec::new();
        let mut last = tokens.next()?;
        for token in tokens {
            levels.push(read_text(last).filter(|level| !level.contains('/'))?);
            last = token;
        }
        let whole = last == END && !levels.is_empty();
        whole.then(|| Named::Message { tenant, topic: levels.join("/"), kind })
    }
}

fn read_key<'a>(
    tenant: &str,
    mut tokens: impl Iterator<Item = &'a str>,
    read_token: fn(&str) -> Option<Vec<u8>>,
) -> Option<Key> {
    // A NUL ends the name, so none is in it.
    let name = read_token(tokens.next()?).filter(|name| !name.contains(&0))?;
    let token = tokens.next()?;
    let (space, _) = SPACES.iter().find(|(_, t)| *t == token)?;
    let tail = tokens.next().map(read_token);
    if tokens.next().is_some() || tenant.len() > usize::from(u8::MAX) {
        return None;
    }
    match tail {
        Some(tail) => Some(Key::new(*space, tenant, &[&name, &tail?])),
        None => Some(Key::new(*space, tenant, &[&name])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::topic::filter::matches;
    use proptest::prelude::*;

    fn subjects() -> Subjects {
        Subjects::new("mast", 0, 4000)
    }

    fn is_legal(subject: &str) -> bool {
        subject.split('.').all(|t| !t.is_empty())
            && !subject.contains(|c: char| c.is_whitespace() || c.is_control())
    }

    /// As the server matches.
    fn covers(filter: &str, subject: &str) -> bool {
        let mut have = subject.split('.');
        for want in filter.split('.') {
            match (want, have.next()) {
                (">", Some(_)) => return true,
                ("*", Some(_)) => {}
                (want, Some(have)) if want == have => {}
                _ => return false,
            }
        }
        have.next().is_none()
    }

    fn level() -> impl Strategy<Value = String> {
        prop_oneof![
            3 => "[ab$]{0,2}",
            1 => "[ .*>%$\t\r\n\u{7f}\u{1}\u{85}\u{a0}\u{2028}\u{3000}ä€A-F0-9-]{0,6}",
            1 => any::<String>().prop_map(|s| s.replace(['/', '+', '#', '\0'], "")),
        ]
    }

    fn topic() -> impl Strategy<Value = String> {
        prop::collection::vec(level(), 1..5).prop_map(|levels| levels.join("/"))
    }

    fn filter() -> impl Strategy<Value = String> {
        let wild = prop_oneof![3 => level(), 1 => Just("+".to_owned())];
        (prop::collection::vec(wild, 0..4), any::<bool>()).prop_map(|(mut levels, hash)| {
            if hash || levels.is_empty() {
                levels.push("#".to_owned());
            }
            levels.join("/")
        })
    }

    #[test]
    fn looks_as_documented() {
        let s = subjects();
        let topic = |t| s.topic(Kind::Log, "acme", t).expect("short");
        assert_eq!(topic("a/b c/"), "mast.log.0.acme.a.b%20c.%.$");
        assert_eq!(topic("*/>/%"), "mast.log.0.acme.%2A.%3E.%25.$");
        assert_eq!(s.filter(Kind::Log, "acme", "a/+/#").expect("short"), "mast.log.0.acme.a.*.>");
        let key = Key::new(Space::Filter, "acme", &[b"dev.1", b"a/+"]);
        assert_eq!(s.key(&key).expect("short"), "mast.key.0.acme.dev%2E1.filter.a/+");
        assert_eq!(s.topic(Kind::Log, "acme", &"x".repeat(4000)), None);
    }

    #[test]
    fn what_is_written_in_another_way_is_not_ours() {
        let s = subjects();
        for (ours, other) in [
            ("mast.log.0.acme.a.b.$", "mast.log.0.acme.a/b.$"),
            ("mast.log.0.acme.a.$", "mast.log.0.acme.%61.$"),
            ("mast.log.0.acme.%2A.$", "mast.log.0.acme.%2a.$"),
            ("mast.log.0.acme.%2A.$", "mast.log.0.acme.*.$"),
            ("mast.log.0.acme.a.$", "mast.log.00.acme.a.$"),
            ("mast.pub.0.acme.c.session", "mast.key.0.acme.c.session"),
            ("mast.pub.0.acme.%.session.%", "mast.pub.0.acme.%00.session"),
        ] {
            assert!(s.read(ours).is_some(), "{ours}");
            assert_eq!(s.read(other), None);
        }
    }

    proptest! {
        #[test]
        fn tokens_come_back(raw in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut token = String::new();
            push_token(&mut token, &raw);
            prop_assert!(is_legal(&token) && !token.contains(['.', '*', '>']));
            prop_assert_eq!(read_token(&token), Some(raw));
        }

        #[test]
        fn topics_come_back(topic in topic()) {
            let s = subjects();
            let subject = s.topic(Kind::Spill, "acme", &topic).expect("short");
            prop_assert!(is_legal(&subject), "{}", subject);
            let named = Named::Message { tenant: "acme".to_owned(), topic, kind: Kind::Spill };
            prop_assert_eq!(s.read(&subject), Some(named));
        }

        #[test]
        fn keys_come_back(
            space in 0..SPACES.len(),
            tenant in "[a-z_-]{1,8}",
            parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 1..4),
        ) {
            let s = subjects();
            let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
            let key = Key::new(SPACES[space].0, &tenant, &parts);
            let subject = s.key(&key).expect("short");
            prop_assert!(is_legal(&subject), "{}", subject);
            prop_assert_eq!(s.read(&subject), Some(Named::Key(key)));
        }

        #[test]
        fn filters_cover_what_they_match(filter in filter(), topic in topic()) {
            let s = subjects();
            let wanted = s.filter(Kind::Log, "acme", &filter).expect("short");
            let subject = s.topic(Kind::Log, "acme", &topic).expect("short");
            prop_assert!(is_legal(&wanted), "{}", wanted);
            // The server knows no rule for topics that begin with `$`.
            prop_assert_eq!(covers(&wanted, &subject), matches(&filter, &topic) || (
                topic.starts_with('$') && filter.starts_with(['+', '#']) && covers(&wanted, &subject)
            ));
        }

        #[test]
        fn reading_is_total(subject in any::<String>(), tail in "[a-z.%$0-9]{0,30}") {
            let s = subjects();
            let _ = (s.read(&subject), s.read(&format!("mast.log.0.{tail}")), s.read(&format!("mast.key.0.{tail}")));
        }
    }
}
