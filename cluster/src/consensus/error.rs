//! The error of commands and reads that go through the roster or a shard.

use crate::admission::ReachedLimit;

/// Why the cluster has not carried out a request, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// There was no response within `cluster.claim_timeout`, or the command reached the log after its deadline.
    #[error("the cluster has not answered in time: it may have no leader; try again, or look at /api/v1/cluster")]
    Timeout,
    /// This node has no epoch, or lost it while the command was in flight.
    #[error("this node is not up in the cluster; try another node, or again in a moment")]
    NodeNotUp,
    /// The command names a session epoch or a node epoch that has ended.
    #[error("the session has ended, or has another connection by now")]
    Superseded,
    #[error("another node that has to answer cannot be reached; try again in a moment")]
    Unreachable,
    #[error("the shard that this belongs to is just moving; try again in a moment")]
    ShardMoving,
    #[error("a stored message cannot be read: the log of the node says why")]
    MessageUnreadable,
    #[error("the cluster gave an answer that this version does not know")]
    UnexpectedOutcome,
    /// The change may still be applied. Its status can be queried with this id.
    #[error("not decided yet: the cluster has not answered in time, and may still make the change ({0})")]
    Undecided(u32),
    /// The change is committed, but the barrier has not passed it in time.
    #[error("the change was made, but not every node has confirmed in time that it knows it")]
    BarrierTimeout,
    #[error(transparent)]
    Refused(#[from] ReachedLimit),
}
