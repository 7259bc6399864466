//! Routes the messages that come from the cluster instead of a local client: forwarded messages, wills and dead letters.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rollcall_cluster::forward::{LinkMessage, Qos0Connections};
use rollcall_proto::message::Message;
use rollcall_schema::shard::DeadLetterReason;
use rollcall_state::shared_group::GroupQueue;

use super::dead_letter::to_dead_letter;
use super::{PublishBatch, Router, shared};

impl Router {
    /// Delivers messages from another node. Returns the busy connections among their recipients.
    pub(crate) fn deliver_forwarded(&self, link_messages: Vec<LinkMessage>) -> Vec<u64> {
        let mut batch = PublishBatch::default();
        let recipients = link_messages.iter().flat_map(|message| &message.recipients);
        let is_busy = |connection: &u64| self.connections.get(connection).is_some_and(|mailbox| mailbox.is_busy());
        let busy_connections = recipients.map(|recipient| recipient.connection).filter(is_busy).collect();
        for LinkMessage { message, recipients_only, recipients, qos0_connections } in link_messages {
            if !recipients_only {
                self.deliver_locally(&mut batch, &message, qos0_connections);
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

    /// Publishes a dead letter on its topic. The result is whether that has succeeded.
    pub(crate) fn publish_dead_letter(
        &self,
        queue: &GroupQueue,
        message: Message,
        reason: DeadLetterReason,
    ) -> BoxFuture<'static, bool> {
        let letter = to_dead_letter(queue.name(), message, reason, self.cluster.has_tenants());
        let router = self.weak_self.upgrade();
        Box::pin(async move {
            let Some((router, letter)) = router.zip(letter) else { return false };
            router.send_dead_letter(Arc::new(letter)).await
        })
    }

    /// Delivers a will to the local subscribers.
    pub(crate) fn deliver_will(&self, message: Arc<Message>, qos0_connections: Option<Qos0Connections>) {
        let mut batch = PublishBatch::default();
        self.deliver_locally(&mut batch, &message, qos0_connections);
        self.flush(&mut batch);
        for group in &self.topic_routes(&message.topic).shared_groups {
            if let Some((mailbox, delivery)) = group.local_will_delivery(&message) {
                self.deliver_to_mailbox(&mailbox, delivery);
            }
        }
    }
}
