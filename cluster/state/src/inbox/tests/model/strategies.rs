//! Proptest strategies for shard commands.

use proptest::collection::vec;
use proptest::prelude::*;
use rollcall_schema::ids::Epoch;
use rollcall_schema::shard::{CloseInbox, CompleteQos2, ConfirmHandoffs, ForgetOrigins, SweepExpired};

use super::super::*;
use super::naive::NaiveShard;

pub(super) const CLIENT_IDS: [&str; 4] = ["a", "b", "c", "d"];
const TOPICS: [&str; 5] = ["s", "s/1", "s/2", "s-1/1", "$s/1"];
pub(super) const FILTERS: [&str; 6] = ["#", "s/#", "+/1", "s/+", "s-1/1", "$s/+"];

/// A generated shard command, which is resolved against the current state. `id` indexes [`CLIENT_IDS`], `topic` indexes
/// [`TOPICS`], and `lag` is subtracted from the current epoch or incarnation to make the command stale.
#[derive(Debug, Clone)]
pub(super) enum ShardAction {
    Open {
        id: usize,
        fresh: bool,
        lag: u64,
        limits: (u64, u64, i32),
    },
    Enqueue {
        targets: Vec<(usize, u32, u64)>,
        len: usize,
        expires_in_ms: Option<u64>,
        origin: Option<(usize, u64)>,
    },
    Acknowledge {
        id: usize,
        lag: u64,
        completed: Vec<u64>,
        pubrec_received: Vec<u64>,
        sent_up_to: u64,
        events_acked_up_to: Option<u64>,
    },
    Receive {
        id: usize,
        lag: u64,
        packet_id: u32,
        local_targets: Vec<usize>,
        remote_shards: u32,
        expires_in_ms: Option<u64>,
    },
    Complete {
        id: usize,
        lag: u64,
        packet_id: u32,
    },
    ConfirmHandoffs {
        up_to: u64,
    },
    Retain {
        topic: usize,
        len: usize,
        expires_in_ms: Option<u64>,
        origin: Option<(usize, u64)>,
    },
    Close {
        id: usize,
        lag: u64,
        roster_index: u64,
    },
    Sweep,
    Forget {
        id: usize,
        number: u64,
    },
}

/// One step of a generated test case.
#[derive(Debug, Clone)]
pub(super) enum ModelStep {
    Batch {
        node: u64,
        actions: Vec<ShardAction>,
    },
    /// Logs an earlier batch again.
    Retry {
        back: usize,
    },
    NextEpoch {
        node: u64,
    },
    Wait {
        millis: u64,
    },
    Spill {
        bytes: u64,
    },
}

fn any_action() -> impl Strategy<Value = ShardAction> {
    let id = || 0..CLIENT_IDS.len();
    let lag = || prop_oneof![9 => Just(0_u64), 1 => 1..3_u64];
    let expires_in_ms = || prop_oneof![3 => Just(None), 2 => (0..3000_u64).prop_map(Some)];
    let origin = || prop_oneof![2 => Just(None), 1 => (id(), 1..12_u64).prop_map(Some)];
    let limits = || (prop_oneof![Just(0_u64), 1..6_u64], prop_oneof![Just(0_u64), 20..90_u64], 0..4_i32);
    let positions = || vec(0..9_u64, 0..4);
    prop_oneof![
        5 => (id(), proptest::bool::weighted(0.2), lag(), limits())
            .prop_map(|(id, fresh, lag, limits)| ShardAction::Open { id, fresh, lag, limits }),
        12 => (vec((id(), 1..3_u32, lag()), 0..4), 1..30_usize, expires_in_ms(), origin())
            .prop_map(|(targets, len, expires_in_ms, origin)| ShardAction::Enqueue { targets, len, expires_in_ms, origin }),
        6 => (id(), lag(), positions(), positions(), 0..9_u64, proptest::option::of(0..50_u64))
            .prop_map(|(id, lag, completed, pubrec_received, sent_up_to, events_acked_up_to)|
                ShardAction::Acknowledge { id, lag, completed, pubrec_received, sent_up_to, events_acked_up_to }),
        5 => (id(), lag(), 1..4_u32, vec(id(), 0..3), 0..3_u32, expires_in_ms())
            .prop_map(|(id, lag, packet_id, local_targets, remote_shards, expires_in_ms)|
                ShardAction::Receive { id, lag, packet_id, local_targets, remote_shards, expires_in_ms }),
        3 => (id(), lag(), 1..4_u32).prop_map(|(id, lag, packet_id)| ShardAction::Complete { id, lag, packet_id }),
        1 => (0..10_u64).prop_map(|up_to| ShardAction::ConfirmHandoffs { up_to }),
        5 => (0..TOPICS.len(), 0..9_usize, expires_in_ms(), origin())
            .prop_map(|(topic, len, expires_in_ms, origin)| ShardAction::Retain { topic, len, expires_in_ms, origin }),
        1 => (id(), lag(), 0..9_u64).prop_map(|(id, lag, roster_index)| ShardAction::Close { id, lag, roster_index }),
        2 => Just(ShardAction::Sweep),
        1 => (id(), 1..12_u64).prop_map(|(id, number)| ShardAction::Forget { id, number }),
    ]
}

