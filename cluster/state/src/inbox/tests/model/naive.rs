//! A reference model of a shard, made of plain lists. It copies every message into every inbox, and scans everything
//! for each query.

use std::collections::{BTreeMap, BTreeSet};

use rollcall_proto::topic::matches;
use rollcall_schema::ids::Epoch;
use rollcall_schema::shard::{CloseInbox, CompleteQos2, ConfirmHandoffs, ForgetOrigins, SweepExpired};

use super::super::*;
use crate::inbox::{OriginKey, OriginMark, PendingHandoff};

#[derive(Debug, Clone)]
struct NaiveEntry {
    position: u64,
    message: Bytes,
    expires_at: u64,
    target: InboxTarget,
    pubrec_received: bool,
}

#[derive(Debug, Default)]
pub(super) struct NaiveInbox {
    open: OpenInbox,
    next_position: u64,
    sent_up_to: u64,
    /// Messages up to this position no longer expire.
    reported_up_to: u64,
    items: Vec<NaiveEntry>,
    inbound_qos2_ids: BTreeSet<u32>,
    inbound_qos2_count: u64,
    events_acked_up_to: Option<u64>,
    events_sent_up_to: u64,
    in_use: bool,
    unclean: bool,
    dropped: u64,
    overflowed: bool,
}

/// Identifies a handoff sequence: origin kind, client id, incarnation, and whether it is for `SetRetained`.
type MarkKey = (i32, String, u64, bool);
/// A pending handoff: its number, payload, origin, and number of target shards.
type HandoffSummary = (u64, String, HandoffOrigin, usize);

#[derive(Debug)]
pub(super) struct NaiveShard {
    pub time: u64,
    pub inboxes: BTreeMap<String, NaiveInbox>,
    retained: BTreeMap<String, (Bytes, u64)>,
    pub handoffs: Vec<HandoffSummary>,
    next_handoff_number: u64,
    marks: BTreeMap<MarkKey, u64>,
    effects: ExpectedEffects,
}

/// The effects that the model predicts for a batch.
#[derive(Debug, Default)]
pub(super) struct ExpectedEffects {
    outcomes: Vec<shard_outcome::Kind>,
    woken_inboxes: BTreeSet<String>,
    handoffs: bool,
    dropped: u64,
    overflowed: Vec<(String, Epoch)>,
}

impl ExpectedEffects {
    pub fn assert_matches(&self, effects: &ShardEffects) {
        let outcomes: Vec<_> = effects.outcomes.iter().map(|outcome| outcome.kind.unwrap()).collect();
        assert_eq!(outcomes, self.outcomes);
        assert_eq!(effects.woken_inboxes.iter().map(|id| id.to_string()).collect::<BTreeSet<_>>(), self.woken_inboxes);
        let overflowed: Vec<_> = effects.overflowed_sessions.iter().map(|(id, at)| (id.to_string(), *at)).collect();
        assert_eq!(
            (effects.has_new_handoffs, effects.dropped_messages, overflowed),
            (self.handoffs, self.dropped, self.overflowed.clone())
        );
    }
}

fn is_expired(expires_at: u64, now: u64) -> bool {
    expires_at != 0 && expires_at <= now
}

impl NaiveInbox {
    fn is_full(&self, len: usize) -> bool {
        let limits = self.open.limits.unwrap();
        let bytes: usize = self.items.iter().filter(|item| !item.pubrec_received).map(|item| item.message.len()).sum();
        (limits.max_messages > 0 && self.items.len() as u64 >= limits.max_messages)
            || (limits.max_bytes > 0 && (bytes + len) as u64 > limits.max_bytes)
    }

    fn drop_expired(&mut self, now: u64) -> u64 {
        let before = self.items.len();
        self.items.retain(|item| {
            item.pubrec_received || item.position <= self.reported_up_to || !is_expired(item.expires_at, now)
        });
        (before - self.items.len()) as u64
    }

