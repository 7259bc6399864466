//! Tests of the shard state machine, one module per command, and their helpers. `model` compares it with a naive
//! implementation under random commands.

mod acknowledges;
mod batches;
mod bodies;
mod delayed;
mod enqueues;
mod group_queues;
mod lost_bodies;
mod model;
mod opens;
mod overflows;
mod qos2;
mod receipts;
mod recoveries;
mod reshard;
mod retained;
mod retained_copies;
mod round_trip;
mod snapshots;
mod splits;
mod sweeps;

use bytes::Bytes;
use prost::Message as _;
use rollcall_schema::ids::{Epoch, GroupId, LogIndex, LogTime};
use rollcall_schema::message::WireMessage;
use rollcall_schema::shard::{
    Acknowledge, Done, Enqueue, HandoffOrigin, InboxLimits, InboxOpened, InboxTarget, OpenInbox, OriginKind, Overflow,
    ReceiveQos2, RetainedLimitReached, RetainedLimits, SetRetained, ShardBatch, ShardCommand, ShardTargets, Stale,
    shard_command, shard_outcome,
};

use super::{
    AttachedSize, BodyAttacher, BodyDetacher, BodyRef, BodySink, BodyTotals, QueuedMessage, Shard, ShardEffects,
};

pub(super) const STALE: shard_outcome::Kind = shard_outcome::Kind::Stale(Stale {});
/// The group id of the shard under test.
pub(super) const THIS_SHARD: GroupId = GroupId(1);

pub(super) fn done(count: u64) -> shard_outcome::Kind {
    shard_outcome::Kind::Done(Done { count })
}

pub(super) fn opened_outcome(existed: bool) -> shard_outcome::Kind {
    shard_outcome::Kind::Opened(InboxOpened { existed })
}

/// A shard under test, with a manual clock and one node that proposes batches to it.
pub(super) struct ShardHarness {
    pub shard: Shard,
    pub now: u64,
    number: u64,
}

impl ShardHarness {
    pub fn new() -> Self {
        ShardHarness { shard: Shard::new(THIS_SHARD), now: 1_000_000, number: 0 }
    }

    /// Creates a shard with an unlimited inbox of incarnation 1 and epoch 1 for each client id.
    pub fn with_inboxes(client_ids: &[&str]) -> Self {
        let mut harness = ShardHarness::new();
        for client_id in client_ids {
            assert_eq!(harness.run(open(client_id, Epoch(1), Epoch(1))).0, opened_outcome(false));
        }
        harness
    }

    pub fn with_limited_inbox(client_id: &str, limits: InboxLimits) -> Self {
        let mut harness = ShardHarness::new();
        harness.run(shard_command::Kind::Open(OpenInbox {
            limits: Some(limits),
            ..open_command(client_id, Epoch(1), Epoch(1))
        }));
        harness
    }

    /// Applies one command in a batch of its own, and checks the invariants.
    pub fn run(&mut self, kind: shard_command::Kind) -> (shard_outcome::Kind, ShardEffects) {
        self.number += 1;
        let effects = self.shard.apply(LogIndex(1), LogTime(self.now), &batch(1, Epoch(1), self.number, [kind]));
        self.shard.check_invariants();
        assert_eq!(effects.outcomes.len(), 1);
        (effects.outcomes[0].kind.unwrap(), effects)
    }

    pub fn enqueue(&mut self, client_ids: &[&str], payload: &str) -> (shard_outcome::Kind, ShardEffects) {
        self.run(shard_command::Kind::Enqueue(enqueue(client_ids, payload)))
    }

    /// Enqueues a message that expires after `millis`.
    pub fn enqueue_expiring(
        &mut self,
        millis: u64,
        client_ids: &[&str],
        payload: &str,
    ) -> (shard_outcome::Kind, ShardEffects) {
        let enqueue = Enqueue { expires_in_ms: Some(millis), ..enqueue(client_ids, payload) };
        self.run(shard_command::Kind::Enqueue(enqueue))
    }

    pub fn acknowledge(
        &mut self,
        client_id: &str,
        done: &[u64],
        received: &[u64],
        sent_up_to: u64,
    ) -> shard_outcome::Kind {
        let acknowledge = Acknowledge {
            completed: done.into(),
            pubrec_received: received.into(),
            sent_up_to,
            ..ack_command(client_id, Epoch(1), Epoch(1))
        };
        self.run(shard_command::Kind::Acknowledge(acknowledge)).0
    }

