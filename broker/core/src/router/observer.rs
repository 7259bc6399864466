//! The router's callbacks for the cluster: lost sessions, takeovers, fencing, forwarded messages, wills and the queues
//! of shared subscriptions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use rollcall_cluster::forward::LinkMessage;
use rollcall_cluster::{ClusterObserver, DeadLetterOutcome};
use rollcall_proto::ids::{GroupId, NodeId};
use rollcall_proto::message::Message;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::node::ActivitySample;
use rollcall_proto::schema::roster::{LifecycleEvent, Release};
use rollcall_state::roster::{LostConnection, RegistryChange, Roster};
use rollcall_state::shared_group::scheduler::DeadLetterReason;
use rollcall_state::shared_group::{GroupQueue, SharedGroup};
use tokio::sync::oneshot;

use super::dead_letter::to_dead_letter;
use super::{PublishBatch, Router, shared};
use crate::router::drain::redirect_clients;
use crate::router::mailbox::CloseRequest;

impl ClusterObserver for Router {
    fn on_session_lost(&self, lost: &LostConnection) {
        if let Some(mailbox) = self.connections.get(&lost.owner.connection) {
            let reason = DisconnectReason::from(lost.reason);
            mailbox.request_close(CloseRequest { reason, server_reference: None, released: true });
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
        let mut mailboxes = self.mailboxes();
        mailboxes.truncate(count as usize);
        tracing::info!(connections = mailboxes.len(), "redirecting clients to less loaded nodes");
        let addresses = destinations
            .into_iter()
            .flat_map(|(address, count)| std::iter::repeat_n(ByteString::from(address), count as usize));
        tokio::spawn(async move {
            redirect_clients(&mailboxes, addresses, router.drain_config.load().rate).await;
            router.is_rebalancing.store(false, Ordering::Release);
        });
    }

    fn on_roster_replaced(&self, roster: &Roster) {
        self.group_metrics.update_groups(roster);
        let Some(cluster) = self.cluster.get() else { return };
        let local_node = cluster.node_id();
        let owned: std::collections::HashSet<u64> =
            roster.owners().filter(|owner| owner.node == local_node).map(|owner| owner.connection).collect();
        for entry in self.connections.iter().filter(|entry| !owned.contains(entry.key())) {
            let reason = DisconnectReason::TakenOver;
            entry.value().request_close(CloseRequest { reason, server_reference: None, released: true });
        }
        for group in roster.shared_groups().filter(|group| group.queue().is_some()) {
            self.notify_local_members(local_node, roster, group);
        }
        self.directory.on_registry_replaced();
    }

    fn on_forwarded(&self, link_messages: Vec<LinkMessage>) {
        let Some(cluster) = self.cluster.get() else { return };
        let mut batch = PublishBatch::default();
        for LinkMessage { message, recipients_only, recipients } in link_messages {
            if !recipients_only {
                self.deliver_locally(cluster, &mut batch, &message);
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
    }

    fn is_busy(&self, connection: u64) -> bool {
        self.connections.get(&connection).is_some_and(|mailbox| mailbox.is_busy())
    }

    fn on_registry_change(&self, change: &RegistryChange) {
        self.directory.on_entry_changed(change);
        if let Some(cluster) = self.cluster.get() {
            self.group_metrics.update_groups(&cluster.roster());
        }
    }

    /// Counts disconnects on the node that proposed them. The node that an event names would not do: it may be dead
    /// and not declared down yet, when its clients return on other nodes.
    fn on_own_batch_applied(&self, roster: &Roster, events: &[LifecycleEvent]) {
        // No other callback reports a snapshot that was installed before this node was up.
        self.group_metrics.update_groups(roster);
        self.group_metrics.count_disconnects(roster, events);
        self.accounting.count_takeovers(events);
    }

    fn on_inboxes_full(&self, shard: GroupId, full_inboxes: &[(Arc<str>, u64)]) {
        self.charge_full_inboxes(shard, full_inboxes);
    }

    fn on_group_queue_created(&self, subscription: &str) {
        let Some(cluster) = self.cluster.get() else { return };
        let roster = cluster.roster();
        if let Some(group) = roster.shared_group(subscription) {
            self.notify_local_members(cluster.node_id(), &roster, group);
        }
    }

    fn on_group_redeliveries(&self, count: u64) {
        self.meters.reassigned.increment(count);
    }

    fn publish_dead_letter(
        &self,
        queue: &GroupQueue,
        message: Message,
        reason: DeadLetterReason,
    ) -> BoxFuture<'static, DeadLetterOutcome> {
        let letter = to_dead_letter(queue.name(), message, reason);
        let router = self.weak_self.upgrade();
        Box::pin(async move {
            let Some(router) = router else { return DeadLetterOutcome::Kept };
            router.send_dead_letter(letter, reason).await
        })
    }

    fn on_will(&self, message: Arc<Message>) {
        let Some(cluster) = self.cluster.get() else { return };
        let mut batch = PublishBatch::default();
        self.deliver_locally(cluster, &mut batch, &message);
        self.flush(&mut batch);
        for group in &self.topic_routes(cluster, &message.topic).shared_groups {
            if let Some((mailbox, delivery)) = group.local_will_delivery(&message) {
                self.deliver_to_mailbox(&mailbox, delivery);
            }
        }
    }
}

impl Router {
    /// Has a group's members on this node join its queue.
    fn notify_local_members(&self, local_node: NodeId, roster: &Roster, group: &SharedGroup) {
        let owners = group.member_ids().filter_map(|client_id| roster.session(client_id)?.owner);
        for owner in owners.filter(|owner| owner.node == local_node) {
            if let Some(mailbox) = self.connections.get(&owner.connection) {
                mailbox.notify_groups_changed();
            }
        }
    }
}
