//! Arithmetic that mixes integers and floats, and keeps integers of up to 64 bits exact.
//!
//! Standard CEL refuses `21.5 + 1` and truncates `21 / 2`, but a device sends `21` and `21.5` in the same field.

use cel::common::functions::Function;
use cel::common::types::{CelDouble, CelInt, CelUInt, DYN_TYPE, INT_TYPE, LIST_TYPE, Type};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError};

use super::arguments::{CallResult, as_float, as_integer, elements, number};
use super::json::MAX_EXACT_FLOAT;

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_member_overload("sum", "list.sum", LIST_TYPE, Vec::new(), sum)?;
    let mut add = |name: &str, parameters: Vec<Type>, function: Function| {
        env.add_overload(name, &format!("{name}/{}", parameters.len()), parameters, function)
    };
    let one = || vec![DYN_TYPE];
    let two = || vec![DYN_TYPE, DYN_TYPE];
    add("@add", two(), |args| match (args[0].as_adder(), as_float(&*args[0])) {
        (Some(left), None) => Ok(left.add(&*args[1])?.into_owned().into()),
        _ => calculate(&args, i128::checked_add, |left, right| left + right),
    })?;
    add("@subtract", two(), |args| match (args[0].as_subtractor(), as_float(&*args[0])) {
        (Some(left), None) => Ok(left.sub(&*args[1])?.into_owned().into()),
        _ => calculate(&args, i128::checked_sub, |left, right| left - right),
    })?;
    add("@multiply", two(), |args| calculate(&args, i128::checked_mul, |left, right| left * right))?;
    add("@divide", two(), |args| {
        if args.iter().any(|operand| as_integer(&**operand).is_none()) {
            return float(number(&*args[0])? / number(&*args[1])?);
        }
        // A larger quotient would have wrong digits even before its decimal point.
        calculate(
            &args,
            divide_exactly,
            |left, right| if (left / right).abs() < MAX_EXACT_FLOAT { left / right } else { f64::NAN },
        )
    })?;
    add("@remainder", two(), |args| {
        // A larger float has lost the digits that decide the result.
        calculate(
            &args,
            i128::checked_rem,
            |left, right| if left.abs() < MAX_EXACT_FLOAT { left % right } else { f64::NAN },
        )
    })?;
    add("abs", one(), |args| match as_integer(&*args[0]) {
        Some(exact) => integer(exact.abs()),
        None => float(number(&*args[0])?.abs()),
    })?;
    add("ceil", one(), |args| to_integer(&*args[0], f64::ceil))?;
    add("floor", one(), |args| to_integer(&*args[0], f64::floor))?;
    add("round", one(), |args| to_integer(&*args[0], f64::round))?;
    add("round", vec![DYN_TYPE, INT_TYPE], |args| {
        let scale = 10_f64.powf(number(&*args[1])?);
        match as_integer(&*args[0]) {
            Some(exact) if scale >= 1.0 => integer(exact),
            _ => float((number(&*args[0])? * scale).round() / scale),
        }
    })?;
    add("sum", vec![LIST_TYPE], sum)
}

/// Applies an operator to two numbers. The result is an integer if both are and `exact` has one, and otherwise a float.
fn calculate<'b, 'v>(
    args: &[CowVal<'b, 'v>],
    exact: fn(i128, i128) -> Option<i128>,
    approximate: fn(f64, f64) -> f64,
) -> CallResult<'b, 'v> {
    match as_integer(&*args[0]).zip(as_integer(&*args[1])).and_then(|(left, right)| exact(left, right)) {
        Some(result) => integer(result),
        None => float(approximate(number(&*args[0])?, number(&*args[1])?)),
    }
}

fn divide_exactly(left: i128, right: i128) -> Option<i128> {
    left.checked_div(right).filter(|quotient| quotient * right == left)
}

fn sum<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let terms = elements(&*args[0])?;
    match terms.iter().map(|term| as_integer(&**term)).sum() {
        Some(total) => integer(total),
        None => float(terms.iter().map(|term| number(&**term)).sum::<Result<_, _>>()?),
    }
}

/// Returns the first of a signed integer, an unsigned one and a float that can hold the result.
pub(super) fn integer<'b, 'v>(result: i128) -> CallResult<'b, 'v> {
    match (i64::try_from(result), u64::try_from(result)) {
        (Ok(signed), _) => Ok(CowVal::owned(CelInt::from(signed))),
        (_, Ok(unsigned)) => Ok(CowVal::owned(CelUInt::from(unsigned))),
        _ => float(result as f64),
    }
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
    as_integer(value).or(fits.then_some(rounded as i128)).map_or_else(|| float(rounded), integer)
}
