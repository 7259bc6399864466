//! The functions that expressions can call: CEL's standard library, a few for devices, and those that `rewrite` inserts.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cel::common::ast::operators;
use cel::common::functions::Function;
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelInt, CelString, CelTimestamp, CelUInt, DYN_TYPE, INT_TYPE, STRING_TYPE, Type,
};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError, extensions};
use chrono::{DateTime, Datelike as _};
use regex_lite::{Regex, RegexBuilder};

use super::budget::{bytes_of, charge, charge_text, charge_value};

/// Returns its first argument, and charges for its size. With a second, it charges that many steps for each element too.
pub(super) const CHARGE_FUNCTION: &str = "@charge";
/// Like [`CHARGE_FUNCTION`], but the elements of a list or map cost nothing.
pub(super) const CHARGE_TEXT_FUNCTION: &str = "@chargeText";
/// Each arithmetic operator, and the function that replaces it.
pub(super) const ARITHMETIC_FUNCTIONS: [(&str, &str); 5] = [
    (operators::ADD, "@add"),
    (operators::SUBSTRACT, "@subtract"),
    (operators::MULTIPLY, "@multiply"),
    (operators::DIVIDE, "@divide"),
    (operators::MODULO, "@remainder"),
];
/// The functions of the string extension whose work is not linear in the size of their arguments.
const UNBOUNDED_FUNCTIONS: [&str; 5] = ["format", "indexOf", "join", "lastIndexOf", "replace"];
/// The size limit of a compiled regular expression, which allows about [`MAX_REGEX_STATES`].
const MAX_REGEX_BYTES: usize = 16 << 10;
const MAX_REGEX_STATES: usize = 512;
/// How many pairs of a regular expression's state and a byte of text are one step.
const REGEX_TRANSITIONS_PER_STEP: usize = 8;

pub(super) static ENVIRONMENT: LazyLock<Arc<Env>> =
    LazyLock::new(|| Arc::new(build_environment().expect("each function is declared once")));

type CallResult<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

pub(super) fn is_function(name: &str) -> bool {
    ENVIRONMENT.function(name).is_some() && !UNBOUNDED_FUNCTIONS.contains(&name)
}

/// Returns whether there is a function or method with this many arguments, not counting a method's receiver.
pub(super) fn has_overload(name: &str, is_method: bool, argument_count: usize) -> bool {
    let count = argument_count + usize::from(is_method);
    let mut overloads = ENVIRONMENT.function(name).into_iter().flat_map(|function| function.overloads());
    overloads.any(|overload| overload.is_member_function() == is_method && overload.arg_types().len() == count)
}

fn build_environment() -> Result<Env, DeclarationError> {
    let mut env = Env::stdlib();
    env.add_extension(extensions::strings)?;
    env.add_extension(extensions::encoders)?;
    env.add_member_overload("matches", "string.matches", STRING_TYPE, vec![STRING_TYPE], matches)?;
    let mut add = |name: &str, parameters: Vec<Type>, function: Function| {
        env.add_overload(name, &format!("{name}/{}", parameters.len()), parameters, function)
    };
    let one = || vec![DYN_TYPE];
    let two = || vec![DYN_TYPE, DYN_TYPE];
    add(CHARGE_FUNCTION, one(), charge_argument)?;
    add(CHARGE_FUNCTION, two(), charge_argument)?;
    add(CHARGE_TEXT_FUNCTION, one(), |mut args| charge_text(&*args[0]).map(|()| args.swap_remove(0)))?;
    add("@add", two(), |args| match (args[0].as_adder(), as_float(&*args[0])) {
        (Some(left), None) => Ok(left.add(&*args[1])?.into_owned().into()),
        _ => calculate(&args, i64::checked_add, |left, right| left + right),
    })?;
    add("@subtract", two(), |args| match (args[0].as_subtractor(), as_float(&*args[0])) {
        (Some(left), None) => Ok(left.sub(&*args[1])?.into_owned().into()),
        _ => calculate(&args, i64::checked_sub, |left, right| left - right),
    })?;
    add("@multiply", two(), |args| calculate(&args, i64::checked_mul, |left, right| left * right))?;
    add("@divide", two(), |args| calculate(&args, divide_exactly, |left, right| left / right))?;
    add("@remainder", two(), |args| calculate(&args, i64::checked_rem, |left, right| left % right))?;
    add("abs", one(), |args| float(number(&*args[0])?.abs()))?;
    add("ceil", one(), |args| to_integer(&*args[0], f64::ceil))?;
    add("floor", one(), |args| to_integer(&*args[0], f64::floor))?;
    add("round", one(), |args| to_integer(&*args[0], f64::round))?;
    add("round", vec![DYN_TYPE, INT_TYPE], |args| {
        let scale = 10_f64.powf(number(&*args[1])?);
        float((number(&*args[0])? * scale).round() / scale)
    })?;
    add("fromUnixSeconds", one(), |args| timestamp(number(&*args[0])? * 1e6))?;
    add("fromUnixMillis", one(), |args| timestamp(number(&*args[0])? * 1e3))?;
    add("base64.encode", vec![STRING_TYPE], |args| {
        Ok(CowVal::owned(CelString::from(BASE64_STANDARD.encode(bytes(&*args[0])?))))
    })?;
    add("hex.encode", one(), |args| Ok(CowVal::owned(CelString::from(hex::encode(bytes(&*args[0])?)))))?;
    add("hex.decode", one(), |args| match hex::decode(bytes(&*args[0])?) {
        Ok(decoded) => Ok(CowVal::owned(CelBytes::from(decoded))),
        Err(error) => Err(ExecutionError::function_error("hex.decode", error)),
    })?;
    add("hex.toInt", vec![STRING_TYPE], |args| match i64::from_str_radix(text(&*args[0]), 16) {
        Ok(integer) => Ok(CowVal::owned(CelInt::from(integer))),
        Err(error) => Err(ExecutionError::function_error("hex.toInt", error)),
    })?;
    add("matches", vec![STRING_TYPE, STRING_TYPE], matches)?;
    Ok(env)
}

