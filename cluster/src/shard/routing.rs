//! Puts each command into the queue of the right shard, and keeps this node's commands in order across a split.
//!
//! A command may go to a child only when all earlier ones for its key are settled in the parent. So the node does not route
//! by the roster's map, but by the splits that it has *activated*. The parent's proposer activates a split between two
//! batches, and moves what is still waiting in the same step.

use futures_util::future::join_all;
use prost::Message as _;
use rollcall_schema::ids::{GroupId, Slot};
use rollcall_schema::message::WireMessage;
use rollcall_schema::shard::{Enqueue, ShardCommand, ShardTargets, SweepExpired, shard_command, shard_outcome};
use rollcall_state::shard_map::ShardMap;
use tokio::sync::oneshot;

use super::queue::{ReplySlot, ShardProposal};
use super::{ShardResponse, ShardRouter};
use crate::node::task::spawn_boxed;

impl ShardRouter {
    /// Queues a command for `shard`, or for those of its children that have the command's keys now. It is dropped if the
    /// roster does not know the shard.
    pub(super) fn route(&self, shard: GroupId, command: ShardCommand, reply: ReplySlot, is_lazy: bool) {
        let Some((initial_shard, _)) = self.locate(shard) else { return };
        // The lock is held until the command is queued, so that an activation cannot miss it.
        let active = self.active_splits.read();
        if active.version() > 0 {
            return self.push_by_key(&active, shard, command, reply, is_lazy);
        }
        let is_for_shard = shard == initial_shard || shard_of_command(&active, &command).is_none();
        self.push(if is_for_shard { shard } else { initial_shard }, command, reply, is_lazy);
    }

    /// Returns the shard in whose queue the commands for `shard` wait, if the roster knows it.
    pub(super) fn queue_of(&self, shard: GroupId) -> Option<GroupId> {
        let (initial_shard, first_slot) = self.locate(shard)?;
        let Some(first_slot) = first_slot else { return Some(shard) };
        let active = self.active_splits.read();
        Some(if active.version() > 0 { active.shard_of_slot(first_slot) } else { initial_shard })
    }

    /// Returns the initial shard from which `shard` descends, and its first slot if it is a child.
    fn locate(&self, shard: GroupId) -> Option<(GroupId, Option<Slot>)> {
        let map = &self.env.replica.topology().shard_map;
        if (1..=map.initial_count).contains(&shard.0) {
            return Some((shard, None));
        }
        let first_slot = Slot(map.origin_of(shard)?.first_slot);
        Some((map.initial_shard_of(first_slot), Some(first_slot)))
    }

    /// Activates the splits of `parent` in `map`. `unsent` are the commands that its proposer has taken from the queue. They
    /// and the rest of the queue are routed again.
    pub(super) fn activate_splits(
        &self,
        parent: GroupId,
        map: &ShardMap,
        unsent: impl Iterator<Item = (ShardCommand, ReplySlot)>,
    ) {
        // This keeps `route` out until all waiting commands have moved, so that no new one can overtake them in a
        // child.
        let mut active = self.active_splits.write();
        active.initial_count = map.initial_count;
        active.splits.retain(|split| split.parent() != parent);
        for split in map.splits_since(0, parent) {
            active.splits.push(*split);
            // Without a time, the first batch would have no deadline.
            self.client(split.child()).observe_time(self.env.replica.clock().now());
        }
        active.splits.sort_by_key(|split| split.child);
        let queued = self.client(parent).queue().take_batch(usize::MAX, usize::MAX);
        // `unsent` left the queue earlier, and so comes first.
        for (command, reply) in unsent.chain(queued.into_iter().map(|proposal| (proposal.command, proposal.reply))) {
            self.push_by_key(&active, parent, command, reply, false);
        }
        // The children exist only once a batch has brought the parent this map, even if all commands have moved.
        let no_change = ShardCommand { kind: Some(shard_command::Kind::Sweep(SweepExpired::default())) };
        self.push(parent, no_change, ReplySlot::unused(), false);
    }

