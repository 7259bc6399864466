//! Runs blocking work outside of the async runtime.

use std::any::Any;
use std::io;

use tokio::task::JoinHandle;

type AnyOutput = Box<dyn Any + Send>;

/// Runs `work` on Tokio's blocking pool. In the simulation it runs inline, to stay deterministic.
///
/// # Errors
/// If `work` panics, or the runtime is shutting down.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    #[cfg(all(test, target_os = "linux"))]
    if crate::simulation::is_active() {
        return Ok(work());
    }
    let output = spawn_boxed(Box::new(move || Box::new(work()))).await.map_err(io::Error::other)?;
    Ok(*output.downcast().expect("the output has the type that `work` returns"))
}

/// This is not generic, because Tokio's task code is compiled again for each type of closure and output.
fn spawn_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}
