//! The variables of expressions, and their evaluation for one message.

use super::{Expression, Value, meter};
use cel::{Context, ExecutionError};
use mast_core::codec::Publish;
use mast_core::origin::Origin;
use std::sync::Arc;

/// A message as expressions see it.
pub struct Input<'a> {
    /// 32 hexadecimal digits.
    pub id: &'a str,
    pub tenant: &'a str,
    pub publish: Publish<'a>,
    pub origin: Option<Origin<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Variable {
    Topic,
    Levels,
    Payload,
    Text,
    Raw,
    Time,
    ClientId,
    Username,
    Id,
    Tenant,
    Qos,
    Retain,
    ContentType,
    Properties,
    Item,
    Index,
}

const VARIABLES: [(&str, Variable); 16] = [
    ("topic", Variable::Topic),
    ("levels", Variable::Levels),
    ("payload", Variable::Payload),
    ("text", Variable::Text),
    ("raw", Variable::Raw),
    ("time", Variable::Time),
    ("client_id", Variable::ClientId),
    ("username", Variable::Username),
    ("id", Variable::Id),
    ("tenant", Variable::Tenant),
    ("qos", Variable::Qos),
    ("retain", Variable::Retain),
    ("content_type", Variable::ContentType),
    ("properties", Variable::Properties),
    ("item", Variable::Item),
    ("index", Variable::Index),
];

impl Variable {
    pub fn named(name: &str) -> Option<Variable> {
        VARIABLES.iter().find(|(own, _)| *own == name).map(|(_, variable)| *variable)
    }

    pub fn names() -> impl Iterator<Item = &'static str> {
        VARIABLES.into_iter().map(|(name, _)| name)
    }

    const fn name(self) -> &'static str {
        VARIABLES[self as usize].0
    }
}

impl Input<'_> {
    /// The bytes of its topic, properties and payload.
    pub fn size(&self) -> usize {
        self.publish.topic.len() + self.publish.props.raw().len() + self.publish.payload.len()
    }

    /// The QoS at which it was published, or 1 for 2.
    pub fn qos(&self) -> u8 {
        if self.origin.is_some_and(|origin| origin.is_stored_qos0) { 0 } else { self.publish.qos as u8 }
    }

    fn value(&self, variable: Variable) -> Result<Value, String> {
        let Input { publish, origin, .. } = self;
        let text = |text: &str| Value::Text(text.to_owned());
        Ok(match variable {
            Variable::Topic => text(publish.topic),
            Variable::Levels => Value::List(publish.topic.split('/').map(text).collect()),
            Variable::Payload => Value::from_json(publish.payload)?,
            Variable::Text => {
                text(std::str::from_utf8(publish.payload).map_err(|_| "the payload is not UTF-8")?)
            }
            Variable::Raw => Value::Bytes(publish.payload.to_vec()),
            Variable::Time => origin.map_or(Value::Null, |origin| Value::Int(origin.time.0 as i64)),
            Variable::ClientId => origin.map(|origin| origin.client_id).into(),
            Variable::Username => origin.and_then(|origin| origin.username).into(),
            Variable::Id => text(self.id),
            Variable::Item | Variable::Index => return Err("item and index need the key each".to_owned()),
            Variable::Tenant => text(self.tenant),
            Variable::Qos => Value::Int(self.qos().into()),
            Variable::Retain => Value::Bool(publish.retain),
            Variable::ContentType => publish.props.content_type().into(),
            Variable::Properties => Value::Map(
                publish.props.user_properties().map(|(name, value)| (name.to_owned(), text(value))).collect(),
            ),
        })
    }
}

/// Changes the half of a message's ID that names its publisher. Targets store these IDs, so this must stay as it is.
fn id_of_item(id: &str, index: usize) -> String {
    const ODD_FACTOR: u64 = 0x9E37_79B9_7F4A_7C15;
    let mask = u128::from((index as u64).wrapping_mul(ODD_FACTOR)) << 64;
    format!("{:032x}", u128::from_str_radix(id, 16).unwrap_or_default() ^ mask)
}

