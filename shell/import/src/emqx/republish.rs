//! Converts republish actions to local connectors.

use super::TENANT;
use super::condition::quote;
use super::connectors::Query;
use super::format::node::Node;
use super::plan::Plan;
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
        let template = action.text("args.topic").ok_or("it has no topic")?;
        let topic = topic_expression(query, template)
            .ok_or("its topic needs more than the selected topic, clientid and username")?;
        let mut levels = Vec::from_iter(template.split('/').take_while(|level| !level.contains("${")));
        if template.contains("${") {
            levels.push("#");
        }
        let target = levels.join("/");
        let retain = match action.text("args.retain") {
            Some("true") => true,
            Some("false") => false,
            // EMQX's messages have no field of this name.
            None | Some("${retain}") if query.resolve("${retain}").is_none() => false,
            _ => return Err("its retain flag is not a constant".into()),
        };
        if !action.entries("args.mqtt_properties").is_empty()
            || action.text("args.direct_dispatch").is_some_and(|value| value != "false")
        {
            return Err("mqtt_properties and direct_dispatch are not converted".into());
        }
        let mut document = Document::default();
        let table = document.table(&format!("tenant.{TENANT}.connector.{name}"), action.place());
        query.set_selection(table);
        table.set("url", ["local:"]).set("to", [target.as_str()]).set("topic", topic).set("retain", retain);
        let payload = action.get("args.payload").and_then(Node::scalar).unwrap_or("${payload}");
        query.set_payload((!payload.is_empty()).then_some(payload), table)?;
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

fn topic_expression(query: &Query<'_>, template: &str) -> Option<String> {
    if template.contains(['+', '#']) {
        return None;
    }
    let mut pieces = template.split("${");
    let mut terms = vec![quote(pieces.next()?)?];
    for piece in pieces {
        let (name, text) = piece.split_once('}')?;
        let value = query.resolve(&format!("${{{name}}}"))?;
        if !matches!(value.as_str(), "topic" | "client_id" | "username") {
            return None;
        }
        terms.push(value);
        if !text.is_empty() {
            terms.push(quote(text)?);
        }
    }
    Some(terms.join(" + "))
}
