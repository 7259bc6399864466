//! Who wrote to a retained topic last: a node passes a retained message on only when everybody has the one before it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::{NodeEpoch, NodeId};
use rollcall_proto::schema::node::{Behind, Turn as Place};

use crate::replica::recent::Recent;

/// How long a topic's last writer is remembered, at least.
const REMEMBERED: Duration = Duration::from_secs(4);

/// The last writers of topics, as a replica applies them.
#[derive(Debug)]
pub(crate) struct Writers {
    last: Recent<Arc<str>, Place>,
    /// For each node's last batch: what others had written to the same topics a moment before.
    behind: BTreeMap<NodeId, (NodeEpoch, u64, Vec<Behind>)>,
}

impl Default for Writers {
    fn default() -> Self {
        Writers { last: Recent::new(REMEMBERED), behind: BTreeMap::new() }
    }
}

impl Writers {
    /// A batch has retained messages on these topics, each by the command at that place.
    pub(crate) fn note(&mut self, (node, node_epoch, number): (NodeId, NodeEpoch, u64), topics: &[(u32, Arc<str>)]) {
        let behind = topics.iter().filter_map(|(at, topic)| {
            let at = *at;
            let last = self.last.note(topic.clone(), Place { node: node.0, node_epoch: node_epoch.0, number, at })?;
            Some(Behind { at, turn: Some(last) })
        });
        let behind: Vec<Behind> = behind.collect();
        if behind.is_empty() {
            self.behind.remove(&node);
        } else {
            self.behind.insert(node, (node_epoch, number, behind));
        }
    }

    /// What the messages of that batch have to wait for, if it is the node's last.
    pub(crate) fn behind(&self, node: NodeId, epoch: NodeEpoch, number: u64) -> &[Behind] {
        match self.behind.get(&node) {
            Some((of, last, behind)) if (*of, *last) == (epoch, number) => behind,
            Some(_) | None => &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(node: NodeId, number: u64, at: u32) -> Place {
        Place { node: node.0, node_epoch: 1, number, at }
    }

    #[test]
    fn whoever_writes_a_topic_again_comes_behind_the_last_writer() {
        let mut writers = Writers::default();
        let a: Arc<str> = "a".into();
        let b: Arc<str> = "b".into();
        writers.note((NodeId(1), NodeEpoch(1), 7), &[(0, a.clone()), (3, b.clone())]);
        assert!(writers.behind(NodeId(1), NodeEpoch(1), 7).is_empty());
        writers.note((NodeId(2), NodeEpoch(1), 1), &[(1, a.clone())]);
        assert_eq!(writers.behind(NodeId(2), NodeEpoch(1), 1), [Behind { at: 1, turn: Some(place(NodeId(1), 7, 0)) }]);
        assert!(writers.behind(NodeId(2), NodeEpoch(1), 2).is_empty(), "another batch");
        writers.note((NodeId(1), NodeEpoch(1), 8), &[(0, a.clone()), (1, a)]);
        let turns: Vec<_> =
            writers.behind(NodeId(1), NodeEpoch(1), 8).iter().map(|behind| behind.turn.unwrap()).collect();
        assert_eq!(turns, [place(NodeId(2), 1, 1), place(NodeId(1), 8, 0)]);
    }
}
