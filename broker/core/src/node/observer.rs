//! The node's callbacks for the cluster: lost sessions, takeovers, fencing, changed permissions, and messages from other nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_access::{AccessChanges, AccessDirectory};
use rollcall_cluster::forward::{LinkMessage, Qos0Connections};
use rollcall_cluster::{Cluster, ClusterObserver, DelayedMessage, DeliveryReceipt};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::reason::DisconnectReason;
use rollcall_schema::ids::{GroupId, NodeEpoch};
use rollcall_schema::node::ActivitySample;
use rollcall_schema::roster::Release;
use rollcall_schema::roster::TenantQuota;
use rollcall_schema::shard::DeadLetterReason;
use rollcall_state::inbox::ShardEffects;
use rollcall_state::roster::{Roster, RosterEffects, SessionOwner};
use rollcall_state::shared_group::{GroupQueue, SharedGroup};
use rollcall_util::throttle::LogThrottle;
use tokio::sync::oneshot;

use super::redirect::Rebalancer;
use crate::accounting::drop_cause::DropCause;
use crate::monitoring::NodeMonitoring;
use crate::router::Router;
use crate::router::mailbox::{CloseRequest, Mailbox};

/// The minimum time between two warnings about groups that got no queue.
const MISSING_QUEUE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Passes each notification of the cluster to the part of the node that it concerns.
pub(super) struct NodeObserver {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub directory: Arc<AccessDirectory>,
    pub monitoring: Arc<NodeMonitoring>,
    pub rebalancer: Arc<Rebalancer>,
    pub missing_queue_warnings: LogThrottle,
}

impl ClusterObserver for NodeObserver {
    fn on_roster_changed(&self, effects: &RosterEffects, epoch: NodeEpoch, is_own: bool) {
        let roster = self.cluster.roster();
        if effects.has_kick {
            self.directory.forget_cached_logins();
        }
        let is_local = |owner: SessionOwner| (owner.node, owner.node_epoch) == (self.cluster.node_id(), epoch);
        for lost in effects.lost_connections.iter().filter(|lost| is_local(lost.owner)) {
            if let Some(mailbox) = self.router.mailbox_of_connection(lost.owner.connection) {
                let reason = DisconnectReason::from(lost.reason);
                mailbox.request_close(CloseRequest { reason, server_reference: None, released: true });
            }
        }
        let new_queues = effects.queue_changes.iter().filter(|change| change.is_new);
        for group in new_queues.filter_map(|change| roster.shared_groups().get(&change.subscription)) {
            self.notify_local_members(&roster, group);
        }
        if !effects.registry_changes.is_empty() {
            self.monitoring.presence_groups.update_groups(&roster);
        }
        // Disconnects are counted on the node that proposed them. The node that an event names would not do: it may be
        // dead and not declared down yet, when its clients return on other nodes.
        if is_own {
            self.monitoring.presence_groups.count_disconnects(&roster, &effects.events);
            self.monitoring.accounting.count_takeovers(&effects.events);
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
        self.monitoring.presence_groups.update_groups(&roster);
        if !is_up {
            return;
        }
        let local_owners = roster.sessions().owners().filter(|owner| owner.node == self.cluster.node_id());
        let owned: HashSet<u64> = local_owners.map(|owner| owner.connection).collect();
        let lost = self.router.connection_numbers().into_iter().filter(|number| !owned.contains(number));
        for mailbox in lost.filter_map(|number| self.router.mailbox_of_connection(number)) {
            let reason = DisconnectReason::TakenOver;
            mailbox.request_close(CloseRequest { reason, server_reference: None, released: true });
        }
        for group in roster.shared_groups().iter().filter(|group| group.queue().is_some()) {
            self.notify_local_members(&roster, group);
        }
    }

    fn take_over(&self, connection: u64) -> Option<oneshot::Receiver<Release>> {
        self.router.mailbox_of_connection(connection).map(|mailbox| mailbox.take_over())
    }

    fn on_fenced(&self) {
        for mailbox in self.router.mailboxes() {
            let reason = DisconnectReason::ServerInternalError;
            mailbox.request_close(CloseRequest { reason, server_reference: None, released: false });
        }
    }

    fn activity(&self, after: u64, step: u64) -> Vec<ActivitySample> {
        self.monitoring.history.samples_after(after, step)
    }

    fn redirect_clients(&self, destinations: Vec<(String, u64)>) {
        self.rebalancer.start(&self.router, destinations);
    }

    fn on_forwarded(&self, messages: Vec<LinkMessage>) -> Vec<u64> {
        self.router.deliver_forwarded(messages)
    }

    fn on_will_over_quota(&self, will: &Message, quota: TenantQuota) {
        self.router.count_quota_refusal(self.cluster.tenant_of(&will.topic).unwrap_or_default(), quota);
        self.router.count_drop(&will.publisher, DropCause::TenantQuota);
    }

    fn on_inbox_drops(&self, shard: GroupId, effects: &ShardEffects) {
        self.router.charge_inbox_drops(shard, effects);
    }

    fn publish_dead_letter(
        &self,
        queue: &GroupQueue,
        message: Message,
        reason: DeadLetterReason,
    ) -> BoxFuture<'static, bool> {
        self.router.publish_dead_letter(queue, message, reason)
    }