    /// Returns whether the message was accepted, and how many messages were dropped.
    fn push(&mut self, target: &InboxTarget, message: &Bytes, expires_at: u64, now: u64) -> (bool, u64) {
        let limits = self.open.limits.unwrap();
        if self.overflowed {
            return (false, 1);
        }
        if self.is_full(message.len()) {
            self.drop_expired(now);
        }
        let mut dropped = 0;
        while self.is_full(message.len()) {
            if limits.overflow == Overflow::EndSession as i32 {
                self.overflowed = true;
                dropped = self.items.len() as u64;
                self.items.clear();
                return (false, dropped + 1);
            }
            let too_large = limits.max_bytes > 0 && message.len() as u64 > limits.max_bytes;
            if limits.overflow != Overflow::DropOldest as i32 || too_large {
                return (false, 1);
            }
            let unsent = self.items.iter().position(|item| !item.pubrec_received && item.position > self.sent_up_to);
            let Some(victim) = unsent.or_else(|| self.items.iter().position(|item| !item.pubrec_received)) else {
                return (false, dropped + 1);
            };
            self.items.remove(victim);
            dropped += 1;
        }
        let position = self.next_position;
        self.next_position += 1;
        let message = message.clone();
        let target = target.clone();
        self.items.push(NaiveEntry { position, message, expires_at, target, pubrec_received: false });
        (true, dropped)
    }

    /// Describes the whole inbox as text, for comparison with the real one.
    pub fn describe(&self, now: u64) -> String {
        let item = |item: &NaiveEntry| {
            let (payload, expires_at) =
                if item.pubrec_received { ("-".into(), 0) } else { (decode_payload(&item.message), item.expires_at) };
            let InboxTarget { qos, retain, subscription_ids, .. } = &item.target;
            format!("{}:{payload} {expires_at} {qos} {retain} {subscription_ids:?}", item.position)
        };
        let items: Vec<_> = self.items.iter().map(item).collect();
        let has_expired = |item: &NaiveEntry| {
            !item.pubrec_received && item.position > self.reported_up_to && is_expired(item.expires_at, now)
        };
        let has_expired = self.items.iter().any(has_expired);
        format!(
            "{:?} {:?} {} {} {} {:?} {} {} {has_expired}",
            self.open,
            items,
            self.next_position,
            self.sent_up_to,
            self.inbound_qos2_count,
            self.inbound_qos2_ids,
            self.dropped,
            self.overflowed
        ) + &format!("{:?} {} {}", self.events_acked_up_to, self.events_sent_up_to, self.unclean)
    }
}

/// Describes an inbox of the real shard in the format of [`NaiveInbox::describe`].
pub(super) fn describe_real_inbox(shard: &Shard, client_id: &str) -> Option<String> {
    let inbox = shard.inbox(client_id)?;
    let open = OpenInbox {
        client_id: client_id.into(),
        incarnation: inbox.incarnation().0,
        epoch: inbox.epoch().0,
        roster_index: inbox.roster_index(),
        limits: Some(inbox.limits()),
        settled_epoch: 0,
        keeps_expiry: false,
    };
    let item = |waiting: &QueuedMessage| {
        let queued = &waiting.entry;
        let qos = queued.qos as u32;
        let ids = queued.subscription_ids.as_slice();
        let payload = describe_body(waiting.body.as_ref());
        format!("{}:{payload} {} {qos} {} {ids:?}", waiting.position, waiting.expires_at, queued.retain)
    };
    let items: Vec<_> = shard.read_inbox(client_id, inbox.incarnation(), 0, 1000).iter().map(item).collect();
    let inbound_qos2_ids: BTreeSet<u32> = inbox.inbound_qos2_ids().iter().copied().map(u32::from).collect();
    let has_expired = shard.has_expired_messages(inbox, shard.time());
    let next = inbox.next_position();
    let sent = inbox.sent_up_to();
    let inbound_qos2_count = inbox.inbound_qos2_count();
    let dropped = inbox.dropped_count();
    Some(
        format!(
            "{open:?} {items:?} {next} {sent} {inbound_qos2_count} {inbound_qos2_ids:?} {dropped} {} {has_expired}",
            inbox.is_overflowed()
        ) + &format!("{:?} {} {}", inbox.events_acked_up_to(), inbox.events_sent_up_to(), inbox.is_unclean()),
    )
}

