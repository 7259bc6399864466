//! A published message on its way to the sessions of another node.

use std::sync::Arc;

use rollcall_proto::message::Message;
use rollcall_schema::node::ShareRecipient;

use super::qos0_connections::Qos0Connections;

/// A message for another node, with the sessions there that should receive it.
#[derive(Debug, Clone, PartialEq)]
pub struct LinkMessage {
    pub message: Arc<Message>,
    /// If set, only `recipients` get the message. Otherwise all live sessions with a matching subscription get it too.
    pub recipients_only: bool,
    /// The members of shared subscriptions that the sender has chosen.
    pub recipients: Vec<ShareRecipient>,
    /// Which of the matching persistent sessions get the message. `None` at QoS 0.
    pub qos0_connections: Option<Qos0Connections>,
}

impl LinkMessage {
    /// The maximum number of recipients, beyond which a second message is needed. Each names a filter of up to 64 KiB,
    /// and the message must fit in a frame.
    pub const MAX_RECIPIENTS: usize = 256;

    /// Creates a message for all live sessions with a matching subscription.
    pub fn for_matching(message: Arc<Message>, qos0_connections: Option<Qos0Connections>) -> Self {
        LinkMessage { message, recipients_only: false, recipients: Vec::new(), qos0_connections }
    }

    /// Creates a message for one connection, whatever its subscriptions.
    pub fn for_recipient(message: Arc<Message>, recipient: ShareRecipient) -> Self {
        LinkMessage { message, recipients_only: true, recipients: vec![recipient], qos0_connections: None }
    }

    /// Returns the size in memory, which is never less than the encoded size in a frame.
    pub(crate) fn size_bytes(&self) -> usize {
        let recipient = |recipient: &ShareRecipient| size_of::<ShareRecipient>() + recipient.shared_filter.len();
        let list_bytes = self.qos0_connections.as_ref().map_or(0, |connections| connections.0.len());
        self.message.memory_bytes() + list_bytes + self.recipients.iter().map(recipient).sum::<usize>()
    }
}
