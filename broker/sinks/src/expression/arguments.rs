//! Reads the arguments of functions.

use cel::ExecutionError;
use cel::common::types::{CelDouble, CelInt, CelList, CelString, CelUInt};
use cel::common::value::{CowVal, Val};

use super::budget::bytes_of;

pub(super) type CallResult<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

/// Returns a signed or an unsigned integer.
pub(super) fn as_integer(value: &dyn Val) -> Option<i128> {
    let signed = value.downcast_ref::<CelInt>().map(|integer| i128::from(*integer.inner()));
    signed.or_else(|| Some(i128::from(*value.downcast_ref::<CelUInt>()?.inner())))
}

pub(super) fn as_float(value: &dyn Val) -> Option<f64> {
    let float = value.downcast_ref::<CelDouble>().map(|float| *float.inner());
    float.or_else(|| as_integer(value).map(|integer| integer as f64))
}

pub(super) fn as_size(value: &dyn Val) -> Option<usize> {
    as_integer(value)?.try_into().ok()
}

pub(super) fn number(value: &dyn Val) -> Result<f64, ExecutionError> {
    as_float(value).ok_or_else(|| unexpected_type(value, "number"))
}

pub(super) fn bytes(value: &dyn Val) -> Result<&[u8], ExecutionError> {
    bytes_of(value).ok_or_else(|| unexpected_type(value, "string or bytes"))
}

pub(super) fn text(value: &dyn Val) -> Result<&str, ExecutionError> {
    value.downcast_ref::<CelString<'_>>().map(CelString::inner).ok_or_else(|| unexpected_type(value, "string"))
}

pub(super) fn elements<'b, 'v>(value: &'b (dyn Val + 'v)) -> Result<&'b [Box<dyn Val + 'v>], ExecutionError> {
    value.downcast_ref::<CelList<'v>>().map(CelList::inner).ok_or_else(|| unexpected_type(value, "list"))
}

pub(super) fn unexpected_type(value: &dyn Val, wanted: &str) -> ExecutionError {
    ExecutionError::UnexpectedType { got: value.get_type().name().to_owned(), want: wanted.to_owned() }
}
