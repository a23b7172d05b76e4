//! The streams and buckets of a cluster, and their subjects. Outside the state bucket a tenant appears as its
//! [token](super::tenants).

use crate::NatsOptions;
use crate::api::Api;
use crate::subjects::{Subjects, push_key_token, push_token, read_key_token, read_token};
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::Partition;
use mast_core::tenant::registry::OWN;

/// The name in a tenant's token.
pub(in crate::log) fn tenant_name(token: &str) -> &str {
    token.split('=').next().unwrap_or(token)
}

/// A cluster's streams, through one connection.
#[derive(Clone, Debug)]
pub(in crate::log) struct Streams {
    pub state: Api,
    pub retained: Api,
    pub queues: Api,
    pub names: Names,
}

impl Streams {
    pub fn new(api: &Api, options: &NatsOptions) -> Streams {
        let root = options.root.clone();
        let [state, retained, queues] =
            ["state", "retained", "queues"].map(|name| api.for_stream(format!("KV_{root}_{name}")));
        Streams {
            state,
            retained,
            queues,
            names: Names {
                state: Subjects::in_bucket(&root, options.max_subject),
                root,
                max: options.max_subject,
            },
        }
    }

    pub fn partition(&self, partition: Partition) -> Api {
        self.state.for_stream(format!("{}_LOG_{}", self.names.root.to_ascii_uppercase(), partition.0))
    }

    /// The three buckets, followed by the partitions.
    pub fn all(&self, partitions: impl Iterator<Item = Partition>) -> Vec<Api> {
        [&self.state, &self.retained, &self.queues]
            .into_iter()
            .cloned()
            .chain(partitions.map(|partition| self.partition(partition)))
            .collect()
    }
}

