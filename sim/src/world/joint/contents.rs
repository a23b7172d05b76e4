//! Reads what the JetStream model holds, for the checks at the end of a run.

use super::Joint;
use crate::facts::parse_payload;
use crate::jetstream::Message;
use mast_core::store::position::Seq;

impl Joint {
    /// Applies `pick` to the keys of a bucket that are not deleted.
    fn bucket<T>(&self, name: &str, pick: impl Fn(&str, &Message) -> Option<T>) -> Vec<T> {
        let (server, prefix) = (self.model.read(), format!("$KV.mast_{name}."));
        let messages = server.streams()[&format!("KV_mast_{name}")].messages(0).map(|(_, message)| message);
        let live = messages.filter(|message| !message.is_tombstone());
        live.filter_map(|message| pick(message.subject.strip_prefix(&prefix)?, message)).collect()
    }

    /// Whether a message is no longer in its partition.
    pub(super) fn is_purged(&self, seq: Seq) -> bool {
        let server = self.model.read();
        let partition = server.streams().get(&format!("MAST_LOG_{}", seq.partition().0));
        partition.is_some_and(|stream| seq.in_stream() < stream.purged_before())
    }

    /// The tenant, topic and publication of each retained message.
    pub(in crate::world) fn retained(&self) -> Vec<(u8, String, Option<u32>)> {
        self.bucket("retained", |key, message| {
            let (token, levels) = key.strip_prefix("tenant")?.strip_suffix("._")?.split_once('.')?;
            let number: u8 = token.split('=').next()?.parse().ok()?;
            // The tenant of this name has been recreated by now, and its successor has the next number.
            let tenant = number + u8::from(Some(number) == self.knobs.recreated_tenant);
            let topic = levels.replace("=24", "$").replace('=', "").replace('.', "/");
            let uid = parse_payload(&message.body).map(|(_, _, uid)| uid);
            (!topic.starts_with('$')).then_some((tenant, topic, uid))
        })
    }

    /// The stored presence messages of tenant 0, by client ID. Each record ends with its payload.
    pub(in crate::world) fn presence(&self) -> std::collections::BTreeMap<String, Vec<u8>> {
        let found = self.bucket("retained", |key, message| {
            let (_, level) = key.strip_prefix("tenant0")?.strip_suffix("._")?.split_once(".=24presence.")?;
            Some((level.replace("=2D", "-").replace('=', ""), message.body.to_vec()))
        });
        found.into_iter().collect()
    }

    /// The keys of sessions, groups and offline queues.
    pub(in crate::world) fn client_keys(&self) -> Vec<String> {
        let mut keys = self.bucket("state", |key, _| {
            let of_client = ["sessions.", "clients.", "owners."].iter().any(|kind| key.starts_with(kind));
            (of_client || key.starts_with("meta.") && key.contains(".group.")).then(|| key.to_owned())
        });
        keys.extend(self.queue_keys());
        keys
    }

    fn queue_keys(&self) -> Vec<String> {
        self.bucket("queues", |key, _| (!key.starts_with("_sys.writer")).then(|| key.to_owned()))
    }

    pub(super) fn outbox_entries(&self) -> Vec<String> {
        self.bucket("state", |key, _| key.starts_with("outbox.").then(|| key.to_owned()))
    }

    pub(in crate::world) fn has_stored_messages(&self) -> bool {
        !self.logged().is_empty() || !self.queue_keys().is_empty()
    }

    /// The subjects of the MQTT messages in the log.
    pub(super) fn logged(&self) -> Vec<String> {
        let server = self.model.read();
        let partitions = server.streams().iter().filter(|(name, _)| name.starts_with("MAST_LOG_"));
        let subjects =
            partitions.flat_map(|(_, stream)| stream.messages(0)).map(|(_, message)| &message.subject);
        subjects.filter(|subject| subject.contains(".msg.") || subject.contains(".pack.")).cloned().collect()
    }
}
