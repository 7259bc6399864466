//! Where one publish goes besides this node's own subscribers.

use std::sync::Arc;

use rollcall_cluster::forward::{Link, Parcel};
use rollcall_proto::ids::GroupId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::schema::node::Addressee;
use rollcall_proto::schema::shard::{ShardTargets, Target};
use rollcall_state::targets;

use crate::router::mailbox::Mailbox;

/// How one client gets a message.
pub(super) enum Destination {
    /// It is connected to this node.
    Mailbox(Arc<Mailbox>, Delivery),
    /// It is connected to another node.
    Link(Arc<Link>, Addressee),
    /// It reads the message from its inbox, in this shard.
    Inbox(GroupId, Target),
}

#[derive(Default)]
pub(super) struct Destinations {
    pub links: Vec<(Arc<Link>, Parcel)>,
    pub inboxes: Vec<ShardTargets>,
    /// Members of shared subscriptions that are connected to this node.
    pub mailboxes: Vec<(Arc<Mailbox>, Delivery)>,
}

impl Destinations {
    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty() && self.inboxes.is_empty() && self.mailboxes.is_empty()
    }

    /// The message is sent once to each node, and stored once in each shard.
    pub(super) fn add(&mut self, destination: Destination, message: &Arc<Message>) {
        match destination {
            Destination::Mailbox(mailbox, delivery) => self.mailboxes.push((mailbox, delivery)),
            Destination::Link(link, addressee) => {
                let has_room = |parcel: &Parcel| parcel.addressees.len() < Parcel::MAX_ADDRESSEES;
                match self.links.iter_mut().find(|(known, parcel)| Arc::ptr_eq(known, &link) && has_room(parcel)) {
                    Some((_, parcel)) => parcel.addressees.push(addressee),
                    None => {
                        let parcel = Parcel { message: message.clone(), addressed: true, addressees: vec![addressee] };
                        self.links.push((link, parcel));
                    }
                }
            }
            Destination::Inbox(shard, target) => targets::add(&mut self.inboxes, shard, target),
        }
    }
}
