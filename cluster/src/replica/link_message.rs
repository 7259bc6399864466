//! A publish on its way to the sessions of another node.

use std::sync::Arc;

use rollcall_proto::message::Message;
use rollcall_proto::schema::node::ShareRecipient;

/// A message, and the clients on the other node that are to get it.
#[derive(Debug, Clone, PartialEq)]
pub struct LinkMessage {
    pub message: Arc<Message>,
    /// Only for the addressees; otherwise also for all live sessions that match.
    pub recipients_only: bool,
    /// Members of shared subscriptions that the sender has chosen.
    pub recipients: Vec<ShareRecipient>,
}

impl LinkMessage {
    /// With this many addressees, further ones need a parcel of their own. Each names a filter of up to 64 KiB, so a parcel stays
    /// within the size of a frame.
    pub const MAX_RECIPIENTS: usize = 256;

    /// For all who match.
    pub fn for_matching(message: Arc<Message>) -> Self {
        LinkMessage { message, recipients_only: false, recipients: Vec::new() }
    }

    /// Bytes that it occupies. This is never less than it takes in a frame.
    pub(crate) fn size_bytes(&self) -> usize {
        let recipient = |recipient: &ShareRecipient| size_of::<ShareRecipient>() + recipient.shared_filter.len();
        self.message.weight() + self.recipients.iter().map(recipient).sum::<usize>()
    }
}
