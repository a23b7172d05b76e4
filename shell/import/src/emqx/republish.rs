//! Converts republish actions to local connectors.

use super::format::node::Node;
use super::plan::Plan;
use super::query::Query;
use super::{TENANT, template};
use crate::document::Document;
use crate::report::Outcome;
use mast_core::topic::overlap;

/// The filters that the converted actions read and write.
#[derive(Default)]
pub(super) struct Republishers {
    sources: Vec<String>,
    targets: Vec<String>,
}

impl Republishers {
    /// Adds the connector, and returns the outcome and note for the report.
    pub fn add(
        &mut self,
        plan: &mut Plan<'_>,
        query: &Query<'_>,
        action: &Node,
        name: &str,
    ) -> Result<(Outcome, &'static str), String> {
        let pattern = action.text("args.topic").filter(|topic| !topic.contains(['+', '#']));
        let pattern = pattern.ok_or("it has no valid topic")?;
        let topic = template::text(query, pattern)
            .ok_or("its topic needs a field that is not selected or not converted")?;
        let mut levels = Vec::from_iter(pattern.split('/').take_while(|level| !level.contains("${")));
        if pattern.contains("${") {
            levels.push("#");
        }
        let target = levels.join("/");
        let retain = match action.text("args.retain") {
            Some("true") => Some(true),
            Some("false") => Some(false),
            // A copy keeps the flag by default.
            Some(flag) if query.resolve(flag).as_deref() == Some("retain") => None,
            None if query.field("retain").as_deref() == Some("retain") => None,
            // EMQX's messages have no field of this name.
            None | Some("${retain}") if query.field("retain").is_none() => Some(false),
            _ => return Err("its retain flag is neither a constant nor the message's".into()),
        };
        if !action.entries("args.mqtt_properties").is_empty() {
            return Err("mqtt_properties is not converted".into());
        }
        if action.text("args.direct_dispatch").is_some_and(|value| value != "false") {
            return Err("direct_dispatch is not converted".into());
        }
        let mut document = Document::default();
        let table = document.table(&format!("tenant.{TENANT}.connector.{name}"), action.place());
        query.set_selection(table);
        table.set("url", ["local:"]).set("to", [target.as_str()]).set("topic", topic);
        if let Some(retain) = retain {
            table.set("retain", retain);
        }
        let payload = action.get("args.payload").and_then(Node::scalar).unwrap_or("${payload}");
        if let Some(fields) = template::fields(query, Some(payload)) {
            table.set("fields", fields);
        } else if !template::is_payload(query, Some(payload)) {
            let text = template::text(query, payload);
            table.set(
                "payload",
                text.ok_or("its payload needs a field that is not selected or not converted")?,
            );
        }
        table.set("enabled", query.selects_all());
        let document = document.validated()?;
        if self.may_loop(query.topics(), &target) {
            return Err("its copies might return to its own topics".into());
        }
        plan.document.append(document);
        self.sources.extend(query.topics().iter().map(|source| (*source).to_owned()));
        self.targets.push(target);
        if !query.selects_all() {
            let note = "disabled, because copies would keep the original's properties, which the rule does not select";
            return Ok((Outcome::Decision, note));
        }
        Ok((Outcome::Changed, "copies have QoS 1, and keep the original's properties and client ID"))
    }

    /// EMQX never republishes a rule's own copy, but a connector would.
    fn may_loop(&self, sources: &[&str], target: &str) -> bool {
        let reads = |filter: &str| sources.iter().any(|source| overlap(source, filter));
        let feeds_others = self.sources.iter().any(|source| overlap(source, target));
        reads(target) || (feeds_others && self.targets.iter().any(|other| reads(other)))
    }
}
