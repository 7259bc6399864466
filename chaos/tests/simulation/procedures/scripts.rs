//! Fixed sequences of procedures, for the cases that random seeds reach too seldom.

use crate::seeds::run_procedures;

#[test]
fn new_messages_arrive_after_a_shard_has_gone_back() {
    run_procedures("grow-to-six,recover-with-outdated-shard", 0).unwrap();
}

#[test]
fn sessions_resume_after_the_roster_has_gone_back() {
    run_procedures("grow-to-five,recover-with-outdated-roster", 0).unwrap();
}

#[test]
fn absent_sessions_of_a_discarded_shard_get_new_messages() {
    run_procedures("grow-to-six,lose-shard", 0).unwrap();
}

#[test]
fn consumed_messages_of_a_lost_child_do_not_return() {
    run_procedures("lose-child-shard", 0).unwrap();
}

#[test]
fn lost_replicas_are_repaired_on_the_only_node_with_room() {
    run_procedures("grow-to-six,replace-node-with-full-disks", 0).unwrap();
}

/// With this seed's limits, a body file holds several messages, so that shards share it after a split.
#[test]
fn nearly_full_node_splits_and_grows_without_refusing_publishes() {
    run_procedures("split-with-full-disks,grow-with-full-disks", 12).unwrap();
}
