//! Runs blocking work outside of the async runtime.

use std::io;

use rollcall_util::blocking::spawn_blocking;

/// Like [`spawn_blocking`], for callers that handle I/O errors.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)
}
