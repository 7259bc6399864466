//! Per-connection traffic counts. They are added to the node's shared counters once per turn instead of once per
//! packet.

use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_telemetry::traffic::{
    ConnectionCounters, ConnectionTraffic, TRAFFIC_RECEIVED, TRAFFIC_SENT, TrafficCounters,
};

/// The traffic of one connection since its counts were last flushed.
#[derive(Default)]
pub(super) struct UncountedTraffic {
    pub received: DirectionCounts,
    pub sent: DirectionCounts,
}

/// The traffic counts for one direction.
#[derive(Default)]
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

    fn flush(&mut self, traffic: &TrafficCounters, connection_traffic: &ConnectionCounters) {
        if self.bytes == 0 && self.packets == 0 {
            return;
        }
        let DirectionCounts { bytes, packets, messages, payload_bytes } = std::mem::take(self);
        connection_traffic.add(messages[0] + messages[1] + messages[2], bytes);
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
