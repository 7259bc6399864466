//! The program's version string.

use std::sync::LazyLock;

/// Returns the version, followed by the commit if `ROLLCALL_COMMIT` was set for the build.
pub fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| match option_env!("ROLLCALL_COMMIT") {
        Some(commit) if !commit.is_empty() => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
        Some(_) | None => env!("CARGO_PKG_VERSION").to_owned(),
    });
    &VERSION
}
