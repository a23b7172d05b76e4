//! The JetStream API: stream management, message gets and push consumers.

use super::protocol::{Message, matches};
use super::stream::Stream;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeMap;

struct Consumer {
    name: String,
    inbox: String,
    filters: Vec<String>,
    next: u64,
    delivered: u64,
}

#[derive(Default)]
pub(super) struct JetStream {
    pub stream: Stream,
    config: Value,
    consumers: Vec<Consumer>,
}

fn texts(list: &Value) -> Vec<String> {
    serde_json::from_value(list.clone()).unwrap_or_default()
}

impl JetStream {
    pub fn takes(&self, subject: &str) -> bool {
        texts(&self.config["subjects"]).iter().any(|filter| matches(filter, subject))
    }

    /// Responds to a request. Direct gets are served by a replica that has reached `applied`.
    pub fn request(&mut self, verb: &str, body: &[u8], applied: u64) -> Vec<Message> {
        let request: Value = serde_json::from_slice(body).unwrap_or_default();
        let (text, seq) = (|name: &str| request[name].as_str(), request["seq"].as_u64().unwrap_or(1));
        let stored = |filter: Option<&str>| {
            let all = self.stream.view(seq, self.stream.head());
            all.filter(|(_, message)| filter.is_some_and(|filter| matches(filter, &message.subject)))
                .collect::<Vec<_>>()
        };
        let mut response = json!({});
        match *verb.split('.').collect::<Vec<_>>() {
            ["DIRECT", ..] => return self.direct_get(&request, applied),
            ["STREAM", "INFO", _] if self.config.is_null() => return vec![Message::error(10059)],
            ["STREAM", "INFO", _] => {
                let subjects: BTreeMap<_, _> = stored(text("subjects_filter"))
                    .into_iter()
                    .map(|(_, message)| (&message.subject, 1))
                    .collect();
                let cluster = json!({ "leader": "model" });
                response =
                    json!({ "config": self.config, "state": { "subjects": subjects }, "cluster": cluster });
            }
            ["STREAM", "CREATE" | "UPDATE", _] => self.config = request.clone(),
            ["STREAM", "PURGE", _] => self.stream.purge(text("filter").unwrap_or(">"), seq),
            ["STREAM", "MSG", ..] => {
                let Some((seq, message)) = stored(text("last_by_subj"))
                    .pop()
                    .or_else(|| stored(text("next_by_subj")).first().copied())
                    .or_else(|| {
                        stored((request == json!({ "seq": seq })).then_some(">"))
                            .into_iter()
                            .find(|found| found.0 == seq)
                    })
                else {
                    return vec![Message::error(10037)];
                };
                let (hdrs, data) =
                    (BASE64_STANDARD.encode(message.header_block()), BASE64_STANDARD.encode(&message.body));
                response["message"] =
                    json!({ "seq": seq, "subject": message.subject, "hdrs": hdrs, "data": data });
            }
            ["CONSUMER", "CREATE", _, name] => {
                let config = &request["config"];
                let (inbox, filters) = (
                    config["deliver_subject"].as_str().expect("a push consumer").to_owned(),
                    texts(&config["filter_subjects"]),
                );
                // A consumer on a lagging replica starts no later than that replica's end.
                let next = config["opt_start_seq"].as_u64().unwrap_or(1).min(applied + 1);
                self.consumers.push(Consumer { name: name.to_owned(), inbox, filters, next, delivered: 0 });
            }
            ["CONSUMER", "DELETE", _, name] => self.consumers.retain(|consumer| consumer.name != name),
            _ => panic!("{verb} is not modelled"),
        }
        vec![Message::json(&response)]
    }

    fn direct_get(&self, request: &Value, applied: u64) -> Vec<Message> {
        let (last_of, next_of) =
            (texts(&request["multi_last"]), request["next_by_subj"].as_str().unwrap_or(">"));
        let first = request["seq"].as_u64().unwrap_or(1);
        let mut found: Vec<_> = if last_of.is_empty() {
            self.stream
                .view(first, applied)
                .filter(|(_, message)| matches(next_of, &message.subject))
                .collect()
        } else {
            let all = self
                .stream
                .view(1, applied)
                .filter(|(_, message)| last_of.iter().any(|filter| matches(filter, &message.subject)));
            all.map(|entry| (&entry.1.subject, entry)).collect::<BTreeMap<_, _>>().into_values().collect()
        };
        if found.is_empty() || !last_of.is_empty() && found.len() > 1024 {
            return vec![Message::status(if found.is_empty() { 404 } else { 413 })];
        }
        found.retain(|(seq, _)| *seq >= first);
        found.sort_by_key(|(seq, _)| *seq);
        let (mut page, mut last, mut bytes) = (Vec::new(), 0, 0);
        for (seq, message) in found.iter().take(request["batch"].as_u64().unwrap_or(1) as usize) {
            let copy = Message { subject: String::new(), ..Message::clone(message) };
            page.push(
                copy.with("Nats-Subject", &message.subject)
                    .with("Nats-Sequence", seq)
                    .with("Nats-Last-Sequence", last),
            );
            (last, bytes) = (*seq, bytes + message.body.len() as u64);
            if request["max_bytes"].as_u64().is_some_and(|max| bytes >= max) {
                break;
            }
        }
        let end = Message::status(204)
            .with("Nats-Num-Pending", found.len() - page.len())
            .with("Nats-Last-Sequence", last);
        page.push(if last_of.is_empty() { end } else { end.with("Nats-UpTo-Sequence", applied) });
        page
    }

    /// Each consumer's messages up to `upto`, with its inbox. A consumer without a subscriber ends.
    pub fn deliveries(
        &mut self,
        upto: u64,
        heartbeat: bool,
        subscribed: impl Fn(&str) -> bool,
    ) -> Vec<(String, Message)> {
        let mut deliveries = Vec::new();
        self.consumers.retain(|consumer| consumer.next > upto || subscribed(&consumer.inbox));
        for Consumer { inbox, filters, next, delivered, .. } in &mut self.consumers {
            for (seq, message) in
                self.stream.view(*next, self.stream.head()).take_while(|(seq, _)| *seq <= upto)
            {
                if filters.is_empty() || filters.iter().any(|filter| matches(filter, &message.subject)) {
                    *delivered += 1;
                    deliveries.push((
                        inbox.clone(),
                        Message {
                            reply: format!("$JS.ACK.stream.consumer.1.{seq}.{delivered}.0.0"),
                            ..message.clone()
                        },
                    ));
                }
            }
            *next = (upto + 1).max(*next);
            if heartbeat {
                deliveries.push((inbox.clone(), Message::status(100).with("Nats-Last-Consumer", *delivered)));
            }
        }
        deliveries
    }

    /// The server that hosts the consumers has failed.
    pub fn lose_consumers(&mut self) {
        self.consumers.clear();
    }
}
