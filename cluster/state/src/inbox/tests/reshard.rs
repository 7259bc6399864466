//! Tests of dividing the contents of shards among another number of shards.

use std::collections::BTreeMap;

use rollcall_schema::shard::{EntryNote, entry_note};

use super::*;
use crate::inbox::Resharded;
use crate::roster::Roster;

const OLD_SHARDS: u32 = 3;
const CLIENT_IDS: [&str; 8] = ["pump", "valve", "fan", "meter", "door", "lamp", "tank", "gate"];
const SHARED_SUBSCRIPTION: &str = "$share/workers/jobs";
const GROUP_INBOX: &str = "$share/workers/jobs\u{0}1";

fn roster_with(shards: u32) -> Roster {
    let mut roster = Roster::default();
    roster.set_shard_count(shards);
    roster
}

/// Three shards, in which each of [`CLIENT_IDS`] has an inbox.
struct OldCluster {
    roster: Roster,
    shards: Vec<ShardHarness>,
}

impl OldCluster {
    fn new() -> Self {
        let harness = |id| ShardHarness { shard: Shard::new(GroupId(id)), ..ShardHarness::new() };
        let shards = (1..=OLD_SHARDS).map(harness).collect();
        let mut cluster = OldCluster { roster: roster_with(OLD_SHARDS), shards };
        for client_id in CLIENT_IDS {
            cluster.shard_of(client_id).run(open(client_id, Epoch(1), Epoch(1)));
        }
        assert!(cluster.shards.iter().all(|harness| harness.shard.inbox_count() > 0));
        cluster
    }

    fn shard_of(&mut self, key: &str) -> &mut ShardHarness {
        &mut self.shards[self.roster.shards().shard_of(key).0 as usize - 1]
    }

    /// Returns all clients as the targets of a message.
    fn targets(&self) -> Vec<ShardTargets> {
        let in_shard =
            |shard| CLIENT_IDS.into_iter().filter(move |id| self.roster.shards().shard_of(id).0 == shard).map(target);
        (1..=OLD_SHARDS).map(|shard| ShardTargets { shard, targets: in_shard(shard).collect() }).collect()
    }

    /// Spills all bodies, reshards, and reads the snapshots of the new shards.
    fn reshard(&self, count: u32) -> NewCluster {
        let mut old: Vec<Shard> = self.shards.iter().map(|harness| harness.shard.clone()).collect();
        let spilled: BTreeMap<_, _> =
            old.iter_mut().map(|shard| (shard.group_id(), super::round_trip::spill_all(shard))).collect();
        let fetch = |shard: GroupId, id: u64| Ok(spilled[&shard][&id].clone());
        let roster = roster_with(count);
        let resharded = Resharded::new(old, &roster, &fetch).unwrap();
        let read = |id| {
            let mut snapshot = Vec::new();
            resharded.write_to(GroupId(id), &mut snapshot, &fetch).unwrap();
            let shard = Shard::read_from(&mut snapshot.as_slice()).unwrap();
            shard.check_invariants();
            ShardHarness { shard, ..ShardHarness::new() }
        };
        NewCluster { shards: (1..=count).map(read).collect(), roster }
    }
}

struct NewCluster {
    roster: Roster,
    shards: Vec<ShardHarness>,
}

impl NewCluster {
    fn shard_of(&mut self, key: &str) -> &mut ShardHarness {
        &mut self.shards[self.roster.shards().shard_of(key).0 as usize - 1]
    }
}