pub(super) fn any_step() -> impl Strategy<Value = ModelStep> {
    let node = || 1..3_u64;
    prop_oneof![
        16 => (node(), vec(any_action(), 1..6)).prop_map(|(node, actions)| ModelStep::Batch { node, actions }),
        3 => (0..4_usize).prop_map(|back| ModelStep::Retry { back }),
        1 => node().prop_map(|node| ModelStep::NextEpoch { node }),
        3 => (0..1500_u64).prop_map(|millis| ModelStep::Wait { millis }),
        3 => (1..100_u64).prop_map(|bytes| ModelStep::Spill { bytes }),
    ]
}

fn resolve_inbox_targets(naive: &NaiveShard, targets: impl IntoIterator<Item = (usize, u32, u64)>) -> Vec<InboxTarget> {
    let to_target = |(id, qos, lag)| InboxTarget {
        incarnation: naive.incarnation(CLIENT_IDS[id]).saturating_sub(lag),
        qos,
        subscription_ids: vec![qos; qos as usize],
        retain: lag == 0,
        ..target(CLIENT_IDS[id])
    };
    targets.into_iter().map(to_target).collect()
}

fn to_origin(from: Option<(usize, u64)>) -> Option<HandoffOrigin> {
    from.map(|(id, number)| HandoffOrigin { kind: (id % 2) as i32, ..origin(CLIENT_IDS[id], Epoch(1), number) })
}

fn payload_of_len(len: usize) -> String {
    "m".repeat(len)
}

pub(super) fn to_command(naive: &NaiveShard, action: &ShardAction) -> shard_command::Kind {
    use shard_command::Kind;
    let epoch = |id: usize, lag: u64| naive.epoch(CLIENT_IDS[id]).saturating_sub(lag);
    let current = |id: usize| naive.incarnation(CLIENT_IDS[id]);
    match action.clone() {
        ShardAction::Open { id, fresh, lag, limits } => {
            let epoch = (epoch(id, 0) + 1).saturating_sub(lag);
            let incarnation = if fresh || current(id) == 0 { epoch } else { current(id) };
            Kind::Open(open_with_limits(CLIENT_IDS[id], incarnation, epoch, limits))
        }
        ShardAction::Enqueue { targets: to, len, expires_in_ms, origin } => Kind::Enqueue(Enqueue {
            copy_as_of: 0,
            is_accepted: false,
            message: message("t", &payload_of_len(len)),
            targets: resolve_inbox_targets(naive, to),
            expires_in_ms,
            origin: to_origin(origin),
        }),
        ShardAction::Acknowledge { id, lag, completed, pubrec_received, sent_up_to, events_acked_up_to } => {
            Kind::Acknowledge(Acknowledge {
                completed,
                pubrec_received,
                sent_up_to,
                events_acked_up_to,
                events_sent_up_to: sent_up_to * 3,
                closed: sent_up_to % 4 == 3,
                ..ack_command(CLIENT_IDS[id], Epoch(current(id)), Epoch(epoch(id, lag)))
            })
        }
        ShardAction::Receive { id, lag, packet_id, local_targets, remote_shards, expires_in_ms } => {
            let local_targets = local_targets.into_iter().map(|id| (id, 2, 0));
            let mut all =
                vec![ShardTargets { shard: THIS_SHARD.0, targets: resolve_inbox_targets(naive, local_targets) }];
            all.extend(
                (0..remote_shards).map(|n| ShardTargets { shard: THIS_SHARD.0 + 1 + n, targets: vec![target("far")] }),
            );
            Kind::ReceiveQos2(ReceiveQos2 {
                incarnation: current(id),
                epoch: epoch(id, lag),
                targets: all,
                expires_in_ms,
                ..receive_command(CLIENT_IDS[id], packet_id, "qos 2", &[])
            })
        }
        ShardAction::Complete { id, lag, packet_id } => Kind::CompleteQos2(CompleteQos2 {
            client_id: CLIENT_IDS[id].into(),
            incarnation: current(id),
            epoch: epoch(id, lag),
            packet_id,
        }),
        ShardAction::ConfirmHandoffs { up_to } => Kind::ConfirmHandoffs(ConfirmHandoffs { up_to }),
        ShardAction::Retain { topic, len, expires_in_ms, origin } => Kind::Retain(SetRetained {
            message: message(TOPICS[topic], &payload_of_len(len)),
            expires_in_ms,
            origin: to_origin(origin),
            ..SetRetained::default()
        }),
        ShardAction::Close { id, lag, roster_index } => Kind::Close(CloseInbox {
            client_id: CLIENT_IDS[id].into(),
            incarnation: current(id).saturating_sub(lag),
            roster_index,
        }),
        ShardAction::Sweep => Kind::Sweep(SweepExpired {
            client_ids: CLIENT_IDS.map(String::from).to_vec(),
            topics: TOPICS.map(String::from).to_vec(),
        }),
        ShardAction::Forget { id, number } => {
            Kind::ForgetOrigins(ForgetOrigins { origins: to_origin(Some((id, number))).into_iter().collect() })
        }
    }
}

fn open_with_limits(client_id: &str, incarnation: u64, epoch: u64, limits: (u64, u64, i32)) -> OpenInbox {
    let (max_messages, max_bytes, overflow) = limits;
    OpenInbox {
        limits: Some(InboxLimits { max_messages, max_bytes, overflow }),
        // The other opens come from before an upgrade is finalized.
        keeps_expiry: !epoch.is_multiple_of(3),
        ..open_command(client_id, Epoch(incarnation), Epoch(epoch))
    }
}
