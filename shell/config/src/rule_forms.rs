//! Lets the API and `mast apply` read a rule's keys with the parser of the configuration file. The functions are for
//! `deserialize_with`.

use crate::kind::{Kind, Raw, Switch, Value};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{DeserializeOwned, Error};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Converts a value while it is being read, so that an error names its line.
struct Convert<T>(fn(Json) -> Result<T, String>);

impl<T> Convert<T> {
    fn apply<E: Error>(self, value: impl Into<Json>) -> Result<T, E> {
        (self.0)(value.into()).map_err(E::custom)
    }
}

impl<'de, T> Visitor<'de> for Convert<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a text, a list or a QoS")
    }

    fn visit_unit<E: Error>(self) -> Result<T, E> {
        self.apply(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<T, E> {
        self.apply(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<T, E> {
        self.apply(value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<T, E> {
        self.apply(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<T, A::Error> {
        self.apply(Json::deserialize(SeqAccessDeserializer::new(items))?)
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
        self.apply(Json::deserialize(MapAccessDeserializer::new(fields))?)
    }
}

fn parse(kind: Kind, value: &Json) -> Result<Value, String> {
    // A comma does not divide a text, because it can be part of a topic.
    let raw = value.as_str().map_or_else(|| crate::given::raw(value), |text| Raw::Str(text.to_owned()));
    kind.parse(&raw).ok_or_else(|| format!("expected {}", kind.accepts()))
}

fn items(kind: Kind, value: &Json) -> Result<Vec<String>, String> {
    match parse(kind, value)? {
        Value::List(items) => Ok(items),
        _ => Err("expected a list".to_owned()),
    }
}

/// A keyword, in any case.
pub fn word<'de, D: Deserializer<'de>, T: DeserializeOwned>(input: D) -> Result<T, D::Error> {
    input.deserialize_any(Convert(|value| {
        let word = value.as_str().ok_or("expected a text")?.trim().to_ascii_lowercase();
        T::deserialize(Json::from(word)).map_err(|error| error.to_string())
    }))
}

pub fn list<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    input.deserialize_any(Convert(|value| items(Kind::List, &value)))
}

/// A number above 2 is left to the rule's validation, which names the rule.
pub fn qos<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<u8>, D::Error> {
    input.deserialize_any(Convert(|value| {
        Vec::deserialize(&value)
            .or_else(|_| Ok(items(Kind::Qos, &value)?.iter().flat_map(|level| level.parse::<u8>()).collect()))
    }))
}

pub fn retain<'de, D: Deserializer<'de>>(input: D) -> Result<Option<bool>, D::Error> {
    input.deserialize_any(Convert(|value| {
        if value.is_null() {
            return Ok(None);
        }
        Ok(match parse(Kind::Switch, &value)? {
            Value::Switch(Switch::On) => Some(true),
            Value::Switch(Switch::Off) => Some(false),
            _ => None,
        })
    }))
}

/// A table, or a list of `name=value`.
pub fn attributes<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, String>, D::Error> {
    input.deserialize_any(Convert(|value| {
        if value.is_object() {
            return BTreeMap::deserialize(value).map_err(|error| error.to_string());
        }
        let mut attributes = BTreeMap::new();
        for item in items(Kind::List, &value)? {
            let (name, pattern) = item.split_once('=').ok_or("expected name=value")?;
            if attributes.insert(name.to_owned(), pattern.to_owned()).is_some() {
                return Err(format!("the attribute {name} is named twice"));
            }
        }
        Ok(attributes)
    }))
}
