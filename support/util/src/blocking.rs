//! Runs blocking work outside of the async runtime.

#![expect(clippy::disallowed_methods, reason = "this is the replacement")]

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use rollcall_platform::environment::{BlockingOutput, BlockingWork, simulator};
use tokio::task::{JoinError, JoinHandle};

/// The result of [`spawn_blocking`]. The work continues if this is dropped.
pub struct BlockingTask<T> {
    task: JoinHandle<BlockingOutput>,
    output: PhantomData<fn() -> T>,
}

/// Starts `work` on Tokio's blocking pool, or on the simulator's. The task fails if `work` panics or the runtime shuts down.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { task: spawn_boxed(Box::new(move || Box::new(work()))), output: PhantomData }
}

/// This is not generic, because Tokio's task code is compiled again for each type of closure and output.
fn spawn_boxed(work: BlockingWork) -> JoinHandle<BlockingOutput> {
    match simulator() {
        None => tokio::task::spawn_blocking(work),
        Some(simulator) => tokio::spawn(simulator.run_blocking(work)),
    }
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let output = Pin::new(&mut self.task).poll(cx);
        output.map_ok(|output| *output.downcast().expect("the output has the type that the work returns"))
    }
}
