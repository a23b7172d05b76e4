//! The subjects of format level 1, whose single stream held everything (docs/adr/cluster-formats.md, "Migration"). Every topic
//! ends with the token `$`, so that the filter `a/#` is one subject and also matches `a`.

use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::OWN;
use mast_nats::subjects::{push_token, read_key, read_token};

/// The last token of every topic.
const END: &str = "$";

/// A parsed subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    /// A logged, spilled or retained message.
    Message {
        tenant: String,
        topic: String,
    },
    Key(Key),
}

/// Builds filters for the subjects of one cluster, and parses those subjects.
#[derive(Clone, Debug)]
pub struct Subjects {
    root: String,
    max: usize,
}

impl Subjects {
    /// The subjects under `root`, each at most `max` bytes long.
    #[must_use]
    pub fn new(root: &str, max: usize) -> Subjects {
        Subjects { root: root.to_owned(), max }
    }

    /// A filter for all subjects of one kind of record.
    #[must_use]
    pub fn all_of(&self, kind: &str) -> String {
        format!("{}.{kind}.0.>", self.root)
    }

    /// All leases. A zero byte in a node's number starts another token.
    #[must_use]
    pub fn leases(&self) -> [String; 2] {
        ["node", "node.*"].map(|rest| format!("{}.pub.0.{OWN}.*.{rest}", self.root))
    }

    /// The markers of all lanes of all nodes.
    #[must_use]
    pub fn all_lanes(&self) -> String {
        format!("{}.lane.0.*.*", self.root)
    }

    /// The NATS filter for the logged messages that match an MQTT filter; `None` if it is too long. Unlike in MQTT, a leading
    /// wildcard also matches topics that start with `$`.
    #[must_use]
    pub fn logged(&self, tenant: &str, filter: &str) -> Option<String> {
        let mut out = format!("{}.log.0.", self.root);
        push_token(&mut out, tenant.as_bytes());
        for level in filter.split('/') {
            out.push('.');
            match level {
                "#" => out.push('>'),
                "+" => out.push('*'),
                _ => push_token(&mut out, level.as_bytes()),
            }
        }
        if !out.ends_with('>') {
            out.push('.');
            out.push_str(END);
        }
        (out.len() <= self.max).then_some(out)
    }

    /// Parses a subject; `None` for markers and for subjects that mast did not write.
    #[must_use]
    pub fn read(&self, subject: &str) -> Option<Named> {
        let mut tokens = subject.strip_prefix(self.root.as_str())?.strip_prefix('.')?.split('.');
        let (kind, "0") = (tokens.next()?, tokens.next()?) else { return None };
        let tenant = read_text(tokens.next()?)?;
        match kind {
            "log" | "spill" | "ret" => Some(Named::Message { tenant, topic: read_topic(tokens)? }),
            "pub" | "key" => {
                let key = read_key(&tenant, tokens, read_token)?;
                let is_shared = key.space().is_some_and(Space::is_shared);
                (is_shared == (kind == "pub")).then_some(Named::Key(key))
            }
            _ => None,
        }
    }
}

fn read_text(token: &str) -> Option<String> {
    String::from_utf8(read_token(token)?).ok()
}

fn read_topic<'a>(mut tokens: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut levels: Vec<String> = Vec::new();
    let mut last = tokens.next()?;
    for token in tokens {
        levels.push(read_text(last).filter(|level| !level.contains('/'))?);
        last = token;
    }
    let is_complete = last == END && !levels.is_empty();
    is_complete.then(|| levels.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::topic::filter::matches;
    use proptest::prelude::*;

    fn subjects() -> Subjects {
        Subjects::new("mast", 4000)
    }

    fn is_legal(subject: &str) -> bool {
        subject.split('.').all(|t| !t.is_empty())
            && !subject.contains(|c: char| c.is_whitespace() || c.is_control())
    }

    /// Matches a subject as nats-server does.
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
    fn subjects_have_the_documented_format() {
        let s = subjects();
        let topic = |t| s.logged("acme", t).expect("the subject is within the length limit");
        assert_eq!(topic("a/b c/"), "mast.log.0.acme.a.b%20c.%.$");
        assert_eq!(topic("*/>/%"), "mast.log.0.acme.%2A.%3E.%25.$");
        assert_eq!(
            s.logged("acme", "a/+/#").expect("the subject is within the length limit"),
            "mast.log.0.acme.a.*.>"
        );
        let key = Key::new(Space::Filter, "acme", &[b"dev.1", b"a/+"]);
        assert_eq!(s.read("mast.key.0.acme.dev%2E1.filter.a/+"), Some(Named::Key(key)));
        assert_eq!(s.logged("acme", &"x".repeat(4000)), None);
    }

    #[test]
    fn non_canonical_subjects_are_rejected() {
        let s = subjects();
        for (canonical, other) in [
            ("mast.log.0.acme.a.b.$", "mast.log.0.acme.a/b.$"),
            ("mast.log.0.acme.a.$", "mast.log.0.acme.%61.$"),
            ("mast.log.0.acme.%2A.$", "mast.log.0.acme.%2a.$"),
            ("mast.log.0.acme.%2A.$", "mast.log.0.acme.*.$"),
            ("mast.log.0.acme.a.$", "mast.log.00.acme.a.$"),
            ("mast.pub.0.acme.c.session", "mast.key.0.acme.c.session"),
            ("mast.pub.0.acme.%.session.%", "mast.pub.0.acme.%00.session"),
        ] {
            assert!(s.read(canonical).is_some(), "{canonical}");
            assert_eq!(s.read(other), None);
        }
    }

    proptest! {
        #[test]
        fn a_token_survives_escaping_and_unescaping(raw in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut token = String::new();
            push_token(&mut token, &raw);
            prop_assert!(is_legal(&token) && !token.contains(['.', '*', '>']));
            prop_assert_eq!(read_token(&token), Some(raw));
        }

        #[test]
        fn a_topic_is_recovered_from_its_subject(topic in topic()) {
            let s = subjects();
            let subject = s.logged("acme", &topic).expect("the subject is within the length limit");
            prop_assert!(is_legal(&subject), "{}", subject);
            let named = Named::Message { tenant: "acme".to_owned(), topic };
            prop_assert_eq!(s.read(&subject), Some(named));
        }

        #[test]
        fn a_subject_filter_matches_the_same_topics_as_its_mqtt_filter(filter in filter(), topic in topic()) {
            let s = subjects();
            let wanted = s.logged("acme", &filter).expect("the subject is within the length limit");
            let subject = s.logged("acme", &topic).expect("the subject is within the length limit");
            prop_assert!(is_legal(&wanted), "{}", wanted);
            // NATS has no special rule for topics that start with `$`.
            prop_assert_eq!(covers(&wanted, &subject), matches(&filter, &topic) || (
                topic.starts_with('$') && filter.starts_with(['+', '#']) && covers(&wanted, &subject)
            ));
        }

        #[test]
        fn parsing_an_arbitrary_subject_does_not_panic(subject in any::<String>(), tail in "[a-z.%$0-9]{0,30}") {
            let s = subjects();
            let _ = (s.read(&subject), s.read(&format!("mast.log.0.{tail}")), s.read(&format!("mast.key.0.{tail}")));
        }
    }
}
