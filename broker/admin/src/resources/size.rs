//! Sizes in definitions, which may be written with a unit.

use rollcall_config::parse_size;

use crate::problem::Problem;

/// Parses the text in `field` as a number of bytes, with or without a unit.
pub(super) fn parse_size_field(field: &str, text: &str) -> Result<u64, Problem> {
    parse_size(text.trim())
        .or_else(|| text.trim().parse().ok())
        .ok_or_else(|| Problem::invalid(format!("{field}: {text:?}: give a number of bytes, or a size such as 512MiB")))
}
