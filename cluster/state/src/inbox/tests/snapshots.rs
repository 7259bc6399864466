//! Tests of shard snapshots.

use std::io;

use rollcall_schema::ids::{Epoch, LogTime};

use super::round_trip::{assert_survives_transfer, round_trip, snapshot_bytes, spill_all};
use super::*;
use crate::snapshot_records::SnapshotDecodeError;

/// Returns a shard that has bodies, inboxes, retained messages, handoffs and origins.
fn populated_harness() -> ShardHarness {
    let mut harness = ShardHarness::with_inboxes(&["x", "y", "p", "full"]);
    harness.run(shard_command::Kind::Open(OpenInbox {
        limits: Some(inbox_limits(1, 0, Overflow::EndSession)),
        ..open_command("full", Epoch(1), Epoch(2))
    }));
    harness.enqueue(&["x", "y"], "a");
    harness.enqueue_expiring(50, &["x", "full"], "b");
    harness.enqueue(&["full"], "c");
    harness.acknowledge("x", &[], &[1], 1);
    harness.run(shard_command::Kind::ReceiveQos2(receive_command("p", 3, "d", &[(THIS_SHARD.0, &["x"]), (2, &["z"])])));
    harness.run(shard_command::Kind::Retain(SetRetained { expires_in_ms: Some(9), ..retain("t/1", "e") }));
    harness
        .run(shard_command::Kind::Retain(SetRetained { origin: Some(origin("q", Epoch(4), 4)), ..retain("t/2", "f") }));
    let events = Acknowledge { events_acked_up_to: Some(0), ..ack_command("y", Epoch(1), Epoch(1)) };
    harness.run(shard_command::Kind::Acknowledge(events));
    harness
}

#[test]
fn snapshot_round_trips_whole_state() {
    let harness = populated_harness();
    let copy = round_trip(&harness.shard);
    assert_eq!(snapshot_bytes(&copy), snapshot_bytes(&harness.shard));
    assert_eq!((copy.group_id(), copy.time()), (THIS_SHARD, LogTime(harness.now)));
    assert_eq!(copy.inbox("y").unwrap().events_acked_up_to(), Some(0));
    assert_eq!(copy.proposer(1), harness.shard.proposer(1));
    assert_eq!(copy.expired_topics(LogTime(u64::MAX), 9), ["t/1"]);
    assert_survives_transfer(&harness.shard);
    assert_survives_transfer(&Shard::new(THIS_SHARD));
}

#[test]
fn spilling_does_not_change_snapshot() {
    let mut harness = populated_harness();
    let before = snapshot_bytes(&harness.shard);
    let mut without_bodies = Vec::new();
    let mut after = Vec::new();
    let mut without_bodies_after = Vec::new();
    harness.shard.write_detached_to(&mut without_bodies).unwrap();
    let disk = spill_all(&mut harness.shard);
    let fetch = |id| Ok(disk[&id].clone());
    harness.shard.write_to(&mut after, &fetch).unwrap();
    harness.shard.write_detached_to(&mut without_bodies_after).unwrap();
    assert!(before == after && without_bodies == without_bodies_after);
}

#[test]
fn unreadable_spilled_body_fails_snapshot() {
    let mut harness = populated_harness();
    spill_all(&mut harness.shard);
    let result = harness.shard.write_to(&mut Vec::new(), &|_| Err(io::ErrorKind::NotFound.into()));
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn long_queue_is_split_into_records() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    let kinds = |from: u32, to: u32| {
        (from..to).map(|number| shard_command::Kind::Enqueue(enqueue(&["x"], &number.to_string()))).collect::<Vec<_>>()
    };
    harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(1), 1, kinds(0, 140_000)));
    harness.acknowledge("x", &[1, 70_000], &[2], 3);
    let copy = round_trip(&harness.shard);
    assert_eq!(copy.inbox("x").unwrap().len(), 139_998);
    assert_eq!(copy.read_inbox("x", Epoch(1), 139_999, 9)[0].position, 140_000);
    assert!(snapshot_bytes(&copy) == snapshot_bytes(&harness.shard));
    assert_survives_transfer(&harness.shard);
    let mut detached = Vec::new();
    harness.shard.write_detached_to(&mut detached).unwrap();
    let outcomes_bytes = 140_000 * 6;
    assert!(detached.len() < 140_000 * 4 + outcomes_bytes, "{}", detached.len());
}

#[test]
fn truncated_or_inconsistent_snapshot_is_rejected() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "held");
    let whole = snapshot_bytes(&harness.shard);
    let inbox = whole.iter().rposition(|byte| *byte == b'x').unwrap();
    assert!(matches!(Shard::read_from(&mut &whole[..inbox]), Err(SnapshotDecodeError::Io(_))), "truncated");
    // Find the body's id. Its record starts with the protobuf tag of that field.
    let body = whole.windows(4).position(|bytes| bytes == b"held").unwrap();
    let id = whole[..body].windows(2).rposition(|bytes| bytes == [0x08, 1]).unwrap() + 1;
    let mut other = whole.clone();
    other[id] = 2;
    assert!(matches!(Shard::read_from(&mut other.as_slice()), Err(SnapshotDecodeError::Inconsistent(_))));
}

#[test]
fn snapshot_that_ends_within_its_bodies_cannot_be_detached() {
    let whole = snapshot_bytes(&populated_harness().shard);
    let last_body = whole.windows(3).position(|bytes| bytes == b"t/2").unwrap();
    for len in [0, 2, last_body] {
        let mut detacher = BodyDetacher::new(Vec::new(), std::collections::BTreeMap::new());
        io::Write::write_all(&mut detacher, &whole[..len]).unwrap();
        assert!(detacher.finish().is_err(), "{len}");
    }
}