pub(super) fn summarize_handoff(pending: &PendingHandoff) -> HandoffSummary {
    let handoff = &pending.handoff;
    (handoff.number, describe_body(Some(&pending.body)), handoff.origin.clone().unwrap(), handoff.targets.len())
}

pub(super) fn origin_mark_tuple(source: &OriginKey, mark: &OriginMark) -> (i32, String, u64, u64, u64) {
    (source.kind.into(), source.client_id.to_string(), source.incarnation.0, mark.last_enqueued, mark.last_retained)
}

impl NaiveShard {
    pub fn new(time: u64) -> Self {
        NaiveShard {
            time,
            inboxes: BTreeMap::new(),
            retained: BTreeMap::new(),
            handoffs: Vec::new(),
            next_handoff_number: 1,
            marks: BTreeMap::new(),
            effects: ExpectedEffects::default(),
        }
    }

    pub fn incarnation(&self, id: &str) -> u64 {
        self.inboxes.get(id).map_or(0, |inbox| inbox.open.incarnation)
    }

    pub fn epoch(&self, id: &str) -> u64 {
        self.inboxes.get(id).map_or(0, |inbox| inbox.open.epoch)
    }

    pub fn retained(&self, filter: &str) -> Vec<(String, String)> {
        let live = self.retained.iter().filter(|(_, (_, expires_at))| !is_expired(*expires_at, self.time));
        let matching = live.filter(|(topic, _)| matches(filter, topic));
        matching.map(|(topic, (message, _))| (topic.clone(), decode_payload(message))).collect()
    }

    pub fn marks(&self) -> BTreeSet<(i32, String, u64, u64, u64)> {
        let of = |(kind, id, incarnation, _): &MarkKey, retain| {
            self.marks.get(&(*kind, id.clone(), *incarnation, retain)).copied().unwrap_or(0)
        };
        self.marks.keys().map(|key| (key.0, key.1.clone(), key.2, of(key, false), of(key, true))).collect()
    }

    pub fn apply(&mut self, now: u64, kinds: &[shard_command::Kind]) -> ExpectedEffects {
        self.time = self.time.max(now);
        for kind in kinds {
            let outcome = self.apply_command(kind);
            self.effects.outcomes.push(outcome);
        }
        std::mem::take(&mut self.effects)
    }

