//! Tests of dividing a shard.

use rollcall_schema::shard::OutdatedMap;
use shard_command::Kind;

use super::*;
use crate::shard_map::ShardMap;

/// A shard with one inbox that stays and one that moves, and the map that splits it.
struct SplitFixture {
    parent: ShardHarness,
    map: ShardMap,
    staying: String,
    moving: String,
    /// A key of a third shard.
    remote: String,
}

impl SplitFixture {
    fn new() -> Self {
        let mut map = ShardMap::new(2);
        map.splits.extend(map.next_split(3));
        let key_in = |shard| (0..).map(|n| format!("{n}-key")).find(|key| map.shard_of(key) == GroupId(shard)).unwrap();
        let [staying, remote, moving] = [1, 2, 3].map(key_in);
        let mut parent = ShardHarness { shard: Shard::new(GroupId(1)), ..ShardHarness::new() };
        for client_id in [&staying, &moving] {
            parent.run(open(client_id, Epoch(1), Epoch(1)));
        }
        SplitFixture { parent, map, staying, moving, remote }
    }

    fn split(&mut self) -> ShardHarness {
        let shard = self.parent.shard.adopt_map(&self.map.to_wire().unwrap()).pop().unwrap().into_shard();
        self.parent.shard.check_invariants();
        shard.check_invariants();
        ShardHarness { shard, ..ShardHarness::new() }
    }
}

#[test]
fn queues_retained_messages_and_handoffs_follow_their_keys() {
    let mut fixture = SplitFixture::new();
    let SplitFixture { parent, staying, moving, remote, .. } = &mut fixture;
    parent.enqueue(&[staying, moving], "both");
    parent.enqueue(&[moving], "one");
    parent.run(Kind::Retain(retain(moving, "state")));
    parent.run(Kind::ReceiveQos2(receive_command(moving, 7, "order", &[(2, &[remote])])));
    let child = fixture.split();
    assert_eq!(fixture.parent.describe_inbox(&fixture.staying), ["1:both"]);
    assert_eq!(child.describe_inbox(&fixture.moving), ["1:both", "2:one"]);
    let counts = |shard: &Shard| {
        [shard.inbox_count(), shard.body_count(), shard.retained_count(), shard.pending_handoffs(0, 9).len()]
    };
    assert_eq!([counts(&fixture.parent.shard), counts(&child.shard)], [[1, 1, 0, 0], [1, 4, 1, 1]]);
}

#[test]
fn child_recognizes_the_handoffs_and_packet_ids_that_its_parent_has_applied() {
    let mut fixture = SplitFixture::new();
    let handoff = Enqueue { origin: Some(origin(&fixture.remote, Epoch(1), 1)), ..enqueue(&[&fixture.moving], "a") };
    let commands = [Kind::Enqueue(handoff), Kind::ReceiveQos2(receive_command(&fixture.moving, 7, "b", &[]))];
    assert_eq!(commands.clone().map(|command| fixture.parent.run(command).0), [done(1), done(1)]);
    let mut child = fixture.split();
    assert_eq!(commands.map(|command| child.run(command).0), [done(0), done(0)]);
}

#[test]
fn outdated_batch_is_refused_whole_unless_it_was_applied_before_the_split() {
    let mut fixture = SplitFixture::new();
    let staying = fixture.staying.clone();
    assert_eq!(fixture.parent.enqueue(&[&staying], "a").0, done(1));
    fixture.split();
    fixture.parent.number -= 1;
    assert_eq!(fixture.parent.enqueue(&[&staying], "a").0, done(1));
    assert_eq!(fixture.parent.enqueue(&[&staying], "b").0, shard_outcome::Kind::OutdatedMap(OutdatedMap {}));
    assert_eq!(fixture.parent.describe_inbox(&staying), ["1:a"]);
}

#[test]
fn targets_that_were_grouped_before_the_split_reach_their_shards() {
    let mut fixture = SplitFixture::new();
    let mut child = fixture.split();
    let SplitFixture { staying, moving, .. } = &fixture;
    child.run(Kind::ReceiveQos2(receive_command(moving, 7, "a", &[(1, &[staying, moving])])));
    assert_eq!(child.describe_inbox(moving), ["1:a"]);
    let expected = [ShardTargets { shard: 1, targets: vec![target(staying)] }];
    assert_eq!(child.shard.pending_handoffs(0, 9)[0].handoff.targets, expected);
}
