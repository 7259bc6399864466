//! Compares a shard that gets packed batches with one that gets them as they are.

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_schema::ids::{Epoch, GroupId, LogIndex};
use rollcall_schema::shard::{Enqueue, OpenInbox, ReceiveQos2, ShardTargets, shard_command, shard_outcome};
use rollcall_state::inbox::{Shard, ShardEffects};

use super::*;

const SESSION_COUNT: u32 = 40;

fn client_id(session: u32) -> String {
    format!("{session:0100}")
}

fn target(session: u32) -> InboxTarget {
    InboxTarget {
        client_id: client_id(session),
        incarnation: 1,
        qos: 1 + session % 2,
        subscription_ids: vec![200_000_000 + session, 100_000_000 - session],
        ..InboxTarget::default()
    }
}

fn enqueue(targets: Vec<InboxTarget>) -> shard_command::Kind {
    shard_command::Kind::Enqueue(Enqueue { message: "body".into(), targets, ..Enqueue::default() })
}

fn batch(node_epoch: u64, number: u64, kinds: impl IntoIterator<Item = shard_command::Kind>) -> ShardBatch {
    let commands = kinds.into_iter().map(|kind| ShardCommand { kind: Some(kind) }).collect();
    ShardBatch { node: 1, node_epoch, number, commands, ..ShardBatch::default() }
}

fn shard_with_inboxes() -> Shard {
    let open = |session| OpenInbox { client_id: client_id(session), incarnation: 1, epoch: 1, ..OpenInbox::default() };
    let mut shard = Shard::new(GroupId(1));
    shard.apply(LogIndex(1), LogTime(1), &batch(1, 1, (0..SESSION_COUNT).map(open).map(shard_command::Kind::Open)));
    shard
}

fn copy_through_snapshot(shard: &Shard) -> Shard {
    let mut snapshot = Vec::new();
    shard.write_to(&mut snapshot, &|id| panic!("{id} is not spilled")).unwrap();
    Shard::read_from(&mut snapshot.as_slice()).unwrap()
}

/// Returns some targets, a few of which have no inbox or name another incarnation.
fn random_targets(rng: &mut SmallRng) -> Vec<InboxTarget> {
    let share = [0.02, 0.5, 1.0][rng.random_range(0..3)];
    let mut targets: Vec<_> = (0..SESSION_COUNT + 2).filter(|_| rng.random_bool(share)).map(target).collect();
    for target in &mut targets {
        target.incarnation += u64::from(rng.random_bool(0.02));
        target.retain = rng.random_bool(0.02);
    }
    targets
}

fn random_command(rng: &mut SmallRng) -> shard_command::Kind {
    if rng.random() {
        return enqueue(random_targets(rng));
    }
    shard_command::Kind::ReceiveQos2(ReceiveQos2 {
        client_id: client_id(0),
        incarnation: 1,
        epoch: 1,
        packet_id: rng.random_range(1..200),
        message: "once".into(),
        targets: (1..=2).map(|shard| ShardTargets { shard, targets: random_targets(rng) }).collect(),
        ..ReceiveQos2::default()
    })
}

fn is_refused(effects: &ShardEffects) -> bool {
    effects.outcomes.iter().all(|outcome| matches!(outcome.kind, Some(shard_outcome::Kind::UnknownTargets(_))))
}

fn assert_same_messages(shard: &Shard, expected: &Shard) {
    for id in (0..SESSION_COUNT).map(client_id) {
        let read = |shard: &Shard| format!("{:?}", shard.read_inbox(&id, Epoch(1), 0, usize::MAX));
        assert_eq!(read(shard), read(expected));
    }
    let handoffs = |shard: &Shard| -> Vec<_> {
        shard.pending_handoffs(0, usize::MAX).into_iter().map(|pending| pending.handoff).collect()
    };
    assert_eq!(handoffs(shard), handoffs(expected));
}

#[test]
fn packing_changes_nothing_despite_lost_and_repeated_batches_expiry_and_snapshots() {
    let mut refusals = 0;
    for seed in 0..8 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut packer = TargetPacker::new(PackingLimits { max_table_bytes: 8 << 10, ..PackingLimits::SIMULATED });
        let mut shard = shard_with_inboxes();
        let mut expected = shard.clone();
        let mut epoch = 1;
        let mut number = 1;
        let mut now = LogTime(1);
        for _ in 0..60 {
            if rng.random_bool(0.05) {
                epoch += 1;
                number = 0;
            }
            if rng.random_bool(0.1) {
                shard = copy_through_snapshot(&shard);
            }
            now = now.after(rng.random_range(0..800));
            number += 1;
            let mut plain = batch(epoch, number, (0..rng.random_range(1..4)).map(|_| random_command(rng)));
            let mut packed = plain.clone();
            let removed = packer.pack(&mut packed, now);
            if rng.random_bool(0.1) {
                // The shard never gets this batch, and the packer does not learn of that.
                continue;
            }
            let mut effects = shard.apply(LogIndex(1), now, &packed);
            assert_eq!(shard.apply(LogIndex(1), now, &packed).outcomes, effects.outcomes);
            if is_refused(&effects) {
                refusals += 1;
                removed.restore(&mut packed.commands);
                assert_eq!(packed.commands, plain.commands);
                number += 1;
                plain.number = number;
                packed = plain.clone();
                packer.reset();
                packer.pack(&mut packed, now);
                effects = shard.apply(LogIndex(1), now, &packed);
            }
            assert_eq!(effects, expected.apply(LogIndex(1), now, &plain), "seed {seed}");
            shard.check_invariants();
        }
        assert_same_messages(&shard, &expected);
    }
    assert!(refusals > 10, "{refusals}");
}

#[test]
fn table_survives_a_snapshot_but_not_its_lifetime() {
    let mut packer = TargetPacker::new(PackingLimits::DEFAULT);
    let mut shard = shard_with_inboxes();
    let lifetime_ms = PackingLimits::DEFAULT.table_lifetime_ms;
    for (number, now, must_be_refused) in [(2, 1, false), (3, lifetime_ms, false), (4, lifetime_ms + 1, true)] {
        let mut packed = batch(1, number, [enqueue((0..SESSION_COUNT).map(target).collect())]);
        packer.pack(&mut packed, LogTime(now));
        assert_eq!(is_refused(&shard.apply(LogIndex(1), LogTime(now), &packed)), must_be_refused);
        shard = copy_through_snapshot(&shard);
    }
    assert_eq!(shard.inbox(&client_id(0)).unwrap().len(), 2);
}

#[test]
fn known_targets_take_at_most_four_bytes_each_in_any_order() {
    let mut packer = TargetPacker::new(PackingLimits::DEFAULT);
    let mut packed_len = |number, targets| {
        let mut packed = batch(1, number, [enqueue(targets)]);
        packer.pack(&mut packed, LogTime(1));
        packed.encoded_len()
    };
    packed_len(1, (0..20_000).map(target).collect());
    assert!(packed_len(2, (0..20_000).map(target).collect()) < 50);
    assert!(packed_len(3, (0..20_000).rev().map(target).collect()) <= 4 * 20_000);
}

#[test]
fn batch_with_short_lists_stays_as_it_is() {
    let plain = batch(1, 1, [enqueue((0..7).map(target).collect())]);
    let mut packed = plain.clone();
    TargetPacker::new(PackingLimits::DEFAULT).pack(&mut packed, LogTime(1));
    assert_eq!(packed, plain);
}
