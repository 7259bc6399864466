//! Topic aliases towards the client.

use std::collections::HashMap;

use bytestring::ByteString;

use super::detach::detach;
use crate::message::{OutgoingPublish, TopicAlias};

/// Bytes that an alias takes in a packet: a topic has to be longer.
const ALIAS_PROPERTY_BYTES: usize = 3;

/// The topics that were sent first have aliases until the connection ends: giving these to others would cost as much as
/// it saves where more topics than aliases take turns.
#[derive(Debug)]
pub(super) struct OutboundAliases {
    numbers: HashMap<ByteString, u16>,
    max_aliases: u16,
}

impl OutboundAliases {
    /// Most clients take none, and have no memory for them.
    pub(super) fn new(max_aliases: u16) -> Option<Box<Self>> {
        (max_aliases > 0).then(|| Box::new(OutboundAliases { numbers: HashMap::new(), max_aliases }))
    }

    /// What `outgoing` says instead of its topic, or besides it.
    fn find(&mut self, topic: &ByteString) -> Option<TopicAlias> {
        if topic.len() <= ALIAS_PROPERTY_BYTES {
            return None;
        }
        if let Some(&number) = self.numbers.get(topic) {
            return Some(TopicAlias { number, is_known: true });
        }
        let number = u16::try_from(self.numbers.len() + 1).ok().filter(|number| *number <= self.max_aliases)?;
        Some(TopicAlias { number, is_known: false })
    }

    /// Gives a PUBLISH that leaves next its alias, unless it is a new one and `has_room` says that the packet may not
    /// become as large as it would with it.
    pub(super) fn apply(&mut self, outgoing: &mut OutgoingPublish, fits: impl FnOnce(&OutgoingPublish) -> bool) {
        let topic = &outgoing.delivery.message.topic;
        let Some(alias) = self.find(topic) else { return };
        outgoing.alias = Some(alias);
        if alias.is_known {
            return;
        }
        if fits(outgoing) {
            let topic = detach(&outgoing.delivery.message.topic);
            self.numbers.insert(topic, alias.number);
        } else {
            outgoing.alias = None;
        }
    }
}