    fn apply_command(&mut self, kind: &shard_command::Kind) -> shard_outcome::Kind {
        use shard_command::Kind;
        match kind {
            Kind::Open(open) => self.open(open),
            Kind::Enqueue(enqueue) => self.enqueue(enqueue),
            Kind::Acknowledge(acknowledge) => self.acknowledge(acknowledge),
            Kind::ReceiveQos2(receive) => self.receive_qos2(receive),
            Kind::CompleteQos2(CompleteQos2 { client_id, incarnation, epoch, packet_id }) => {
                let Some(inbox) = self.inbox_opened_by(client_id, Epoch(*incarnation), Epoch(*epoch)) else {
                    return STALE;
                };
                inbox.inbound_qos2_ids.remove(packet_id);
                done(0)
            }
            Kind::ConfirmHandoffs(ConfirmHandoffs { up_to }) => {
                let before = self.handoffs.len();
                self.handoffs.retain(|(number, ..)| number > up_to);
                done((before - self.handoffs.len()) as u64)
            }
            Kind::Retain(retain) => self.retain(retain),
            Kind::Close(CloseInbox { client_id, incarnation, roster_index }) => {
                let closes = self.inboxes.get(client_id).is_some_and(|inbox| {
                    inbox.open.incarnation == *incarnation && inbox.open.roster_index <= *roster_index
                });
                done(u64::from(closes && self.inboxes.remove(client_id).is_some()))
            }
            Kind::Sweep(SweepExpired { .. }) => {
                let retained = self.retained.len();
                self.retained.retain(|_, (_, expires_at)| !is_expired(*expires_at, self.time));
                let queued: u64 = self.inboxes.values_mut().map(|inbox| inbox.drop_expired(self.time)).sum();
                done(queued + (retained - self.retained.len()) as u64)
            }
            Kind::ForgetOrigins(ForgetOrigins { origins }) => {
                done(origins.iter().map(|origin| self.forget_origin(origin)).sum())
            }
            Kind::TakeFromGroup(_)
            | Kind::PurgeGroup(_)
            | Kind::ReleaseClaim(_)
            | Kind::MoveDeadLetter(_)
            | Kind::RetryDeadLetters(_)
            | Kind::Cancel(_)
            | Kind::ConfirmReceipts(_)
            | Kind::Delay(_)
            | Kind::AdvanceDelayed(_)
            | Kind::CancelDelayed(_)
            | Kind::DiscardBodies(_) => unreachable!("the model has no groups or receipts"),
        }
    }

    fn open(&mut self, open: &OpenInbox) -> shard_outcome::Kind {
        let known = self.inboxes.get(&open.client_id).map(|inbox| inbox.open.clone());
        if known.as_ref().is_some_and(|known| open.epoch < known.epoch || open.incarnation < known.incarnation) {
            return STALE;
        }
        let existed = known.is_some_and(|known| known.incarnation == open.incarnation);
        if !existed {
            let fresh = NaiveInbox { next_position: 1, ..NaiveInbox::default() };
            self.inboxes.insert(open.client_id.clone(), fresh);
        }
        let inbox = self.inboxes.get_mut(&open.client_id).unwrap();
        inbox.unclean = inbox.in_use;
        inbox.in_use = true;
        if inbox.unclean {
            inbox.sent_up_to = inbox.next_position - 1;
            if !open.keeps_expiry {
                inbox.reported_up_to = inbox.sent_up_to;
            }
        }
        inbox.open = OpenInbox { keeps_expiry: false, ..open.clone() };
        opened_outcome(existed)
    }

    fn expiry_time(&self, expires_in: Option<u64>) -> u64 {
        expires_in.map_or(0, |millis| self.time + millis)
    }

    fn record_handoff_if_new(&mut self, origin: Option<&HandoffOrigin>, retain: bool) -> bool {
        let Some(HandoffOrigin { kind, client_id, incarnation, number }) = origin else { return true };
        let highest = self.marks.entry((*kind, client_id.clone(), *incarnation, retain)).or_default();
        let is_new = number > highest;
        *highest = *number.max(highest);
        is_new
    }

    fn forget_origin(&mut self, HandoffOrigin { kind, client_id, incarnation, number }: &HandoffOrigin) -> u64 {
        let keys = [false, true].map(|retain| (*kind, client_id.clone(), *incarnation, retain));
        let highest = keys.iter().filter_map(|key| self.marks.get(key)).max();
        let forgets = highest.is_some_and(|highest| highest <= number);
        self.marks.retain(|key, _| !(forgets && keys.contains(key)));
        forgets.into()
    }

    fn enqueue(&mut self, enqueue: &Enqueue) -> shard_outcome::Kind {
        if !self.record_handoff_if_new(enqueue.origin.as_ref(), false) {
            return done(0);
        }
        done(self.enqueue_for_targets(&enqueue.message, self.expiry_time(enqueue.expires_in_ms), &enqueue.targets))
    }

