//! The brokers that a message has passed, in a user property. A message never goes to one of them again.
//!
//! The property begins with a fingerprint of the message. So it does not count for an answer of a client that copies all
//! user properties.

use bytestring::ByteString;
use rollcall_cluster::Cluster;
use rollcall_core::plugin::LoopDetector;
use rollcall_proto::message::Message;
use rollcall_proto::session::ConnectRequest;
use rollcall_util::text::hex;
use sha2::{Digest as _, Sha256};

const PATH_PROPERTY: &str = "rollcall-trail";
/// In a CONNECT, a bridge asks with this user property which cluster it has reached. In the CONNACK, it is the answer.
pub const CLUSTER_PROPERTY: &str = "rollcall-cluster";
/// A trail with more brokers counts as a loop.
const MAX_HOPS: usize = 64;

/// How a broker is called in trails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeHop(String);

impl BridgeHop {
    /// A hash, so that subscribers learn no addresses and client ids.
    pub fn from_name(name: &str) -> Self {
        BridgeHop(short_hash(name))
    }

    pub fn from_cluster_id(id: u64) -> Self {
        BridgeHop::from_name(&cluster_name(id))
    }
}

/// The value of [`CLUSTER_PROPERTY`].
pub fn cluster_name(id: u64) -> ByteString {
    // Keys are derived from the id, so clients must not learn it.
    short_hash(&format!("{CLUSTER_PROPERTY} {id}")).into()
}

/// The first 12 hexadecimal digits of the text's SHA-256.
fn short_hash(text: &str) -> String {
    hex(&Sha256::digest(text)[..6])
}

/// Bridges change the beginning of a topic, so only its last level counts.
fn fingerprint(message: &Message) -> String {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(message.topic.rsplit('/').next().unwrap_or_default().as_bytes());
    hasher.update(&message.payload);
    format!("{:08x}", hasher.finalize())
}

#[derive(Debug, Default)]
pub struct BridgePath(Vec<BridgeHop>);

impl BridgePath {
    /// `None` if the message has none of its own.
    pub fn from_message(message: &Message) -> Option<Self> {
        let value = message.properties.as_ref()?.user.get(PATH_PROPERTY)?;
        let mut words = value.split(' ');
        let is_own = words.next()? == fingerprint(message);
        is_own.then(|| BridgePath(words.take(MAX_HOPS + 1).map(|hop| BridgeHop(hop.into())).collect()))
    }

    /// Whether it would be a loop to go to this broker.
    pub fn would_loop(&self, hop: &BridgeHop) -> bool {
        self.0.contains(hop) || self.0.len() > MAX_HOPS
    }

    pub fn add(&mut self, hop: BridgeHop) {
        if !self.0.contains(&hop) {
            self.0.push(hop);
        }
    }

    pub fn remove_from(message: &mut Message) {
        if let Some(properties) = &mut message.properties {
            properties.user = properties.user.iter().filter(|(name, _)| *name != PATH_PROPERTY).collect();
        }
    }

    pub fn write_to(&self, message: &mut Message) {
        let value = self.0.iter().fold(fingerprint(message), |value, hop| format!("{value} {:.12}", hop.0));
        BridgePath::remove_from(message);
        message.properties.get_or_insert_default().user.push(PATH_PROPERTY, &value);
    }
}

/// Applies trails to what clients publish here, since a client may be another broker's bridge.
pub struct BridgeLoopDetector(pub Cluster);

impl LoopDetector for BridgeLoopDetector {
    fn connack_property(&self, request: &ConnectRequest) -> Option<(ByteString, ByteString)> {
        let is_requested = request.user.get(CLUSTER_PROPERTY).is_some();
        is_requested.then(|| (CLUSTER_PROPERTY.into(), cluster_name(self.0.roster().cluster_id())))
    }

    fn has_looped(&self, message: &Message) -> bool {
        BridgePath::from_message(message).is_some_and(|path| path.would_loop(&BridgeHop::from_cluster_id(self.0.roster().cluster_id())))
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::packet::QoS;

    use super::*;

    /// Trails cross clusters of different versions, so the format must not change.
    #[test]
    fn hop_name_is_a_sha256_prefix() {
        assert_eq!(BridgeHop::from_name("abc"), BridgeHop("ba7816bf8f01".into()));
    }

    #[test]
    fn path_survives_a_prefix_change_but_is_ignored_in_a_response() {
        let mut message = Message::from_server("lamp/set", "ON", QoS::AtLeastOnce);
        BridgePath(vec![BridgeHop::from_cluster_id(1)]).write_to(&mut message);
        let path = BridgePath::from_message(&Message { topic: "site/lamp/set".into(), ..message.clone() }).expect("a trail");
        assert!(path.would_loop(&BridgeHop::from_cluster_id(1)) && !path.would_loop(&BridgeHop::from_cluster_id(2)));
        assert!(BridgePath::from_message(&Message { topic: "lamp/state".into(), ..message.clone() }).is_none());
        assert!(BridgePath::from_message(&Message { payload: "OFF".into(), ..message }).is_none());
    }
}