fn charge_argument<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    if let Some((steps, sizer)) = args.get(1).and_then(|steps| as_integer(&**steps)).zip(args[0].as_sizer()) {
        charge((steps * sizer.size().inner()) as usize)?;
    }
    charge_value(&*args[0])?;
    Ok(args.swap_remove(0))
}

/// Applies an operator to two numbers. The result is an integer if both are and `exact` has one, and otherwise a float.
///
/// Standard CEL refuses `21.5 + 1` and truncates `21 / 2`, but a device sends `21` and `21.5` in the same field.
fn calculate<'b, 'v>(
    args: &[CowVal<'b, 'v>],
    exact: fn(i64, i64) -> Option<i64>,
    approximate: fn(f64, f64) -> f64,
) -> CallResult<'b, 'v> {
    match as_integer(&*args[0]).zip(as_integer(&*args[1])).and_then(|(left, right)| exact(left, right)) {
        Some(result) => Ok(CowVal::owned(CelInt::from(result))),
        None => float(approximate(number(&*args[0])?, number(&*args[1])?)),
    }
}

fn divide_exactly(left: i64, right: i64) -> Option<i64> {
    left.checked_div(right).filter(|quotient| quotient * right == left)
}

fn float<'b, 'v>(result: f64) -> CallResult<'b, 'v> {
    if !result.is_finite() {
        return Err(ExecutionError::function_error("arithmetic", "division by zero, or overflow"));
    }
    Ok(CowVal::owned(CelDouble::from(result)))
}

fn to_integer<'b, 'v>(value: &dyn Val, round: fn(f64) -> f64) -> CallResult<'b, 'v> {
    let rounded = round(number(value)?);
    let fits = rounded.abs() < i64::MAX as f64;
    match as_integer(value).or(fits.then_some(rounded as i64)) {
        Some(integer) => Ok(CowVal::owned(CelInt::from(integer))),
        None => float(rounded),
    }
}

fn timestamp<'b, 'v>(unix_micros: f64) -> CallResult<'b, 'v> {
    let time = DateTime::from_timestamp_micros(unix_micros.round() as i64);
    match time.filter(|time| unix_micros.is_finite() && (1..=9999).contains(&time.year())) {
        Some(time) => Ok(CowVal::owned(CelTimestamp::from(time.fixed_offset()))),
        None => Err(ExecutionError::function_error("timestamp", "the year is not between 1 and 9999")),
    }
}

pub(super) fn compile_regex(pattern: &str) -> Result<Regex, regex_lite::Error> {
    RegexBuilder::new(pattern).size_limit(MAX_REGEX_BYTES).build()
}

/// Replaces the library's `matches`, which limits neither the size of the pattern nor the time of the search.
fn matches<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let haystack = text(&*args[0]);
    let pattern = text(&*args[1]);
    // Only a counted repetition has many more states than characters.
    let states = pattern.len().max(if pattern.contains('{') { MAX_REGEX_STATES } else { 1 });
    charge(states + states * haystack.len() / REGEX_TRANSITIONS_PER_STEP)?;
    let regex = compile_regex(pattern).map_err(|error| ExecutionError::function_error("matches", error))?;
    Ok(CowVal::owned(CelBool::from(regex.is_match(haystack))))
}

fn as_integer(value: &dyn Val) -> Option<i64> {
    let signed = value.downcast_ref::<CelInt>().map(|integer| *integer.inner());
    signed.or_else(|| i64::try_from(*value.downcast_ref::<CelUInt>()?.inner()).ok())
}

fn as_float(value: &dyn Val) -> Option<f64> {
    let float = value.downcast_ref::<CelDouble>().map(|float| *float.inner());
    let unsigned = || value.downcast_ref::<CelUInt>().map(|integer| *integer.inner() as f64);
    float.or_else(unsigned).or_else(|| as_integer(value).map(|integer| integer as f64))
}

fn number(value: &dyn Val) -> Result<f64, ExecutionError> {
    as_float(value).ok_or_else(|| unexpected_type(value, "number"))
}

fn bytes(value: &dyn Val) -> Result<&[u8], ExecutionError> {
    bytes_of(value).ok_or_else(|| unexpected_type(value, "string or bytes"))
}

/// Returns an argument that is declared as a string.
fn text(value: &dyn Val) -> &str {
    value.downcast_ref::<CelString<'_>>().map_or("", CelString::inner)
}

fn unexpected_type(value: &dyn Val, wanted: &str) -> ExecutionError {
    ExecutionError::UnexpectedType { got: value.get_type().name().to_owned(), want: wanted.to_owned() }
}