    fn enqueue_for_targets(&mut self, message: &Bytes, expires_at: u64, targets: &[InboxTarget]) -> u64 {
        let mut count = 0;
        for target in targets {
            let Some(inbox) = self.inboxes.get_mut(&target.client_id) else { continue };
            if inbox.open.incarnation != target.incarnation {
                continue;
            }
            let before = inbox.overflowed;
            let (taken, dropped) = inbox.push(target, message, expires_at, self.time);
            inbox.dropped += dropped;
            self.effects.dropped += dropped;
            if inbox.overflowed && !before {
                self.effects.overflowed.push((target.client_id.clone(), Epoch(target.incarnation)));
            }
            if taken {
                self.effects.woken_inboxes.insert(target.client_id.clone());
                count += 1;
            }
        }
        count
    }

    fn inbox_opened_by(&mut self, client_id: &str, incarnation: Epoch, epoch: Epoch) -> Option<&mut NaiveInbox> {
        let inbox = self.inboxes.get_mut(client_id)?;
        (inbox.open.incarnation() == incarnation && inbox.open.epoch() == epoch).then_some(inbox)
    }

    fn acknowledge(&mut self, acknowledge: &Acknowledge) -> shard_outcome::Kind {
        let Acknowledge {
            client_id,
            incarnation,
            epoch,
            completed,
            pubrec_received,
            sent_up_to,
            events_acked_up_to,
            events_sent_up_to,
            closed,
            expired: _,
            failed: _,
        } = acknowledge;
        let Some(inbox) = self.inbox_opened_by(client_id, Epoch(*incarnation), Epoch(*epoch)) else { return STALE };
        inbox.items.retain(|item| !completed.contains(&item.position));
        for item in inbox.items.iter_mut().filter(|item| pubrec_received.contains(&item.position)) {
            item.pubrec_received |= item.target.qos == 2;
        }
        inbox.reported_up_to = inbox.reported_up_to.max(*sent_up_to.min(&(inbox.next_position - 1)));
        inbox.sent_up_to = inbox.sent_up_to.max(inbox.reported_up_to);
        inbox.events_acked_up_to = inbox.events_acked_up_to.max(*events_acked_up_to);
        inbox.events_sent_up_to = inbox.events_sent_up_to.max(*events_sent_up_to);
        inbox.in_use &= !closed;
        done(0)
    }

    fn receive_qos2(&mut self, receive: &ReceiveQos2) -> shard_outcome::Kind {
        let Some(inbox) = self.inbox_opened_by(&receive.client_id, Epoch(receive.incarnation), Epoch(receive.epoch))
        else {
            return STALE;
        };
        if !inbox.inbound_qos2_ids.insert(receive.packet_id) {
            return done(0);
        }
        inbox.inbound_qos2_count += 1;
        let origin = origin(&receive.client_id, Epoch(receive.incarnation), inbox.inbound_qos2_count);
        let expires_at = self.expiry_time(receive.expires_in_ms);
        let (here, others): (Vec<_>, Vec<_>) =
            receive.targets.iter().partition(|targets| targets.shard() == THIS_SHARD);
        for targets in here {
            self.enqueue_for_targets(&receive.message, expires_at, &targets.targets);
        }
        if !others.is_empty() {
            self.handoffs.push((self.next_handoff_number, decode_payload(&receive.message), origin, others.len()));
            self.next_handoff_number += 1;
            self.effects.handoffs = true;
        }
        done(1)
    }

    fn retain(&mut self, retain: &SetRetained) -> shard_outcome::Kind {
        if !self.record_handoff_if_new(retain.origin.as_ref(), true) {
            return done(0);
        }
        let message = WireMessage::decode(retain.message.clone()).unwrap();
        let topic = String::from_utf8(message.topic.to_vec()).unwrap();
        self.retained.remove(&topic);
        if !message.payload.is_empty() {
            self.retained.insert(topic, (retain.message.clone(), self.expiry_time(retain.expires_in_ms)));
        }
        done(1)
    }
}
