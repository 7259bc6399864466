//! Applies the reports of nodes to a scheduler: members that join and leave, and messages that they settle.

use std::collections::HashSet;

use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::node::{GroupMemberJoined, GroupMemberReport, GroupReport};

use super::member::HeldMessage;
use super::{GroupScheduler, MemberId, QueueSource};

impl GroupScheduler {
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
            self.attach(id, joined, source, now_ms);
        }
        let Some(member) = self.members.get_mut(&id) else { return };
        member.window = report.window as usize;
        member.is_unresponsive &= report.completed.is_empty();
        for position in &report.completed {
            match self.settle(id, *position, now_ms) {
                Some(message) if self.attempts.contains_key(position) => self.complete(*position, message.key),
                Some(_) => self.completed.push(*position),
                None => self.complete_unheld(*position, source),
            }
        }
        for position in &report.refused {
            if let Some(message) = self.settle(id, *position, now_ms) {
                self.requeue(message).refused_by.push(id);
            }
        }
        for position in &report.returned {
            if let Some(message) = self.settle(id, *position, now_ms) {
                self.requeue(message);
            }
        }
        if report.left {
            let oldest = self.members.get(&id).and_then(|member| member.held().next().copied());
            self.remove_member(id, now_ms);
            if let Some(HeldMessage { position, key, .. }) = oldest {
                self.count_failure(position, key);
            }
        }
    }

    /// Adds a member or takes it back after its stream broke, with the messages that it says it has.
    fn attach(&mut self, id: MemberId, joined: &GroupMemberJoined, source: &mut impl QueueSource, now_ms: u64) {
        let member = self.members.entry(id).or_default();
        member.session = Some(joined.session).filter(|session| *session != 0);
        member.is_exactly_once = joined.exactly_once;
        member.detached_at_ms = None;
        member.clear_revoked();
        let assigned: HashSet<u64> = member.held().map(|message| message.position).collect();
        let arrived: HashSet<u64> = joined.held.iter().copied().collect();
        for position in assigned.difference(&arrived) {
            if let Some(message) = self.release(id, *position, now_ms) {
                self.requeue(message);
            }
        }
        for position in joined.held.iter().filter(|position| !assigned.contains(position)) {
            self.adopt(id, *position, source, now_ms);
        }
        self.lanes.unpark_all();
    }

    /// Lets a member keep a message from an earlier scheduler, unless this one has other plans for it or its lane.
    fn adopt(&mut self, id: MemberId, position: u64, source: &mut impl QueueSource, now_ms: u64) {
        let item = source.get(position);
        if let Some(item) = &item
            && position > self.scanned_up_to
            && self.lanes.get(item.key).is_none_or(|lane| lane.holder == Some(id) && lane.first_waiting().is_none())
            && self.known_ahead.insert(position)
        {
            self.hold(id, item, now_ms);
        } else if let Some(member) = self.members.get_mut(&id) {
            member.add_revoked(position, item.as_ref().map_or(0, |item| item.bytes));
            if item.is_none() {
                member.mark_finished(position);
            }
        }
    }

    /// Frees a message's place in a member's window. Returns the message unless it had been revoked.
    fn settle(&mut self, id: MemberId, position: u64, now_ms: u64) -> Option<HeldMessage> {
        let message = self.release(id, position, now_ms);
        if message.is_none() {
            self.members.get_mut(&id)?.release_revoked(position, now_ms);
        }
        message
    }

    /// Removes a held message from its member and its lane.
    pub(super) fn release(&mut self, id: MemberId, position: u64, now_ms: u64) -> Option<HeldMessage> {
        let member = self.members.get_mut(&id)?;
        let message = member.release(position, now_ms)?;
        member.lane_count -= usize::from(self.lanes.update(message.key, |lane| lane.release()));
        Some(message)
    }

    /// Removes a member, and makes its messages wait for the others.
    pub(super) fn remove_member(&mut self, id: MemberId, now_ms: u64) {
        self.revoke(id, |_| true, now_ms);
        self.members.remove(&id);
    }

    pub(super) fn complete(&mut self, position: u64, key: u64) {
        self.forget(position, key);
        self.completed.push(position);
    }

    /// Completes a message that was acknowledged late, or to an earlier scheduler.
    fn complete_unheld(&mut self, position: u64, source: &mut impl QueueSource) {
        let Some(item) = source.get(position) else { return };
        if position > self.scanned_up_to {
            self.known_ahead.insert(position);
        }
        self.complete(position, item.key);
    }
}
