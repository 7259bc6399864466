//! The inbound direction of a bridge: publishes the remote broker's messages in this cluster.
//!
//! A message is acknowledged at the point where a local client would get its PUBACK.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytestring::ByteString;
use rollcall_cluster::{ClusterError, ReachedLimit};
use rollcall_core::accounting::drop_cause::DropCause;
use rollcall_core::router::internal_session::SessionFence;
use rollcall_core::router::{InternalPublish, Router};
use rollcall_proto::message::Message;
use rollcall_proto::packet::{
    Ack, Packet, PacketId, Publish, QoS, RetainHandling, SubAck, Subscribe, SubscribeOptions,
};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::tenant::{self, TENANT_PREFIX};
use rollcall_proto::topic::{self, TopicNameBuf};
use rollcall_util::clock::boottime;

use super::mapping::TopicMapping;
use super::path::{BridgeHop, BridgePath};
use super::receipts::BridgeQos2Store;
use super::remote::RemoteBroker;
use super::retained::{RetainedAdmission, RetainedSync};
use crate::outcome::SharedIngressStatus;
use crate::template::escape_disallowed_characters;

/// The maximum number of filters in one SUBSCRIBE. AWS IoT closes the connection if there are more.
const MAX_FILTERS_PER_SUBSCRIBE: usize = 8;

/// Builds the SUBSCRIBE packets of a bridge. Their packet ids count down from the maximum, which outgoing messages
/// never use.
pub fn subscribe_packets(mapping: &TopicMapping, retain_handling: RetainHandling) -> Vec<Packet> {
    let subscription = |(filter, qos): (String, QoS)| {
        let no_local = !filter.starts_with(topic::SHARE_PREFIX);
        (filter.into(), SubscribeOptions { qos, no_local, retain_as_published: true, retain_handling })
    };
    let filters: Vec<_> = mapping.incoming.filters().into_iter().map(subscription).collect();
    let packet_ids = (1..=u16::MAX).rev().filter_map(PacketId::new);
    let packet = |(filters, packet_id): (&[_], _)| {
        let subscribe = Subscribe { packet_id, filters: filters.to_vec(), properties: SubscribeProperties::default() };
        Packet::Subscribe(Box::new(subscribe))
    };
    filters.chunks(MAX_FILTERS_PER_SUBSCRIBE).zip(packet_ids).map(packet).collect()
}

/// Publishes the messages that a bridge receives, and tracks their QoS 2 state.
pub struct InboundForwarder {
    pub remote: Arc<RemoteBroker>,
    pub router: Arc<Router>,
    pub fence: SessionFence,
    pub receipts: BridgeQos2Store,
    pub ingress: SharedIngressStatus,
    pub retained: Arc<RetainedSync>,
    pub max_payload_bytes: usize,
    /// The packet ids of QoS 2 messages that are published but whose PUBREL has not arrived. They are also stored in
    /// the bridge's inbox.
    pub unreleased: BTreeSet<PacketId>,
    /// Those of them whose PUBREL a recovery may have lost.
    pub possibly_released: BTreeSet<PacketId>,
}

impl InboundForwarder {
    /// Prepares for a new connection. If the remote broker has not resumed the session, the unreleased packet ids are
    /// discarded.
    pub(super) async fn begin_connection(&mut self, is_resumed: bool) -> Result<(), ClusterError> {
        if !is_resumed {
            // A new session uses these packet ids for other messages.
            self.release_packet_ids(self.unreleased.iter().copied().collect()).await?;
        }
        Ok(())
    }

    /// Processes packets from the remote broker, and returns the acknowledgements to send.
    pub(super) async fn handle_packets(
        &mut self,
        packets: Vec<Packet>,
        remote_hop: &BridgeHop,
    ) -> Result<Vec<Packet>, ClusterError> {
        let mut messages = Vec::new();
        let mut unreleased = BTreeSet::new();
        let mut released = Vec::new();
        let mut responses = Vec::new();
        for packet in packets {
            if let Packet::Publish(publish) = packet {
                let qos2_id = publish.packet_id.filter(|_| publish.qos == QoS::ExactlyOnce);
                let response = if qos2_id.is_some() { Packet::PubRec } else { Packet::PubAck };
                responses.extend(publish.packet_id.map(|id| response(Ack::new(id, ReasonCode::Success))));
                // A retransmission has DUP, so the remote broker reuses an id whose release a recovery has lost.
                if let Some(id) = qos2_id.filter(|id| !publish.dup && self.possibly_released.contains(id)) {
                    self.release_packet_ids(vec![id]).await?;
                }
                if qos2_id.is_none_or(|id| !self.unreleased.contains(&id) && unreleased.insert(id)) {
                    let receipt = qos2_id.map(|id| self.receipts.receipt(id));
                    let message = self.to_local_message(publish, remote_hop);
                    messages.extend(message.map(|message| InternalPublish { receipt, ..message.into() }));
                }
            } else if let Packet::PubRel(release) = packet {
                released.push(release.packet_id);
                responses.push(Packet::PubComp(Ack::new(release.packet_id, ReasonCode::Success)));
            } else if let Packet::SubAck(ack) = packet {
                self.retained.record_suback();
                self.report_subscriptions(&ack);
            }
        }
        let count = messages.len() as u64;
        for refusal in self.router.publish_all(messages, Some(&self.fence)).await?.into_iter().flatten() {
            match refusal {
                ReachedLimit::GroupQueue | ReachedLimit::Delayed | ReachedLimit::Disk | ReachedLimit::PacketEvents => {
                    return Err(refusal.into());
                }
                // Waiting would not help, and would hold up all other topics.
                ReachedLimit::Retained | ReachedLimit::State => {
                    self.router.count_drop(self.receipts.client_id(), DropCause::RetainedFull)
                }
                ReachedLimit::Tenant(_) => {
                    self.ingress.lock().missed += 1;
                    self.router.count_drop(self.receipts.client_id(), DropCause::TenantQuota);
                }
            }
        }
        self.ingress.lock().received += count;
        self.unreleased.append(&mut unreleased);
        self.release_packet_ids(released).await?;
        Ok(responses)
    }

