//! Spawns tasks that are not supervised, such as those for one connection or one request.

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], but boxes the future, so that Tokio's task code is compiled once and not for each caller.
///
/// That costs an allocation, so tasks that are spawned per message use `tokio::spawn`.
pub(crate) fn spawn_boxed(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task.boxed())
}
