//! Runs one operation for many clients concurrently.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::task::JoinSet;

use super::error::BenchError;

/// How many clients connect or disconnect at the same time. Mosquitto's listen backlog is 100.
pub const MAX_CONCURRENT_OPERATIONS: usize = 100;

/// Runs `operations`, a limited number at a time, and returns their results in order.
pub async fn run_concurrently<T>(
    operations: impl IntoIterator<Item = impl Future<Output = Result<T, BenchError>>>,
) -> Result<Vec<T>, BenchError> {
    run_with_concurrency(MAX_CONCURRENT_OPERATIONS, operations).await
}

/// Like [`run_concurrently`], with at most `concurrency` operations at a time.
pub async fn run_with_concurrency<T>(
    concurrency: usize,
    operations: impl IntoIterator<Item = impl Future<Output = Result<T, BenchError>>>,
) -> Result<Vec<T>, BenchError> {
    stream::iter(operations).buffered(concurrency.max(1)).try_collect().await
}

/// Waits for all `tasks` and returns their results in any order. It returns at the first error.
pub async fn join_tasks<T: 'static>(mut tasks: JoinSet<Result<T, BenchError>>) -> Result<Vec<T>, BenchError> {
    let mut results = Vec::with_capacity(tasks.len());
    while let Some(result) = tasks.join_next().await {
        results.push(result.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?);
    }
    Ok(results)
}
