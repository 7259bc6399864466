//! This node's members of one shared subscription: the messages that they were assigned, and what they have to report.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::message::Message;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{
    GroupAssignment, GroupAssignments, GroupMemberJoined, GroupMemberReport, GroupReport, GroupStreamOpen,
};
use rollcall_state::message::{self, from_body};
use rollcall_state::shared_group::GroupQueue;
use rollcall_util::clock::boottime;
use tokio::sync::Notify;

/// How many completed positions are repeated on a new stream, in case the last dispatcher has not committed them.
const MAX_RECENT_COMPLETIONS: usize = 4_096;
/// A member's acknowledgements are reported at once when they have freed one in this many places of its window.
const URGENT_WINDOW_FRACTION: usize = 4;

/// A message from a group's queue for one member.
#[derive(Debug, Clone)]
pub struct SharedGroupMessage {
    pub position: u64,
    pub message: Arc<Message>,
    /// An earlier connection of the same session was given this message.
    pub dup: bool,
    /// The hash of its ordering key, or 0 if it has none.
    pub key: u64,
    /// It may only be sent if the previous message of its key was.
    pub continues_key: bool,
    /// How often it was sent to a member before.
    pub earlier_deliveries: u32,
    /// The size with which it counts towards the member's limit.
    pub bytes: usize,
}

/// What has become of a [`SharedGroupMessage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// The client has acknowledged it.
    Completed,
    /// The client has acknowledged it with an error code.
    Rejected,
    /// It has expired before it could be sent.
    Expired,
    /// The client may not receive it.
    Forbidden,
    /// The client cannot receive it, because of its size.
    Refused,
    /// It was not sent, and any member may get it.
    Returned,
}

/// What the dispatcher needs to know about a new member.
#[derive(Debug, Clone)]
pub struct SharedGroupMemberOptions {
    /// Identifies a persistent session across its connections. `None` for a clean session.
    pub session: Option<u64>,
    /// Whether the subscription has QoS 2.
    pub is_exactly_once: bool,
    /// How many unacknowledged messages the client accepts.
    pub window: usize,
    pub max_packet_bytes: Option<usize>,
    /// Woken when the member has new messages, or the timeout has changed.
    pub waker: Waker,
}

/// One connection's membership in a group with a queue. When it is dropped, its unsettled messages go to other members.
pub struct SharedGroupMember {
    members: Arc<LocalMembers>,
    number: u64,
}

/// The members of one queue on this node. Their connections and their link share it.
pub(super) struct LocalMembers {
    pub queue: Arc<GroupQueue>,
    state: Mutex<MembersState>,
    /// As the dispatcher has announced it, or 0.
    ack_timeout_ms: AtomicU64,
    /// Notified when there is something to report.
    pub report_pending: Notify,
    /// Notified as well if that report should not be delayed.
    pub report_urgent: Notify,
}

#[derive(Default)]
struct MembersState {
    members: BTreeMap<u64, MemberState>,
    /// The changes since the last report, by member.
    changes: BTreeMap<u64, GroupMemberReport>,
    recent_completions: VecDeque<u64>,
    /// Whether the dispatcher has asked for reports without delay.
    is_urgent: bool,
    /// Whether it distinguishes [`Settlement::Rejected`] from [`Settlement::Completed`].
    reports_rejections: bool,
}

struct MemberState {
    options: SharedGroupMemberOptions,
    /// The messages that the connection has not taken yet.
    waiting: VecDeque<SharedGroupMessage>,
    /// The positions of all messages that are not settled, in the order of their arrival.
    held: VecDeque<u64>,
    /// Those of them that have timed out.
    timed_out: Vec<u64>,
}

impl MemberState {
    fn joined_report(&self, number: u64) -> GroupMemberReport {
        let joined = GroupMemberJoined {
            session: self.options.session.unwrap_or(0),
            exactly_once: self.options.is_exactly_once,
            held: self.held.iter().copied().collect(),
            max_packet_bytes: self.options.max_packet_bytes.unwrap_or(0) as u32,
            reports_failures: true,
        };
        let window = self.options.window as u32;
        let timed_out = self.timed_out.clone();
        GroupMemberReport { member: number, joined: Some(joined), window, timed_out, ..GroupMemberReport::default() }
    }
}

