//! The text functions whose work in the engine would not be in proportion to their arguments.

use super::meter::{BYTES_PER_UNIT, Outcome, arguments, charge, failure, texts, wrong_types};
use cel::common::types::{CelBool, CelBytes, CelInt, CelList, CelString};
use cel::common::value::CowVal;
use regex_lite::{Regex, RegexBuilder};

/// The size limits with which a pattern is compiled in turn. The first that suffices bounds the work of a search.
const PATTERN_SIZES: [usize; 3] = [1 << 10, 4 << 10, 16 << 10];
/// Each byte of text costs a unit of work for this much of a compiled pattern.
const PATTERN_BYTES_PER_UNIT: usize = 256;
/// Compiling a pattern costs about as much as searching this many bytes.
const COMPILE_BYTES: usize = 32;

/// Returns the pattern and an upper bound of its size.
pub(super) fn compile_pattern(pattern: &str) -> Result<(Regex, usize), String> {
    let mut problem = String::new();
    for size in PATTERN_SIZES {
        match RegexBuilder::new(pattern).size_limit(size).build() {
            Ok(regex) => return Ok((regex, size)),
            Err(error) => problem = format!("invalid pattern: {error}"),
        }
    }
    Err(problem)
}

pub(super) fn matches<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let args = arguments(args)?;
    let [text, pattern] = texts("matches", &args)?;
    charge(pattern.len())?;
    let (regex, size) = compile_pattern(pattern).map_err(failure)?;
    charge((COMPILE_BYTES + text.len()).saturating_mul(size / PATTERN_BYTES_PER_UNIT))?;
    Ok(CowVal::owned(CelBool::from(regex.is_match(text))))
}

pub(super) fn replace<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let args = arguments(args)?;
    let [text, old, new] = texts("replace", &args)?;
    charge(text.matches(old).count().saturating_mul(new.len()) / BYTES_PER_UNIT)?;
    Ok(CowVal::owned(CelString::from(text.replace(old, new))))
}

/// Bytes as text, with U+FFFD in place of invalid UTF-8.
pub(super) fn lossy<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [value] = arguments(args)?;
    let bytes = value.downcast_ref::<CelBytes>().ok_or_else(|| wrong_types("lossy", &[&value]))?;
    Ok(CowVal::owned(CelString::from(String::from_utf8_lossy(bytes.inner()).into_owned())))
}

/// Converts an offset in bytes to one in characters, or to -1.
fn position(text: &str, offset: Option<usize>) -> CelInt {
    offset.map_or(-1, |offset| text[..offset].chars().count() as i64).into()
}

pub(super) fn index_of<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let args = arguments(args)?;
    let [text, part] = texts("indexOf", &args)?;
    Ok(CowVal::owned(position(text, text.find(part))))
}

pub(super) fn last_index_of<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let args = arguments(args)?;
    let [text, part] = texts("lastIndexOf", &args)?;
    Ok(CowVal::owned(position(text, text.rfind(part))))
}

pub(super) fn join<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let [list, separator] = arguments(args)?;
    let (Some(items), Some(between)) =
        (list.downcast_ref::<CelList>(), separator.downcast_ref::<CelString>())
    else {
        return Err(wrong_types("join", &[&list, &separator]));
    };
    let parts: Option<Vec<&str>> =
        items.iter().map(|item| item.downcast_ref::<CelString>().map(CelString::inner)).collect();
    let parts = parts.ok_or_else(|| failure("join needs a list of text"))?;
    charge(parts.len().saturating_mul(between.len()) / BYTES_PER_UNIT)?;
    Ok(CowVal::owned(CelString::from(parts.join(between.inner()))))
}
