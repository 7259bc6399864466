//! The web UI and the runbooks as static files. `build.rs` generates them from `page/` and `docs/`.
//!
//! Only the top crate depends on this one, so that editing them does not recompile the broker.

use rollcall_http::StaticFile;

/// Every file, with the path of its URL.
pub static FILES: &[StaticFile] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