impl MembersState {
    /// Returns the pending report of a member, with its current window.
    fn change_of(&mut self, number: u64) -> &mut GroupMemberReport {
        let window = self.members.get(&number).map_or(0, |member| member.options.window);
        let change = self.changes.entry(number).or_default();
        change.member = number;
        change.window = window as u32;
        change
    }

    /// Records what has become of a message. Returns whether the dispatcher should learn of it at once.
    fn settle(&mut self, number: u64, position: u64, settlement: Settlement) -> bool {
        let Some(member) = self.members.get_mut(&number) else { return false };
        let Some(index) = member.held.iter().position(|held| *held == position) else { return false };
        member.held.remove(index);
        member.timed_out.retain(|timed_out| *timed_out != position);
        let settlement = if settlement == Settlement::Rejected && !self.reports_rejections {
            Settlement::Completed
        } else {
            settlement
        };
        if settlement == Settlement::Completed {
            if self.recent_completions.len() == MAX_RECENT_COMPLETIONS {
                self.recent_completions.pop_front();
            }
            self.recent_completions.push_back(position);
        }
        let is_urgent = self.is_urgent;
        let change = self.change_of(number);
        match settlement {
            Settlement::Completed => change.completed.push(position),
            Settlement::Rejected => change.rejected.push(position),
            Settlement::Expired => {
                change.completed.push(position);
                change.expired.push(position);
            }
            Settlement::Forbidden => {
                change.refused.push(position);
                change.forbidden.push(position);
            }
            Settlement::Refused => change.refused.push(position),
            Settlement::Returned => change.returned.push(position),
        }
        is_urgent
            || settlement != Settlement::Completed
            || change.completed.len() * URGENT_WINDOW_FRACTION >= change.window as usize
    }
}

impl LocalMembers {
    pub fn new(queue: Arc<GroupQueue>) -> Arc<Self> {
        Arc::new(LocalMembers {
            queue,
            state: Mutex::default(),
            ack_timeout_ms: AtomicU64::new(0),
            report_pending: Notify::new(),
            report_urgent: Notify::new(),
        })
    }

    /// Changes the state, and wakes the link if there is something new to report. `change` returns whether it is urgent.
    fn update(&self, change: impl FnOnce(&mut MembersState) -> bool) {
        let mut state = self.state.lock();
        let was_pending = !state.changes.is_empty();
        let is_urgent = change(&mut state);
        let is_pending = !state.changes.is_empty();
        drop(state);
        if is_urgent {
            self.report_urgent.notify_one();
        }
        if is_pending && !was_pending {
            self.report_pending.notify_one();
        }
    }

    /// Adds a member. Its number must be new on this node.
    pub fn join(self: &Arc<Self>, number: u64, options: SharedGroupMemberOptions) -> SharedGroupMember {
        self.update(|state| {
            let member =
                MemberState { options, waiting: VecDeque::new(), held: VecDeque::new(), timed_out: Vec::new() };
            state.changes.insert(number, member.joined_report(number));
            state.members.insert(number, member);
            true
        });
        SharedGroupMember { members: self.clone(), number }
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().members.is_empty()
    }

    /// Returns the first report of a new stream, which describes the whole state.
    pub fn full_report(&self, node: NodeId) -> GroupReport {
        let mut state = self.state.lock();
        state.changes.clear();
        let completed = state.recent_completions.iter().copied().collect();
        let open = GroupStreamOpen { inbox_id: self.queue.inbox_id.to_string(), node: node.0, completed };
        let members = state.members.iter().map(|(number, member)| member.joined_report(*number)).collect();
        GroupReport { open: Some(open), members }
    }

    /// Takes the changes since the last report, if there are any.
    pub fn take_report(&self) -> Option<GroupReport> {
        let changes = std::mem::take(&mut self.state.lock().changes);
        (!changes.is_empty()).then(|| GroupReport { open: None, members: changes.into_values().collect() })
    }

