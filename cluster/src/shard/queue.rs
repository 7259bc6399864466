//! The queue of commands for a shard's next batch, with soft limits on their number and size.

use std::collections::VecDeque;

use parking_lot::Mutex;
use prost::Message as _;
use rollcall_schema::shard::ShardCommand;
use tokio::sync::{Notify, oneshot, watch};

use super::in_flight::InFlightPermit;
use super::response::ShardResponse;

/// Who has published a message. That decides when its command is obsolete, after this node's lease has lapsed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PublishSource {
    /// The command is obsolete if the client has left this node.
    #[default]
    Client,
    /// A delayed message is due, and its client may be anywhere. The command is obsolete if nobody waits for it any more.
    DelayQueue,
}

/// The reply channel of a shard command, with what is needed to decide whether the command is still wanted.
#[derive(Debug)]
pub(crate) struct ReplySlot {
    pub sender: oneshot::Sender<ShardResponse>,
    /// For a retained message, the connection that has published it, or 0 if there is none.
    pub retained_by: Option<u64>,
    /// Set if the command is a publish that can become obsolete.
    pub source: Option<PublishSource>,
    /// Counts the command's message until the command is settled or dropped.
    pub in_flight: Option<InFlightPermit>,
}

impl ReplySlot {
    /// Returns the slot of a command whose response nobody waits for.
    pub(crate) fn unused() -> Self {
        ReplySlot { sender: oneshot::channel().0, retained_by: None, source: None, in_flight: None }
    }
}

/// A queued shard command with its reply channel.
pub(crate) struct ShardProposal {
    pub command: ShardCommand,
    pub reply: ReplySlot,
    size_bytes: usize,
}

impl ShardProposal {
    pub(crate) fn new(command: ShardCommand, reply: ReplySlot) -> Self {
        let size_bytes = command.encoded_len();
        ShardProposal { command, reply, size_bytes }
    }

    /// Returns whether this is a retained message whose publisher has stopped waiting. The client may have moved to
    /// another node, so the message is dropped.
    fn is_cancelled(&self) -> bool {
        self.reply.retained_by.is_some() && self.reply.sender.is_closed()
    }
}

#[derive(Default)]
struct QueueState {
    commands: VecDeque<ShardProposal>,
    bytes: usize,
    max_bytes: usize,
    /// Whether a command is queued that is not lazy.
    is_urgent: bool,
    wake_condition: WakeCondition,
}

/// What the proposer waits for.
#[derive(Clone, Copy, Default)]
enum WakeCondition {
    NonEmpty,
    #[default]
    Urgent,
}

/// This many lazy commands are worth a log entry of their own.
const MAX_LAZY_COMMANDS: usize = 256;

impl QueueState {
    fn meets_wake_condition(&self) -> bool {
        match self.wake_condition {
            WakeCondition::NonEmpty => !self.commands.is_empty(),
            WakeCondition::Urgent => self.is_urgent || self.commands.len() >= MAX_LAZY_COMMANDS,
        }
    }

    fn push(&mut self, proposal: ShardProposal) {
        self.bytes += proposal.size_bytes;
        self.commands.push_back(proposal);
    }
}

/// The commands that wait for one shard's next batch. It has many producers and one consumer.
pub(crate) struct ShardQueue {
    state: Mutex<QueueState>,
    max_commands: usize,
    wake_condition_met: Notify,
    /// Changes whenever commands are removed.
    dequeued: watch::Sender<()>,
}

impl ShardQueue {
    pub(crate) fn new(max_commands: usize, max_bytes: usize) -> Self {
        ShardQueue {
            state: Mutex::new(QueueState { max_bytes, ..QueueState::default() }),
            max_commands,
            wake_condition_met: Notify::new(),
            dequeued: watch::Sender::new(()),
        }
    }

    /// Changes the limit on the size. Those that wait for capacity notice it with the next batch.
    pub(crate) fn set_max_bytes(&self, max_bytes: usize) {
        self.state.lock().max_bytes = max_bytes;
    }

    /// Returns whether the queue is below both of its limits.
    pub(crate) fn has_capacity(&self) -> bool {
        self.is_below_limits(&self.state.lock())
    }

    fn is_below_limits(&self, state: &QueueState) -> bool {
        state.commands.len() < self.max_commands && state.bytes < state.max_bytes
    }

    /// Waits until the queue is below both of its limits.
    pub(crate) async fn wait_for_capacity(&self) {
        let mut taken = self.dequeued.subscribe();
        // The channel never closes, because `self` holds the sender.
        while !self.has_capacity() && taken.changed().await.is_ok() {}
    }

    /// Appends a command, even if the queue is full. The limits only apply to callers that can wait.
    pub(crate) fn push(&self, proposal: ShardProposal) {
        self.update(|state| {
            state.push(proposal);
            state.is_urgent = true;
        });
    }

    /// Appends a command that does not end [`Self::wait_until_urgent`].
    pub(crate) fn push_lazy(&self, proposal: ShardProposal) {
        self.update(|state| state.push(proposal));
    }