    /// Removes these QoS 2 packet ids from the inbox and from `unreleased`.
    async fn release_packet_ids(&mut self, ids: Vec<PacketId>) -> Result<(), ClusterError> {
        self.receipts.complete_inbound(&ids).await?;
        for id in ids {
            self.unreleased.remove(&id);
            self.possibly_released.remove(&id);
        }
        Ok(())
    }

    /// Reports the bridge as connected at the last SUBACK, and the first filter that the remote broker refused as its error.
    /// The other subscriptions stay active.
    fn report_subscriptions(&self, ack: &SubAck) {
        let earlier_filters = usize::from(u16::MAX - ack.packet_id.get()) * MAX_FILTERS_PER_SUBSCRIBE;
        let filters = self.remote.mapping.incoming.filters();
        if earlier_filters + MAX_FILTERS_PER_SUBSCRIBE >= filters.len() {
            self.ingress.lock().has_connected = Some(true);
        }
        let mut results = filters.into_keys().skip(earlier_filters).zip(&ack.reasons);
        if let Some((filter, reason)) = results.find(|(_, reason)| reason.is_error()) {
            self.ingress.lock().error =
                Some(format!("the other broker refuses a subscription to {filter}: {reason:?}"));
        }
    }

    /// The other broker reaches `$SYS` and tenants only through a rule that names them.
    fn may_publish_on(&self, topic: &str) -> bool {
        let rules = &self.remote.mapping.incoming;
        if topic.starts_with(TENANT_PREFIX) && self.router.has_tenants() {
            return rules.targets_explicitly(TENANT_PREFIX, topic) && !tenant::is_reserved_topic(topic);
        }
        !topic::is_reserved(topic) || rules.targets_explicitly("$SYS", topic)
    }

    /// Converts a PUBLISH into a local message. Returns `None` if no rule maps its topic, if it has looped, or if it
    /// may not be published.
    fn to_local_message(&self, publish: Publish, remote_hop: &BridgeHop) -> Option<Message> {
        let (topic, _) = self.remote.mapping.incoming.map(&publish.topic)?;
        let mut message = Message::from_publish(publish, self.receipts.client_id().into(), boottime());
        let mut path = BridgePath::from_message(&message).unwrap_or_default();
        let topic = ByteString::from(escape_disallowed_characters(topic));
        let originated_here = path.would_loop(&self.remote.local_hop);
        if message.retain && self.remote.mapping.outgoing.map(&topic).is_some() {
            match self.retained.admit(&topic, message.payload.is_empty(), originated_here) {
                RetainedAdmission::Publish => {}
                RetainedAdmission::PublishWithoutRetain => message.retain = false,
                RetainedAdmission::Drop => return None,
            }
        } else if originated_here {
            return None;
        }
        if topic::validate_name(&topic).is_err()
            || !self.may_publish_on(&topic)
            || message.content_len() > self.max_payload_bytes
        {
            let mut ingress = self.ingress.lock();
            if ingress.missed == 0 {
                let bridge = self.receipts.client_id().as_str();
                let bytes = message.content_len();
                tracing::warn!(
                    bridge,
                    topic = &*topic,
                    bytes,
                    "dropping bridged message that is too large or has a forbidden topic"
                );
            }
            ingress.missed += 1;
            return None;
        }
        message.topic = TopicNameBuf::from_validated(topic);
        path.add(remote_hop.clone());
        path.add(self.remote.local_hop.clone());
        path.write_to(&mut message);
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribe_packets_respect_the_aws_filter_limit() {
        let lines: Vec<_> = (0..17).map(|number| format!("commands/{number} in")).collect();
        let packets = subscribe_packets(&TopicMapping::new(&lines).expect("invalid mapping"), RetainHandling::Send);
        let shapes = packets.iter().filter_map(|packet| match packet {
            Packet::Subscribe(subscribe) => Some((subscribe.packet_id.get(), subscribe.filters.len())),
            _ => None,
        });
        assert_eq!(shapes.collect::<Vec<_>>(), [(65_535, 8), (65_534, 8), (65_533, 1)]);
    }
}
