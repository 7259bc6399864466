//! Divides a shard's state between the shard and a new child.
//!
//! | State | After the split |
//! |---|---|
//! | Inboxes, with their QoS 2 receipts and notes; retained messages | In the shard of their key |
//! | Handoffs | With the inbox that numbers them, so that they stay in order |
//! | Pending receipts of deliveries; delayed messages | In the parent |
//! | Bodies | In each shard that refers to them, under the same ids. So both can use the same files |
//! | Marks of origins and of recently retained messages; the latest recovery | In both |
//! | The last batch of each node, and target tables | In the parent, where a retry arrives |

use rollcall_schema::ids::GroupId;
use rollcall_schema::shard::{Handoff, WireShardMap};

use super::Shard;
use super::group_queue::RETURN_ORIGIN_PREFIX;
use super::target_tables::TargetTables;
use crate::shard_map::{ShardMap, ShardRange, key_of_inbox};

/// A new shard, still as a cheap copy of its whole parent.
#[derive(Debug, Clone)]
pub struct ChildShard(Shard);

impl ChildShard {
    pub fn group_id(&self) -> GroupId {
        self.0.group_id
    }

    /// Removes what belongs to the parent. The time for that grows with the number of queued messages.
    pub fn into_shard(self) -> Shard {
        let mut child = self.0;
        child.target_tables = TargetTables::default();
        child.receipts.remove_up_to(u64::MAX, &mut child.bodies);
        child.delayed.remove_by_body(|_| true, &mut child.bodies);
        // The epochs stay, because they keep out a node's former processes.
        for proposer in child.proposers.values_mut() {
            proposer.last_batch_number = 0;
            proposer.last_outcomes.clear();
            proposer.earlier_outcomes.clear();
        }
        child.remove_foreign_keys();
        child
    }
}

impl Shard {
    /// Takes over a map if it is newer, and returns the children that it splits off.
    pub fn adopt_map(&mut self, map: &WireShardMap) -> Vec<ChildShard> {
        let mut children = Vec::new();
        self.map.initial_count = map.initial_count;
        for split in map.splits.iter().skip(self.map.splits.len()) {
            self.map.splits.push(*split);
            if split.parent() == self.group_id {
                children.push(ChildShard(Shard { group_id: split.child(), ..self.clone() }));
                self.remove_foreign_keys();
            }
        }
        children
    }

    /// Returns the newest map that the shard has seen. It is empty until the cluster's first split.
    pub fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Returns the shard's slots, once it has seen a map.
    pub fn range(&self) -> Option<ShardRange> {
        (self.map.version() > 0).then(|| self.map.range_of(self.group_id))
    }

    /// Returns whether an inbox that belonged to this shard has moved to a child.
    pub fn has_split_off(&self, inbox_id: &str) -> bool {
        self.map.version() > 0 && self.map.shard_of_inbox(inbox_id) != self.group_id
    }

    /// Removes the inboxes, retained messages and handoffs that belong to other shards. They do not count as dropped.
    fn remove_foreign_keys(&mut self) {
        let range = self.map.range_of(self.group_id);
        for entry in self.inboxes.clone().iter().filter(|entry| !range.contains(key_of_inbox(&entry.key))) {
            entry.value.release_all(&mut self.bodies);
            self.inboxes.remove(&entry.key);
        }
        for (topic, _) in self.retained_topics.body_ids.clone().iter().filter(|(topic, _)| !range.contains(topic)) {
            self.retained_topics.remove(topic, &mut self.bodies);
        }
        for (number, handoff) in self.handoffs.clone().iter().filter(|(_, handoff)| !is_sent_by(range, handoff)) {
            self.handoffs.remove(number);
            self.bodies.release(handoff.body_id);
        }
    }

    /// Panics if the shard holds anything that belongs to another.
    pub(super) fn check_range(&self) {
        let Some(range) = self.range() else { return };
        assert!(self.inboxes.iter().all(|entry| range.contains(key_of_inbox(&entry.key))), "inbox outside {range:?}");
        assert!(
            self.retained_topics.body_ids.iter().all(|(topic, _)| range.contains(topic)),
            "topic outside {range:?}"
        );
        assert!(self.handoffs.iter().all(|(_, handoff)| is_sent_by(range, handoff)), "handoff outside {range:?}");
    }
}

/// Returns whether this shard numbers the messages of the handoff's origin.
fn is_sent_by(range: ShardRange, handoff: &Handoff) -> bool {
    let origin = handoff.origin.as_ref().map_or("", |origin| &origin.client_id);
    match origin.strip_prefix(RETURN_ORIGIN_PREFIX) {
        Some(shard) => shard.parse() == Ok(range.shard.0),
        None => range.contains(key_of_inbox(origin)),
    }
}
