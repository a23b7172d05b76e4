//! The results of expressions, and their conversion from JSON and to and from the engine's values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelDuration, CelInt, CelList, CelMap, CelMapKey, CelNull, CelOptional,
    CelString, CelTimestamp, CelUInt,
};
use cel::common::value::Val;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, HashMap};

/// Every whole number up to this is exact as a decimal.
const MAX_EXACT: u64 = 1 << 53;
/// A larger payload is not parsed, because each value takes far more memory than its text.
pub(super) const MAX_JSON_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    /// Always finite.
    Double(f64),
    Text(String),
    Bytes(Vec<u8>),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
    Time(chrono::DateTime<chrono::Utc>),
}

impl Value {
    /// Parses a payload. Numbers become decimals, so that `20` and `20.5` behave alike, unless that would round them.
    pub fn from_json(payload: &[u8]) -> Result<Value, String> {
        if payload.len() > MAX_JSON_BYTES {
            return Err(format!("the payload exceeds the limit of {MAX_JSON_BYTES} bytes for parsing JSON"));
        }
        serde_json::from_slice(payload).map_err(|error| format!("the payload is not JSON: {error}"))
    }

    pub const fn kind(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Int(_) | Value::Uint(_) | Value::Double(_) => "a number",
            Value::Text(_) => "text",
            Value::Bytes(_) => "bytes",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
            Value::Time(_) => "a timestamp",
        }
    }

    /// About the bytes of its JSON form, without escapes.
    pub fn size(&self) -> usize {
        match self {
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) => 8,
            Value::Text(text) => 2 + text.len(),
            Value::Time(_) => 26,
            Value::Bytes(bytes) => 2 + bytes.len(),
            Value::List(items) => 2 + items.iter().map(Value::size).sum::<usize>(),
            Value::Map(entries) => {
                2 + entries.iter().map(|(key, item)| key.len() + 3 + item.size()).sum::<usize>()
            }
        }
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    pub(super) fn into_engine(self) -> Box<dyn Val> {
        match self {
            Value::Null => Box::new(CelNull),
            Value::Time(time) => Box::new(CelTimestamp::from(time.fixed_offset())),
            Value::Bool(value) => Box::new(CelBool::from(value)),
            Value::Int(value) => Box::new(CelInt::from(value)),
            Value::Uint(value) => Box::new(CelUInt::from(value)),
            Value::Double(value) => Box::new(CelDouble::from(value)),
            Value::Text(value) => Box::new(CelString::from(value)),
            Value::Bytes(value) => Box::new(CelBytes::from(value)),
            Value::List(items) => {
                Box::new(CelList::from(Vec::from_iter(items.into_iter().map(Value::into_engine))))
            }
            Value::Map(entries) => {
                let entries =
                    entries.into_iter().map(|(key, item)| (CelMapKey::from(key), item.into_engine()));
                Box::new(CelMap::from(HashMap::from_iter(entries)))
            }
        }
    }

    pub(super) fn from_engine(value: &dyn Val) -> Result<Value, String> {
        Ok(if let Some(number) = value.downcast_ref::<CelDouble>() {
            let finite = Some(*number.inner()).filter(|number| number.is_finite());
            Value::Double(finite.ok_or("the result is not a finite number")?)
        } else if let Some(text) = value.downcast_ref::<CelString>() {
            Value::Text(text.inner().to_owned())
        } else if let Some(value) = value.downcast_ref::<CelBool>() {
            Value::Bool(*value.inner())
        } else if let Some(number) = value.downcast_ref::<CelInt>() {
            Value::Int(*number.inner())
        } else if let Some(number) = value.downcast_ref::<CelUInt>() {
            Value::Uint(*number.inner())
        } else if let Some(bytes) = value.downcast_ref::<CelBytes>() {
            Value::Bytes(bytes.inner().to_vec())
        } else if let Some(list) = value.downcast_ref::<CelList>() {
            Value::List(list.iter().map(|item| Value::from_engine(&**item)).collect::<Result<_, _>>()?)
        } else if let Some(map) = value.downcast_ref::<CelMap>() {
            let entry = |key: &CelMapKey<'_>, item: &dyn Val| {
                let key = match Value::from_engine(key.inner())? {
                    Value::Text(text) => text,
                    other => other.to_json(),
                };
                Ok((key, Value::from_engine(item)?))
            };
            Value::Map(map.iter().map(|(key, item)| entry(key, &**item)).collect::<Result<_, String>>()?)
        } else if let Some(time) = value.downcast_ref::<CelTimestamp>() {
            Value::Time(time.inner().to_utc())
        } else if let Some(duration) = value.downcast_ref::<CelDuration>() {
            Value::Text(format!("{}s", duration.as_seconds_f64()))
        } else if let Some(optional) = value.downcast_ref::<CelOptional>() {
            optional.option().map_or(Ok(Value::Null), Value::from_engine)?
        } else if value.downcast_ref::<CelNull>().is_some() {
            Value::Null
        } else {
            return Err(format!("a result cannot be of the type {}", value.get_type().name()));
        })
    }
}

impl<T: Into<String>> From<Option<T>> for Value {
    fn from(text: Option<T>) -> Value {
        text.map_or(Value::Null, |text| Value::Text(text.into()))
    }
}

/// A whole decimal has no fraction, so that it fits an integer column. Bytes are in Base64.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Null => out.serialize_unit(),
            Value::Bool(value) => out.serialize_bool(*value),
            Value::Int(number) => out.serialize_i64(*number),
            Value::Uint(number) => out.serialize_u64(*number),
            Value::Double(number) if number.fract() == 0.0 && number.abs() <= MAX_EXACT as f64 => {
                out.serialize_i64(*number as i64)
            }
            Value::Double(number) => out.serialize_f64(*number),
            Value::Text(text) => out.serialize_str(text),
            Value::Time(time) => out.serialize_str(&super::time::rfc3339(time)),
            Value::Bytes(bytes) => out.serialize_str(&STANDARD.encode(bytes)),
            Value::List(items) => out.collect_seq(items),
            Value::Map(entries) => out.collect_map(entries),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Value, D::Error> {
        input.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(if number.unsigned_abs() <= MAX_EXACT { Value::Double(number as f64) } else { Value::Int(number) })
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<Value, E> {
        i64::try_from(number).map_or(Ok(Value::Uint(number)), |number| self.visit_i64(number))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Double(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Value::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose()).collect::<Result<_, _>>().map(Value::Map)
    }
}
