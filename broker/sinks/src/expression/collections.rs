//! Functions that build strings and maps. The library's `join` and `replace` cannot charge for a result before they
//! allocate it.

use cel::common::types::{CelMap, CelString, DYN_TYPE, INT_TYPE, LIST_TYPE, MAP_TYPE, STRING_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError, Value};

use super::arguments::{CallResult, as_size, bytes, elements, text, unexpected_type};
use super::budget::{BYTES_PER_STEP, charge};
use super::json::{self, trim_json};

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_member_overload("@join", "@join/0", LIST_TYPE, Vec::new(), join)?;
    env.add_member_overload("@join", "@join/1", LIST_TYPE, vec![STRING_TYPE], join)?;
    env.add_member_overload("@replace", "@replace/2", STRING_TYPE, vec![STRING_TYPE, STRING_TYPE], replace)?;
    env.add_member_overload("@replace", "@replace/3", STRING_TYPE, vec![STRING_TYPE, STRING_TYPE, INT_TYPE], replace)?;
    env.add_member_overload("merge", "map.merge", MAP_TYPE, vec![MAP_TYPE], merge)?;
    env.add_overload("json.decode", "json.decode/1", vec![DYN_TYPE], decode_json)
}

fn join<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let parts: Vec<_> = elements(&*args[0])?.iter().map(|part| text(&**part)).collect::<Result<_, _>>()?;
    let separator = args.get(1).map_or(Ok(""), |separator| text(&**separator))?;
    charge(parts.len().saturating_mul(separator.len()) / BYTES_PER_STEP)?;
    Ok(CowVal::owned(CelString::from(parts.join(separator))))
}

fn replace<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let haystack = text(&*args[0])?;
    let from = text(&*args[1])?;
    let to = text(&*args[2])?;
    let max_count = args.get(3).and_then(|count| as_size(&**count)).unwrap_or(usize::MAX);
    charge(haystack.matches(from).take(max_count).count().saturating_mul(1 + to.len()) / BYTES_PER_STEP)?;
    Ok(CowVal::owned(CelString::from(haystack.replacen(from, to, max_count))))
}

/// Returns the entries of two maps. Those of the second take precedence.
fn merge<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let mut entries = std::collections::HashMap::new();
    for map in &args {
        entries.extend(map.downcast_ref::<CelMap<'v>>().ok_or_else(|| unexpected_type(&**map, "map"))?.inner().clone());
    }
    Ok(CowVal::owned(CelMap::from(entries)))
}

fn decode_json<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CallResult<'b, 'v> {
    let borrowed = json::parse(trim_json(bytes(&*args[0])?));
    let borrowed = borrowed.ok_or_else(|| ExecutionError::function_error("json.decode", "it is not JSON"))?;
    let owned: Box<dyn Val> = Value::try_from(&*borrowed)?.try_into()?;
    Ok(CowVal::Owned(owned))
}
