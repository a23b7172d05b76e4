//! The simulated server's responses to the read requests of the JetStream API: stream information, the leader's message
//! get and direct gets.

use super::core_node::SERVER_NAME;
use super::message::Message;
use super::stream::Stream;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The most subjects that one `multi_last` request may match.
const MAX_SUBJECTS: usize = 1024;

pub(super) fn info(stream: &Stream, request: &Value) -> Message {
    let mut state = json!({ "bytes": stream.bytes(), "last_seq": stream.head() });
    if let Some(filter) = request["subjects_filter"].as_str() {
        let last = stream.by_subject(filter, stream.head()).filter_map(|mut messages| messages.next_back());
        state["subjects"] = json!(BTreeMap::from_iter(last.map(|(_, message)| (&message.subject, 1))));
    }
    let body =
        format!(r#"{{"config":{},"state":{state},"cluster":{{"leader":"{SERVER_NAME}"}}}}"#, stream.config());
    Message { body: body.into(), ..Message::default() }
}

/// `STREAM.MSG.GET`, which only the leader serves.
pub(super) fn message_get(stream: &Stream, request: &Value) -> Message {
    let (first, head) = (request["seq"].as_u64().unwrap_or(1), stream.head());
    let found = if let Some(filter) = request["last_by_subj"].as_str() {
        stream
            .by_subject(filter, head)
            .filter_map(|mut messages| messages.next_back())
            .max_by_key(|found| found.0)
    } else if let Some(filter) = request["next_by_subj"].as_str() {
        stream.by_subject(filter, head).flatten().filter(|(seq, _)| *seq >= first).min_by_key(|found| found.0)
    } else {
        stream.messages(first).next().filter(|(seq, _)| *seq == first)
    };
    let Some((seq, message)) = found else { return Message::error(10037, "no message found") };
    let (hdrs, data) =
        (BASE64_STANDARD.encode(message.header_block()), BASE64_STANDARD.encode(&message.body));
    Message::json(
        &json!({ "message": { "seq": seq, "subject": message.subject, "hdrs": hdrs, "data": data } }),
    )
}

/// `DIRECT.GET` on a replica that has applied everything up to `applied`, and still `has` those sequences.
pub(super) fn direct_get(
    stream: &Stream,
    request: &Value,
    applied: u64,
    has: impl Fn(u64) -> bool,
) -> Vec<Message> {
    let (first, multi_last) = (request["seq"].as_u64().unwrap_or(1), request["multi_last"].as_array());
    let mut found: BTreeMap<u64, &Message> = match multi_last {
        Some(filters) => {
            let subjects = filters
                .iter()
                .filter_map(Value::as_str)
                .flat_map(|filter| stream.by_subject(filter, applied));
            subjects.filter_map(|mut messages| messages.rfind(|(seq, _)| has(*seq))).collect()
        }
        None => {
            let filter = request["next_by_subj"].as_str().or(request["last_by_subj"].as_str()).unwrap_or(">");
            stream
                .by_subject(filter, applied)
                .flatten()
                .filter(|(seq, _)| *seq >= first && has(*seq))
                .collect()
        }
    };
    if found.is_empty() {
        return vec![Message::status(404)];
    }
    if multi_last.is_some() && found.len() > MAX_SUBJECTS {
        return vec![Message::status(413)];
    }
    found = found.split_off(&first);
    let (mut page, mut last, mut bytes) = (Vec::new(), 0, 0);
    for (seq, message) in found.iter().take(request["batch"].as_u64().unwrap_or(1) as usize) {
        let copy =
            Message { headers: message.headers.clone(), body: message.body.clone(), ..Message::default() };
        page.push(
            copy.with("Nats-Subject", &message.subject)
                .with("Nats-Sequence", seq)
                .with("Nats-Last-Sequence", last),
        );
        // The message that exceeds `max_bytes` is still sent.
        (last, bytes) = (*seq, bytes + message.body.len() as u64);
        if request["max_bytes"].as_u64().is_some_and(|max| bytes >= max) {
            break;
        }
    }
    let end = Message::status(204)
        .with("Nats-Num-Pending", found.len() - page.len())
        .with("Nats-Last-Sequence", last);
    page.push(if multi_last.is_some() { end.with("Nats-UpTo-Sequence", applied) } else { end });
    page
}
