//! Work that may block, off the runtime.

use std::io;

/// # Errors
/// When it panicked, or the runtime is stopping.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    #[cfg(all(test, target_os = "linux"))]
    if crate::simulation::is_active() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}
