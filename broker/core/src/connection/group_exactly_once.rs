//! The delivery of a message from a group's queue at QoS 2.
//!
//! No other member may get it once it is sent [MQTT-4.8.2-4], [MQTT-4.8.2-5], so the shard reserves it first. For a
//! persistent session it moves to the inbox. For a clean one it stays in the queue as claimed. Either way it becomes a
//! dead letter if the session ends before the client has acknowledged it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::{Cluster, ClusterError, Settlement};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::session::Session;
use rollcall_proto::time::BootTime;
use rollcall_schema::shard::{
    DeadLetterNote, DeadLetterReason, EntryNote, InboxTarget, ShardTargets, TakeFromGroup, entry_note,
};
use rollcall_state::shared_group::GroupQueue;

use super::client::ClientState;
use super::groups::SharedGroupMemberships;
use super::inbox::InboxCursor;
use super::requests::ConnectionResponse;

/// How long a message may take to reach the session's inbox. If it expires there, it never arrives.
const INBOX_MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// What has become of a message that was to be reserved.
pub(super) enum TakeOutcome {
    /// It is on its way to the session's inbox.
    Moved,
    /// It belongs to this clean session now.
    Taken(Box<TakenMessage>),
    /// It has left the queue, or another member has it.
    Unavailable,
}

/// A message that is reserved for a clean session. If it is dropped unsent, it goes back to its group.
pub(super) struct TakenMessage {
    cluster: Cluster,
    /// Where it is claimed.
    queue: Arc<GroupQueue>,
    position: u64,
    /// `None` once it has been sent.
    delivery: Option<Delivery>,
}

impl Drop for TakenMessage {
    fn drop(&mut self) {
        if self.delivery.is_some() {
            self.cluster.shared_queues().release_group_claim(&self.queue, self.position);
        }
    }
}

/// A message on its way from a queue to the session's inbox.
struct MovingMessage {
    id: PacketId,
    message: Arc<Message>,
    started_at: BootTime,
}

/// The QoS 2 messages of a connection between their queues and the client.
#[derive(Default)]
pub(super) struct ExactlyOnceDeliveries {
    /// The number of messages that are being reserved for a clean session.
    taking_count: usize,
    /// Those that are reserved, and wait for the window.
    taken: VecDeque<(PacketId, TakenMessage)>,
    moving: VecDeque<MovingMessage>,
    /// For each moved message that the inbox has sent: its packet id here, by the one that it was sent with.
    sent_from_inbox: HashMap<PacketId, PacketId>,
    /// Set after a reconnect, until the inbox is sent or the client has acknowledged one of its messages. A member that
    /// keeps failing on one would otherwise move more there with each connection.
    pub awaits_inbox: bool,
}

impl ExactlyOnceDeliveries {
    /// Returns what is left of `available_window` beside the messages that are about to be sent.
    pub(super) fn remaining_window(&self, available_window: usize) -> usize {
        let reserved = self.taking_count + self.taken.len() + self.moving.len();
        if self.awaits_inbox { 0 } else { available_window.saturating_sub(reserved) }
    }

    pub(super) fn has_taken(&self) -> bool {
        !self.taken.is_empty()
    }

    pub(super) fn on_settled(&mut self, id: PacketId) {
        self.moving.retain(|moving| moving.id != id);
    }

    /// Notes that the inbox sends a QoS 2 message with `inbox_id`, in case it has come from a queue.
    pub(super) fn on_inbox_message(&mut self, inbox_id: PacketId, message: &Message) {
        // An inbox does not tell its reader where a message comes from. An identical one only frees the key a little early.
        let is_same = |moving: &MovingMessage| {
            let Message { topic, publisher, payload, .. } = &*moving.message;
            *topic == message.topic && *publisher == message.publisher && *payload == message.payload
        };
        if let Some(moving) = self.moving.iter().position(is_same).and_then(|index| self.moving.remove(index)) {
            self.sent_from_inbox.insert(inbox_id, moving.id);
        }
    }
}

impl SharedGroupMemberships {
    /// Completes the message that the inbox has sent with `inbox_id`, if it has come from a queue.
    pub(super) fn on_inbox_message_settled(&mut self, inbox_id: PacketId) {
        self.exactly_once.awaits_inbox = false;
        if let Some(id) = self.exactly_once.sent_from_inbox.remove(&inbox_id) {
            self.settle(id, Settlement::Completed);
        }
    }

