//! The functions that expressions can call: CEL's standard library, a few for devices, and those that `rewrite` inserts.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cel::common::ast::operators;
use cel::common::functions::Function;
use cel::common::types::{CelBool, CelBytes, CelList, CelMap, CelString, CelTimestamp, DYN_TYPE, STRING_TYPE, Type};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError, extensions};
use chrono::{DateTime, Datelike as _};
use regex_lite::{Regex, RegexBuilder};

use super::arguments::{CallResult, as_size, bytes, number, text};
use super::budget::{MAX_STEPS, charge, charge_text, charge_value};
use super::{binary, collections, numbers};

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
/// Checks the argument of `duration`. The library ignores the text after the last unit that it knows.
pub(super) const CHECK_DURATION_FUNCTION: &str = "@checkDuration";
/// Functions that are called under another name.
pub(super) const RENAMED_FUNCTIONS: [(&str, &str); 7] = [
    ("join", "@join"),
    ("replace", "@replace"),
    ("min", "math.@min"),
    ("max", "math.@max"),
    ("math.ceil", "ceil"),
    ("math.floor", "floor"),
    ("math.round", "round"),
];
/// The functions of the library whose work is quadratic in the size of their arguments.
const UNBOUNDED_FUNCTIONS: [&str; 4] = ["distinct", "format", "indexOf", "lastIndexOf"];
/// The size limit of a compiled regular expression, which allows about [`MAX_REGEX_STATES`].
const MAX_REGEX_BYTES: usize = 16 << 10;
const MAX_REGEX_STATES: usize = 512;
/// How many pairs of a regular expression's state and a byte of text are one step.
const REGEX_TRANSITIONS_PER_STEP: usize = 8;

pub(super) static ENVIRONMENT: LazyLock<Arc<Env>> =
    LazyLock::new(|| Arc::new(build_environment().expect("each function is declared once")));

static DURATION_PATTERN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^\s*(-?0|([-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?(h|m|s|ms|us|ns)\s*)+)$").expect("the pattern is valid")
});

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
    env.add_extension(extensions::math)?;
    env.add_library(extensions::Lists::default().with_max_range_size(MAX_STEPS))?;
    binary::declare(&mut env)?;
    collections::declare(&mut env)?;
    numbers::declare(&mut env)?;
    env.add_member_overload("matches", "string.matches", STRING_TYPE, vec![STRING_TYPE], matches)?;
    let mut add = |name: &str, parameters: Vec<Type>, function: Function| {
        env.add_overload(name, &format!("{name}/{}", parameters.len()), parameters, function)
    };
    let one = || vec![DYN_TYPE];
    add(CHARGE_FUNCTION, one(), |mut args| charge_value(&*args[0]).map(|()| args.swap_remove(0)))?;
    add(CHARGE_FUNCTION, vec![DYN_TYPE, DYN_TYPE], charge_loop)?;
    add(CHARGE_TEXT_FUNCTION, one(), |mut args| charge_text(&*args[0]).map(|()| args.swap_remove(0)))?;
    add(CHECK_DURATION_FUNCTION, one(), check_duration)?;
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
    add("hex.toInt", vec![STRING_TYPE], |args| match i128::from_str_radix(text(&*args[0])?, 16) {
        Ok(integer) if (i64::MIN.into()..=u64::MAX.into()).contains(&integer) => numbers::integer(integer),
        Ok(_) => Err(ExecutionError::function_error("hex.toInt", "it has more than 64 bits")),
        Err(error) => Err(ExecutionError::function_error("hex.toInt", error)),
    })?;
    add("matches", vec![STRING_TYPE, STRING_TYPE], matches)?;
    Ok(env)
}

/// Charges for a loop, and returns what it iterates over. The keys of a map are sorted, so that each attempt has the same result.
fn charge_loop<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    if let Some((steps, sizer)) = as_size(&*args[1]).zip(args[0].as_sizer()) {
        charge(steps * *sizer.size().inner() as usize)?;
    }
    charge_value(&*args[0])?;
    let Some(map) = args[0].downcast_ref::<CelMap<'v>>() else { return Ok(args.swap_remove(0)) };
    let mut keys: Vec<_> = map.inner().keys().collect();
    keys.sort_unstable();
    Ok(CowVal::owned(CelList::from(keys.into_iter().map(|key| key.inner().clone_as_boxed()).collect::<Vec<_>>())))
}

/// Removes the spaces between the parts of a duration, and fails if it has any other unknown text.
fn check_duration<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let Ok(duration) = text(&*args[0]) else { return Ok(args.swap_remove(0)) };
    charge(duration.len())?;
    if !DURATION_PATTERN.is_match(duration) {
        return Err(ExecutionError::function_error("duration", "write it like 1h30m, in h, m, s, ms, us and ns"));
    }
    Ok(CowVal::owned(CelString::from(duration.split_whitespace().collect::<String>())))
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
    let haystack = text(&*args[0])?;
    let pattern = text(&*args[1])?;
    // Only a counted repetition has many more states than characters.
    let states = pattern.len().max(if pattern.contains('{') { MAX_REGEX_STATES } else { 1 });
    charge(states + states * haystack.len() / REGEX_TRANSITIONS_PER_STEP)?;
    let regex = compile_regex(pattern).map_err(|error| ExecutionError::function_error("matches", error))?;
    Ok(CowVal::owned(CelBool::from(regex.is_match(haystack))))
}
