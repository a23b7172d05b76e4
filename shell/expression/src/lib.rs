//! CEL expressions, with which a connector selects and reshapes messages.
//!
//! The `cel` crate has no cost limit, so each expression is rewritten to count its own work (`compile.rs`, `meter.rs`).
//!
//! This crate performs no I/O.

mod compile;
mod defaults;
mod input;
mod meter;
mod text;
mod time;
mod value;

pub use compile::Expression;
pub use input::Input;
pub use meter::BYTES_PER_UNIT;
pub use value::Value;

use input::Scope;

/// The results for one message may have this many bytes, plus [`MAX_GROWTH`] times its size.
const MAX_RESULT_BYTES: usize = 64 << 10;
const MAX_GROWTH: usize = 4;
/// The most elements of the list in `each`, and the further bytes that the results may have for each one.
const MAX_ITEMS: usize = 1000;
const BYTES_PER_ITEM: usize = 256;

/// A named expression, written as `name=expression`.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    pub name: String,
    pub expression: Expression,
}

/// A connector's expressions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mapping {
    /// A list. The fields are computed once for each of its elements.
    each: Option<Expression>,
    condition: Option<Expression>,
    fields: Vec<Field>,
    /// From this field on, a whole number that stands in for a decimal becomes one.
    decimals_from: Option<usize>,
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

fn metered<T>(
    input: &Input<'_>,
    work: &mut usize,
    evaluate: impl FnOnce(&mut Scope<'_>) -> Result<T, EvaluationError>,
) -> Result<T, EvaluationError> {
    meter::reset();
    let mut scope = Scope::new(input);
    // A message that makes the engine panic would otherwise stop its connector at every attempt.
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| evaluate(&mut scope)));
    *work += meter::used() + scope.work();
    result.unwrap_or_else(|_| Err(EvaluationError("the expression engine panicked".to_owned())))
}

impl Mapping {
    pub const fn new(condition: Option<Expression>, fields: Vec<Field>) -> Mapping {
        Mapping { each: None, condition, fields, decimals_from: None }
    }

    /// Gives each field from `index` on one type of number, for a target whose fields keep their first type.
    pub const fn unify_numbers_from(&mut self, index: usize) {
        self.decimals_from = Some(index);
    }

    pub fn for_each(self, each: Option<Expression>) -> Mapping {
        Mapping { each, ..self }
    }

    pub fn is_empty(&self) -> bool {
        self.condition.is_none() && self.fields.is_empty()
    }

    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// The value of each field, row after row, or `None` if no row is selected. It adds the units of work that it took to `work`.
    pub fn apply(&self, input: &Input<'_>, work: &mut usize) -> Result<Option<Vec<Value>>, EvaluationError> {
        if self.is_empty() {
            return Ok(Some(Vec::new()));
        }
        metered(input, work, |scope| self.evaluate(scope, MAX_RESULT_BYTES + MAX_GROWTH * input.size()))
    }

    /// For a message that deletes a retained one, and has no payload to test or reshape: the values of the first `count`
    /// fields, or `None` if the condition is false.
    pub fn apply_to_deletion(
        &self,
        count: usize,
        input: &Input<'_>,
        work: &mut usize,
    ) -> Result<Option<Vec<Value>>, EvaluationError> {
        metered(input, work, |scope| {
            if self.is_selected(scope) == Ok(false) {
                return Ok(None);
            }
            let value = |Field { name, expression }: &Field| {
                scope.evaluate(expression).map_err(|cause| EvaluationError::new(name, cause))
            };
            self.fields.iter().take(count).map(value).collect::<Result<_, _>>().map(Some)
        })
    }

    fn evaluate(
        &self,
        scope: &mut Scope<'_>,
        max_bytes: usize,
    ) -> Result<Option<Vec<Value>>, EvaluationError> {
        let selects_items = self.condition.as_ref().is_some_and(Expression::uses_item);
        if !selects_items && !self.is_selected(scope)? {
            return Ok(None);
        }
        let mut values = Vec::with_capacity(self.fields.len());
        let mut bytes = 0;
        let Some(each) = &self.each else {
            self.add_row(scope, &mut values, &mut bytes, max_bytes)?;
            return Ok(Some(values));
        };
        let items =
            scope.evaluate(each).and_then(items_of).map_err(|cause| EvaluationError::new("each", cause))?;
        let max_bytes = max_bytes + BYTES_PER_ITEM * items.len();
        for (index, item) in items.into_iter().enumerate() {
            scope.set_item(index, item);
            if !selects_items || self.is_selected(scope)? {
                self.add_row(scope, &mut values, &mut bytes, max_bytes)
                    .map_err(|error| EvaluationError(format!("{error} (item {index})")))?;
            }
        }
        Ok((!values.is_empty()).then_some(values))
    }

    fn is_selected(&self, scope: &mut Scope<'_>) -> Result<bool, EvaluationError> {
        match self.condition.as_ref().map(|condition| scope.evaluate(condition)) {
            None => Ok(true),
            Some(Ok(Value::Bool(is_true))) => Ok(is_true),
            Some(Ok(other)) => Err(EvaluationError::new(
                "where",
                format!("the result is {}, not true or false", other.kind()),
            )),
            Some(Err(cause)) => Err(EvaluationError::new("where", cause)),
        }
    }

    /// `bytes` is the size of `values`.
    fn add_row(
        &self,
        scope: &mut Scope<'_>,
        values: &mut Vec<Value>,
        bytes: &mut usize,
        max_bytes: usize,
    ) -> Result<(), EvaluationError> {
        for (index, Field { name, expression }) in self.fields.iter().enumerate() {
            let is_decimal =
                self.decimals_from.is_some_and(|first| index >= first) && expression.has_whole_default();
            let value = match scope.evaluate(expression).map_err(|cause| EvaluationError::new(name, cause))? {
                Value::Int(number) if is_decimal => Value::Double(number as f64),
                value => value,
            };
            *bytes += value.size();
            if *bytes > max_bytes {
                return Err(EvaluationError::new(
                    name,
                    format!("the results exceed the limit of {max_bytes} bytes"),
                ));
            }
            values.push(value);
        }
        Ok(())
    }
}

/// A map's entries are sorted by key, so each has the same index at every attempt.
fn items_of(value: Value) -> Result<Vec<Value>, String> {
    let entry =
        |(key, value)| Value::Map([("key".to_owned(), Value::Text(key)), ("value".to_owned(), value)].into());
    let items = match value {
        Value::List(items) => items,
        Value::Map(entries) => entries.into_iter().map(entry).collect(),
        other => return Err(format!("the result is {}, not a list or a map", other.kind())),
    };
    if items.len() > MAX_ITEMS {
        return Err(format!("{} items exceed the limit of {MAX_ITEMS}", items.len()));
    }
    Ok(items)
}

#[cfg(test)]
mod tests;