/// The variables that one message's expressions have needed so far.
pub(super) struct Scope<'a> {
    input: &'a Input<'a>,
    context: Context<'static, 'static>,
    /// A variable that has no value stays undeclared, so that only an expression that reaches it fails.
    bound: Vec<(Variable, Option<String>)>,
    /// The work of computing variables, which their size limits bound.
    work: usize,
    /// The current element of the list in `each`, and its index.
    item: Option<(usize, Value)>,
}

impl<'a> Scope<'a> {
    pub fn new(input: &'a Input<'a>) -> Scope<'a> {
        Scope {
            input,
            context: Context::with_env(Arc::clone(&meter::ENV)),
            bound: Vec::new(),
            work: 0,
            item: None,
        }
    }

    pub const fn work(&self) -> usize {
        self.work
    }

    pub fn set_item(&mut self, index: usize, item: Value) {
        self.bound
            .retain(|(variable, _)| !matches!(variable, Variable::Item | Variable::Index | Variable::Id));
        self.item = Some((index, item));
    }

    fn compute(&mut self, variable: Variable) -> Result<Value, String> {
        let value = match (variable, &self.item) {
            (Variable::Item, Some((_, item))) => Ok(item.clone()),
            (Variable::Index, Some((index, _))) => Ok(Value::Int(*index as i64)),
            (Variable::Id, Some((index, _))) => Ok(Value::Text(id_of_item(self.input.id, *index))),
            _ => self.input.value(variable),
        };
        self.work += match variable {
            Variable::Payload => self.input.publish.payload.len().min(super::value::MAX_JSON_BYTES) / 4,
            _ => value.as_ref().map_or(0, Value::size) / meter::BYTES_PER_UNIT,
        };
        value
    }

    /// The result, or why there is none.
    pub fn evaluate(&mut self, expression: &Expression) -> Result<Value, String> {
        // The payload is parsed once for all items.
        if let Some(variable) = expression.only_variable()
            && self.item.is_none()
        {
            return self.compute(variable);
        }
        for variable in expression.variables() {
            if !self.bound.iter().any(|(bound, _)| bound == variable) {
                let value = self.compute(*variable);
                let failure = value
                    .map(|value| self.context.add_variable_as_val(variable.name(), value.into_engine()))
                    .err();
                self.bound.push((*variable, failure));
            }
        }
        let result = meter::charge(expression.weight())
            .and_then(|()| cel::Value::resolve_val(expression.tree(), &self.context));
        // `||` and `exists` can absorb the error.
        if meter::used() > meter::MAX_UNITS {
            return Err(format!("the expressions exceed the limit of {} units of work", meter::MAX_UNITS));
        }
        result.map_err(|error| self.describe(&error)).and_then(|value| Value::from_engine(value.as_ref()))
    }

    fn describe(&self, error: &ExecutionError) -> String {
        let failure_of =
            |name: &str| self.bound.iter().find(|(variable, _)| variable.name() == name)?.1.clone();
        match error {
            ExecutionError::UndeclaredReference(name) => {
                failure_of(name).unwrap_or_else(|| error.to_string())
            }
            ExecutionError::NoSuchKey(key) => format!("there is no field `{key}`"),
            ExecutionError::NoSuchOverload(call) if call.function() == "_._" => {
                format!(
                    "wrong type: a value of the type {} has no fields",
                    call.argument_types().first().map_or("", String::as_str)
                )
            }
            ExecutionError::NoSuchOverload(call) => {
                let name = call.function().trim_matches(['_', '@']);
                format!("wrong type: {name} does not apply to {}", call.argument_types().join(" and "))
            }
            ExecutionError::UnsupportedBinaryOperator(name, left, right) => {
                format!("wrong type: {name} does not apply to {} and {}", left.type_of(), right.type_of())
            }
            ExecutionError::IndexOutOfBounds(cel::Value::Int(index)) => {
                format!("there is no element at index {index}")
            }
            ExecutionError::InternalError(cause) => cause.clone(),
            _ => error.to_string(),
        }
    }
}
