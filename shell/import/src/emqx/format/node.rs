//! A configuration tree that records how it was read, so that the report can list every setting that was not converted.

use crate::report::{Outcome, Place, Report};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

#[derive(Clone)]
pub(super) enum Value {
    Null,
    /// Any scalar. EMQX does not distinguish `true` from `"true"`.
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

#[derive(Clone, Copy, PartialEq)]
enum Usage {
    Unread,
    Read,
    /// The report already covers it and everything in it.
    Reported,
    /// It does not have the type that is named here.
    Expected(&'static str),
}

#[derive(Clone)]
pub struct Node {
    place: Place,
    value: Value,
    usage: Cell<Usage>,
}

impl Node {
    pub(super) fn new(place: Place, value: Value) -> Node {
        Node { place, value, usage: Cell::new(Usage::Unread) }
    }

    pub fn empty(place: Place) -> Node {
        Node::new(place, Value::Map(BTreeMap::new()))
    }

    pub fn place(&self) -> &Place {
        &self.place
    }

    /// Objects are merged, and numbered keys change a list's elements. Any other value replaces the earlier one.
    pub fn merge(&mut self, later: Node) {
        match (&mut self.value, later.value) {
            (Value::Map(own), Value::Map(entries)) => {
                for (key, node) in entries {
                    match own.entry(key) {
                        Entry::Occupied(entry) => entry.into_mut().merge(node),
                        Entry::Vacant(entry) => _ = entry.insert(node),
                    }
                }
            }
            (Value::List(own), Value::Map(entries)) if is_numbered(&entries) => {
                for (index, node) in
                    BTreeMap::from_iter(entries.into_iter().map(|(key, node)| (index_of(&key), node)))
                {
                    match index.and_then(|index| own.get_mut(index)) {
                        Some(earlier) => earlier.merge(node),
                        None => own.push(node),
                    }
                }
            }
            (_, value) => *self = Node::new(later.place, value),
        }
    }

    /// Replaces the value at a path, as a variable does. A number selects a list's element, or appends the next one.
    pub fn set(&mut self, path: &[String], value: Node) -> Result<(), &'static str> {
        let Some((key, rest)) = path.split_first() else {
            *self = value;
            return Ok(());
        };
        let index = index_of(key);
        let is_vacant = match &self.value {
            Value::Null | Value::Text(_) => true,
            Value::List(_) => false,
            Value::Map(entries) => entries.is_empty(),
        };
        if is_vacant {
            self.value = if index.is_some() { Value::List(Vec::new()) } else { Value::Map(BTreeMap::new()) };
        }
        let new = Node::empty(value.place.clone());
        let child = match (&mut self.value, index) {
            (Value::List(items), Some(index)) => {
                if index == items.len() {
                    items.push(new);
                }
                items
                    .get_mut(index)
                    .ok_or("the list's earlier elements are missing; pass the file that has them")?
            }
            (Value::Map(entries), None) => entries.entry(key.clone()).or_insert(new),
            (Value::Map(entries), Some(index)) => {
                if !is_numbered(entries) || index > entries.len() {
                    return Err("it has a number, but the files do not have such a list");
                }
                entries.entry((index + 1).to_string()).or_insert(new)
            }
            _ => return Err("expected the number of a list's element, from 1"),
        };
        child.set(rest, value)
    }

    /// Whether `later` has the same value. An object may have gained keys.
    pub fn is_kept_in(&self, later: Option<&Node>) -> bool {
        let Some(later) = later else { return self.is_empty() };
        match (&self.value, &later.value) {
            (Value::Map(own), Value::Map(other)) => {
                own.iter().all(|(key, node)| node.is_kept_in(other.get(key)))
            }
            (Value::List(own), Value::List(other)) => {
                own.len() == other.len() && own.iter().zip(other).all(|(a, b)| a.is_kept_in(Some(b)))
            }
            (Value::Text(own), Value::Text(other)) => own == other,
            _ => self.is_empty() && later.is_empty(),
        }
    }

    /// The place of the first key or text, at any depth, that `is_wanted` accepts.
    pub fn find_text(&self, is_wanted: fn(&str) -> bool) -> Option<&Place> {
        match &self.value {
            Value::Null => None,
            Value::Text(text) => is_wanted(text).then_some(&self.place),
            Value::List(items) => items.iter().find_map(|item| item.find_text(is_wanted)),
            Value::Map(entries) => entries.iter().find_map(|(key, node)| {
                if is_wanted(key) { Some(&node.place) } else { node.find_text(is_wanted) }
            }),
        }
    }

    fn read(&self) -> &Node {
        if self.usage.get() == Usage::Unread {
            self.usage.set(Usage::Read);
        }
        self
    }

    /// Makes the import fail, because the value is not `what`.
    pub fn expected<T>(&self, what: &'static str) -> Option<T> {
        self.usage.set(Usage::Expected(what));
        None
    }