    pub fn queued_messages(&self, client_id: &str) -> Vec<QueuedMessage> {
        let incarnation = self.shard.inbox(client_id).unwrap().incarnation();
        self.shard.read_inbox(client_id, incarnation, 0, usize::MAX)
    }

    /// Describes each queued message as `POSITION:PAYLOAD`. The payload is `-` after PUBREC.
    pub fn describe_inbox(&self, client_id: &str) -> Vec<String> {
        let describe = |queued: &QueuedMessage| format!("{}:{}", queued.position, describe_body(queued.body.as_ref()));
        self.queued_messages(client_id).iter().map(describe).collect()
    }
}

fn describe_body(body: Option<&BodyRef>) -> String {
    match body {
        Some(BodyRef::Memory(bytes)) => decode_payload(bytes),
        Some(BodyRef::Spilled(id)) => format!("spilled {id}"),
        None => "-".into(),
    }
}

pub(super) fn decode_payload(message: &Bytes) -> String {
    String::from_utf8(WireMessage::decode(message.clone()).unwrap().payload.to_vec()).unwrap()
}

pub(super) fn batch(
    node: u64,
    epoch: Epoch,
    number: u64,
    kinds: impl IntoIterator<Item = shard_command::Kind>,
) -> ShardBatch {
    let commands = kinds.into_iter().map(|kind| ShardCommand { kind: Some(kind) }).collect();
    ShardBatch { node, node_epoch: epoch.0, number, commands, ..ShardBatch::default() }
}

pub(super) fn open_command(client_id: &str, incarnation: Epoch, epoch: Epoch) -> OpenInbox {
    OpenInbox {
        client_id: client_id.into(),
        incarnation: incarnation.0,
        epoch: epoch.0,
        roster_index: epoch.0,
        ..OpenInbox::default()
    }
}

pub(super) fn open(client_id: &str, incarnation: Epoch, epoch: Epoch) -> shard_command::Kind {
    shard_command::Kind::Open(open_command(client_id, incarnation, epoch))
}

pub(super) fn ack_command(client_id: &str, incarnation: Epoch, epoch: Epoch) -> Acknowledge {
    Acknowledge { client_id: client_id.into(), incarnation: incarnation.0, epoch: epoch.0, ..Acknowledge::default() }
}

pub(super) fn inbox_limits(max_messages: u64, max_bytes: u64, overflow: Overflow) -> InboxLimits {
    InboxLimits { max_messages, max_bytes, overflow: overflow.into() }
}

/// Returns an inbox target with QoS 2 and incarnation 1.
pub(super) fn target(client_id: &str) -> InboxTarget {
    InboxTarget { client_id: client_id.into(), incarnation: 1, qos: 2, ..InboxTarget::default() }
}

/// Returns an encoded QoS 2 message.
pub(super) fn message(topic: &str, payload: &str) -> Bytes {
    let topic = Bytes::copy_from_slice(topic.as_bytes());
    let payload = Bytes::copy_from_slice(payload.as_bytes());
    WireMessage { topic, payload, qos: 2, ..WireMessage::default() }.encode_to_vec().into()
}

pub(super) fn enqueue(client_ids: &[&str], payload: &str) -> Enqueue {
    let targets = client_ids.iter().map(|client_id| target(client_id)).collect();
    Enqueue { message: message("t", payload), targets, ..Enqueue::default() }
}

/// Returns a QoS 2 publish of `client_id`. `targets` lists each shard with the client ids of its subscribers.
pub(super) fn receive_command(
    client_id: &str,
    packet_id: u32,
    payload: &str,
    targets: &[(u32, &[&str])],
) -> ReceiveQos2 {
    let targets = targets
        .iter()
        .map(|(shard, ids)| ShardTargets { shard: *shard, targets: ids.iter().map(|id| target(id)).collect() });
    ReceiveQos2 {
        client_id: client_id.into(),
        incarnation: 1,
        epoch: 1,
        packet_id,
        message: message("t", payload),
        targets: targets.collect(),
        ..ReceiveQos2::default()
    }
}

pub(super) fn retain(topic: &str, payload: &str) -> SetRetained {
    SetRetained { message: message(topic, payload), ..SetRetained::default() }
}

pub(super) fn origin(client_id: &str, incarnation: Epoch, number: u64) -> HandoffOrigin {
    HandoffOrigin {
        kind: OriginKind::ExactlyOnce.into(),
        client_id: client_id.into(),
        incarnation: incarnation.0,
        number,
    }
}
