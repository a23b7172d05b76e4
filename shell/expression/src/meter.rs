//! The functions that rewritten expressions call. They count work, and let integers and decimals mix in arithmetic.
//!
//! A *unit* of work is one value, or [`BYTES_PER_UNIT`] bytes of text. The engine passes no state to a function, so the
//! count is thread-local.

use super::{Value, text, time};
use cel::common::ast::operators;
use cel::common::functions::Function;
use cel::common::types::{
    CelBytes, CelDouble, CelInt, CelList, CelMap, CelOptional, CelString, CelUInt, DYN_TYPE,
};
use cel::common::value::{CowVal, Val};
use cel::{Env, ExecutionError, extensions};
use std::cell::Cell;
use std::sync::{Arc, LazyLock};

pub const BYTES_PER_UNIT: usize = 16;
/// The most work for all expressions of one message: about ten milliseconds and ten megabytes.
pub(super) const MAX_UNITS: usize = 100_000;

/// Counts its argument, and returns it.
pub(super) const USE: &str = "@use";
/// Counts the weight of a loop's body for each element, and returns the elements.
pub(super) const EACH: &str = "@each";
/// Converts a decimal to an integer, or fails. The engine's own error for a fractional index would copy the whole list.
pub(super) const WHOLE: &str = "@whole";

pub(super) type Outcome<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

thread_local! {
    static USED: Cell<usize> = const { Cell::new(0) };
}

pub(super) static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    let own: [(&str, usize, Function); 17] = [
        (USE, 1, use_whole),
        (EACH, 2, each),
        (WHOLE, 1, whole),
        ("@replace", 3, text::replace),
        ("@matches", 2, text::matches),
        ("@indexOf", 2, text::index_of),
        ("@lastIndexOf", 2, text::last_index_of),
        ("@join", 2, text::join),
        ("lossy", 1, text::lossy),
        (time::TIMESTAMP, 1, time::timestamp),
        (time::LOCAL_TIME, 2, time::local_time),
        (time::DURATION, 1, time::duration),
        ("@add", 2, add),
        ("@subtract", 2, subtract),
        ("@multiply", 2, multiply),
        ("@divide", 2, divide),
        ("@remainder", 2, remainder),
    ];
    let libraries =
        [extensions::strings(&mut env), extensions::math(&mut env), extensions::encoders(&mut env)];
    let added = own.map(|(name, arity, function)| {
        env.add_overload(name, name, Vec::from_iter((0..arity).map(|_| DYN_TYPE)), function)
    });
    debug_assert!(libraries.iter().chain(&added).all(Result::is_ok));
    Arc::new(env)
});

/// The function that replaces an arithmetic operator.
pub(super) fn arithmetic(operator: &str) -> Option<&'static str> {
    Some(match operator {
        operators::ADD => "@add",
        operators::SUBSTRACT => "@subtract",
        operators::MULTIPLY => "@multiply",
        operators::DIVIDE => "@divide",
        operators::MODULO => "@remainder",
        _ => return None,
    })
}

pub(super) fn reset() {
    USED.set(0);
}

/// The work since [`reset`]. It stays above [`MAX_UNITS`] once an expression has failed for that reason.
pub(super) fn used() -> usize {
    USED.get()
}

pub(super) fn charge(units: usize) -> Result<(), ExecutionError> {
    USED.set(USED.get().saturating_add(units).min(MAX_UNITS + 1));
    if used() > MAX_UNITS { Err(ExecutionError::InternalError(String::new())) } else { Ok(()) }
}

fn charge_for(value: &dyn Val) -> Result<(), ExecutionError> {
    charge(1)?;
    if let Some(text) = value.downcast_ref::<CelString>() {
        charge(text.len() / BYTES_PER_UNIT)
    } else if let Some(bytes) = value.downcast_ref::<CelBytes>() {
        charge(bytes.inner().len() / BYTES_PER_UNIT)
    } else if let Some(list) = value.downcast_ref::<CelList>() {
        list.iter().try_for_each(|item| charge_for(&**item))
    } else if let Some(map) = value.downcast_ref::<CelMap>() {
        map.iter().try_for_each(|(key, item)| charge_for(key.inner()).and_then(|()| charge_for(&**item)))
    } else {
        value.downcast_ref::<CelOptional>().and_then(CelOptional::option).map_or(Ok(()), charge_for)
    }
}

pub(super) fn arguments<'b, 'v, const N: usize>(
    args: Vec<CowVal<'b, 'v>>,
) -> Result<[CowVal<'b, 'v>; N], ExecutionError> {
    args.try_into().map_err(|args: Vec<_>| ExecutionError::invalid_argument_count(N, args.len()))
}

