//! A connection's traffic of one turn. The counters that all connections share are touched once a turn, not once a
//! packet.

use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_telemetry::traffic::{Counted, OwnTraffic, RECEIVED, SENT, Traffic};

#[derive(Default)]
pub(super) struct UncountedTraffic {
    pub received: Direction,
    pub sent: Direction,
}

#[derive(Default)]
pub(super) struct Direction {
    pub bytes: u64,
    pub packets: u32,
    /// By QoS.
    messages: [u32; 3],
    /// Bytes, by QoS.
    payload: [u32; 3],
}

impl Direction {
    pub(super) fn add_message(&mut self, message: &Message, qos: QoS) {
        self.messages[qos as usize] += 1;
        let payload = &mut self.payload[qos as usize];
        *payload = payload.saturating_add(message.payload.len() as u32);
    }

    fn count(&mut self, traffic: &Traffic, own: &Counted) {
        if self.bytes == 0 && self.packets == 0 {
            return;
        }
        let Direction { bytes, packets, messages, payload } = std::mem::take(self);
        own.add(messages[0] + messages[1] + messages[2], bytes);
        traffic.add_packets(packets.into());
        for qos in 0..messages.len() {
            if messages[qos] > 0 {
                traffic.add_messages(qos, messages[qos].into(), payload[qos].into());
            }
        }
    }
}

impl UncountedTraffic {
    pub(super) fn count(&mut self, own: &OwnTraffic) {
        self.received.count(&RECEIVED, &own.received);
        self.sent.count(&SENT, &own.sent);
    }
}
