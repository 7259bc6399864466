//! Applies the reports of nodes to a scheduler: members that join and leave, and messages that they settle.

use std::collections::HashSet;

use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{GroupMemberJoined, GroupMemberReport, GroupReport};
use rollcall_schema::shard::DeadLetterReason;

use super::member::{HeldMessage, Member};
use super::{MemberId, QueueSource, SharedGroupScheduler};
use crate::shared_group::ErrorAckAction;

impl SharedGroupScheduler {
    /// Applies a report of a node. The first one on a stream replaces what is known about the node's members.
    pub fn apply_report(&mut self, node: NodeId, report: &GroupReport, source: &mut impl QueueSource, now_ms: u64) {
        for member in &report.members {
            self.apply_member_report(MemberId { node, number: member.member }, member, source, now_ms);
        }
        let Some(open) = &report.open else { return };
        let listed: HashSet<u64> = report.members.iter().map(|member| member.member).collect();
        let gone = self.members.keys().filter(|id| id.node == node && !listed.contains(&id.number));
        for id in gone.copied().collect::<Vec<_>>() {
            self.remove_member(id, now_ms);
        }
        for position in &open.completed {
            self.complete_unheld(*position, source);
        }
    }

    /// Records that the stream to a node has broken. Its members keep their messages for a while, since it may return.
    pub fn mark_node_disconnected(&mut self, node: NodeId, now_ms: u64) {
        for (_, member) in self.members.iter_mut().filter(|(id, _)| id.node == node) {
            member.detached_at_ms.get_or_insert(now_ms);
        }
    }

    fn apply_member_report(
        &mut self,
        id: MemberId,
        report: &GroupMemberReport,
        source: &mut impl QueueSource,
        now_ms: u64,
    ) {
        if let Some(joined) = &report.joined {
            self.attach(id, joined, &report.timed_out, source, now_ms);
        }
        self.update_member(id, report);
        // A report may also have the late acknowledgement of a message that has timed out, so timeouts come first.
        for (positions, is_failure) in [(&report.failed, true), (&report.timed_out, false)] {
            positions.iter().for_each(|position| self.time_out(id, *position, is_failure, now_ms));
        }
        for position in &report.completed {
            self.complete(id, *position, source, now_ms);
        }
        self.finished.expired.extend(report.expired.iter().filter(|position| source.contains(**position)));
        for position in &report.rejected {
            self.reject(id, *position, source, now_ms);
        }
        self.apply_refusals(id, report, source, now_ms);
        for position in &report.returned {
            if let Some(message) = self.settle(id, *position, now_ms) {
                self.requeue(message, now_ms);
            }
        }
        if report.left {
            self.remove_member(id, now_ms);
        }
    }