    /// Stops waiting for the messages that have not arrived in the inbox in time.
    pub(super) fn expire_moves(&mut self, now: BootTime) {
        let is_overdue = |oldest: &mut MovingMessage| now >= oldest.started_at + INBOX_MOVE_TIMEOUT;
        while let Some(oldest) = self.exactly_once.moving.pop_front_if(is_overdue) {
            self.settle(oldest.id, Settlement::Returned);
        }
    }
}

impl SharedGroupMemberships {
    /// Starts to reserve a message. It stays unsettled, and so keeps its key with this member, until the client has
    /// completed it.
    pub(super) fn take_from_queue(
        &mut self,
        client: &mut ClientState,
        inbox: Option<&InboxCursor>,
        id: PacketId,
        delivery: Delivery,
        earlier_deliveries: u32,
        now: BootTime,
    ) {
        let Some((queue, position)) = self.origin_of(id) else { return };
        let cluster = &client.listener.cluster;
        let take = TakeFromGroup { inbox_id: queue.inbox_id.to_string(), position, ..TakeFromGroup::default() };
        if let Some(inbox) = inbox {
            let note = Some(return_note(cluster, &queue, earlier_deliveries + 1));
            let target = InboxTarget {
                note,
                ..InboxTarget::for_delivery(client.session.client_id(), inbox.incarnation(), &delivery)
            };
            let member = Some(ShardTargets { shard: inbox.shard().0, targets: vec![target] });
            let taking = cluster.shared_queues().take_from_group(queue.shard, TakeFromGroup { member, ..take });
            self.exactly_once.moving.push_back(MovingMessage { id, message: delivery.message, started_at: now });
            return client.requests.push(async move {
                let outcome = |is_taken| if is_taken { TakeOutcome::Moved } else { TakeOutcome::Unavailable };
                ConnectionResponse::GroupMessageTaken(id, taking.await.map(outcome))
            });
        }
        self.exactly_once.taking_count += 1;
        let taking = cluster.shared_queues().take_from_group(queue.shard, TakeFromGroup { claims: true, ..take });
        let cluster = cluster.clone();
        let delivery = Some(Delivery { share: Some(queue.subscription.clone()), ..delivery });
        // The task outlives the connection. Its result is then dropped, which returns the message to the group.
        let task = tokio::spawn(async move {
            Ok(if taking.await? {
                TakeOutcome::Taken(Box::new(TakenMessage { cluster, queue, position, delivery }))
            } else {
                TakeOutcome::Unavailable
            })
        });
        client.requests.push(async move {
            ConnectionResponse::GroupMessageTaken(id, task.await.unwrap_or(Err(ClusterError::NodeNotUp)))
        });
    }

    pub(super) fn on_taken(
        &mut self,
        session: &mut Session,
        has_inbox: bool,
        id: PacketId,
        outcome: Result<TakeOutcome, ClusterError>,
    ) {
        self.exactly_once.taking_count -= usize::from(!has_inbox);
        match outcome {
            Ok(TakeOutcome::Moved) => {}
            Ok(TakeOutcome::Taken(taken)) => self.exactly_once.taken.push_back((id, *taken)),
            Ok(TakeOutcome::Unavailable) => self.settle(id, Settlement::Returned),
            Err(error) => {
                tracing::debug!(%error, "failed to take a message from its group's queue");
                session.disconnect_after_failure("a QoS 2 message could not be taken from its group");
            }
        }
    }

    /// Sends the messages that are reserved for this clean session, as far as the window allows.
    pub(super) fn send_taken(&mut self, session: &mut Session, now: BootTime) {
        while session.available_window() > 0
            && let Some((id, mut taken)) = self.exactly_once.taken.pop_front()
            && let Some(delivery) = taken.delivery.take()
        {
            self.in_flight.entry(id).and_modify(|message| message.is_sent = true);
            self.send_in_window(session, id, delivery, now);
        }
    }
}

/// Returns the note by which a member's inbox passes a message to the dead letters of `queue`, if the session ends.
fn return_note(cluster: &Cluster, queue: &GroupQueue, delivery_count: u32) -> Box<EntryNote> {
    // A membership has the queue as it was when the client joined.
    let roster = cluster.roster();
    let settings = cluster
        .config()
        .shared
        .settings_of(Some(roster.shared_groups().queue_of_inbox(&queue.inbox_id).map_or(queue, Arc::as_ref)));
    let note = DeadLetterNote { reason: DeadLetterReason::SessionEnded.into(), delivery_count, stored_at_ms: 0 };
    let targets = vec![queue.dead_letter_target(QoS::ExactlyOnce, &settings, note)];
    Box::new(EntryNote { kind: Some(entry_note::Kind::ReturnTo(ShardTargets { shard: queue.shard.0, targets })) })
}
