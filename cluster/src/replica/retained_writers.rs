//! Remembers the last write to each retained topic, so that the next one can be delivered after it. The protocol is
//! described in `shard/ordering.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::{GroupId, NodeEpoch, NodeId};
use rollcall_schema::node::{OrderingPermitId, RetainPredecessor};

use crate::replica::expiring_map::ExpiringMap;

/// The minimum time for which a topic's last write is remembered.
const LAST_WRITER_TTL: Duration = Duration::from_secs(4);

/// The recent writes of retained messages in one shard, recorded as the replica applies them.
#[derive(Debug)]
pub(crate) struct RetainedWriters {
    /// The node, batch and command that last wrote each topic.
    last: ExpiringMap<Arc<str>, OrderingPermitId>,
    /// For each node's last batch: the recent earlier writes to the same topics.
    predecessors: BTreeMap<NodeId, (NodeEpoch, u64, Vec<RetainPredecessor>)>,
}

impl Default for RetainedWriters {
    fn default() -> Self {
        RetainedWriters { last: ExpiringMap::new(LAST_WRITER_TTL), predecessors: BTreeMap::new() }
    }
}

impl RetainedWriters {
    /// Returns the writes that a child of this shard, `parent`, must order its own after.
    pub(crate) fn for_child(&self, parent: GroupId) -> Self {
        let mut last = self.last.clone();
        last.values_mut().filter(|write| write.shard == 0).for_each(|write| write.shard = parent.0);
        RetainedWriters { last, predecessors: BTreeMap::new() }
    }

    /// Records the retained messages of a batch. `topics` has the position of each command in the batch, and its topic.
    pub(crate) fn record_batch(
        &mut self,
        (node, node_epoch, batch_number): (NodeId, NodeEpoch, u64),
        topics: &[(u32, Arc<str>)],
    ) {
        let predecessors = topics.iter().filter_map(|(at, topic)| {
            let command_index = *at;
            let position =
                OrderingPermitId { node: node.0, node_epoch: node_epoch.0, batch_number, command_index, shard: 0 };
            let last = self.last.insert(topic.clone(), position)?;
            Some(RetainPredecessor { command_index, permit: Some(last) })
        });
        let predecessors: Vec<RetainPredecessor> = predecessors.collect();
        if predecessors.is_empty() {
            self.predecessors.remove(&node);
        } else {
            self.predecessors.insert(node, (node_epoch, batch_number, predecessors));
        }
    }

    /// Returns the writes that this batch's retained messages must be delivered after, if it is the node's last batch.
    pub(crate) fn predecessors(&self, node: NodeId, epoch: NodeEpoch, number: u64) -> &[RetainPredecessor] {
        match self.predecessors.get(&node) {
            Some((batch_epoch, last, predecessors)) if (*batch_epoch, *last) == (epoch, number) => predecessors,
            Some(_) | None => &[],
        }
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
        writers.record_batch((NodeId(1), NodeEpoch(1), 7), &[(0, a.clone()), (3, b.clone())]);
        assert!(writers.predecessors(NodeId(1), NodeEpoch(1), 7).is_empty());
        writers.record_batch((NodeId(2), NodeEpoch(1), 1), &[(1, a.clone())]);
        assert_eq!(
            writers.predecessors(NodeId(2), NodeEpoch(1), 1),
            [RetainPredecessor { command_index: 1, permit: Some(permit_id(NodeId(1), 7, 0)) }]
        );
        assert!(writers.predecessors(NodeId(2), NodeEpoch(1), 2).is_empty(), "another batch");
        writers.record_batch((NodeId(1), NodeEpoch(1), 8), &[(0, a.clone()), (1, a)]);
        let positions: Vec<_> = writers
            .predecessors(NodeId(1), NodeEpoch(1), 8)
            .iter()
            .map(|predecessors| predecessors.permit.unwrap())
            .collect();
        assert_eq!(positions, [permit_id(NodeId(2), 1, 1), permit_id(NodeId(1), 8, 0)]);
    }
}