/// What a message of a partition holds.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::log) enum Content<'a> {
    Single { token: &'a str, topic: String },
    Burst { token: &'a str },
    Pack { token: &'a str },
    Other,
}

#[derive(Clone, Debug)]
pub(in crate::log) struct Names {
    pub state: Subjects,
    root: String,
    max: usize,
}

fn topic_of(tokens: &str, read: fn(&str) -> Option<Vec<u8>>) -> Option<String> {
    let levels: Option<Vec<Vec<u8>>> = tokens.rsplit_once('.')?.0.split('.').map(read).collect();
    String::from_utf8(levels?.join(&b'/')).ok()
}

impl Names {
    /// Appends a topic or filter. A final token lets `a/#` match `a`. `None` if the subject is too long.
    fn with_levels(&self, mut subject: String, filter: &str, push: fn(&mut String, &[u8])) -> Option<String> {
        for level in if filter == ALL_TOPICS { "#" } else { filter }.split('/') {
            subject.push('.');
            match level {
                "#" => subject.push('>'),
                "+" => subject.push('*'),
                _ => push(&mut subject, level.as_bytes()),
            }
        }
        if !subject.ends_with('>') {
            subject.push_str("._");
        }
        (subject.len() <= self.max).then_some(subject)
    }

    pub fn in_partition(&self, partition: Partition, rest: &str) -> String {
        format!("{}.part.{}.{rest}", self.root, partition.0)
    }

    pub fn epoch(&self, partition: Partition) -> String {
        self.in_partition(partition, "epoch")
    }

    /// The janitor's marker. Every feed follows it, so writing it advances the position of idle edges.
    pub fn trim_marker(&self, partition: Partition) -> String {
        self.in_partition(partition, "trim")
    }

    /// The subject on which an edge's batches are conditional. It is rewritten with the epoch.
    pub fn guard(&self, partition: Partition, node: &str) -> String {
        self.in_partition(partition, &format!("writer.{node}"))
    }

    /// An edge's marker: `fence` or `batch`.
    pub fn marker(&self, partition: Partition, node: &str, kind: &str) -> String {
        self.in_partition(partition, &format!("node.{node}.{kind}"))
    }

    /// The messages of a topic or filter; `retained` restricts them to one kind.
    pub fn messages(
        &self,
        partition: Partition,
        retained: Option<bool>,
        token: &str,
        filter: &str,
    ) -> Option<String> {
        let kind = retained.map_or("*", |retained| if retained { "r" } else { "m" });
        self.with_levels(format!("{}.part.{}.msg.{kind}.{token}", self.root, partition.0), filter, push_token)
    }

    /// The [bursts](crate::log::write::burst) of a topic.
    pub fn bursts(&self, partition: Partition, token: &str, topic: &str) -> Option<String> {
        Names::bursts_among(&self.messages(partition, None, token, topic)?)
    }

    /// The bursts among the messages of all kinds that `subject` matches. `None` for any other subject.
    pub fn bursts_among(subject: &str) -> Option<String> {
        let mut tokens = Vec::from_iter(subject.splitn(6, '.'));
        let [_, _, _, "msg", kind @ "*", _] = &mut tokens[..] else { return None };
        *kind = "b";
        Some(tokens.join("."))
    }

    /// The packs of a telemetry filter.
    pub fn packs(&self, partition: Partition, token: &str, filter: &str) -> String {
        let mut subject = self.in_partition(partition, &format!("pack.{token}."));
        push_token(&mut subject, filter.as_bytes());
        subject
    }

    pub fn content(subject: &str) -> Content<'_> {
        let mut tokens = subject.splitn(7, '.').skip(3);
        match (tokens.next(), tokens.next(), tokens.next(), tokens.next()) {
            (Some("msg"), Some("b"), Some(token), _) => Content::Burst { token },
            (Some("msg"), _, Some(token), Some(levels)) => {
                topic_of(levels, read_token).map_or(Content::Other, |topic| Content::Single { token, topic })
            }
            (Some("pack"), Some(token), ..) => Content::Pack { token },
            _ => Content::Other,
        }
    }

    /// A record in the state bucket that all edges follow.
    pub fn control(&self, name: &str) -> String {
        self.in_state(&format!("cluster.{OWN}.{name}"))
    }

    /// The key of an edge's report to the janitor.
    pub fn reader(&self, node: &str) -> String {
        self.control(&format!("reader.{node}"))
    }

    pub fn in_state(&self, key: &str) -> String {
        format!("$KV.{}_state.{key}", self.root)
    }

    pub fn retained(&self, token: &str, filter: &str) -> Option<String> {
        self.with_levels(format!("$KV.{}_retained.{token}", self.root), filter, push_key_token)
    }

    pub fn retained_topic(subject: &str) -> Option<String> {
        topic_of(subject.splitn(4, '.').nth(3)?, read_key_token)
    }

    /// The position up to which the retained bucket reflects the log.
    pub fn checkpoint(&self) -> String {
        format!("$KV.{}_retained.{OWN}.checkpoint", self.root)
    }

    pub fn in_queues(&self, key: &str) -> String {
        format!("$KV.{}_queues.{key}", self.root)
    }

    /// The key that fences earlier writers of the queue bucket.
    pub fn queue_writer(&self) -> String {
        self.in_queues(&format!("{OWN}.writer"))
    }

    /// The same for the workers that copy one partition.
    pub fn partition_writer(&self, partition: Partition) -> String {
        self.in_queues(&format!("{OWN}.writer.{}", partition.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_topic_encodes_to_a_valid_key_and_decodes_again() {
        let names = Names { state: Subjects::in_bucket("mast", 500), root: "mast".to_owned(), max: 500 };
        for topic in ["a", "/", "_", "$a/b.c/ >*/>", "=41/%41", "\u{85}/ü"] {
            let key = names.retained("t=1", topic).unwrap();
            assert!(
                key[1..].bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=/.".contains(&byte)),
                "{key}"
            );
            assert_eq!(Names::retained_topic(&key).unwrap(), topic);
            let subject = names.messages(Partition(3), Some(true), "t=1", topic).unwrap();
            assert_eq!(Names::content(&subject), Content::Single { token: "t=1", topic: topic.to_owned() });
            let bursts = names.bursts(Partition(3), "t=1", topic).unwrap();
            assert_eq!(Names::content(&bursts), Content::Burst { token: "t=1" });
            assert_eq!(bursts, subject.replacen(".msg.r.", ".msg.b.", 1));
            assert_eq!(Names::bursts_among(&names.packs(Partition(3), "t=1", topic)), None);
        }
    }
}
