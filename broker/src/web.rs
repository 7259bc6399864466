//! The web UI and the runbooks as static files. `build.rs` generates them from `page/` and `docs/`.
//!
//! Only the top crate depends on this one, so that editing them does not recompile the broker.

use rollcall_http::StaticFile;

/// All files of the web UI and the runbooks, each with its URL path and content type.
pub static FILES: &[StaticFile] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
