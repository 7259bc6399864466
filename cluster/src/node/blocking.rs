//! Runs blocking work outside of the async runtime.

use std::io;

/// Runs `work` on Tokio's blocking pool. In the simulation it runs inline, to stay deterministic.
///
/// # Errors
/// If `work` panics, or the runtime is shutting down.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    #[cfg(all(test, target_os = "linux"))]
    if crate::simulation::is_active() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}