pub(super) fn failure(cause: impl Into<String>) -> ExecutionError {
    ExecutionError::InternalError(cause.into())
}

/// The arguments of a function that takes only text.
pub(super) fn texts<'a, const N: usize>(
    function: &str,
    args: &'a [CowVal<'_, '_>; N],
) -> Result<[&'a str; N], ExecutionError> {
    let texts = args.each_ref().map(|arg| arg.downcast_ref::<CelString>().map(CelString::inner));
    if texts.contains(&None) {
        return Err(wrong_types(function, &args.each_ref()));
    }
    Ok(texts.map(Option::unwrap_or_default))
}

pub(super) fn wrong_types(function: &str, args: &[&CowVal<'_, '_>]) -> ExecutionError {
    ExecutionError::no_such_overload(
        function,
        args.iter().map(|arg| arg.get_type().name().to_owned()).collect(),
    )
}

fn use_whole<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [value] = arguments(args)?;
    charge_for(value.as_ref()).map(|()| value)
}

fn each<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [range, weight] = arguments(args)?;
    let count = range.as_sizer().map_or(0, |range| *range.size().inner());
    charge(count.saturating_mul(integer(&weight).unwrap_or(1)) as usize)?;
    let Some(map) = range.downcast_ref::<CelMap>() else { return Ok(range) };
    // The engine's order is random, but a repeated message must give the same rows.
    let keys: Result<Vec<_>, _> = map.keys().map(|key| Value::from_engine(key.inner())).collect();
    let mut keys = keys.map_err(failure)?;
    keys.sort_by_cached_key(Value::to_json);
    Ok(CowVal::Owned(Value::List(keys).into_engine()))
}

fn whole<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [value] = arguments(args)?;
    let Some(decimal) = value.downcast_ref::<CelDouble>() else { return Ok(value) };
    let number = integer(&value)
        .ok_or_else(|| ExecutionError::InternalError(format!("{} is not a whole number", decimal.inner())))?;
    Ok(CowVal::owned(CelInt::from(number)))
}

/// The value of a number without a fraction.
fn integer(value: &CowVal<'_, '_>) -> Option<i64> {
    let whole =
        |number: &f64| (number.fract() == 0.0 && number.abs() < i64::MAX as f64).then_some(*number as i64);
    let signed = value.downcast_ref::<CelInt>().map(|number| *number.inner());
    signed.or_else(|| whole(value.downcast_ref::<CelDouble>()?.inner()))
}

/// Converts an integer to a decimal if the other operand is one.
fn operands<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<[CowVal<'b, 'v>; 2], ExecutionError> {
    let args = arguments::<2>(args)?;
    if !args.iter().any(|arg| arg.downcast_ref::<CelDouble>().is_some()) {
        return Ok(args);
    }
    Ok(args.map(|arg| {
        let signed = arg.downcast_ref::<CelInt>().map(|number| *number.inner() as f64);
        let number = signed.or_else(|| arg.downcast_ref::<CelUInt>().map(|number| *number.inner() as f64));
        number.map_or(arg, |number| CowVal::owned(CelDouble::from(number)))
    }))
}

fn add<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [left, right] = operands(args)?;
    let sum =
        left.as_adder().ok_or_else(|| wrong_types("+", &[&left, &right]))?.add(right.as_ref())?.into_owned();
    charge_for(&*sum).map(|()| CowVal::Owned(sum))
}

fn subtract<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [left, right] = operands(args)?;
    let operand = left.as_subtractor().ok_or_else(|| wrong_types("-", &[&left, &right]))?;
    Ok(CowVal::Owned(operand.sub(right.as_ref())?.into_owned()))
}

fn multiply<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [left, right] = operands(args)?;
    let operand = left.as_multiplier().ok_or_else(|| wrong_types("*", &[&left, &right]))?;
    Ok(CowVal::Owned(operand.mul(right.as_ref())?.into_owned()))
}

fn divide<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [left, right] = operands(args)?;
    let operand = left.as_divider().ok_or_else(|| wrong_types("/", &[&left, &right]))?;
    Ok(CowVal::Owned(operand.div(right.as_ref())?.into_owned()))
}

fn remainder<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [left, right] = arguments::<2>(args)?
        .map(|arg| integer(&arg).map_or(arg, |number| CowVal::owned(CelInt::from(number))));
    let operand = left.as_modder().ok_or_else(|| wrong_types("%", &[&left, &right]))?;
    Ok(CowVal::Owned(operand.modulo(right.as_ref())?.into_owned()))
}
