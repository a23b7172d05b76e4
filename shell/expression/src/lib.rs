//! CEL expressions, with which a connector selects and reshapes messages.
//!
//! The `cel` crate has no cost limit, so each expression is rewritten to count its own work (`compile.rs`, `meter.rs`).
//!
//! This crate performs no I/O.

mod compile;
mod input;
mod meter;
mod value;

pub use compile::Expression;
pub use input::Input;
pub use meter::BYTES_PER_UNIT;
pub use value::Value;

use input::Scope;

/// The results for one message may have this many bytes, plus [`MAX_GROWTH`] times its size.
const MAX_RESULT_BYTES: usize = 64 << 10;
const MAX_GROWTH: usize = 4;

/// A named expression, written as `name=expression`.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    pub name: String,
    pub expression: Expression,
}

/// A connector's expressions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mapping {
    condition: Option<Expression>,
    fields: Vec<Field>,
}

/// Why a message has no result. The text becomes its dead letter's reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EvaluationError(String);

impl EvaluationError {
    fn new(place: &str, mut cause: String) -> EvaluationError {
        // The engine's errors can quote a whole payload.
        cause.truncate(cause.floor_char_boundary(300));
        EvaluationError(format!("{place}: {cause}"))
    }
}

impl Mapping {
    pub const fn new(condition: Option<Expression>, fields: Vec<Field>) -> Mapping {
        Mapping { condition, fields }
    }

    pub fn is_empty(&self) -> bool {
        self.condition.is_none() && self.fields.is_empty()
    }

    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// The value of each field, or `None` if the condition is false. It adds the units of work that it took to `work`.
    pub fn apply(&self, input: &Input<'_>, work: &mut usize) -> Result<Option<Vec<Value>>, EvaluationError> {
        if self.is_empty() {
            return Ok(Some(Vec::new()));
        }
        meter::reset();
        let mut scope = Scope::new(input);
        let evaluate = || self.evaluate(&mut scope, MAX_RESULT_BYTES + MAX_GROWTH * input.size());
        // A message that makes the engine panic would otherwise stop its connector at every attempt.
        let row = std::panic::catch_unwind(std::panic::AssertUnwindSafe(evaluate));
        let row = row.unwrap_or_else(|_| Err(EvaluationError("the expression engine panicked".to_owned())));
        *work += meter::used() + scope.work();
        row
    }

    fn evaluate(
        &self,
        scope: &mut Scope<'_>,
        max_bytes: usize,
    ) -> Result<Option<Vec<Value>>, EvaluationError> {
        match self.condition.as_ref().map(|condition| scope.evaluate(condition)) {
            None | Some(Ok(Value::Bool(true))) => {}
            Some(Ok(Value::Bool(false))) => return Ok(None),
            Some(Ok(other)) => {
                return Err(EvaluationError::new(
                    "where",
                    format!("the result is {}, not true or false", other.kind()),
                ));
            }
            Some(Err(cause)) => return Err(EvaluationError::new("where", cause)),
        }
        let (mut row, mut bytes) = (Vec::with_capacity(self.fields.len()), 0);
        for Field { name, expression } in &self.fields {
            let value = scope.evaluate(expression).map_err(|cause| EvaluationError::new(name, cause))?;
            bytes += value.size();
            if bytes > max_bytes {
                return Err(EvaluationError::new(
                    name,
                    format!("the results exceed the limit of {max_bytes} bytes"),
                ));
            }
            row.push(value);
        }
        Ok(Some(row))
    }
}

#[cfg(test)]
mod tests;
