//! The destinations of one publish, other than the local subscribers of ordinary subscriptions.

use std::sync::Arc;

use rollcall_cluster::forward::{LinkMessage, NodeLink};
use rollcall_proto::message::{Delivery, Message};
use rollcall_schema::ids::GroupId;
use rollcall_schema::node::ShareRecipient;
use rollcall_schema::shard::{InboxTarget, ShardTargets};
use rollcall_state::targets;

use crate::router::mailbox::Mailbox;

/// The path by which a message reaches one client.
pub(super) enum ClientDestination {
    /// The client is connected to this node.
    Mailbox(Arc<Mailbox>, Delivery),
    /// The client is connected to another node.
    Link(Arc<NodeLink>, ShareRecipient),
    /// The client reads the message from its inbox, or from its group's queue, in this shard.
    Inbox(GroupId, InboxTarget),
}

/// The links, inboxes and shared subscription members to which one publish is sent.
#[derive(Default)]
pub(super) struct PublishDestinations {
    pub links: Vec<(Arc<NodeLink>, LinkMessage)>,
    pub inboxes: Vec<ShardTargets>,
    /// Members of shared subscriptions that are connected to this node.
    pub mailboxes: Vec<(Arc<Mailbox>, Delivery)>,
}

impl PublishDestinations {
    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty() && self.inboxes.is_empty() && self.mailboxes.is_empty()
    }

    /// Returns whether the message goes to an inbox, or to a member of a shared subscription.
    pub(super) fn has_chosen_recipients(&self) -> bool {
        !self.inboxes.is_empty()
            || !self.mailboxes.is_empty()
            || self.links.iter().any(|(_, message)| !message.recipients.is_empty())
    }

    /// Adds a destination, merging it with others so that the message is sent once per node and stored once per shard.
    pub(super) fn add(&mut self, destination: ClientDestination, message: &Arc<Message>) {
        match destination {
            ClientDestination::Mailbox(mailbox, delivery) => self.mailboxes.push((mailbox, delivery)),
            ClientDestination::Link(link, recipient) => {
                let has_capacity =
                    |link_message: &LinkMessage| link_message.recipients.len() < LinkMessage::MAX_RECIPIENTS;
                match self
                    .links
                    .iter_mut()
                    .find(|(known, link_message)| Arc::ptr_eq(known, &link) && has_capacity(link_message))
                {
                    Some((_, link_message)) => link_message.recipients.push(recipient),
                    None => self.links.push((link, LinkMessage::for_recipient(message.clone(), recipient))),
                }
            }
            ClientDestination::Inbox(shard, target) => targets::add_target(&mut self.inboxes, shard, target),
        }
    }
}
