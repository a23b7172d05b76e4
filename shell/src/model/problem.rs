//! What the API says when it does not do what it was asked for: a stable code, what is wrong, and the way out.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use mast_core::store::port::{CommitResult, Refusal};
use serde::Serialize;

const OVERTAKEN: &str = "overtaken";

/// An error of the API. Codes are stable; the texts are for people.
#[derive(Debug, Clone)]
pub struct Problem {
    /// Stands for the kind of problem.
    pub code: &'static str,
    /// What is wrong, and where.
    pub what: String,
    /// What can be done.
    pub way_out: String,
    pub status: u16,
    /// The request field at fault.
    pub field: Option<&'static str>,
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
    /// The same as `message`.
    what: &'a str,
    /// The same as `hint`.
    way_out: &'a str,
}

impl Serialize for Problem {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Problem { code, what, way_out, .. } = self;
        ProblemBody { code, message: what, hint: way_out, field: self.field, what, way_out }
            .serialize(serializer)
    }
}

impl utoipa::PartialSchema for Problem {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        ProblemBody::schema()
    }
}

impl utoipa::ToSchema for Problem {}

impl Problem {
    /// Names the request field at fault.
    pub(crate) fn at(self, field: &'static str) -> Problem {
        Problem { field: Some(field), ..self }
    }

    pub(crate) fn no_random() -> Problem {
        Problem::new(503, "no_random", "failed to get random bytes from the system", "try again")
    }

    pub fn new(
        status: u16,
        code: &'static str,
        what: impl Into<String>,
        way_out: impl Into<String>,
    ) -> Problem {
        Problem { code, what: what.into(), way_out: way_out.into(), status, field: None }
    }

    /// Another node's change came first.
    pub fn overtaken() -> Problem {
        let what = "change not applied: it conflicts with a concurrent change on another node";
        Problem::new(409, OVERTAKEN, what, "check the current state, and try again")
    }

    /// True if another node's change came first.
    pub fn is_overtaken(&self) -> bool {
        self.code == OVERTAKEN
    }

    /// A value cannot be used.
    pub fn invalid(what: impl Into<String>, way_out: impl Into<String>) -> Problem {
        Problem::new(422, "invalid", what, way_out)
    }

    /// There is none such, or none that the caller may know of: the same answer.
    pub fn missing(kind: &str) -> Problem {
        Problem::new(
            404,
            "missing",
            format!("there is no such {kind}"),
            "list the existing ones to check the name",
        )
    }

    /// Something of that name is there already.
    pub fn exists(kind: &str, way_out: impl Into<String>) -> Problem {
        Problem::new(409, "exists", format!("this {kind} already exists"), way_out)
    }

    /// The configuration file owns it.
    pub fn of_file(what: &str, key: &str, file: Option<&std::path::Path>) -> Problem {
        let file = file.map_or_else(|| "the configuration".to_owned(), |f| f.display().to_string());
        Problem::new(
            409,
            "owned_by_file",
            format!("{what} is set by {key} in {file}"),
            format!("change it there and reload (SIGHUP), or remove {key} there first"),
        )
    }

    /// The store did not take a change.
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
            CommitResult::Refused(Refusal::Conflict { .. }) => Problem::overtaken(),
            CommitResult::Refused(Refusal::Unavailable) => Problem::new(
                503,
                "store_unavailable",
                "change not applied: the store is not accepting writes",
                "check /readyz, and try again",
            ),
            CommitResult::Unknown | CommitResult::Done { .. } => Problem::slow(),
        }
    }

    /// No answer in time: what was asked for may or may not happen.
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