    /// Passes assigned messages to their members. The dispatcher takes back those for a member that has left.
    pub fn receive(&self, assignments: GroupAssignments) {
        let now = boottime();
        let mut wakers = Vec::new();
        self.update(|state| {
            state.is_urgent = assignments.is_urgent;
            state.reports_rejections = assignments.reports_rejections;
            if self.ack_timeout_ms.swap(assignments.ack_timeout_ms, Ordering::Relaxed) != assignments.ack_timeout_ms {
                wakers.extend(state.members.values().map(|member| member.options.waker.clone()));
            }
            let mut is_urgent = state.is_urgent && !state.changes.is_empty();
            for assignment in assignments.messages {
                let GroupAssignment { member: number, position, dup, key, continues_key, earlier_deliveries, .. } =
                    assignment;
                let bytes = assignment.message.len();
                let Some(member) = state.members.get_mut(&number) else { continue };
                member.held.push_back(position);
                match from_body(assignment.message, message::expires_at(assignment.expires_in_ms, now)) {
                    Some(_) if member.options.window == 0 => {
                        is_urgent |= state.settle(number, position, Settlement::Returned)
                    }
                    Some(message) => {
                        if member.waiting.is_empty() {
                            wakers.push(member.options.waker.clone());
                        }
                        let message = Arc::new(message);
                        member.waiting.push_back(SharedGroupMessage {
                            position,
                            message,
                            dup,
                            key,
                            continues_key,
                            earlier_deliveries,
                            bytes,
                        });
                    }
                    None => is_urgent |= state.settle(number, position, Settlement::Refused),
                }
            }
            is_urgent
        });
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl SharedGroupMember {
    pub fn queue(&self) -> &Arc<GroupQueue> {
        &self.members.queue
    }

    /// Returns whether [`Self::take_messages`] would return any.
    pub fn has_messages(&self) -> bool {
        self.members.state.lock().members.get(&self.number).is_some_and(|member| !member.waiting.is_empty())
    }

    /// Takes up to `limit` messages, in order. Each must be passed to [`Self::settle`] later.
    pub fn take_messages(&self, limit: usize) -> Vec<SharedGroupMessage> {
        let mut state = self.members.state.lock();
        let Some(MemberState { waiting, .. }) = state.members.get_mut(&self.number) else { return Vec::new() };
        waiting.drain(..limit.min(waiting.len())).collect()
    }

    pub fn settle(&self, position: u64, settlement: Settlement) {
        self.members.update(|state| state.settle(self.number, position, settlement));
    }

    /// Returns how long the client may take to acknowledge its oldest message. `None` if the dispatcher measures that.
    pub fn ack_timeout(&self) -> Option<Duration> {
        Some(self.members.ack_timeout_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0).map(Duration::from_millis)
    }

    /// Returns whether a [`Settlement::Rejected`] message stays with its group.
    pub fn keeps_rejected(&self) -> bool {
        self.members.state.lock().reports_rejections
    }

    /// Frees an unacknowledged message for the other members. It must still be settled if the client responds.
    ///
    /// With `is_failure`, this counts as a failed delivery.
    pub fn time_out(&self, position: u64, is_failure: bool) {
        self.members.update(|state| {
            let Some(member) = state.members.get_mut(&self.number) else { return false };
            member.timed_out.push(position);
            let change = state.change_of(self.number);
            if is_failure { &mut change.failed } else { &mut change.timed_out }.push(position);
            true
        });
    }

    /// Reports that the client has acknowledged nothing for a whole timeout.
    pub fn report_stalled(&self) {
        self.report(|change| change.is_stalled = true);
    }

    /// Reports that the client may now be allowed to receive what it has refused.
    pub fn report_permissions_changed(&self) {
        self.report(|change| change.permissions_changed = true);
    }

    fn report(&self, add: impl FnOnce(&mut GroupMemberReport)) {
        self.members.update(|state| {
            add(state.change_of(self.number));
            true
        });
    }

    /// Changes how many unacknowledged messages the member accepts.
    ///
    /// 0 is final: it returns the messages that were not taken. A member that resumed could get later ones before them.
    pub fn set_window(&self, window: usize) {
        self.members.update(|state| {
            let Some(member) = state.members.get_mut(&self.number) else { return false };
            member.options.window = window;
            let unsent = if window == 0 { std::mem::take(&mut member.waiting) } else { VecDeque::new() };
            for message in unsent {
                state.settle(self.number, message.position, Settlement::Returned);
            }
            state.change_of(self.number);
            window == 0
        });
    }
}

impl Drop for SharedGroupMember {
    fn drop(&mut self) {
        // Return the unsent messages first, so that none of them counts as delivered.
        self.set_window(0);
        self.members.update(|state| {
            state.members.remove(&self.number);
            state.change_of(self.number).left = true;
            true
        });
    }
}
