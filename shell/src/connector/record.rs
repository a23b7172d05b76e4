//! A message or client event as webhooks, Kafka and NATS receive it.

use crate::config::connector::{Connector, ConnectorType, Format};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mast_core::codec::Publish;
use mast_core::connector::dispatch::Outcome;
use mast_core::connector::{ClientEvent, Delivery, EVENT_TOPIC};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::{Map, Value, json};

const HEADER_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const HEADER_VALUE: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
pub(super) const PROPERTY_PREFIX: &str = "Mast-Property-";

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// 32 hexadecimal digits.
    pub id: String,
    /// The topic after the route's prefixes are applied.
    pub topic: String,
    /// For events, the client ID. Records with the same topic and client must stay in order.
    pub client: Option<String>,
    pub body: Bytes,
    /// A JSON body as an array of one, which shares its memory. Otherwise empty.
    pub array: Bytes,
    /// Metadata that the body lacks. Names and values are arbitrary text.
    pub headers: Vec<(String, String)>,
}

#[derive(Serialize)]
struct Envelope<'a> {
    id: &'a str,
    r#type: &'static str,
    tenant: &'a str,
    topic: &'a str,
    qos: u8,
    retain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<(&'a str, &'a str)>,
}

pub(super) fn is_json(connector: &Connector) -> bool {
    match connector.keys.format {
        Format::Auto => connector.kind == ConnectorType::Http,
        Format::Json => true,
        Format::Raw => false,
    }
}

impl Record {
    /// Encodes a message. If it is not to be sent, the record is empty and has an outcome.
    pub fn new(connector: &Connector, delivery: &Delivery) -> (Record, Option<Outcome>) {
        let random = || u128::from(crate::entropy::entropy().unwrap_or_default());
        let id = format!("{:032x}", delivery.id().unwrap_or_else(|| random() << 64 | random()));
        let mut record = Record {
            id,
            topic: String::new(),
            client: None,
            body: Bytes::new(),
            array: Bytes::new(),
            headers: Vec::new(),
        };
        let publish = delivery.publish();
        let size = publish.topic.len() + publish.props.raw().len() + publish.payload.len();
        let outcome = if publish.topic == EVENT_TOPIC {
            (!record.fill_event(connector, &publish)).then_some(Outcome::Skipped)
        } else if let Some((topic, _)) = connector.routes.to_remote(publish.topic) {
            record.topic = topic;
            if size > connector.keys.max_message_size as usize {
                Some(Outcome::Rejected("it exceeds max_message_size".into()))
            } else {
                record.fill_message(connector, &publish);
                None
            }
        } else {
            Some(Outcome::Skipped)
        };
        (record, outcome)
    }

    fn fill_message(&mut self, connector: &Connector, publish: &Publish<'_>) {
        let props = publish.props;
        if is_json(connector) {
            let text = std::str::from_utf8(publish.payload).ok();
            return self.set_json(&Envelope {
                id: &self.id.clone(),
                r#type: "message",
                tenant: &connector.tenant,
                topic: &self.topic.clone(),
                qos: publish.qos as u8,
                retain: publish.retain,
                payload: text,
                payload_base64: text.is_none().then(|| STANDARD.encode(publish.payload)),
                content_type: props.content_type(),
                response_topic: props.response_topic(),
                correlation_data_base64: props.correlation_data().map(|data| STANDARD.encode(data)),
                user_properties: props.user_properties().collect(),
            });
        }
        self.body = Bytes::copy_from_slice(publish.payload);
        let correlation = props.correlation_data().map(|data| STANDARD.encode(data));
        let known = [
            ("Mast-Id", Some(&*self.id)),
            ("Mast-Topic", Some(&*self.topic)),
            ("Mast-Retain", publish.retain.then_some("true")),
            ("Mast-Content-Type", props.content_type()),
            ("Mast-Response-Topic", props.response_topic()),
            ("Mast-Correlation-Data", correlation.as_deref()),
        ];
        self.headers = known
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
            .collect();
        // The prefix keeps a publisher from setting headers that the target acts on.
        self.headers.extend(
            props
                .user_properties()
                .map(|(name, value)| (format!("{PROPERTY_PREFIX}{name}"), value.to_owned())),
        );
    }

    /// Returns false if the connector has not selected this type of event.
    fn fill_event(&mut self, connector: &Connector, publish: &Publish<'_>) -> bool {
        let mut fields = Map::from_iter([
            ("id".to_owned(), json!(self.id)),
            ("tenant".to_owned(), json!(connector.tenant)),
        ]);
        for (name, text) in publish.props.user_properties() {
            let value = match name {
                "connection" | "time" | "qos" | "session_present" => text.parse().unwrap_or(Value::Null),
                _ => json!(text),
            };
            if name == "client_id" {
                self.client = Some(text.to_owned());
            }
            // Skip event types that only another connector of the tenant has selected.
            if name == "event"
                && ClientEvent::ALL
                    .iter()
                    .any(|event| event.name() == text && connector.events & event.bit() != 0)
            {
                self.topic = format!("{}/{text}", connector.keys.event_topic);
            }
            fields.insert(if name == "event" { "type" } else { name }.to_owned(), value);
        }
        self.set_json(&fields);
        !self.topic.is_empty()
    }

    fn set_json(&mut self, value: &impl Serialize) {
        self.array = serde_json::to_vec(&[value]).unwrap_or_else(|_| b"[]".into()).into();
        self.body = self.array.slice(1..self.array.len() - 1);
        self.headers = vec![
            ("Mast-Id".into(), self.id.clone()),
            ("Mast-Content-Type".into(), "application/json".into()),
        ];
    }

    /// Records with the same key must stay in order.
    pub fn order_key(&self) -> &str {
        self.client.as_deref().unwrap_or(&self.topic)
    }

    /// The headers, percent-encoded for a text protocol.
    pub fn escaped_headers(&self) -> impl Iterator<Item = (String, String)> {
        self.headers.iter().map(|(name, value)| {
            (
                utf8_percent_encode(name, HEADER_NAME).to_string(),
                utf8_percent_encode(value, HEADER_VALUE).to_string(),
            )
        })
    }
}
