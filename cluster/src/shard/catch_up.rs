//! Whether this node's replicas have what was acknowledged while it was away.

use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::ids::{GroupId, LogIndex};
use tokio::time::sleep;

use super::ShardRouter;

/// Between two looks for a replica that is still being started.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ShardRouter {
    /// Returns when each shard on this node has all that was committed in it before. Who restarts nodes one after the other can
    /// rely on this one then. A shard whose leader does not answer is not waited for: it may lack this very node.
    pub(crate) async fn catch_up(&self) {
        let me = self.context.replica.node_id();
        let placements = self.context.replica.roster().placements().to_vec();
        let held = placements.iter().filter(|placement| placement.is_on(me)).map(|placement| placement.shard());
        join_all(held.map(|shard| self.catch_up_with(shard))).await;
    }

    async fn catch_up_with(&self, shard: GroupId) {
        if let Ok(index) = self.read_index(shard).await {
            self.wait_applied(shard, index).await;
        }
    }

    /// Waits until this node's replica has applied that index, or the shard has moved away.
    pub(crate) async fn wait_applied(&self, shard: GroupId, index: LogIndex) {
        while self.is_placed_here(shard) {
            match self.replica(shard) {
                // One that has ended is looked for anew.
                Some(replica) if replica.wait_applied(index).await => return,
                Some(_) | None => sleep(REPLICA_POLL_INTERVAL).await,
            }
        }
    }

    fn is_placed_here(&self, shard: GroupId) -> bool {
        let me = self.context.replica.node_id();
        let roster = self.context.replica.roster();
        roster.placement(shard).is_some_and(|placement| placement.is_on(me))
    }
}
