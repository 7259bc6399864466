//! The web UI and the runbooks as static files. The build script generates them from `page/` and `docs/`.

use rollcall_admin::http::StaticFile;

/// All files of the web UI and the runbooks, each with its URL path and content type.
pub static FILES: &[StaticFile] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
