//! Errors of the admin API. Each has a stable code, a message and a hint.

use super::consequences::{Consequences, NEEDS_CONFIRMATION};
use crate::user_file::mistakes::shortened;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use mast_core::store::port::{CommitResult, Refusal};
use serde::Serialize;

const WRITE_CONFLICT: &str = "overtaken";
/// The most consequences that an error's message repeats.
const MAX_QUOTED_CONSEQUENCES: usize = 3;

/// An API error. Its code is stable; its texts are for people and may change.
#[derive(Debug, Clone)]
pub struct Problem {
    /// Identifies the kind of error.
    pub code: &'static str,
    /// The error message.
    pub message: String,
    /// A hint on how to fix the error.
    pub hint: String,
    pub status: u16,
    /// The request field at fault.
    pub field: Option<&'static str>,
    /// Set if the change needs a confirmation.
    pub consequences: Option<Box<Consequences>>,
}

/// An error.
#[derive(Serialize, utoipa::ToSchema)]
struct ProblemBody<'a> {
    /// A stable identifier.
    code: &'a str,
    /// What is wrong.
    message: &'a str,
    /// How to fix it.
    hint: &'a str,
    /// The request field at fault, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<&'a str>,
    /// With the code `needs_confirmation`: what the change would do.
    #[serde(skip_serializing_if = "Option::is_none")]
    consequences: Option<&'a Consequences>,
}

impl Serialize for Problem {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Problem { code, message, hint, .. } = self;
        let message = &shortened(&crate::masking::mask_text(message));
        let consequences = self.consequences.as_deref();
        ProblemBody { code, message, hint, field: self.field, consequences }.serialize(serializer)
    }
}

impl utoipa::PartialSchema for Problem {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        ProblemBody::schema()
    }
}

impl utoipa::ToSchema for Problem {
    fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
        ProblemBody::schemas(schemas);
    }
}

impl Problem {
    /// Names the request field at fault.
    pub fn at(self, field: &'static str) -> Problem {
        Problem { field: Some(field), ..self }
    }

    pub fn no_random() -> Problem {
        Problem::new(503, "no_random", "failed to get random bytes from the system", "try again")
    }

    pub fn new(
        status: u16,
        code: &'static str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Problem {
        Problem { code, message: message.into(), hint: hint.into(), status, field: None, consequences: None }
    }

    /// The change has consequences that its sender has not confirmed.
    pub fn needs_confirmation(consequences: Consequences) -> Problem {
        let sentences = consequences.sentences(MAX_QUOTED_CONSEQUENCES).join("; ");
        let message = format!("the change needs a confirmation: {sentences}");
        let hint = format!(
            "to accept this, repeat the request with the header `Mast-Confirm: {}`",
            consequences.confirmation
        );
        let problem = Problem::new(409, NEEDS_CONFIRMATION, message, hint);
        Problem { consequences: Some(Box::new(consequences)), ..problem }
    }

    /// A write conflict: another node's change was committed first.
    pub fn write_conflict() -> Problem {
        let message = "change not applied: it conflicts with a concurrent change on another node";
        Problem::new(409, WRITE_CONFLICT, message, "check the current state, and try again")
    }

    /// Whether this is a write conflict with another node.
    pub fn is_write_conflict(&self) -> bool {
        self.code == WRITE_CONFLICT
    }

    /// The request contains an invalid value.
    pub fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Problem {
        Problem::new(422, "invalid", message, hint)
    }

    /// The object does not exist, or the caller may not see it. Both cases get the same response.
    pub fn missing(kind: &str) -> Problem {
        Problem::new(
            404,
            "missing",
            format!("there is no such {kind}"),
            "list the existing ones to check the name",
        )
    }

    /// An object with that name already exists.
    pub fn exists(kind: &str, hint: impl Into<String>) -> Problem {
        Problem::new(409, "exists", format!("this {kind} already exists"), hint)
    }

    /// The configuration file sets `subject` through `key`, so the API cannot change it.
    pub fn of_file(subject: &str, key: &str, file: Option<&std::path::Path>) -> Problem {
        let file = file.map_or_else(|| "the configuration".to_owned(), |f| f.display().to_string());
        Problem::new(
            409,
            "owned_by_file",
            format!("{subject} is set by {key} in {file}"),
            format!("change it there and reload (SIGHUP), or remove {key} there first"),
        )
    }

    /// The store refused a change, or its outcome is unknown.
    pub fn not_stored(result: &CommitResult) -> Problem {
        match result {
            CommitResult::Refused(Refusal::Full) => Problem::new(
                503,
                "store_full",
                "change not applied: the store is full",
                "free space in the data directory, or raise store.max_bytes",
            ),
            CommitResult::Refused(Refusal::TooLarge) => Problem::new(
                413,
                "too_large",
                "change not applied: it exceeds the store's maximum commit size",
                "make it smaller",
            ),
            CommitResult::Refused(Refusal::Conflict { .. }) => Problem::write_conflict(),
            CommitResult::Refused(Refusal::Unavailable) => Problem::new(
                503,
                "store_unavailable",
                "change not applied: the store is not accepting writes",
                "check /readyz, and try again",
            ),
            CommitResult::Unknown | CommitResult::Done { .. } => Problem::slow(),
        }
    }

    /// The request timed out. It may or may not take effect.
    pub fn slow() -> Problem {
        Problem::new(
            503,
            "slow",
            "the request timed out; the change may still be applied",
            "read the object again, then repeat the request if needed",
        )
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut body = serde_json::to_vec(&self).unwrap_or_default();
        body.push(b'\n');
        let mut response = (status, [(header::CONTENT_TYPE, "application/json")], body).into_response();
        if status == StatusCode::UNAUTHORIZED {
            let challenge = header::HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}