    fn push_by_key(&self, map: &ShardMap, shard: GroupId, command: ShardCommand, reply: ReplySlot, is_lazy: bool) {
        let shard = shard_of_command(map, &command).unwrap_or(shard);
        match command.kind {
            Some(shard_command::Kind::Enqueue(enqueue))
                if enqueue.targets.iter().skip(1).any(|target| map.shard_of_inbox(&target.client_id) != shard) =>
            {
                self.push_in_parts(map, enqueue, reply)
            }
            Some(_) | None => self.push(shard, command, reply, is_lazy),
        }
    }

    /// Queues a message whose targets a split has separated. Its caller gets one response, when all parts have theirs.
    fn push_in_parts(&self, map: &ShardMap, mut enqueue: Enqueue, reply: ReplySlot) {
        let mut responses = Vec::new();
        for ShardTargets { shard, targets } in map.group_targets(std::mem::take(&mut enqueue.targets)) {
            let (sender, response) = oneshot::channel();
            let kind = Some(shard_command::Kind::Enqueue(Enqueue { targets, ..enqueue.clone() }));
            let part = ReplySlot { sender, in_flight: reply.in_flight.clone(), ..reply };
            self.push(GroupId(shard), ShardCommand { kind }, part, false);
            responses.push(response);
        }
        spawn_boxed(join_responses(responses, reply.sender));
    }

    fn push(&self, shard: GroupId, command: ShardCommand, reply: ReplySlot, is_lazy: bool) {
        let client = self.client(shard);
        let proposal = ShardProposal::new(command, reply);
        if is_lazy { client.queue().push_lazy(proposal) } else { client.queue().push(proposal) }
    }
}

/// Returns the shard of a command's first key, or `None` if the command is meant for one shard whatever its keys are.
fn shard_of_command(map: &ShardMap, command: &ShardCommand) -> Option<GroupId> {
    use shard_command::Kind;
    let inbox_id = match command.kind.as_ref()? {
        Kind::Open(open) => &open.client_id,
        Kind::Enqueue(enqueue) => &enqueue.targets.first()?.client_id,
        Kind::Acknowledge(acknowledge) => &acknowledge.client_id,
        Kind::ReceiveQos2(receive) => &receive.client_id,
        Kind::CompleteQos2(complete) => &complete.client_id,
        Kind::Close(close) => &close.client_id,
        Kind::Cancel(cancel) => &cancel.client_id,
        Kind::TakeFromGroup(take) => &take.inbox_id,
        Kind::PurgeGroup(purge) => &purge.inbox_id,
        Kind::ReleaseClaim(release) => &release.inbox_id,
        Kind::MoveDeadLetter(letter) => &letter.inbox_id,
        Kind::RetryDeadLetters(retry) => &retry.inbox_id,
        Kind::Retain(retain) => {
            let message = WireMessage::decode(retain.message.clone()).ok()?;
            return Some(map.shard_of(std::str::from_utf8(&message.topic).ok()?));
        }
        Kind::ConfirmHandoffs(_)
        | Kind::ConfirmReceipts(_)
        | Kind::Delay(_)
        | Kind::AdvanceDelayed(_)
        | Kind::CancelDelayed(_)
        | Kind::Sweep(_)
        | Kind::ForgetOrigins(_)
        | Kind::DiscardBodies(_) => return None,
    };
    Some(map.shard_of_inbox(inbox_id))
}

/// Sends the first refusal among the parts of a message, or the sum of their counts. If a part gets no response, neither does
/// the caller.
async fn join_responses(parts: Vec<oneshot::Receiver<ShardResponse>>, mut caller: oneshot::Sender<ShardResponse>) {
    let responses = tokio::select! {
        responses = join_all(parts) => responses,
        // The parts must see that nobody waits for them.
        () = caller.closed() => return,
    };
    let add = |mut sum: ShardResponse, part: ShardResponse| {
        if let shard_outcome::Kind::Done(done) = &mut sum.outcome {
            let Ok(count) = part.count() else { return part };
            done.count += count;
        }
        sum
    };
    let responses: Result<Vec<_>, _> = responses.into_iter().collect();
    if let Some(joined) = responses.unwrap_or_default().into_iter().reduce(add) {
        // The caller may have been cancelled.
        let _ = caller.send(joined);
    }
}
