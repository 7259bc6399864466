//! Runs a node's long-lived tasks, and records the first failure from which the node cannot recover.
//!
//! A node that has lost one of these tasks would seem alive but not work. So tasks are not restarted: the node stops
//! serving, and its process exits. Tasks for one connection or one request do not belong here, because their failure
//! affects nobody else.

use std::pin::Pin;
use std::sync::Arc;

use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;

/// A fatal failure, after which the node stops serving and exits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeFailure {
    #[error("the background task `{0}` has panicked")]
    TaskPanicked(&'static str),
    #[error("the disk failed: {0}")]
    Disk(String),
    /// Another process with this node's id runs at the given address.
    #[error(
        "this node runs already at {0}: this data directory is a copy of that node's. Empty node.data_dir and choose another node.name, \
         or stop the other process"
    )]
    Duplicate(String),
    /// The node's data differs from the cluster's in the described way. Its next start replaces the data.
    #[error("the data of this node differs from the cluster's: {0}")]
    Diverged(String),
}

/// Spawns a node's long-lived tasks and holds its first fatal failure. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(Arc<watch::Sender<Option<NodeFailure>>>);

impl Supervisor {
    /// Spawns a task whose panic fails the node. The task may return normally, for example when its Raft group has
    /// stopped.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// This is not generic, because Tokio's task code is compiled again for each type of future.
    fn spawn_boxed(&self, name: &'static str, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let guard = PanicGuard { supervisor: self.clone(), name };
        tokio::spawn(async move {
            // A panic drops the guard while it unwinds.
            let _guard = guard;
            task.await;
        });
    }

    /// Fails the node. Only the first failure is kept and logged.
    pub fn fail(&self, failure: NodeFailure) {
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                tracing::error!(%failure, "this node stops serving, and will exit");
                *first = Some(failure);
            }
            is_first
        });
    }

    /// Returns the first failure, if there has been one.
    pub fn failure(&self) -> Option<NodeFailure> {
        self.0.get()
    }

    /// Waits until the node has failed, and returns the first failure.
    pub async fn wait_for_failure(&self) -> NodeFailure {
        let mut failures = self.0.subscribe();
        loop {
            if let Some(failure) = self.failure() {
                return failure;
            }
            // The channel never closes, because `self` holds the sender.
            let _ = failures.changed().await;
        }
    }
}

/// Fails the node if it is dropped during a panic.
struct PanicGuard {
    supervisor: Supervisor,
    name: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.supervisor.fail(NodeFailure::TaskPanicked(self.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_panic_fails_node_and_normal_return_does_not() {
        let supervisor = Supervisor::default();
        supervisor.spawn("returns", async {});
        supervisor.spawn("panics", async { panic!("injected") });
        assert_eq!(supervisor.wait_for_failure().await, NodeFailure::TaskPanicked("panics"));
        supervisor.fail(NodeFailure::Disk("later".into()));
        assert_eq!(supervisor.failure(), Some(NodeFailure::TaskPanicked("panics")));
    }
}