    /// Changes the state, and wakes the proposer if that is what it waits for.
    fn update(&self, change: impl FnOnce(&mut QueueState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let must_wake = state.meets_wake_condition();
        drop(state);
        if must_wake {
            self.wake_condition_met.notify_one();
        }
    }

    /// Waits until a command is queued. Only the consumer may call it.
    pub(crate) async fn wait_until_non_empty(&self) {
        self.wait_for(WakeCondition::NonEmpty).await;
    }

    /// Waits until the queued commands should not be delayed any more. Only the consumer may call it.
    pub(crate) async fn wait_until_urgent(&self) {
        self.wait_for(WakeCondition::Urgent).await;
    }

    async fn wait_for(&self, condition: WakeCondition) {
        while !self.set_wake_condition(condition) {
            self.wake_condition_met.notified().await;
        }
    }

    /// Sets the wake condition, and returns whether it is met already.
    fn set_wake_condition(&self, condition: WakeCondition) -> bool {
        let mut state = self.state.lock();
        state.wake_condition = condition;
        state.meets_wake_condition()
    }

    /// Removes the next commands in order, within the limits. A single command may exceed `max_bytes`.
    pub(crate) fn take_batch(&self, max_commands: usize, max_bytes: usize) -> Vec<ShardProposal> {
        let mut state = self.state.lock();
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(next) = state.commands.front() {
            bytes += next.size_bytes;
            if taken.len() == max_commands || bytes > max_bytes && !taken.is_empty() {
                break;
            }
            state.bytes -= next.size_bytes;
            taken.extend(state.commands.pop_front().filter(|proposal| !proposal.is_cancelled()));
        }
        state.is_urgent &= !state.commands.is_empty();
        drop(state);
        self.dequeued.send_replace(());
        taken
    }

    /// Drops the commands that are not wanted. Their callers see a closed reply channel.
    pub(crate) fn retain(&self, is_wanted: impl Fn(&ShardCommand, &ReplySlot) -> bool) {
        let mut state = self.state.lock();
        state.commands.retain(|proposal| is_wanted(&proposal.command, &proposal.reply));
        state.bytes = state.commands.iter().map(|proposal| proposal.size_bytes).sum();
        drop(state);
        self.dequeued.send_replace(());
    }

    /// Drops all commands. Their callers see a closed reply channel.
    pub(crate) fn clear(&self) {
        let mut state = self.state.lock();
        state.commands = VecDeque::new();
        state.bytes = 0;
        state.is_urgent = false;
        drop(state);
        self.dequeued.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use rollcall_schema::shard::{Enqueue, shard_command};

    use super::*;

    fn proposal(bytes: usize) -> ShardProposal {
        let enqueue = Enqueue { message: vec![0; bytes].into(), ..Enqueue::default() };
        let reply = ReplySlot::unused();
        ShardProposal::new(ShardCommand { kind: Some(shard_command::Kind::Enqueue(enqueue)) }, reply)
    }

    #[test]
    fn batch_is_limited_by_count_and_bytes_but_never_empty() {
        let queue = ShardQueue::new(10, 1 << 20);
        for bytes in [5_000, 400, 400, 1, 1, 1] {
            queue.push(proposal(bytes));
        }
        let sizes = || queue.take_batch(2, 1_000).iter().map(|proposal| proposal.size_bytes / 400).collect::<Vec<_>>();
        assert_eq!([sizes(), sizes(), sizes(), sizes(), sizes()], [vec![12], vec![1, 1], vec![0, 0], vec![0], vec![]]);
    }

    #[test]
    fn lazy_commands_become_urgent_with_another_command_or_their_number() {
        let triggers: [fn(&ShardQueue); 2] = [
            |queue| queue.push(proposal(1)),
            |queue| (1..MAX_LAZY_COMMANDS).for_each(|_| queue.push_lazy(proposal(1))),
        ];
        let queue = ShardQueue::new(1_000, 1 << 20);
        for trigger in triggers {
            queue.push_lazy(proposal(400));
            let mut urgent = Box::pin(queue.wait_until_urgent());
            assert!(urgent.as_mut().now_or_never().is_none());
            trigger(&queue);
            assert!(urgent.now_or_never().is_some());
            assert!(queue.take_batch(1_000, 1 << 20)[0].size_bytes > 400, "the lazy command keeps its place");
        }
    }

    #[test]
    fn full_queue_regains_capacity_after_batch_is_taken() {
        for queue in [ShardQueue::new(2, 1 << 20), ShardQueue::new(10, 2_000)] {
            for _ in 0..2 {
                queue.push(proposal(1_500));
            }
            assert!(!queue.has_capacity());
            let mut state = Box::pin(queue.wait_for_capacity());
            assert!(state.as_mut().now_or_never().is_none());
            queue.take_batch(10, 1 << 20);
            assert!(state.as_mut().now_or_never().is_some());
        }
    }
}
