//! Assignment of topic aliases to the messages sent to a client.

use std::collections::HashMap;

use bytestring::ByteString;

use crate::message::{OutgoingPublish, TopicAlias};

/// The encoded size of a topic alias. Only longer topics get one.
const ALIAS_PROPERTY_BYTES: usize = 3;

/// The topic aliases established towards one client.
///
/// The first topics sent keep their aliases until the connection closes. Reassigning them would cost as much as it
/// saves when there are more active topics than aliases.
#[derive(Debug)]
pub(super) struct OutboundAliases {
    numbers: HashMap<ByteString, u16>,
    max_aliases: u16,
}

impl OutboundAliases {
    /// Returns `None` if the client accepts no aliases, as most do, so that nothing is allocated.
    pub(super) fn new(max_aliases: u16) -> Option<Box<Self>> {
        (max_aliases > 0).then(|| Box::new(OutboundAliases { numbers: HashMap::new(), max_aliases }))
    }

    /// Returns the topic's existing alias, or the next free one.
    fn find(&mut self, topic: &str) -> Option<TopicAlias> {
        if topic.len() <= ALIAS_PROPERTY_BYTES {
            return None;
        }
        if let Some(&number) = self.numbers.get(topic) {
            return Some(TopicAlias { number, is_known: true });
        }
        let number = u16::try_from(self.numbers.len() + 1).ok().filter(|number| *number <= self.max_aliases)?;
        Some(TopicAlias { number, is_known: false })
    }

    /// Sets the alias of the next PUBLISH to be sent. A new alias enlarges the packet, so it is used only if `fits`
    /// accepts the result.
    pub(super) fn apply(&mut self, outgoing: &mut OutgoingPublish, fits: impl FnOnce(&OutgoingPublish) -> bool) {
        let Some(alias) = self.find(outgoing.topic()) else { return };
        outgoing.alias = Some(alias);
        if alias.is_known {
            return;
        }
        if fits(outgoing) {
            self.numbers.insert(outgoing.topic().into(), alias.number);
        } else {
            outgoing.alias = None;
        }
    }
}
