//! Macros and types for declaring configuration sections. One declaration produces the section's struct, its validation
//! rules and its reference text.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use super::kind::{Kind, Raw, Switch, Value};
use super::selector::Selector;

/// One key of one section.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    pub name: &'static str,
    pub kind: Kind,
    /// The default, written as it would be in an environment variable.
    pub default: &'static str,
    pub doc: &'static str,
}

impl Key {
    /// The parsed default. `None` if the default is invalid for the key's kind, which is a bug that a test catches.
    pub fn default_value(&self) -> Option<Value> {
        self.kind.parse(&Raw::Untyped(self.default.to_owned()))
    }

    pub fn secret(&self) -> bool {
        matches!(self.kind, Kind::Secret)
    }
}

/// A section's definition. In `path`, the path of its TOML table, `*` matches any name.
#[derive(Debug, Clone, Copy)]
pub struct SectionDef {
    pub path: &'static [&'static str],
    pub doc: &'static str,
    /// The keys of its [`Selector`]. Empty if it does not select tenants.
    selector_keys: &'static [Key],
    own_keys: &'static [Key],
}

impl SectionDef {
    pub(crate) const fn new(path: &'static [&'static str], doc: &'static str, keys: &'static [Key]) -> Self {
        SectionDef { path, doc, selector_keys: &[], own_keys: keys }
    }

    /// Adds the keys that select the tenants to which the section applies.
    pub(crate) const fn with_selector(self) -> Self {
        SectionDef { selector_keys: Selector::KEYS, ..self }
    }

    pub fn keys(&self) -> impl Iterator<Item = &'static Key> + use<> {
        self.selector_keys.iter().chain(self.own_keys)
    }

    /// Whether `path` is this section.
    pub fn is_at(&self, path: &[String]) -> bool {
        self.path.len() == path.len() && self.holds_prefix(path)
    }

    /// Whether `path` is this section or a table above it.
    pub fn holds_prefix(&self, path: &[String]) -> bool {
        path.len() <= self.path.len() && self.path.iter().zip(path).all(|(p, q)| *p == "*" || p == q)
    }

    pub fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys().find(|k| k.name == name)
    }
}

/// A field's name without the prefix of a raw identifier.
pub(crate) const fn key_name(field: &'static str) -> &'static str {
    if let [b'r', b'#', ..] = field.as_bytes() { field.split_at(2).1 } else { field }
}

/// The values of one section, complete with defaults.
pub type SectionValues = BTreeMap<&'static str, Value>;

/// A Rust type that a validated [`Value`] converts to. The conversion fails only if a key's [`Kind`] does not match its
/// field's type, which is a bug.
pub trait Field: Sized {
    fn from_value(value: &Value) -> Option<Self>;
}

impl Field for bool {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::Bool(b) = value { Some(*b) } else { None }
    }
}

impl Field for Switch {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::Switch(s) = value { Some(*s) } else { None }
    }
}

impl Field for Duration {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::Time(t) = value { Some(*t) } else { None }
    }
}

impl Field for String {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::Text(t) = value { Some(t.clone()) } else { None }
    }
}

impl Field for Option<String> {
    fn from_value(value: &Value) -> Option<Self> {
        String::from_value(value).map(|t| (!t.is_empty()).then_some(t))
    }
}

/// Whether `value` is the default of the key `name`.
pub fn is_default(keys: &[Key], name: &str, value: Value) -> bool {
    keys.iter().find(|key| key.name == name).and_then(Key::default_value) == Some(value)
}

impl Field for Option<PathBuf> {
    fn from_value(value: &Value) -> Option<Self> {
        let Some(path) = Option::<String>::from_value(value)?.map(PathBuf::from) else { return Some(None) };
        match path.strip_prefix("~") {
            // Version 0.1.0 created a directory named `~`. Data stored there must still be found.
            Ok(rest) if !path.exists() => Some(Some(std::env::home_dir()?.join(rest))),
            Ok(_) | Err(_) => Some(Some(path)),
        }
    }
}

impl Field for Vec<String> {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::List(items) = value { Some(items.clone()) } else { None }
    }
}

impl Field for Option<u16> {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::Port(p) = value { Some(*p) } else { None }
    }
}

macro_rules! number_fields {
    ($($ty:ty),*) => { $(impl Field for $ty {
        fn from_value(value: &Value) -> Option<Self> {
            match value {
                Value::Int(n) | Value::Size(n) => <$ty>::try_from(*n).ok(),
                Value::Mode(m) => <$ty>::try_from(*m).ok(),
                Value::Bool(_) | Value::Switch(_) | Value::Time(_) | Value::Text(_) | Value::List(_) | Value::Port(_)
                | Value::Limit(..) => None,
            }
        }
    })* };
}
number_fields!(u8, u16, u32, u64, usize);

/// Declares an enum of fixed words, together with its `Kind::Choice` list and its conversion from a value.
macro_rules! choice {
    ($(#[$meta:meta])* $name:ident { $($(#[$vmeta:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name { $($(#[$vmeta])* $variant),+ }
        impl $name {
            pub const WORDS: &'static [&'static str] = &[$($word),+];
            pub const fn as_str(self) -> &'static str {
                match self { $($name::$variant => $word),+ }
            }
        }
        impl $crate::table::Field for $name {
            fn from_value(value: &$crate::kind::Value) -> Option<Self> {
                match value {
                    $($crate::kind::Value::Text(t) if t == $word => Some($name::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

/// Declares a section's struct together with its table of keys. Each key is written `field: Type = "default", kind;`,
/// and its doc comment becomes its description in the reference.
macro_rules! section {
    ($(#[doc = $sdoc:literal])+ $name:ident { $($(#[doc = $doc:literal])+ $field:ident : $ty:ty = $default:literal, $kind:expr;)+ }) => {
        $(#[doc = $sdoc])+
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name { $($(#[doc = $doc])+ pub $field: $ty),+ }
        impl $name {
            pub const DOC: &'static str = concat!($($sdoc),+);
            pub const KEYS: &'static [$crate::table::Key] = &[$($crate::table::Key {
                name: $crate::table::key_name(stringify!($field)), kind: $kind, default: $default, doc: concat!($($doc),+),
            }),+];
            /// Builds the section; the error is the name of a key whose value has the wrong shape.
            pub fn build(values: &$crate::table::SectionValues) -> Result<Self, &'static str> {
                Ok(Self { $($field: values.get($crate::table::key_name(stringify!($field)))
                    .and_then($crate::table::Field::from_value)
                    .ok_or($crate::table::key_name(stringify!($field)))?),+ })
            }
        }
    };
}

pub(super) use {choice, section};