    /// Applies what a report says about the member itself.
    fn update_member(&mut self, id: MemberId, report: &GroupMemberReport) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let has_acknowledged = report.completed.len() > report.expired.len() || !report.rejected.is_empty();
        let has_recovered = member.is_unresponsive && has_acknowledged;
        member.window = report.window as usize;
        member.is_unresponsive = (member.is_unresponsive || report.is_stalled) && !has_acknowledged;
        member.refusals_in_a_row = if has_acknowledged { 0 } else { member.refusals_in_a_row + report.refused.len() };
        if report.permissions_changed {
            member.forget_missing_permissions();
        }
        if has_recovered || report.permissions_changed {
            self.lanes.recheck_parked();
        }
    }

    /// Adds a member or takes it back after its stream broke, with the messages that it says it has.
    fn attach(
        &mut self,
        id: MemberId,
        joined: &GroupMemberJoined,
        timed_out: &[u64],
        source: &mut impl QueueSource,
        now_ms: u64,
    ) {
        let member = self.members.entry(id).or_default();
        member.session = Some(joined.session).filter(|session| *session != 0);
        member.is_exactly_once = joined.exactly_once;
        member.max_packet_bytes = Some(joined.max_packet_bytes as usize).filter(|bytes| *bytes != 0);
        member.detached_at_ms = None;
        member.clear_revoked();
        let assigned: Vec<u64> = member.held().map(|message| message.position).collect();
        let arrived: HashSet<u64> = joined.held.iter().copied().collect();
        for position in assigned.iter().filter(|position| !arrived.contains(position)) {
            if let Some(message) = self.release(id, *position) {
                self.requeue(message, now_ms);
            }
        }
        let assigned: HashSet<u64> = assigned.into_iter().collect();
        for position in joined.held.iter().filter(|position| !assigned.contains(position)) {
            self.adopt(id, *position, timed_out.contains(position), source, now_ms);
        }
        self.lanes.recheck_parked();
    }

    /// Lets a member keep a message from an earlier scheduler, unless this one has other plans for it or its lane.
    fn adopt(&mut self, id: MemberId, position: u64, is_timed_out: bool, source: &mut impl QueueSource, now_ms: u64) {
        let item = source.get(position);
        if let Some(item) = &item
            && !is_timed_out
            && position > self.scanned_up_to
            && self.lanes.get(item.key).is_none_or(|lane| lane.holder == Some(id) && lane.first_waiting().is_none())
            && self.known_ahead.insert(position)
        {
            self.hold(id, item);
        } else if let Some(member) = self.members.get_mut(&id) {
            let (key, bytes) = item.as_ref().map_or((0, 0), |item| (item.key, item.bytes));
            member.add_revoked(HeldMessage { position, key, bytes, is_retry: false }, now_ms);
            if item.is_none() {
                member.mark_finished(position);
            }
        }
    }

    /// Frees a message's place in a member's window. Returns the message unless it had been revoked.
    fn settle(&mut self, id: MemberId, position: u64, now_ms: u64) -> Option<HeldMessage> {
        let message = self.release(id, position);
        if message.is_none() {
            self.members.get_mut(&id)?.release_revoked(position, now_ms);
            // This member can get the message again.
            self.lanes.recheck_parked();
        }
        message
    }

    fn complete(&mut self, id: MemberId, position: u64, source: &mut impl QueueSource, now_ms: u64) {
        match self.settle(id, position, now_ms) {
            Some(message) if self.records.contains_key(&position) => self.finish(position, message.key),
            Some(_) => self.finished.positions.push(position),
            None => self.complete_unheld(position, source),
        }
    }

    /// Completes a message that was acknowledged late, or to an earlier scheduler.
    fn complete_unheld(&mut self, position: u64, source: &mut impl QueueSource) {
        let Some(item) = source.get(position) else { return };
        if position > self.scanned_up_to {
            self.known_ahead.insert(position);
        }
        self.finish(position, item.key);
    }

    /// Applies a PUBACK with an error code. If the message has timed out before, that was already counted.
    fn reject(&mut self, id: MemberId, position: u64, source: &mut impl QueueSource, now_ms: u64) {
        let action = self.settings.on_error_ack;
        if action == ErrorAckAction::Remove {
            return self.complete(id, position, source, now_ms);
        }
        let Some(message) = self.settle(id, position, now_ms) else { return };
        let record = self.requeue(message, now_ms);
        record.delivery_count += 1;
        record.last_session = None;
        if action == ErrorAckAction::Retry {
            self.count_failure(message, now_ms);
        } else {
            self.begin_dead_letter(position, message.key, DeadLetterReason::Rejected, now_ms);
        }
    }

    /// Makes refused messages wait for other members, and remembers what this one cannot take.
    fn apply_refusals(&mut self, id: MemberId, report: &GroupMemberReport, source: &mut impl QueueSource, now_ms: u64) {
        if report.refused.is_empty() {
            return;
        }
        for position in &report.refused {
            if let Some(message) = self.settle(id, *position, now_ms) {
                self.requeue(message, now_ms).refused_by.push(id);
            }
        }
        let has_reliable_member = self.members.values().any(Member::is_reliable);
        let Some(member) = self.members.get_mut(&id) else { return };
        // Each message may have a new topic, and offering them all to this member first would slow the others down.
        member.is_paused = member.refuses_all() && has_reliable_member;
        for position in &report.forbidden {
            if let Some(item) = source.get(*position) {
                member.add_missing_permission(source.requirements(&item.message).permission);
            }
        }
    }

    /// Removes a member, and makes its messages wait for the others.
    pub(super) fn remove_member(&mut self, id: MemberId, now_ms: u64) {
        let held = self.members.get(&id).into_iter().flat_map(Member::held);
        for position in held.map(|message| message.position).collect::<Vec<_>>() {
            self.revoke(id, position, now_ms);
        }
        self.members.remove(&id);
        // A lane may be parked for a message that this member had claimed.
        self.lanes.recheck_parked();
    }
}