#[test]
fn inboxes_and_retained_messages_move_with_their_positions() {
    let mut old = OldCluster::new();
    for ShardTargets { shard, targets } in old.targets() {
        for payload in ["acknowledged", "received", "shared"] {
            let enqueue = Enqueue { targets: targets.clone(), ..enqueue(&[], payload) };
            old.shards[shard as usize - 1].run(shard_command::Kind::Enqueue(enqueue));
        }
    }
    for client_id in CLIENT_IDS {
        let shard = old.shard_of(client_id);
        shard.enqueue(&[client_id], client_id);
        shard.acknowledge(client_id, &[1], &[2], 3);
        let topic = format!("state/{client_id}");
        old.shard_of(&topic).run(shard_command::Kind::Retain(retain(&topic, client_id)));
    }
    for count in [1, 2, 7] {
        let mut new = old.reshard(count);
        assert_eq!(new.shards.iter().map(|harness| harness.shard.inbox_count()).sum::<usize>(), CLIENT_IDS.len());
        for client_id in CLIENT_IDS {
            let shard = new.shard_of(client_id);
            shard.enqueue(&[client_id], "new");
            assert_eq!(shard.describe_inbox(client_id), ["2:-", "3:shared", &format!("4:{client_id}"), "5:new"]);
            assert_eq!(shard.shard.inbox(client_id).unwrap().sent_up_to(), 3);
            let topic = format!("state/{client_id}");
            let shard = &new.shard_of(&topic).shard;
            let body_id = *shard.retained_topics.body_ids.get(topic.as_str()).unwrap();
            assert_eq!(describe_body(Some(&shard.bodies.to_ref(body_id))), client_id);
        }
    }
}

#[test]
fn half_applied_handoff_reaches_every_inbox_once() {
    let mut old = OldCluster::new();
    let receive = ReceiveQos2 { targets: old.targets(), ..receive_command("pump", 7, "once", &[]) };
    let source = old.shard_of("pump");
    source.run(shard_command::Kind::ReceiveQos2(receive));
    let handoff = source.shard.pending_handoffs(0, 1).remove(0).handoff;
    let [applied, _pending] = &handoff.targets[..] else { panic!("{handoff:?}") };
    let repeated = Enqueue { targets: applied.targets.clone(), origin: handoff.origin.clone(), ..enqueue(&[], "once") };
    old.shards[applied.shard as usize - 1].run(shard_command::Kind::Enqueue(repeated));
    for count in [1, 5] {
        let mut new = old.reshard(count);
        for client_id in CLIENT_IDS {
            assert_eq!(new.shard_of(client_id).describe_inbox(client_id), ["1:once"], "{client_id}");
        }
        assert_eq!(new.shard_of("pump").shard.inbox("pump").unwrap().inbound_qos2_ids(), [7]);
        assert!(new.shards.iter().all(|harness| harness.shard.pending_handoffs(0, 1).is_empty()));
    }
}

#[test]
fn queue_of_a_group_follows_its_subscription_and_members_return_messages_there() {
    let mut old = OldCluster::new();
    let queue = InboxTarget { group_limits: Some(InboxLimits::default()), ..target(GROUP_INBOX) };
    let queued = Enqueue { targets: vec![queue.clone()], ..enqueue(&[], "job") };
    old.shard_of(SHARED_SUBSCRIPTION).run(shard_command::Kind::Enqueue(queued));
    let return_to = ShardTargets { shard: old.roster.shards().shard_of(SHARED_SUBSCRIPTION).0, targets: vec![queue] };
    let note = Some(Box::new(EntryNote { kind: Some(entry_note::Kind::ReturnTo(return_to)) }));
    let taken = Enqueue { targets: vec![InboxTarget { note, ..target("pump") }], ..enqueue(&[], "taken") };
    old.shard_of("pump").run(shard_command::Kind::Enqueue(taken));
    for count in [1, 16] {
        let mut new = old.reshard(count);
        assert_eq!(new.shard_of(SHARED_SUBSCRIPTION).describe_inbox(GROUP_INBOX), ["1:job"]);
        let return_shard = new.shard_of("pump").shard.inbox("pump").unwrap().return_target(1).unwrap().shard();
        assert_eq!(return_shard, new.roster.shards().shard_of(SHARED_SUBSCRIPTION));
    }
}

#[test]
fn delayed_messages_keep_their_order_and_their_due_times() {
    let mut old = OldCluster::new();
    for (payload, delay_ms) in [("last", 900), ("first", 100), ("second", 100)] {
        old.shards[0].run(super::delayed::delay("$tenant/a/t", payload, delay_ms));
    }
    for count in [1, 7] {
        let new = old.reshard(count);
        assert_eq!(super::delayed::waiting_payloads(&new.shards[0].shard), ["first", "second", "last"]);
        assert_eq!(new.shards[0].shard.first_delayed(), old.shards[0].shard.first_delayed());
    }
}
