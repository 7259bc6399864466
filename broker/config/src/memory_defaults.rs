//! The defaults that follow from the node's memory.

use std::sync::LazyLock;

use super::key::KeySpec;
use super::listener_defaults::last_value;
use super::source::Assignment;
use super::units::{MIB, TIB, format_size, parse_size};

/// The value of `node.max_memory = auto`. It is read once, so that a reload finds the same defaults.
pub(super) static DETECTED_MEMORY_BYTES: LazyLock<u64> =
    LazyLock::new(|| rollcall_platform::memory_limit_bytes().unwrap_or(TIB));

/// The keys whose default is at most a fraction (1/n) of `node.max_memory`.
const MEMORY_DIVISORS: [(&str, u64); 2] = [("inbox.max_memory", 4), ("cluster.max_pending_shard_bytes", 32)];

/// Returns the default of `key` if the node has too little memory for the declared one.
pub(super) fn default_override(assignments: &[Assignment], key: &KeySpec) -> Option<String> {
    let (_, divisor) = MEMORY_DIVISORS.into_iter().find(|(name, _)| *name == key.name)?;
    let assigned = last_value(assignments, "node.max_memory").and_then(|value| parse_size(value.as_text()?));
    let share_bytes = (assigned.unwrap_or(*DETECTED_MEMORY_BYTES) / divisor / MIB).max(1) * MIB;
    (share_bytes < parse_size(key.default)?).then(|| format_size(share_bytes))
}
