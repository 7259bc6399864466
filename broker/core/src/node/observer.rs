//! The router's callbacks for the cluster: lost sessions, takeovers, fencing, forwarded messages, wills and the queues
//! of shared subscriptions.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use rollcall_cluster::ClusterObserver;
use rollcall_cluster::forward::LinkMessage;
use rollcall_proto::ids::{GroupId, NodeEpoch};
use rollcall_proto::message::Message;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::node::ActivitySample;
use rollcall_proto::schema::roster::Release;
use rollcall_proto::schema::shard::DeadLetterReason;
use rollcall_state::inbox::ShardEffects;
use rollcall_state::roster::{Roster, RosterEffects, SessionOwner};
use rollcall_state::shared_group::{GroupQueue, SharedGroup};
use tokio::sync::oneshot;

use super::dead_letter::to_dead_letter;
use super::{PublishBatch, Router, shared};
use crate::router::drain::redirect_clients;
use crate::router::mailbox::CloseRequest;

/// The minimum time between two warnings about groups that got no queue.
const MISSING_QUEUE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl ClusterObserver for Router {
    fn on_roster_changed(&self, effects: &RosterEffects, epoch: NodeEpoch, is_own: bool) {
        let roster = self.cluster.roster();
        let is_local = |owner: SessionOwner| (owner.node, owner.node_epoch) == (self.cluster.node_id(), epoch);
        for lost in effects.lost_connections.iter().filter(|lost| is_local(lost.owner)) {
            if let Some(mailbox) = self.connections.get(&lost.owner.connection) {
                let reason = DisconnectReason::from(lost.reason);
                mailbox.request_close(CloseRequest { reason, server_reference: None, released: true });
            }
        }
        let new_queues = effects.queue_changes.iter().filter(|change| change.is_new);
        for group in new_queues.filter_map(|change| roster.shared_group(&change.subscription)) {
            self.notify_local_members(&roster, group);
        }
        if !effects.registry_changes.is_empty() {
            self.group_metrics.update_groups(&roster);
        }
        // Disconnects are counted on the node that proposed them. The node that an event names would not do: it may be
        // dead and not declared down yet, when its clients return on other nodes.
        if is_own {
            self.group_metrics.count_disconnects(&roster, &effects.events);
            self.accounting.count_takeovers(&effects.events);
        }
        // The directory takes its own locks before the roster's.
        drop(roster);
        effects.registry_changes.iter().for_each(|change| self.directory.on_entry_changed(change));
        if is_own {
            self.on_own_queue_changes(effects);
        }
    }

    fn on_roster_replaced(&self, is_up: bool) {
        self.directory.on_registry_replaced();
        let roster = self.cluster.roster();
        self.group_metrics.update_groups(&roster);
        if !is_up {
            return;
        }
        let local_owners = roster.owners().filter(|owner| owner.node == self.cluster.node_id());
        let owned: HashSet<u64> = local_owners.map(|owner| owner.connection).collect();
        for entry in self.connections.iter().filter(|entry| !owned.contains(entry.key())) {
            let reason = DisconnectReason::TakenOver;
            entry.value().request_close(CloseRequest { reason, server_reference: None, released: true });
        }
        for group in roster.shared_groups().filter(|group| group.queue().is_some()) {
            self.notify_local_members(&roster, group);
        }
    }

    fn take_over(&self, connection: u64) -> Option<oneshot::Receiver<Release>> {
        self.connections.get(&connection).map(|mailbox| mailbox.take_over())
    }

    fn on_fenced(&self) {
        for mailbox in self.mailboxes() {
            let reason = DisconnectReason::ServerInternalError;
            mailbox.request_close(CloseRequest { reason, server_reference: None, released: false });
        }
    }

    fn activity(&self, after: u64, step: u64) -> Vec<ActivitySample> {
        self.history.samples_after(after, step)
    }

    /// Redirects the given number of clients to each address, in the background.
    ///
    /// A request is ignored while an earlier one is in progress, because it was computed before that one had any
    /// effect.
    fn redirect_clients(&self, destinations: Vec<(String, u64)>) {
        let Some(router) = self.weak_self.upgrade() else { return };
        if self.is_rebalancing.swap(true, Ordering::AcqRel) {
            return;
        }
        let count: u64 = destinations.iter().map(|(_, count)| count).sum();
        let mailboxes = self.select_for_rebalance(count);
        tracing::info!(connections = mailboxes.len(), "redirecting clients to less loaded nodes");
        let addresses = destinations
            .into_iter()
            .flat_map(|(address, count)| std::iter::repeat_n(ByteString::from(address), count as usize));
        tokio::spawn(async move {
            redirect_clients(&mailboxes, addresses, router.drain_config.load().rate).await;
            router.is_rebalancing.store(false, Ordering::Release);
        });
    }

    fn on_forwarded(&self, link_messages: Vec<LinkMessage>) -> Vec<u64> {
        let mut batch = PublishBatch::default();
        let recipients = link_messages.iter().flat_map(|message| &message.recipients);
        let is_busy = |connection: &u64| self.connections.get(connection).is_some_and(|mailbox| mailbox.is_busy());
        let busy_connections = recipients.map(|recipient| recipient.connection).filter(is_busy).collect();
        for LinkMessage { message, recipients_only, recipients } in link_messages {
            if !recipients_only {
                self.deliver_locally(&mut batch, &message);
            }
            for recipient in recipients {
                // Flush first, so that earlier messages are not overtaken.
                self.flush(&mut batch);
                let connection = recipient.connection;
                let delivery = shared::delivery_for_recipient(message.clone(), recipient);
                match self.connections.get(&connection) {
                    Some(mailbox) => self.deliver_to_mailbox(mailbox.value(), delivery),
                    None => self.redeliver(vec![delivery]),
                }
            }
        }
        self.flush(&mut batch);
        busy_connections
    }

    fn on_inbox_drops(&self, shard: GroupId, effects: &ShardEffects) {
        self.charge_inbox_drops(shard, effects);
    }

    fn publish_dead_letter(
        &self,
        queue: &GroupQueue,
        message: Message,
        reason: DeadLetterReason,
    ) -> BoxFuture<'static, bool> {
        let letter = to_dead_letter(queue.name(), message, reason);
        let router = self.weak_self.upgrade();
        Box::pin(async move {
            let Some((router, letter)) = router.zip(letter) else { return false };
            router.send_dead_letter(Arc::new(letter)).await
        })
    }

    fn on_will(&self, message: Arc<Message>) {
        let mut batch = PublishBatch::default();
        self.deliver_locally(&mut batch, &message);
        self.flush(&mut batch);
        for group in &self.topic_routes(&message.topic).shared_groups {
            if let Some((mailbox, delivery)) = group.local_will_delivery(&message) {
                self.deliver_to_mailbox(&mailbox, delivery);
            }
        }
    }
}

impl Router {
    /// Deletes the queues that a batch of this node has ended, and reports the groups that it has left without one.
    fn on_own_queue_changes(&self, effects: &RosterEffects) {
        for queue in effects.queue_changes.iter().filter_map(|change| change.deleted.as_ref()) {
            self.cluster.delete_ended_queue(queue);
        }
        if let Some(subscription) = effects.groups_without_queue.first()
            && self.missing_queue_warnings.allows(MISSING_QUEUE_WARNING_INTERVAL)
        {
            tracing::warn!(
                %subscription,
                "a shared subscription got no queue, and possibly others: its client or the cluster has too many. Declare the group to give it one"
            );
        }
    }

    /// Has a group's members on this node join its queue.
    fn notify_local_members(&self, roster: &Roster, group: &SharedGroup) {
        let owners = group.member_ids().filter_map(|client_id| roster.session(client_id)?.owner);
        for owner in owners.filter(|owner| owner.node == self.cluster.node_id()) {
            if let Some(mailbox) = self.connections.get(&owner.connection) {
                mailbox.notify_groups_changed();
            }
        }
    }
}
