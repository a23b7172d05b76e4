//! Lets a client send an object back as it read it: the read-only fields are removed from the request body.
//!
//! Only a body with `revision` counts as such an object. In any other, a read-only field is a mistake and stays an error.

use super::DOCUMENT;
use axum::extract::{MatchedPath, Request};
use mast_base::model::kinds::RESOURCE_KINDS;
use mast_base::model::problem::Problem;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// PUT on this route returns the whole listener but changes only the chain, so its fields are taken from GET.
const CHAIN: &str = "/api/v1/listeners/{name}/authenticators";
const OPERATOR: &str = "/api/v1/operators/{id}";

/// A request to a route whose requests describe the same object as its responses.
pub(super) struct WriteBack {
    route: &'static str,
    method: String,
    path: String,
}

impl WriteBack {
    pub fn of(request: &Request) -> Option<WriteBack> {
        let matched = request.extensions().get::<MatchedPath>()?.as_str();
        Some(WriteBack {
            route: RESOURCE_KINDS.iter().flat_map(|kind| kind.routes).find(|route| **route == matched)?,
            method: request.method().as_str().to_ascii_lowercase(),
            path: request.uri().path().to_owned(),
        })
    }

    /// The body without its read-only fields, or `None` if it has none.
    pub fn writable(&self, body: &[u8]) -> Result<Option<Value>, Problem> {
        let object = serde_json::from_slice::<Map<String, Value>>(body).ok();
        let Some(mut object) = object.filter(|object| object.contains_key("revision")) else {
            return Ok(None);
        };
        let count = object.len();
        for field in self.read_only_fields() {
            let Some(sent) = object.remove(field) else { continue };
            if let Some(fixed) = self.fixed_value(field).filter(|fixed| *fixed != sent) {
                let hint = format!("send {fixed}, or leave {field} out");
                return Err(Problem::invalid(format!("{field} cannot be changed"), hint).at(field));
            }
        }
        Ok((object.len() < count).then_some(Value::Object(object)))
    }

    fn read_only_fields(&self) -> Vec<&'static str> {
        let item: &'static Value = &DOCUMENT["paths"][self.route];
        let read = &item[if self.route == CHAIN { "get" } else { &self.method }]["responses"];
        // A cluster adds `missing`.
        let mut returned = BTreeSet::from(["missing", "revision"]);
        returned.extend(["200", "201"].into_iter().flat_map(|status| fields_of(&read[status])));
        let accepted = fields_of(&item[&self.method]["requestBody"]);
        returned.into_iter().filter(|field| !accepted.contains(field)).collect()
    }

    /// The value that a read-only field must have, if ignoring another one would mislead the caller.
    fn fixed_value(&self, field: &str) -> Option<Value> {
        let segments = || self.route.split('/').zip(self.path.split('/'));
        let decoded =
            |(_, segment): (&str, &str)| percent_decode_str(segment).decode_utf8_lossy().into_owned();
        let last = segments().last().filter(|(name, _)| name.starts_with('{')).map(decoded);
        match field {
            "name" | "id" => last.map(Value::from),
            "tenant" if self.route == OPERATOR => {
                Some(json!(last?.split_once(':').map(|(tenant, _)| tenant)))
            }
            "tenant" => segments().find(|(name, _)| *name == "{tenant}").map(decoded).map(Value::from),
            // A copy of a configured or automatic ban would outlive the original.
            "source" => Some(json!("api")),
            _ => None,
        }
    }
}

/// The fields of a request body or response in the OpenAPI document.
fn fields_of(body: &'static Value) -> Vec<&'static str> {
    let (mut fields, mut schemas) = (Vec::new(), vec![&body["content"]["application/json"]["schema"]]);
    while let Some(schema) = schemas.pop() {
        schemas
            .extend(schema["$ref"].as_str().and_then(|target| DOCUMENT.pointer(target.strip_prefix('#')?)));
        schemas.extend(schema["allOf"].as_array().into_iter().flatten());
        fields.extend(schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str));
    }
    fields
}
