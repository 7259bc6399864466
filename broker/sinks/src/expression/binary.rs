//! Methods that read a number from bytes, given its offset and its length.

use bytes::Buf as _;
use cel::common::functions::Function;
use cel::common::types::{BYTES_TYPE, CelDouble, INT_TYPE};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError};

use super::arguments::{CallResult, as_size, bytes};
use super::numbers::integer;

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    let mut add = |name: &str, function: Function| {
        env.add_member_overload(name, &format!("bytes.{name}"), BYTES_TYPE, vec![INT_TYPE, INT_TYPE], function)
    };
    add("readIntBE", |args| field(&args).and_then(|mut field| integer(field.get_int(field.len()).into())))?;
    add("readIntLE", |args| field(&args).and_then(|mut field| integer(field.get_int_le(field.len()).into())))?;
    add("readUIntBE", |args| field(&args).and_then(|mut field| integer(field.get_uint(field.len()).into())))?;
    add("readUIntLE", |args| field(&args).and_then(|mut field| integer(field.get_uint_le(field.len()).into())))?;
    add("readFloatBE", |args| field(&args).and_then(|mut field| float(field.len(), field.get_uint(field.len()))))?;
    add("readFloatLE", |args| field(&args).and_then(|mut field| float(field.len(), field.get_uint_le(field.len()))))
}

fn field<'a>(args: &'a [CowVal<'_, '_>]) -> Result<&'a [u8], ExecutionError> {
    let all = bytes(&*args[0])?;
    let length = as_size(&*args[2]).filter(|length| (1..=8).contains(length));
    let length = length.ok_or_else(|| ExecutionError::function_error("read", "a number has 1 to 8 bytes"))?;
    let field = as_size(&*args[1]).and_then(|offset| all.get(offset..)?.get(..length));
    field.ok_or_else(|| ExecutionError::function_error("read", format!("it is outside of the {} bytes", all.len())))
}

fn float<'b, 'v>(length: usize, bits: u64) -> CallResult<'b, 'v> {
    let number = match length {
        // By way of its shortest decimal form, so that 21.3 does not become 21.299999237060547.
        4 => f32::from_bits(bits as u32).to_string().parse().unwrap_or(f64::NAN),
        8 => f64::from_bits(bits),
        _ => return Err(ExecutionError::function_error("read", "a float has 4 or 8 bytes")),
    };
    Ok(CowVal::owned(CelDouble::from(number)))
}
