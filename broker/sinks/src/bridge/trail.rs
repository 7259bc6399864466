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

const PROPERTY: &str = "rollcall-trail";
/// In a CONNECT, a bridge asks with this user property which cluster it has reached. In the CONNACK, it is the answer.
pub const CLUSTER: &str = "rollcall-cluster";
/// A trail with more brokers counts as a loop.
const LONGEST: usize = 64;

/// How a broker is called in trails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hop(String);

impl Hop {
    /// A hash, so that subscribers learn no addresses and client ids.
    pub fn named(name: &str) -> Self {
        Hop(short_hash(name))
    }

    pub fn of_cluster(id: u64) -> Self {
        Hop::named(&cluster_name(id))
    }
}

/// The value of [`CLUSTER`].
pub fn cluster_name(id: u64) -> ByteString {
    // Keys are derived from the id, so clients must not learn it.
    short_hash(&format!("{CLUSTER} {id}")).into()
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
pub struct Trail(Vec<Hop>);

impl Trail {
    /// `None` if the message has none of its own.
    pub fn of(message: &Message) -> Option<Self> {
        let value = message.properties.as_ref()?.user.get(PROPERTY)?;
        let mut words = value.split(' ');
        let is_own = words.next()? == fingerprint(message);
        is_own.then(|| Trail(words.take(LONGEST + 1).map(|hop| Hop(hop.into())).collect()))
    }

    /// Whether it would be a loop to go to this broker.
    pub fn rules_out(&self, hop: &Hop) -> bool {
        self.0.contains(hop) || self.0.len() > LONGEST
    }

    pub fn add(&mut self, hop: Hop) {
        if !self.0.contains(&hop) {
            self.0.push(hop);
        }
    }

    pub fn remove_from(message: &mut Message) {
        if let Some(properties) = &mut message.properties {
            properties.user = properties.user.iter().filter(|(name, _)| *name != PROPERTY).collect();
        }
    }

    pub fn write_to(&self, message: &mut Message) {
        let value = self.0.iter().fold(fingerprint(message), |value, hop| format!("{value} {:.12}", hop.0));
        Trail::remove_from(message);
        message.properties.get_or_insert_default().user.push(PROPERTY, &value);
    }
}

/// Applies trails to what clients publish here, since a client may be another broker's bridge.
pub struct TrailLoopDetector(pub Cluster);

impl LoopDetector for TrailLoopDetector {
    fn connack_property(&self, request: &ConnectRequest) -> Option<(ByteString, ByteString)> {
        let is_requested = request.user.get(CLUSTER).is_some();
        is_requested.then(|| (CLUSTER.into(), cluster_name(self.0.roster().cluster_id())))
    }

    fn has_looped(&self, message: &Message) -> bool {
        Trail::of(message).is_some_and(|trail| trail.rules_out(&Hop::of_cluster(self.0.roster().cluster_id())))
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::packet::QoS;

    use super::*;

    /// Trails cross clusters of different versions, so the format must not change.
    #[test]
    fn a_hop_is_named_by_the_start_of_its_sha256() {
        assert_eq!(Hop::named("abc"), Hop("ba7816bf8f01".into()));
    }

    #[test]
    fn a_trail_outlasts_a_new_prefix_but_does_not_count_for_an_answer() {
        let mut message = Message::from_server("lamp/set", "ON", QoS::AtLeastOnce);
        Trail(vec![Hop::of_cluster(1)]).write_to(&mut message);
        let trail = Trail::of(&Message { topic: "site/lamp/set".into(), ..message.clone() }).expect("a trail");
        assert!(trail.rules_out(&Hop::of_cluster(1)) && !trail.rules_out(&Hop::of_cluster(2)));
        assert!(Trail::of(&Message { topic: "lamp/state".into(), ..message.clone() }).is_none());
        assert!(Trail::of(&Message { payload: "OFF".into(), ..message }).is_none());
    }
}
