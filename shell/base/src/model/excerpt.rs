//! The size-limited copy of an object in an audit record.

use crate::masking::mask_value;
use serde::de::Deserialize;
use serde::ser::{Error as _, Serialize};
use serde_json::{Value, json};

/// The most bytes that an audit record keeps of each text: the object's name, and its value before and after the
/// change.
pub const TEXT_MAX: usize = 2048;

/// An object as the audit log shows it: complete, or truncated if it is large. It is held as JSON text, because a
/// parsed tree takes many times as much memory.
#[derive(Clone, Debug, PartialEq)]
pub struct Excerpt(Box<str>);

impl Excerpt {
    /// Replaces a value above `TEXT_MAX` with its beginning and its original size.
    #[must_use]
    pub fn new(value: &Value) -> Excerpt {
        let text = mask_value(value).to_string();
        if text.len() <= TEXT_MAX {
            return Excerpt(text.into());
        }
        let beginning = &text[..text.floor_char_boundary(TEXT_MAX)];
        let short = json!({ "shortened_from_bytes": text.len(), "beginning": beginning });
        Excerpt(short.to_string().into())
    }

    /// The bytes of its JSON text.
    pub(super) fn size(&self) -> usize {
        self.0.len()
    }
}

impl Serialize for Excerpt {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value: Value = serde_json::from_str(&self.0).map_err(S::Error::custom)?;
        value.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Excerpt {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Excerpt, D::Error> {
        // Earlier releases stored secrets here.
        Ok(Excerpt(mask_value(&Value::deserialize(deserializer)?).to_string().into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_is_truncated_and_reports_its_original_size() {
        let small = json!({ "rules": ["a", { "b": 1 }] });
        assert_eq!(serde_json::to_value(Excerpt::new(&small)).expect("JSON"), small);
        let large = json!({ "rules": "é".repeat(TEXT_MAX) });
        let shown = Excerpt::new(&large);
        assert!(shown.0.len() < 2 * TEXT_MAX);
        let encoded = serde_json::to_value(&shown).expect("JSON");
        assert_eq!(encoded["shortened_from_bytes"], large.to_string().len());
        assert!(encoded["beginning"].as_str().is_some_and(|text| text.starts_with("{\"rules\":\"éé")));
        assert_eq!(serde_json::from_value::<Excerpt>(encoded).expect("a record"), shown);
    }
}
