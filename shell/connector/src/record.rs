//! A message or client event as a target receives it.

use super::Target;
use super::http::{chat, line_protocol};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mast_config::connector::{Connector, ConnectorType, Format};
use mast_config::mapping::Layout;
use mast_core::codec::Publish;
use mast_core::connector::dispatch::{Outcome, RejectionCause};
use mast_core::connector::{ClientEvent, Delivery, EVENT_TOPIC};
use mast_core::time::Wall;
use mast_expression::{Field, Input, Value};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::{Map, json};
use std::sync::atomic::{AtomicU64, Ordering};

const HEADER_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const HEADER_VALUE: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
/// The usual size of an envelope without its message.
const ENVELOPE_BYTES: usize = 224;
pub(super) const PROPERTY_PREFIX: &str = "Mast-Property-";
/// Names the connector's tenant in every format. No message or setting can change it.
pub(super) const TENANT_HEADER: &str = "Mast-Tenant";

#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// 32 hexadecimal digits.
    pub id: String,
    /// The topic after the route's prefixes are applied.
    pub topic: String,
    /// For events, the client ID. Records with the same topic and client must stay in order.
    pub client: Option<String>,
    /// For a shared Kafka connector: the tenant, with which its key begins.
    #[cfg_attr(not(feature = "kafka"), expect(dead_code))]
    pub key_tenant: Option<String>,
    /// When the broker received it.
    #[cfg_attr(not(feature = "kafka"), expect(dead_code))]
    pub time: Option<Wall>,
    pub body: Bytes,
    /// For InfluxDB: the number of points in the body.
    pub points: usize,
    /// For PostgreSQL, in place of a body: the value of each of the connector's fields, row after row.
    pub row: Vec<Value>,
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
    time: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<&'a str>,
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

/// Whether a message is sent as an envelope or as its fields, so that a webhook's request can hold several.
pub(super) fn is_encoded(connector: &Connector) -> bool {
    match connector.keys.format {
        Format::Auto => connector.kind.definition().joins_records,
        Format::Json | Format::JsonEachRow | Format::Influx => true,
        Format::Raw | Format::Slack | Format::Discord | Format::Teams | Format::GoogleChat | Format::Ntfy => {
            false
        }
    }
}

/// An ID for a message that is not stored. Later ones are higher, because an upsert orders rows of the same time by ID.
fn new_id() -> u128 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_max(mast_base::clock::Clock::wall().0 << 20, Ordering::Relaxed);
    let order = NEXT.fetch_add(1, Ordering::Relaxed);
    u128::from(order) << 64 | u128::from(mast_base::entropy::entropy().unwrap_or_default())
}

/// The message's ID, or a new one if it has none.
pub(super) fn id_of(delivery: &Delivery) -> String {
    let id = delivery.id().unwrap_or_else(new_id);
    // `format!` takes several times as long for 128 bits.
    let digits: [u8; 32] =
        std::array::from_fn(|at| b"0123456789abcdef"[(id >> (124 - 4 * at)) as usize % 16]);
    String::from_utf8(digits.into()).unwrap_or_default()
}

/// Names and values as a JSON object, in their order.
struct Object<'a>(&'a [Field], &'a [Value]);

impl Serialize for Object<'_> {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self.0.iter().map(|field| &field.name).zip(self.1))
    }
}

/// ClickHouse takes a bare number for seconds, and clamps it to the year 9999. In quotes, it reads 13 digits as milliseconds
/// for a time column, and as the same number for any other.
fn for_target(connector: &Connector, value: Value) -> Value {
    let is_quoted = connector.keys.format == Format::JsonEachRow
        && value.as_number().is_some_and(|number| number.fract() == 0.0 && (1e12..1e13).contains(&number))
        && connector.addresses[0].parameter("query").is_some();
    if is_quoted { Value::Text(value.to_json()) } else { value }
}

