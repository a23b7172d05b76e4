//! Every command that changes something says what it did. The sentence goes to standard error, because scripts read standard
//! output, and `--json` omits it. Warnings go there too. A terminal gets nothing else, and a pipe gets the changed object.

use super::{Failure, Job, parse, show};
use crate::cli::prints_to_terminal;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::fmt::Display;

/// Such as "1 user" or "2 users".
pub(super) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    if count == "1" { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Reports the revocation of a token, and names those of `tokens` that it has created.
pub(super) fn revoked_token(id: &str, tokens: &[Value]) -> String {
    let created = tokens.iter().filter(|token| token["created_with"] == id);
    let ids = Vec::from_iter(created.filter_map(|token| token["id"].as_str()));
    if ids.is_empty() {
        return format!("revoked the token {id}");
    }
    format!(
        "revoked the token {id}, but not the {} that it has created: {}",
        counted(ids.len(), "token"),
        ids.join(", ")
    )
}

/// Whether a request would only repeat the values of `current`. A secret never does, because responses hide it.
fn repeats(method: &str, request: &Value, current: &Value) -> bool {
    request.as_object().is_some_and(|fields| {
        fields.iter().all(|(name, value)| match &**name {
            "settings" if method == "PATCH" => repeats(method, value, &current[name]),
            _ => *value == current[name],
        })
    })
}

/// Prints the warnings of a response on standard error.
pub(super) fn print_warnings(response: &Value) {
    for warning in response["warnings"].as_array().into_iter().flatten() {
        eprintln!("mast: warning: {}", show::cell(warning));
    }
}

impl Job {
    /// Whether a person reads the output, and needs only the sentence about a change.
    pub(super) fn is_brief(&self) -> bool {
        !self.json && prints_to_terminal()
    }

    /// Prints the response to a change. One with a secret needs [`Job::show`], because a terminal does not get the fields.
    pub(super) fn show_change(&self, response: &Value) -> Result<(), Failure> {
        if self.json {
            return self.show(response);
        }
        print_warnings(response);
        if self.is_brief() {
            for node in response["missing"].as_array().into_iter().flatten() {
                eprintln!(
                    "mast: warning: no answer from {}: it may not have the change yet",
                    show::cell(node)
                );
            }
            return Ok(());
        }
        let mut fields = response.clone();
        if let Some(warnings) = fields.get_mut("warnings") {
            *warnings = Value::Null;
        }
        self.show(&fields)
    }

    pub(super) fn report(&self, sentence: impl Display) {
        if !self.json {
            let scope = self.scope.get().map(|tenant| format!("tenant {tenant}: ")).unwrap_or_default();
            eprintln!("mast: {}", show::printable(&format!("{scope}{sentence}")));
        }
    }

    /// Sends a change, and reports it with the sentence that `describe` makes from the response.
    pub(super) fn change_with<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
        describe: impl FnOnce(T) -> String,
    ) -> Result<(), Failure> {
        let response = self.client.send(method, path, body)?;
        self.show_change(&response)?;
        self.report(describe(parse(&response)?));
        Ok(())
    }

    /// Like [`Job::change_with`], with a fixed sentence. An update that changes nothing says that instead.
    pub(super) fn change(
        &self,
        method: &str,
        path: &str,
        body: &impl Serialize,
        sentence: impl Display,
    ) -> Result<(), Failure> {
        let is_repeated = !self.json
            && matches!(method, "PUT" | "PATCH")
            && self.client.get(path).is_ok_and(|current| repeats(method, &json!(body), &current));
        self.change_with(method, path, body, |_: Value| {
            if is_repeated {
                "nothing changed, because it already had these settings".to_owned()
            } else {
                sentence.to_string()
            }
        })
    }

    /// Deletes an object, and reports it with a fixed sentence.
    pub(super) fn remove(&self, path: &str, sentence: impl Display) -> Result<(), Failure> {
        self.change("DELETE", path, &(), sentence)
    }

    /// Deletes an object, and reports it with the sentence that `describe` makes from its last state.
    pub(super) fn delete(&self, path: &str, describe: impl FnOnce(&Value) -> String) -> Result<(), Failure> {
        let last = if self.json { Value::Null } else { self.client.get(path).unwrap_or_default() };
        self.remove(path, describe(&last))
    }
}

/// Such as "2 messages", or "its messages" if the broker could not count them.
pub(super) fn its(count: &Value, noun: &str) -> String {
    counted_or_its(count.as_u64(), noun)
}

pub(super) fn counted_or_its(count: Option<u64>, noun: &str) -> String {
    count.map_or_else(|| format!("its {noun}s"), |count| counted(count, noun))
}
