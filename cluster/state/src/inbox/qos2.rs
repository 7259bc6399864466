//! Exactly-once handling of QoS 2 publishes from persistent sessions.
//!
//! One command records the packet id in the publisher's inbox, enqueues the message for subscribers in this shard, and
//! queues a handoff for those in other shards. A retransmitted PUBLISH finds its packet id and changes nothing.

use std::sync::Arc;

use rollcall_schema::shard::{
    CompleteQos2, ConfirmHandoffs, Handoff, HandoffOrigin, OriginKind, ReceiveQos2, ShardTargets, shard_outcome,
};

use super::Shard;
use super::bodies::LazyBody;
use super::effects::{ShardEffects, done, stale};
use super::overflow::MessageOrigin;

impl Shard {
    /// Applies a QoS 2 PUBLISH. The outcome counts 1 if it is new, and 0 if it is a retransmission.
    pub(super) fn receive_qos2(
        &mut self,
        receive_qos2: &ReceiveQos2,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        let Ok(packet_id) = u16::try_from(receive_qos2.packet_id) else { return stale() };
        if !self.is_opened_by(&receive_qos2.client_id, receive_qos2.incarnation(), receive_qos2.epoch()) {
            return stale();
        }
        let base_number = self.base_number();
        let Some(inbox) = self.inboxes.get_mut(&receive_qos2.client_id) else { return stale() };
        let Err(index) = inbox.inbound_qos2_ids().binary_search(&packet_id) else { return done(0) };
        inbox.extras_mut().inbound_qos2_ids.insert(index, packet_id);
        let origin = HandoffOrigin {
            kind: OriginKind::ExactlyOnce.into(),
            client_id: receive_qos2.client_id.clone(),
            incarnation: receive_qos2.incarnation,
            number: inbox.next_handoff_number(base_number),
        };
        let mut lazy_body = LazyBody::new(&receive_qos2.message, self.expiry_time(receive_qos2.expires_in_ms));
        self.enqueue_or_hand_off(&mut lazy_body, origin, &receive_qos2.targets, effects);
        lazy_body.release(&mut self.bodies);
        done(1)
    }

    /// Adds a message to the targets in this shard, and queues one handoff for all others, if there are any.
    pub(super) fn enqueue_or_hand_off(
        &mut self,
        lazy_body: &mut LazyBody<'_>,
        origin: HandoffOrigin,
        targets: &[ShardTargets],
        effects: &mut ShardEffects,
    ) {
        // The targets may have been grouped before a split.
        let regrouped = (self.map.version() > 0).then(|| self.map.regroup(targets));
        let targets = regrouped.as_deref().unwrap_or(targets);
        let this_shard = self.group_id;
        for targets in targets.iter().filter(|targets| targets.shard() == this_shard) {
            self.enqueue_for_targets(lazy_body, &targets.targets, MessageOrigin::Accepted, Some(&origin), effects);
        }
        let others: Vec<_> = targets.iter().filter(|targets| targets.shard() != this_shard).cloned().collect();
        if others.is_empty() {
            return;
        }
        let body_id = lazy_body.get_or_store(&mut self.bodies);
        self.bodies.add_ref(body_id);
        let number = self.next_handoff_number;
        self.next_handoff_number += 1;
        self.handoffs.insert(number, Arc::new(Handoff { number, body_id, origin: Some(origin), targets: others }));
        effects.has_new_handoffs = true;
    }

    /// Applies a PUBREL, which frees the packet id for reuse.
    pub(super) fn complete_qos2(&mut self, complete_qos2: &CompleteQos2) -> shard_outcome::Kind {
        if !self.is_opened_by(&complete_qos2.client_id, complete_qos2.incarnation(), complete_qos2.epoch()) {
            return stale();
        }
        let Ok(packet_id) = u16::try_from(complete_qos2.packet_id) else { return stale() };
        let Some(inbox) = self.inboxes.get_mut(&complete_qos2.client_id) else { return stale() };
        if let Ok(index) = inbox.inbound_qos2_ids().binary_search(&packet_id) {
            let extras = inbox.extras_mut();
            extras.inbound_qos2_ids.remove(index);
            extras.possibly_completed_qos2_ids.retain(|id| *id != packet_id);
        }
        done(0)
    }

    /// Removes the handoffs that their target shards have applied. The outcome counts them.
    pub(super) fn confirm_handoffs(&mut self, confirm_handoffs: &ConfirmHandoffs) -> shard_outcome::Kind {
        let mut removed = 0;
        while let Some((number, body)) = self.handoffs.first().map(|(number, handoff)| (*number, handoff.body_id))
            && number <= confirm_handoffs.up_to
        {
            self.handoffs.remove(&number);
            self.bodies.release(body);
            removed += 1;
        }
        done(removed)
    }
}
