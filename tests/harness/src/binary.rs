//! Locates the `rollcall` binary under test.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the path of the `rollcall` binary: `ROLLCALL_BIN` if it is set, and otherwise the one in the profile of the running
/// program. Cargo brings that up to date before the integration tests of its package.
pub fn rollcall_binary() -> &'static Path {
    assert!(!crate::simulation::is_simulated(), "a real process cannot reach simulated nodes");
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        let path = std::env::var_os("ROLLCALL_BIN").map_or_else(|| profile_dir().join("rollcall"), PathBuf::from);
        assert!(path.exists() || path.is_relative(), "{} is missing: build it with `cargo build`", path.display());
        path
    });
    &PATH
}

/// Returns the output directory of the running program's profile, such as `target/debug`.
pub fn profile_dir() -> PathBuf {
    let mut dir = std::env::current_exe().expect("the running program has a path");
    dir.pop();
    // Test executables are one level deeper than programs.
    if dir.ends_with("deps") {
        dir.pop();
    }
    dir
}