/// One JSON object per row, each on its own line.
pub(super) fn to_lines(fields: &[Field], values: &[Value]) -> Bytes {
    Vec::from_iter(values.chunks(fields.len()).map(|row| to_json(&Object(fields, row)))).join(&b'\n').into()
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// Fails for a row that no table can hold, so that it does not cost its batch a retry.
fn check_row(connector: &Connector, row: &[Value], payload: &[u8]) -> Result<(), String> {
    if connector.layout == Layout::DefaultRow {
        serde_json::from_slice::<IgnoredAny>(payload)
            .map_err(|error| format!("the payload is not JSON: {error}"))?;
    }
    let with_nul = row.iter().position(|value| matches!(value, Value::Text(text) if text.contains('\0')));
    let fields = connector.mapping.fields();
    with_nul.map_or(Ok(()), |at| {
        Err(format!("{}: PostgreSQL's text cannot hold a NUL byte", fields[at % fields.len()].name))
    })
}

impl Record {
    /// Encodes a delivery, and adds the work of its expressions to `work`. The error says why it is not sent.
    pub fn new(target: &Target, delivery: &Delivery, work: &mut usize) -> Result<Record, Outcome> {
        let connector = &target.connector;
        let mut record = Record::of_delivery(target, delivery, work)?;
        // A webhook sets it once for each request.
        if matches!(connector.kind, ConnectorType::Kafka | ConnectorType::Nats) {
            record.headers.push((TENANT_HEADER.to_owned(), target.tenant.clone()));
        }
        if connector.is_shared && connector.kind == ConnectorType::Kafka {
            record.key_tenant = Some(target.tenant.clone());
        }
        Ok(record)
    }

    fn of_delivery(target: &Target, delivery: &Delivery, work: &mut usize) -> Result<Record, Outcome> {
        let connector = &target.connector;
        if delivery.is_erased() {
            return Err(Outcome::Skipped);
        }
        let (id, publish, origin) = (id_of(delivery), delivery.publish(), delivery.origin());
        // The No Local option hides only the dead letters of this session.
        if connector.keys.dead_letter_topic.as_deref() == Some(publish.topic)
            && origin.is_some_and(|origin| origin.client_id == super::side_queue::client_id(&connector.name))
        {
            return Err(Outcome::Skipped);
        }
        if publish.topic != EVENT_TOPIC {
            return Record::of_message(
                connector,
                &Input { id: &id, tenant: &target.tenant, publish, origin },
                work,
            );
        }
        let mut record = Record { id, time: origin.map(|origin| origin.time), ..Record::default() };
        if record.fill_event(target, &publish) { Ok(record) } else { Err(Outcome::Skipped) }
    }

    /// Like [`Record::new`], for a message that is not a client event.
    pub fn of_message(connector: &Connector, input: &Input<'_>, work: &mut usize) -> Result<Record, Outcome> {
        let (topic, _) = connector.routes.forward(&input.publish).ok_or(Outcome::Skipped)?;
        let row = connector
            .mapping
            .apply(input, work)
            .map_err(|error| Outcome::Rejected(RejectionCause::Expression, error.to_string()))?;
        let (row, fields) = (row.ok_or(Outcome::Filtered)?, connector.mapping.fields());
        if input.size() > connector.keys.max_message_size as usize {
            return Err(Outcome::unsendable("it exceeds max_message_size"));
        }
        let time = input.origin.map(|origin| origin.time);
        let topic = connector.topic_for(input.tenant, topic);
        let mut record = Record { id: input.id.to_owned(), topic, time, ..Record::default() };
        let format = connector.keys.format;
        match connector.layout {
            Layout::Message if format.is_chat() => {
                record.body = chat::body(connector, input.tenant, &record.topic, input.publish.payload)
            }
            Layout::Object if format.is_chat() => {
                record.body =
                    chat::body(connector, input.tenant, &record.topic, &to_json(&Object(fields, &row)))
            }
            Layout::Message if is_encoded(connector) => record.fill_envelope(connector, input),
            Layout::Message => record.fill_raw(
                input,
                Bytes::copy_from_slice(input.publish.payload),
                input.publish.props.content_type(),
            ),
            Layout::Object if connector.keys.format == Format::JsonEachRow => {
                let values = Vec::from_iter(row.into_iter().map(|value| for_target(connector, value)));
                record.body = to_lines(fields, &values);
            }
            Layout::Object if is_encoded(connector) => record.set_json(connector, &Object(fields, &row), 0),
            Layout::Object => {
                record.fill_raw(input, to_json(&Object(fields, &row)), Some("application/json"))
            }
            Layout::Point { tags, is_payload } => {
                let lines: Result<Vec<_>, _> = row
                    .chunks(fields.len())
                    .enumerate()
                    .map(|(index, point)| {
                        line_protocol::encode(
                            connector,
                            input.tenant,
                            point,
                            (tags, is_payload),
                            input.origin,
                            index,
                        )
                    })
                    .collect();
                record.points = row.len() / fields.len();
                record.body = lines.map_err(Outcome::unsendable)?.join("\n").into();
            }
            Layout::Copy => {
                let copies = super::local::copies::of_values(connector, input, &record.topic, &row)?;
                record.body = Vec::from_iter(copies.iter().map(|copy| copy.line())).join(&b'\n').into();
                record.topic = copies.into_iter().next().map(|copy| copy.topic).unwrap_or_default();
            }
            Layout::DefaultRow | Layout::Row { .. } => {
                check_row(connector, &row, input.publish.payload).map_err(Outcome::unsendable)?;
                record.row = row;
            }
        }
        // Event Hubs closes the connection at an oversized request, which would then be repeated for ever.
        if connector.kind == ConnectorType::Kafka
            && record.kafka_bytes() > connector.keys.max_message_size as usize
        {
            return Err(Outcome::unsendable("its encoded record exceeds max_message_size"));
        }
        Ok(record)
    }

    /// The size of its key, value and headers, each with room for its length.
    fn kafka_bytes(&self) -> usize {
        const LENGTH_BYTES: usize = 3;
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len() + 2 * LENGTH_BYTES);
        self.topic.len() + self.body.len() + 2 * LENGTH_BYTES + headers.sum::<usize>()
    }

    /// About the memory of its encoded form.
    pub fn size(&self) -> usize {
        self.body.len() + self.row.iter().map(Value::size).sum::<usize>()
    }

    /// The rows as they are shown in a preview.
    pub fn row_as_json(&self, connector: &Connector) -> Bytes {
        let readable = |value: &Value| match value {
            Value::Bytes(bytes) => {
                String::from_utf8(bytes.clone()).map_or_else(|_| value.clone(), Value::Text)
            }
            _ => value.clone(),
        };
        to_lines(connector.mapping.fields(), &Vec::from_iter(self.row.iter().map(readable)))
    }

    fn fill_envelope(&mut self, connector: &Connector, input: &Input<'_>) {
        let Input { id, tenant, publish, origin } = input;
        let (props, text) = (publish.props, std::str::from_utf8(publish.payload).ok());
        let topic = std::mem::take(&mut self.topic);
        let envelope = Envelope {
            id,
            r#type: "message",
            tenant,
            topic: &topic,
            qos: input.qos(),
            retain: publish.retain,
            time: origin.map(|origin| for_target(connector, Value::Int(origin.time.0 as i64))),
            client_id: origin.map(|origin| origin.client_id),
            username: origin.and_then(|origin| origin.username),
            payload: text,
            payload_base64: text.is_none().then(|| STANDARD.encode(publish.payload)),
            content_type: props.content_type(),
            response_topic: props.response_topic(),
            correlation_data_base64: props.correlation_data().map(|data| STANDARD.encode(data)),
            user_properties: props.user_properties().collect(),
        };
        self.set_json(connector, &envelope, ENVELOPE_BYTES + input.size());
        self.topic = topic;
    }

    fn fill_raw(
        &mut self,
        Input { publish, origin, .. }: &Input<'_>,
        body: Bytes,
        content_type: Option<&str>,
    ) {
        let props = publish.props;
        self.body = body;
        let correlation = props.correlation_data().map(|data| STANDARD.encode(data));
        let time = origin.map(|origin| origin.time.0.to_string());
        let known = [
            ("Mast-Id", Some(&*self.id)),
            ("Mast-Topic", Some(&*self.topic)),
            ("Mast-Retain", publish.retain.then_some("true")),
            ("Mast-Time", time.as_deref()),
            ("Mast-Client-Id", origin.map(|origin| origin.client_id)),
            ("Mast-Username", origin.and_then(|origin| origin.username)),
            ("Mast-Content-Type", content_type),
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
    fn fill_event(&mut self, target: &Target, publish: &Publish<'_>) -> bool {
        let connector = &target.connector;
        let mut fields =
            Map::from_iter([("id".to_owned(), json!(self.id)), ("tenant".to_owned(), json!(target.tenant))]);
        for (name, text) in publish.props.user_properties() {
            let value = match name {
                "connection" | "time" | "qos" | "session_present" => {
                    text.parse().unwrap_or(serde_json::Value::Null)
                }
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
                let topic = format!("{}/{text}", connector.keys.event_topic);
                self.topic = connector.topic_for(&target.tenant, topic);
            }
            fields.insert(if name == "event" { "type" } else { name }.to_owned(), value);
        }
        self.set_json(connector, &fields, ENVELOPE_BYTES);
        !self.topic.is_empty()
    }

    /// `size_hint` is about the size of the JSON.
    fn set_json(&mut self, connector: &Connector, value: &impl Serialize, size_hint: usize) {
        let mut array = Vec::with_capacity(size_hint);
        self.array =
            if serde_json::to_writer(&mut array, &[value]).is_ok() { array.into() } else { "[]".into() };
        self.body = self.array.slice(1..self.array.len() - 1);
        // A webhook's batch has no headers for its records.
        if !connector.kind.definition().joins_records || !is_encoded(connector) {
            self.headers = vec![
                ("Mast-Id".into(), self.id.clone()),
                ("Mast-Content-Type".into(), "application/json".into()),
            ];
        }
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
