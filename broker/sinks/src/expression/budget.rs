//! Limits the work of one evaluation, in steps: one for each operator, each value that is read, and each 16 bytes of text.
//!
//! The library can only limit iterations, and one iteration may copy a whole payload. Steps do not depend on the
//! machine or its load, so all nodes reach the same result.

use std::cell::Cell;

use cel::ExecutionError;
use cel::common::types::{CelBytes, CelList, CelMap, CelOptional, CelString};
use cel::common::value::Val;

pub(super) const MAX_STEPS: usize = 50_000;
pub(super) const BYTES_PER_STEP: usize = 16;

thread_local! {
    /// The steps of the evaluation on this thread. The library passes no state to functions.
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

/// Runs an evaluation with a full budget, and also returns the steps that it was charged.
pub(super) fn measure<T>(evaluate: impl FnOnce() -> T) -> (T, usize) {
    STEPS.set(0);
    let result = evaluate();
    (result, STEPS.get())
}

/// Returns the steps that the current evaluation has been charged so far.
pub(super) fn used_steps() -> usize {
    STEPS.get()
}

pub(super) fn charge(steps: usize) -> Result<(), ExecutionError> {
    STEPS.set(STEPS.get().saturating_add(steps));
    if STEPS.get() > MAX_STEPS { Err(ExecutionError::Interrupted) } else { Ok(()) }
}

/// Charges for reading a value without its elements.
pub(super) fn charge_text(value: &dyn Val) -> Result<(), ExecutionError> {
    charge(1 + bytes_of(value).map_or(0, <[u8]>::len) / BYTES_PER_STEP)
}

/// Charges for reading or copying a value with all its parts.
pub(super) fn charge_value(value: &dyn Val) -> Result<(), ExecutionError> {
    charge_text(value)?;
    if let Some(list) = value.downcast_ref::<CelList<'_>>() {
        list.inner().iter().try_for_each(|element| charge_value(&**element))
    } else if let Some(map) = value.downcast_ref::<CelMap<'_>>() {
        map.inner().iter().flat_map(|(key, value)| [key.inner(), &**value]).try_for_each(charge_value)
    } else {
        value.downcast_ref::<CelOptional<'_>>().and_then(CelOptional::inner).map_or(Ok(()), charge_value)
    }
}

/// Returns the content of a string or of bytes.
pub(super) fn bytes_of(value: &dyn Val) -> Option<&[u8]> {
    let text = value.downcast_ref::<CelString<'_>>().map(|text| text.inner().as_bytes());
    text.or_else(|| value.downcast_ref::<CelBytes<'_>>().map(CelBytes::inner))
}
