//! The highest feature level that this node supports.

use rollcall_platform::environment::simulator;
use rollcall_state::roster::level::MAX_SUPPORTED_LEVEL;

/// Returns the level of this program. A simulator changes it to model another version.
pub(crate) fn supported_level() -> u32 {
    simulator().and_then(|simulator| simulator.feature_level()).unwrap_or(MAX_SUPPORTED_LEVEL)
}
