//! Checks the invariants of a shard, for tests.

use std::collections::BTreeMap;

use rollcall_schema::ids::LogTime;

use super::Shard;
use super::queue::{Inbox, expiry_of};
use crate::delayed::DELAYED_SHARD;

impl Shard {
    /// Recomputes reference counts, sizes and indexes, and compares them with the stored ones.
    ///
    /// # Panics
    /// If an invariant that must hold between any two batches is violated.
    pub fn check_invariants(&self) {
        let mut holders: BTreeMap<u64, u32> = BTreeMap::new();
        for entry in self.inboxes.iter() {
            let inbox = &entry.value;
            self.check_inbox(&entry.key, inbox);
            for (_, queued) in inbox.queue.iter().filter(|(_, queued)| queued.body_id != 0) {
                *holders.entry(queued.body_id).or_default() += 1;
            }
        }
        let retained_bodies = self.retained_topics.body_ids.iter().map(|(_, body)| *body);
        let receipt_bodies = self.receipts.iter().map(|receipt| receipt.body_id);
        let handoff_bodies = self.handoffs.iter().map(|(_, handoff)| handoff.body_id);
        let delayed_bodies = self.delayed.ids().map(|id| id.body_id);
        for body in retained_bodies.chain(receipt_bodies).chain(handoff_bodies).chain(delayed_bodies) {
            *holders.entry(body).or_default() += 1;
        }
        let refs: BTreeMap<u64, u32> = self.bodies.iter().map(|(id, body)| (id, body.ref_count)).collect();
        assert_eq!(refs, holders, "body reference counts are wrong");
        assert!(refs.keys().all(|id| *id < self.bodies.next_id()));
        self.bodies.check_invariants();
        self.check_retained_topics();
        self.check_tenant_storage();
        self.check_range();
        self.delayed.check_invariants(self.time, &self.bodies);
        assert!(self.group_id == DELAYED_SHARD || self.first_delayed().is_none());
        self.target_tables.check_invariants();
        for (number, handoff) in self.handoffs.iter() {
            assert!(*number == handoff.number && *number < self.next_handoff_number);
            assert!(handoff.targets.iter().all(|targets| targets.shard() != self.group_id));
        }
    }

    fn check_inbox(&self, client_id: &str, inbox: &Inbox) {
        let mut bytes = 0;
        let mut expired = Vec::new();
        let expiry_of = expiry_of(inbox.reported_sent_up_to(), &self.bodies);
        for (position, queued) in inbox.queue.iter() {
            assert!((1..inbox.next_position).contains(&position), "{client_id}");
            assert_eq!(queued.pubrec_received, queued.body_id == 0, "{client_id} {position}");
            let Some(body) = self.bodies.get(queued.body_id) else { continue };
            bytes += u64::from(body.len);
            expired.extend(expiry_of(position, &queued).is_some_and(|at| at <= self.time).then_some(position));
        }
        assert!(inbox.expired_positions(self.time, &self.bodies).eq(expired), "{client_id}");
        assert_eq!(inbox.len(), inbox.queue.iter().count(), "{client_id}");
        assert_eq!(inbox.bytes, bytes, "{client_id}");
        assert!(
            inbox.sent_up_to < inbox.next_position && inbox.inbound_qos2_ids().is_sorted_by(|a, b| a < b),
            "{client_id}"
        );
        assert!(!inbox.overflowed || inbox.len() == inbox.notes().count(), "{client_id}");
        inbox.check_shares();
        for (position, _) in inbox.notes() {
            assert!(inbox.queue.get(position).is_some_and(|queued| queued.body_id != 0), "{client_id} {position}");
        }
    }

    fn check_retained_topics(&self) {
        let body = |id: &u64| self.bodies.get(*id).expect("retained message has no body");
        let expiries = self.retained_topics.body_ids.iter().map(|(topic, id)| (body(id).expires_at, topic));
        let mut expiring: Vec<_> = expiries.filter(|(expires_at, _)| *expires_at != LogTime::NEVER).collect();
        expiring.sort_unstable();
        assert!(
            self.retained_topics.expiring.iter().map(|((expires_at, topic), ())| (*expires_at, topic)).eq(expiring)
        );
        let retained = self.retained_topics.body_ids.iter().map(|(_, id)| u64::from(body(id).len));
        assert_eq!(self.retained_topics.bytes, retained.sum::<u64>());
    }
}
