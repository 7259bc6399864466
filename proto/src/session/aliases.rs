//! The topic aliases of a connection, in both directions.

use std::collections::HashMap;

use bytestring::ByteString;

use crate::message::{OutgoingPublish, TopicAlias};

/// The encoded size of a topic alias. Only longer topics get one.
const ALIAS_PROPERTY_BYTES: usize = 3;
/// The length of a topic that the memory of every connection allows for. The server's aliases stay within it on average.
const USUAL_TOPIC_BYTES: usize = 256;

/// The topic aliases that a client has set.
#[derive(Debug, Default)]
pub(super) struct InboundAliases {
    /// The topic for each alias, starting with alias 1.
    topics: Vec<Option<ByteString>>,
    topic_bytes: usize,
}

impl InboundAliases {
    pub(super) fn get(&self, alias: u16) -> Option<&ByteString> {
        self.topics.get(usize::from(alias) - 1)?.as_ref()
    }

    pub(super) fn set(&mut self, alias: u16, topic: &str) {
        let index = usize::from(alias) - 1;
        if self.topics.len() <= index {
            self.topics.resize(index + 1, None);
        }
        // A copy, because the packet's topic would keep its whole read buffer allocated.
        let previous = self.topics[index].replace(topic.into());
        self.topic_bytes = self.topic_bytes + topic.len() - previous.map_or(0, |previous| previous.len());
    }

    /// Returns by how much the topics exceed the usual length.
    pub(super) fn excess_bytes(&self) -> usize {
        self.topic_bytes.saturating_sub(self.topics.len() * USUAL_TOPIC_BYTES)
    }
}

/// The topic aliases established towards one client.
///
/// The first topics sent keep their aliases until the connection closes. Reassigning them would cost as much as it
/// saves when there are more active topics than aliases.
#[derive(Debug)]
pub(super) struct OutboundAliases {
    numbers: HashMap<ByteString, u16>,
    max_aliases: u16,
    /// How much more text the topics with an alias may have.
    free_bytes: usize,
}

impl OutboundAliases {
    /// Returns `None` if the client accepts no aliases, as most do, so that nothing is allocated.
    pub(super) fn new(max_aliases: u16) -> Option<Box<Self>> {
        let free_bytes = usize::from(max_aliases) * USUAL_TOPIC_BYTES;
        (max_aliases > 0).then(|| Box::new(OutboundAliases { numbers: HashMap::new(), max_aliases, free_bytes }))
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
        (topic.len() <= self.free_bytes).then_some(TopicAlias { number, is_known: false })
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
            self.free_bytes -= outgoing.topic().len();
            self.numbers.insert(outgoing.topic().into(), alias.number);
        } else {
            outgoing.alias = None;
        }
    }
}
