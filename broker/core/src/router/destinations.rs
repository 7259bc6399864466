//! Where one publish goes besides this node's own subscribers.

use std::sync::Arc;

use rollcall_cluster::forward::{NodeLink, LinkMessage};
use rollcall_proto::ids::GroupId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::schema::node::ShareRecipient;
use rollcall_proto::schema::shard::{ShardTargets, InboxTarget};
use rollcall_state::targets;

use crate::router::mailbox::Mailbox;

/// How one client gets a message.
pub(super) enum ClientDestination {
    /// It is connected to this node.
    Mailbox(Arc<Mailbox>, Delivery),
    /// It is connected to another node.
    Link(Arc<NodeLink>, ShareRecipient),
    /// It reads the message from its inbox, in this shard.
    Inbox(GroupId, InboxTarget),
}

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

    /// The message is sent once to each node, and stored once in each shard.
    pub(super) fn add(&mut self, destination: ClientDestination, message: &Arc<Message>) {
        match destination {
            ClientDestination::Mailbox(mailbox, delivery) => self.mailboxes.push((mailbox, delivery)),
            ClientDestination::Link(link, addressee) => {
                let has_room = |parcel: &LinkMessage| parcel.recipients.len() < LinkMessage::MAX_RECIPIENTS;
                match self.links.iter_mut().find(|(known, parcel)| Arc::ptr_eq(known, &link) && has_room(parcel)) {
                    Some((_, parcel)) => parcel.recipients.push(addressee),
                    None => {
                        let parcel = LinkMessage { message: message.clone(), recipients_only: true, recipients: vec![addressee] };
                        self.links.push((link, parcel));
                    }
                }
            }
            ClientDestination::Inbox(shard, target) => targets::add_target(&mut self.inboxes, shard, target),
        }
    }
}
