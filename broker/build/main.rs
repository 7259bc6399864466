//! Builds the web UI and the runbooks into `OUT_DIR`, and lists them in `files.rs`.
//!
//! The UI needs Node.js and npm. Without them the build still succeeds, with a placeholder page that says what is
//! missing.

mod commit;
mod manual;
mod page;

use std::path::PathBuf;
use std::{env, fs, io};

const HTML_CONTENT_TYPE: &str = "text/html; charset=utf-8";

fn main() -> io::Result<()> {
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    commit::export();
    page::build(&out_dir)?;
    let mut files = vec![
        static_file_source("/", HTML_CONTENT_TYPE, "page/index.html"),
        static_file_source("/page.js", "text/javascript; charset=utf-8", "page/page.js"),
        static_file_source("/page.css", "text/css; charset=utf-8", "page/page.css"),
        static_file_source("/icon.svg", "image/svg+xml", "page/icon.svg"),
    ];
    for name in manual::build(&out_dir.join("manual"))? {
        files.push(static_file_source(&manual::address(&name), HTML_CONTENT_TYPE, &format!("manual/{name}.html")));
    }
    fs::write(out_dir.join("files.rs"), format!("&[{}]", files.join(",\n")))
}

/// Returns the Rust source of one `StaticFile`. `file` is relative to `OUT_DIR`.
fn static_file_source(path: &str, content_type: &str, file: &str) -> String {
    format!("StaticFile {{ path: {path:?}, content_type: {content_type:?}, text: include_str!({file:?}) }}")
}