    fn publish_receipts(&self, receipts: Vec<DeliveryReceipt>) -> BoxFuture<'static, bool> {
        let router = self.router.clone();
        Box::pin(async move { router.publish_receipts(receipts).await.is_ok() })
    }

    fn publish_delayed(&self, messages: Vec<DelayedMessage>) -> BoxFuture<'static, bool> {
        let router = self.router.clone();
        let directory = self.directory.clone();
        Box::pin(async move { router.publish_due(messages, &directory).await.is_ok() })
    }

    fn on_will(&self, message: Arc<Message>, qos0_connections: Option<Qos0Connections>) {
        self.router.deliver_will(message, qos0_connections);
    }
}

impl NodeObserver {
    /// Watches the registry, and has the connections affected by each change check their permissions again. Never
    /// returns.
    pub(super) async fn watch_registry(self: Arc<Self>) {
        loop {
            let changes = self.directory.next_changes().await;
            for mailbox in self.mailboxes_affected_by_access_changes(&changes) {
                mailbox.request_reauthorization();
            }
        }
    }

    /// Returns the mailboxes of the local connections whose certificate, client, device or user has changed.
    fn mailboxes_affected_by_access_changes(&self, changes: &AccessChanges) -> Vec<Arc<Mailbox>> {
        if changes.affects_all_clients() {
            return self.router.mailboxes();
        }
        let local = self.router.mailboxes().into_iter();
        let has_changed_certificate =
            |mailbox: &Arc<Mailbox>| mailbox.certificate_serial().is_some_and(|sn| changes.affects_certificate(sn));
        let mut mailboxes: Vec<_> = local.filter(has_changed_certificate).collect();
        let mailbox = |owner: SessionOwner| self.router.mailbox_of_connection(owner.connection);
        let local_node = self.cluster.node_id();
        {
            let roster = self.cluster.roster();
            let owners = changes
                .affected_client_ids()
                .filter_map(|client| roster.sessions().get(ClientId::from_validated(client))?.owner);
            let of_devices = changes
                .affected_device_usernames()
                .filter_map(|username| roster.sessions().of_device(username)?.1.owner);
            let owners = owners.chain(of_devices);
            mailboxes.extend(owners.filter(|owner| owner.node == local_node).filter_map(mailbox));
        }
        if !changes.affects_any_user() {
            return mailboxes;
        }
        // Scan a clone, which is cheap because it shares its data, so that the lock does not block new entries.
        let roster = self.cluster.roster().clone();
        let local = roster
            .sessions()
            .iter()
            .filter_map(|session| Some((session, session.owner.filter(|owner| owner.node == local_node)?)));
        let is_affected = |name: Option<&str>| name.is_some_and(|name| changes.affects_user(name));
        let affected = local.filter(|(session, _)| is_affected(session.peer.username()));
        mailboxes.extend(affected.filter_map(|(_, owner)| mailbox(owner)));
        mailboxes
    }

    /// Deletes the queues that a batch of this node has ended, and reports the groups that it has left without one.
    fn on_own_queue_changes(&self, effects: &RosterEffects) {
        for queue in effects.queue_changes.iter().filter_map(|change| change.deleted.as_ref()) {
            self.cluster.shared_queues().delete_ended_queue(queue);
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
        let owners = group.member_ids().filter_map(|client_id| roster.sessions().get(client_id)?.owner);
        for owner in owners.filter(|owner| owner.node == self.cluster.node_id()) {
            if let Some(mailbox) = self.router.mailbox_of_connection(owner.connection) {
                mailbox.notify_groups_changed();
            }
        }
    }
}
