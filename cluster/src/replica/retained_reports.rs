//! Tells a new subscription how far to read each shard's retained messages, without a request after the barrier.
//!
//! A retained message is routed after its commit. If its node has not applied the subscription by then, the subscriber must
//! find the message in the shard. So each report for the barrier has the indexes of the node's last retained messages, and
//! the leader announces the highest ones with the barrier.
//!
//! The subscriber's own node matches forwarded messages again, so it can miss one that their node has sent for the
//! subscription. It therefore remembers what it has received before its routes last changed.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rollcall_schema::ids::{GroupId, LogIndex, NodeEpoch, NodeId};
use rollcall_schema::node::{FollowerReport, RetainedReports};
use rollcall_state::roster::Roster;

/// How far this node has written retained messages, and what it has heard about the others.
#[derive(Debug, Default)]
pub(crate) struct RetainedProgress {
    /// By shard id. Because of the lock, a message is either in a report, or is matched against routes that are at least as
    /// new as that report.
    own_indexes: Mutex<Vec<u64>>,
    /// The lock orders arrivals and changes of the routes in the same way.
    arrivals: Mutex<RetainedArrivals>,
    /// The highest barrier that was announced, and the reports that came with it.
    announced: Mutex<(LogIndex, Option<RetainedReports>)>,
}

/// By shard id: the highest index of a retained message from another node.
#[derive(Debug, Default)]
struct RetainedArrivals {
    latest: Vec<u64>,
    before_route_change: Vec<u64>,
}

impl RetainedProgress {
    /// Records a retained message from another node. Call it before the message is matched.
    pub(crate) fn record_arrival(&self, shard: GroupId, index: LogIndex) {
        raise_index(&mut self.arrivals.lock().latest, shard.0 as usize, index.0);
    }

    /// Call this after each change of the local routes.
    pub(super) fn record_route_change(&self) {
        let RetainedArrivals { latest, before_route_change } = &mut *self.arrivals.lock();
        before_route_change.clone_from(latest);
    }

    /// Returns whether a message from after `index` may have been matched here without the newest subscriptions.
    pub(crate) fn may_have_missed_after(&self, shard: GroupId, index: LogIndex) -> bool {
        self.arrivals.lock().before_route_change.get(shard.0 as usize).is_some_and(|arrived| *arrived > index.0)
    }

    /// Records a retained message of this node. Call it before the message can be routed.
    pub(crate) fn record_write(&self, shard: GroupId, index: LogIndex) {
        raise_index(&mut self.own_indexes.lock(), shard.0 as usize, index.0);
    }

    pub(crate) fn own_indexes(&self) -> Vec<u64> {
        self.own_indexes.lock().clone()
    }

    /// Stores the reports for a barrier. Call it before anyone who waits for that barrier can continue.
    pub(crate) fn record_announcement(&self, barrier: LogIndex, reports: Option<RetainedReports>) {
        let mut announced = self.announced.lock();
        if barrier >= announced.0 {
            *announced = (barrier, reports);
        }
    }

    pub(crate) fn announced_reports(&self) -> Option<RetainedReports> {
        self.announced.lock().1.clone()
    }

    /// Returns an index that covers all messages which were routed without the subscriptions up to the barrier, by the nodes
    /// that `nodes_hash` stands for. `None` unless exactly those have reported.
    pub(crate) fn reported_index(&self, shard: GroupId, nodes_hash: u64) -> Option<LogIndex> {
        let announced = self.announced.lock();
        let reports = announced.1.as_ref().filter(|reports| reports.nodes_hash == nodes_hash)?;
        Some(LogIndex(reports.indexes.get(shard.0 as usize).copied().unwrap_or(0)))
    }
}

/// The reports that the roster's leader has received.
#[derive(Debug, Default)]
pub(crate) struct RetainedReportCollector {
    /// The epoch and the applied index in each node's newest report.
    nodes: BTreeMap<NodeId, (NodeEpoch, LogIndex)>,
    /// By shard id.
    highest_indexes: Vec<u64>,
}

impl RetainedReportCollector {
    pub(crate) fn add(&mut self, report: &FollowerReport) {
        let newest = self.nodes.entry(report.node()).or_default();
        *newest = (report.node_epoch(), LogIndex(report.applied_index)).max(*newest);
        for (shard, index) in report.retained_indexes.iter().enumerate() {
            raise_index(&mut self.highest_indexes, shard, *index);
        }
    }

    /// Returns what to announce with `barrier`. The barrier does not wait for a node without a lease, but that may have
    /// routed messages until its lease ended.
    pub(crate) fn complete_for(&self, barrier: LogIndex, roster: &Roster) -> Option<RetainedReports> {
        let nodes = roster.nodes();
        let have_all_reported = nodes.current_epochs().all(|(node, current)| {
            self.nodes.get(&node).is_some_and(|(epoch, applied)| *epoch == current && *applied >= barrier)
        });
        have_all_reported
            .then(|| RetainedReports { nodes_hash: nodes.epochs_hash(), indexes: self.highest_indexes.clone() })
    }
}

fn raise_index(indexes: &mut Vec<u64>, shard: usize, index: u64) {
    if indexes.len() <= shard {
        indexes.resize(shard + 1, 0);
    }
    indexes[shard] = indexes[shard].max(index);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_count_only_for_the_highest_barrier_and_the_same_nodes() {
        let progress = RetainedProgress::default();
        let reports = || Some(RetainedReports { nodes_hash: 7, indexes: vec![0, 40] });
        progress.record_announcement(LogIndex(10), reports());
        assert_eq!(
            [1, 2].map(|shard| progress.reported_index(GroupId(shard), 7)),
            [Some(LogIndex(40)), Some(LogIndex(0))]
        );
        assert_eq!(progress.reported_index(GroupId(1), 8), None, "a node has come up or gone down");
        progress.record_announcement(LogIndex(11), None);
        progress.record_announcement(LogIndex(10), reports());
        assert_eq!(progress.reported_index(GroupId(1), 7), None, "a node has not reported the newest barrier");
    }
}
