//! What becomes of a publish: who has still to take it, or why it cannot be routed yet.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rollcall_cluster::forward::Link;
use rollcall_cluster::{Answer, Cluster, Turn, Unavailable};
use rollcall_proto::ids::GroupId;
use tokio::time::timeout;

/// How long a retained message that nobody waits for may hold back others on its topic.
const DETACHED: Duration = Duration::from_secs(2);

pub(super) enum Awaited {
    /// The node at the other end has to confirm the message with this number.
    Link(Arc<Link>, u64),
    Shard(Answer),
}

/// A publish that was routed.
#[derive(Default)]
pub struct Routed {
    /// Whether any subscription matched.
    pub matched: bool,
    awaited: Vec<Awaited>,
    /// Kept until everybody has the retained message.
    turn: Option<Turn>,
}

impl Routed {
    pub(super) fn new(matched: bool, awaited: Vec<Awaited>) -> Self {
        Routed { matched, awaited, turn: None }
    }

    pub fn is_received(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Holds back other messages on the topic until everybody has this one.
    pub fn keep(&mut self, turn: Turn) {
        self.turn = Some(turn);
    }

    /// The publisher does not wait for the message. Later ones on its topic still do, if it is retained.
    pub fn detach(mut self) {
        if self.turn.is_some() && !self.awaited.is_empty() {
            tokio::spawn(async move { timeout(DETACHED, self.received()).await.is_ok() });
        }
    }

    /// Waits until every inbox and every other node has the message, or the node has been silent for too long to be
    /// waited for. May be dropped and called again.
    ///
    /// # Errors
    /// [`Unavailable`] when a shard does not take it: it must not be acknowledged.
    pub async fn received(&mut self) -> Result<(), Unavailable> {
        poll_fn(|task| self.poll_received(task)).await
    }

    /// As [`Self::received`].
    pub fn poll_received(&mut self, task: &mut Context<'_>) -> Poll<Result<(), Unavailable>> {
        while let Some(awaited) = self.awaited.last_mut() {
            match awaited {
                Awaited::Link(link, number) => ready!(link.poll_received(*number, task)),
                Awaited::Shard(answer) => {
                    ready!(Pin::new(answer).poll(task))?;
                }
            }
            self.awaited.pop();
        }
        self.turn = None;
        Poll::Ready(Ok(()))
    }
}

/// Why a publish cannot be routed now. Nothing was done with it; it can be tried again after [`Hold::over`].
pub enum Hold {
    /// This node has no route lease: its subscriptions may be outdated.
    Lease(Cluster),
    /// The window of a link is full.
    Link { link: Arc<Link>, may_be_dropped: bool },
    /// The queue of a shard is full.
    Shard(Cluster, GroupId),
    /// A node that would store the message for a shard has an almost full disk.
    Disk(Cluster, GroupId),
}

impl Hold {
    pub async fn over(self) {
        match self {
            Hold::Lease(cluster) => cluster.leases().route().await,
            Hold::Link { link, may_be_dropped } => link.room(may_be_dropped).await,
            Hold::Shard(cluster, shard) => cluster.shards().room(shard).await,
            Hold::Disk(cluster, shard) => cluster.shards().disk_room(shard).await,
        }
    }
}
