//! Which version of the program this is.

use std::sync::LazyLock;

/// The version, with the commit if `ROLLCALL_COMMIT` was set for the build.
pub fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| match option_env!("ROLLCALL_COMMIT") {
        Some(commit) if !commit.is_empty() => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
        Some(_) | None => env!("CARGO_PKG_VERSION").to_owned(),
    });
    &VERSION
}
