//! Per-connection traffic counts. They are added to the node's shared counters once per turn instead of once per
//! packet.

use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_state::roster::presence::GroupCandidate;
use rollcall_telemetry::traffic::{
    ConnectionCounters, ConnectionTraffic, TRAFFIC_RECEIVED, TRAFFIC_SENT, TrafficCounters,
};

use super::Connection;

/// The traffic of one connection since its counts were last flushed.
#[derive(Default)]
pub(super) struct UncountedTraffic {
    pub received: DirectionCounts,
    pub sent: DirectionCounts,
}

/// The traffic counts for one direction. It is packed, because padding would add a word to every connection.
#[derive(Default)]
#[repr(Rust, packed(4))]
pub(super) struct DirectionCounts {
    pub bytes: u64,
    pub packets: u32,
    /// The number of messages, indexed by QoS.
    messages: [u32; 3],
    /// The payload bytes, indexed by QoS.
    payload_bytes: [u32; 3],
}

impl DirectionCounts {
    pub(super) fn add_message(&mut self, message: &Message, qos: QoS) {
        self.messages[qos as usize] += 1;
        let payload = &mut self.payload_bytes[qos as usize];
        *payload = payload.saturating_add(message.payload.len() as u32);
    }

    fn is_empty(&self) -> bool {
        self.bytes == 0 && self.packets == 0
    }

    fn message_count(&self) -> u32 {
        self.messages[0] + self.messages[1] + self.messages[2]
    }

    fn flush(&mut self, traffic: &TrafficCounters, connection_traffic: &ConnectionCounters) {
        if self.is_empty() {
            return;
        }
        connection_traffic.add(self.message_count(), self.bytes);
        let DirectionCounts { packets, messages, payload_bytes, .. } = std::mem::take(self);
        traffic.add_packets(packets.into());
        for qos in 0..messages.len() {
            if messages[qos] > 0 {
                traffic.add_messages(qos, messages[qos].into(), payload_bytes[qos].into());
            }
        }
    }
}

impl UncountedTraffic {
    pub(super) fn flush(&mut self, connection_traffic: &ConnectionTraffic) {
        self.received.flush(&TRAFFIC_RECEIVED, &connection_traffic.received);
        self.sent.flush(&TRAFFIC_SENT, &connection_traffic.sent);
    }
}

impl Connection {
    /// Adds the traffic since the last call to the counters of the node, the connection, the client and its presence
    /// groups.
    #[inline]
    pub(super) fn flush_traffic_counters(&mut self) {
        if self.listener.router.group_metrics.meters.has_groups() {
            self.count_group_messages();
        }
        if self.has_claimed() {
            self.count_client_traffic();
        }
        self.framed.flush_traffic_counters(&self.mailbox.traffic);
        self.charge_drops();
    }

    /// Adds the uncounted traffic to the traffic by client.
    #[inline]
    fn count_client_traffic(&self) {
        let UncountedTraffic { received, sent } = self.framed.uncounted_traffic();
        let accounting = &self.listener.router.accounting;
        if !received.is_empty() {
            accounting.received.add(self.session.client_id(), received.message_count() as u64, received.bytes);
        }
        if !sent.is_empty() {
            accounting.sent.add(self.session.client_id(), sent.message_count() as u64, sent.bytes);
        }
    }

    /// Adds the uncounted messages to the client's presence groups. It takes a lock only if those may have changed.
    #[inline(never)]
    fn count_group_messages(&mut self) {
        let uncounted = self.framed.uncounted_traffic();
        let received = uncounted.received.message_count();
        let sent = uncounted.sent.message_count();
        if received == 0 && sent == 0 {
            return;
        }
        let metrics = &self.listener.router.group_metrics;
        self.group_membership.take_if(|membership| !metrics.meters.is_current(membership));
        let membership = self.group_membership.get_or_insert_with(|| {
            let client = GroupCandidate {
                client_id: self.session.client_id(),
                username: self.session.username().map(|name| &**name),
                registered: self.authorization.is_registered(),
            };
            metrics.membership(&self.listener.cluster.roster(), client)
        });
        membership.add_messages(received, sent);
    }
}
