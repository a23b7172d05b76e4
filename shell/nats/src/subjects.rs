//! Converts keys to the subjects of the state bucket and back, and escapes the tokens of all subjects.
//!
//! Each MQTT level becomes one token, so `+` is `*` and `#` is `>`. Separators, wildcards, control characters, invalid
//! UTF-8 and Unicode whitespace (on which NATS clients split protocol lines) are escaped as `%XX`. An empty token is `%`.
//!
//! All client-supplied text must pass through this module before it enters a subject: a single space would close the
//! connection that all of the node's sessions share.

use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::OWN;

/// The subject token of each key space.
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

/// Builds and parses the subjects of the state bucket. A subject above the length limit is `None`, because the server closes a
/// connection that sends one.
#[derive(Clone, Debug)]
pub struct Subjects {
    root: String,
    max: usize,
}

/// The kind of record that holds a space's keys.
fn kind_of(space: Space) -> &'static str {
    match space {
        Space::Session => "sessions",
        Space::Outbox => "outbox",
        Space::Owner => "owners",
        _ if space.is_shared() => "meta",
        _ => "clients",
    }
}

fn push_name(out: &mut String, raw: &[u8]) {
    out.push('.');
    push_key_token(out, raw);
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

/// Appends `raw` as one escaped token.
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

/// The inverse of [`push_token`]; `None` if that could not have produced `token`.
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
    // Reject non-canonical escapes, so that each name has exactly one subject.
    let mut canonical = String::with_capacity(token.len());
    push_token(&mut canonical, &out);
    (canonical == token).then_some(out)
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

impl Subjects {
    /// The keys of the state bucket of the cluster `root`.
    #[must_use]
    pub fn in_bucket(root: &str, max: usize) -> Subjects {
        Subjects { root: format!("$KV.{root}_state"), max }
    }

    /// The subject prefix of a kind of record, followed by `names` as escaped tokens.
    pub(super) fn begin(&self, kind: &str, names: &[&str]) -> String {
        let mut out = match kind {
            // The second token of every key is a tenant.
            "fence" | "lane" => format!("{}.{kind}.{OWN}", self.root),
            _ => format!("{}.{kind}", self.root),
        };
        names.iter().for_each(|name| push_name(&mut out, name.as_bytes()));
        out
    }

    /// All outbox entries of a client.
    pub(super) fn outbox(&self, tenant: &str, client: &str) -> Option<String> {
        self.bounded(self.begin("outbox", &[tenant, client]) + ".>")
    }

    /// All leases. A zero byte in a node's number starts another token.
    pub(super) fn leases(&self) -> [String; 2] {
        [".*.node", ".*.node.*"].map(|rest| self.begin(kind_of(Space::Node), &[OWN]) + rest)
    }

    pub(super) fn bounded(&self, subject: String) -> Option<String> {
        (subject.len() <= self.max).then_some(subject)
    }

    /// A filter for all subjects of one kind of record.
    #[must_use]
    pub fn all_of(&self, kind: &str) -> String {
        format!("{}.>", self.begin(kind, &[]))
    }

    /// Two filters that together match all of a tenant's keys, both shared and unshared.
    #[must_use]
    pub fn keys_of(&self, tenant: &str) -> [String; 2] {
        ["meta", "*"].map(|token| format!("{}.>", self.begin(token, &[tenant])))
    }

    /// The subject of a key; `None` if it is too long.
    #[must_use]
    pub fn key(&self, key: &Key) -> Option<String> {
        let (space, tenant, rest) = key.split()?;
        if rest.len() > self.max {
            return None;
        }
        let kind = kind_of(space);
        let (name, tail) = match rest.iter().position(|b| *b == 0) {
            Some(at) => (&rest[..at], Some(&rest[at + 1..])),
            None => (rest, None),
        };
        let mut out = self.begin(kind, &[tenant]);
        push_name(&mut out, name);
        let (_, token) = SPACES.iter().find(|(s, _)| *s == space)?;
        out.push('.');
        out.push_str(token);
        if let Some(tail) = tail {
            push_name(&mut out, tail);
        }
        self.bounded(out)
    }

    /// The subject of a client's session record, and a filter for its other keys.
    #[must_use]
    pub fn client(&self, tenant: &str, client: &str) -> Option<[String; 2]> {
        let shared = self.bounded(self.begin(kind_of(Space::Session), &[tenant, client]) + ".session")?;
        let own = self.bounded(self.begin(kind_of(Space::Filter), &[tenant, client]) + ".>")?;
        Some([shared, own])
    }

    /// The subject of a node's fence, which it writes and reads back to know that it has caught up.
    #[must_use]
    pub fn fence(&self, node: &str) -> String {
        self.begin("fence", &[node])
    }

    /// The subject of the marker that ends each batch of a lane.
    #[must_use]
    pub fn lane(&self, node: &str, lane: usize) -> String {
        format!("{}.{lane}", self.begin("lane", &[node]))
    }

    /// The markers of all lanes of all nodes.
    pub(super) fn all_lanes(&self) -> String {
        self.begin("lane", &[]) + ".*.*"
    }

    /// The key of a subject; `None` for markers and for subjects that this type does not produce.
    #[must_use]
    pub fn read(&self, subject: &str) -> Option<Key> {
        let mut tokens = subject.strip_prefix(self.root.as_str())?.strip_prefix('.')?.split('.');
        let (kind, tenant) = (tokens.next()?, tokens.next()?);
        let key = read_key(tenant, tokens, read_key_token)?;
        (kind_of(key.space()?) == kind).then_some(key)
    }
}

/// Parses the tokens of a key that follow its tenant. `read_token` unescapes one.
pub fn read_key<'a>(
    tenant: &str,
    mut tokens: impl Iterator<Item = &'a str>,
    read_token: fn(&str) -> Option<Vec<u8>>,
) -> Option<Key> {
    // NUL separates the parts of a key, so a name cannot contain it.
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
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_key_is_recovered_from_its_subject(
            space in 0..SPACES.len(),
            tenant in "[a-z_-]{1,8}",
            parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 1..4),
        ) {
            let subjects = Subjects::in_bucket("mast", 4000);
            let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
            let key = Key::new(SPACES[space].0, &tenant, &parts);
            let subject = subjects.key(&key).expect("the subject is within the length limit");
            prop_assert_eq!(subjects.read(&subject), Some(key));
        }
    }
}