    /// Keeps its settings out of the list of those that were not converted.
    pub fn mark_reported(&self) {
        if !matches!(self.usage.get(), Usage::Expected(_)) {
            self.usage.set(Usage::Reported);
        }
    }

    pub fn is_reported(&self) -> bool {
        matches!(self.usage.get(), Usage::Reported | Usage::Expected(_))
    }

    fn map(&self) -> Option<&BTreeMap<String, Node>> {
        match &self.value {
            Value::Map(entries) => Some(entries),
            _ if self.is_empty() => None,
            _ => self.expected("an object"),
        }
    }

    /// The value at a dotted path, unless it is null.
    pub fn get(&self, path: &str) -> Option<&Node> {
        let node = path.split('.').try_fold(self, |node, key| node.map()?.get(key).map(Node::read));
        node.filter(|node| !matches!(node.value, Value::Null))
    }

    /// The value of a key, unless it is empty. It stays in the list of the settings that were not converted.
    pub fn peek(&self, key: &str) -> Option<&Node> {
        self.map()?.get(key).filter(|node| !node.is_empty())
    }

    /// The keys of an object. Their values stay unread.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.map().into_iter().flatten().map(|(key, _)| key.as_str())
    }

    pub fn entries(&self, path: &str) -> Vec<(&str, &Node)> {
        let entries = self.get(path).and_then(Node::map).into_iter().flatten();
        entries.map(|(key, node)| (key.as_str(), node.read())).collect()
    }

    /// A list's elements. A single value counts as a list of one.
    pub fn items(&self, path: &str) -> Vec<&Node> {
        let Some(list) = self.get(path) else { return Vec::new() };
        match &list.value {
            Value::List(items) => items.iter().map(Node::read).collect(),
            Value::Map(entries) if is_numbered(entries) => {
                BTreeMap::from_iter(entries.iter().map(|(key, node)| (index_of(key), node.read())))
                    .into_values()
                    .collect()
            }
            _ => vec![list],
        }
    }

    pub fn is_list(&self) -> bool {
        matches!(self.value, Value::List(_))
    }

    /// The text of a value that may also have another type.
    pub fn scalar(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    /// The text at a path, unless it is empty.
    pub fn text(&self, path: &str) -> Option<&str> {
        let node = self.get(path)?;
        node.scalar().or_else(|| node.expected("a string")).filter(|text| !text.is_empty())
    }

    /// Like [`Node::text`], with a default for an absent value.
    pub fn text_or<'a>(&'a self, path: &str, default: &'a str) -> Option<&'a str> {
        if self.get(path).is_some() { self.text(path) } else { Some(default) }
    }

    pub fn flag(&self, path: &str) -> Option<bool> {
        match self.text(path)? {
            "true" | "on" => Some(true),
            "false" | "off" => Some(false),
            _ => self.get(path)?.expected("true or false"),
        }
    }

    /// Whether it is enabled. The settings of a disabled object are not reported.
    pub fn is_enabled(&self) -> bool {
        let is_enabled = ![self.flag("enable"), self.flag("enabled")].contains(&Some(false));
        if !is_enabled {
            self.mark_reported();
        }
        is_enabled
    }

    pub fn is_empty(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Map(entries) => entries.values().all(Node::is_empty),
        }
    }

    /// Reports the values below this one that have the wrong type or were never read. `path` is empty for the root.
    pub fn report_rest(&self, path: &str, is_reported: bool, report: &mut Report) {
        let children: Vec<(String, &Node)> = match &self.value {
            Value::List(items) => (1..).map(|number: usize| number.to_string()).zip(items).collect(),
            Value::Map(entries) => entries.iter().map(|(key, node)| (format!("{key:.64}"), node)).collect(),
            Value::Null | Value::Text(_) => return,
        };
        let mut unread = Vec::new();
        for (key, node) in children {
            let name = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            match node.usage.get() {
                Usage::Expected(what) => {
                    report.add(Outcome::Error, &node.place, &name, format!("expected {what}"))
                }
                Usage::Read => node.report_rest(&name, is_reported, report),
                Usage::Reported => node.report_rest(&name, true, report),
                Usage::Unread if is_reported || node.is_empty() => {}
                Usage::Unread if path.is_empty() => {
                    report.add(Outcome::Decision, &node.place, &name, "not converted")
                }
                Usage::Unread => unread.push(key),
            }
        }
        if !unread.is_empty() {
            report.add(Outcome::Changed, &self.place, path, format!("not converted: {}", unread.join(", ")));
        }
    }
}

fn index_of(key: &str) -> Option<usize> {
    key.parse::<usize>().ok()?.checked_sub(1)
}

fn is_numbered(entries: &BTreeMap<String, Node>) -> bool {
    entries.keys().all(|key| index_of(key).is_some())
}
