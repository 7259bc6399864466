//! Remembers the last write to each retained topic, so that the next one can be delivered after it. The protocol is
//! described in `shard/ordering.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::{GroupId, LogIndex, NodeEpoch, NodeId};
use rollcall_schema::node::{OrderingPermitId, RetainPredecessor};

use crate::replica::expiring_map::ExpiringMap;
use crate::replica::in_flight_batches::{BatchId, MAX_BATCHES_IN_FLIGHT};

/// The minimum time for which a topic's last write is remembered.
const LAST_WRITER_TTL: Duration = Duration::from_secs(4);

/// The recent writes of retained messages in one shard, recorded as the replica applies them.
#[derive(Debug)]
pub(crate) struct RetainedWriters {
    /// The node, batch and command that last wrote each topic.
    last: ExpiringMap<Arc<str>, OrderingPermitId>,
    /// Each node's last batches with retained messages, as many as it may have in flight.
    batches: BTreeMap<NodeId, VecDeque<RetainingBatch>>,
}

/// Where a batch's retained messages stand in the order of their topics.
#[derive(Debug)]
pub(crate) struct RetainingBatch {
    id: BatchId,
    /// The entry that has applied the batch. A repetition has a later one, which would make its messages look newer.
    pub index: LogIndex,
    /// The recent earlier writes to the same topics.
    pub predecessors: Vec<RetainPredecessor>,
}

impl Default for RetainedWriters {
    fn default() -> Self {
        RetainedWriters { last: ExpiringMap::new(LAST_WRITER_TTL), batches: BTreeMap::new() }
    }
}

impl RetainedWriters {
    /// Returns the writes that a child of this shard, `parent`, must order its own after.
    pub(crate) fn for_child(&self, parent: GroupId) -> Self {
        let mut last = self.last.clone();
        last.values_mut().filter(|write| write.shard == 0).for_each(|write| write.shard = parent.0);
        RetainedWriters { last, batches: BTreeMap::new() }
    }

    /// Records the retained messages of a batch. `topics` has the position of each command in the batch, and its topic.
    pub(crate) fn record_batch(
        &mut self,
        (node, node_epoch, batch_number): (NodeId, NodeEpoch, u64),
        index: LogIndex,
        topics: &[(u32, Arc<str>)],
    ) {
        let predecessors = topics.iter().filter_map(|(at, topic)| {
            let command_index = *at;
            let position =
                OrderingPermitId { node: node.0, node_epoch: node_epoch.0, batch_number, command_index, shard: 0 };
            let last = self.last.insert(topic.clone(), position)?;
            Some(RetainPredecessor { command_index, permit: Some(last) })
        });
        let batch = RetainingBatch { id: (node_epoch, batch_number), index, predecessors: predecessors.collect() };
        let batches = self.batches.entry(node).or_default();
        if batches.len() == MAX_BATCHES_IN_FLIGHT {
            batches.pop_front();
        }
        batches.push_back(batch);
    }

    /// Returns a batch if it has retained messages, and its node may still wait for it.
    pub(crate) fn batch(&self, node: NodeId, id: BatchId) -> Option<&RetainingBatch> {
        self.batches.get(&node)?.iter().rfind(|batch| batch.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permit_id(node: NodeId, batch_number: u64, command_index: u32) -> OrderingPermitId {
        OrderingPermitId { node: node.0, node_epoch: 1, batch_number, command_index, shard: 0 }
    }

    #[test]
    fn previous_write_to_topic_becomes_predecessor() {
        let mut writers = RetainedWriters::default();
        let a: Arc<str> = "a".into();
        let b: Arc<str> = "b".into();
        writers.record_batch((NodeId(1), NodeEpoch(1), 7), LogIndex(10), &[(0, a.clone()), (3, b)]);
        writers.record_batch((NodeId(2), NodeEpoch(1), 1), LogIndex(11), &[(1, a.clone())]);
        writers.record_batch((NodeId(1), NodeEpoch(1), 8), LogIndex(12), &[(0, a.clone()), (1, a)]);
        let batch = |node, number| writers.batch(NodeId(node), (NodeEpoch(1), number));
        assert!(batch(1, 7).is_some_and(|batch| batch.predecessors.is_empty() && batch.index == LogIndex(10)));
        assert_eq!(
            batch(2, 1).unwrap().predecessors,
            [RetainPredecessor { command_index: 1, permit: Some(permit_id(NodeId(1), 7, 0)) }]
        );
        assert!(batch(2, 2).is_none(), "another batch");
        let positions: Vec<_> =
            batch(1, 8).unwrap().predecessors.iter().map(|predecessor| predecessor.permit.unwrap()).collect();
        assert_eq!(positions, [permit_id(NodeId(2), 1, 1), permit_id(NodeId(1), 8, 0)]);
    }
}
