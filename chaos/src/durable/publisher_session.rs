//! The client-side session state of one publisher: its unacknowledged messages [MQTT-4.4.0-1]. It does no I/O.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::durable::check::SentMessages;
use crate::durable::plan::StreamId;
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{AckPacket, InboundPacket, MIN_FAILURE_CODE};

/// A published message whose acknowledgement flow is not complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlightMessage {
    pub packet_id: u16,
    pub stream: StreamId,
    pub number: u32,
    /// Set by the PUBREC. From then on, the PUBREL is retransmitted instead of the message.
    pub released: bool,
    sent_at: Instant,
}

/// The effect of an acknowledgement packet on its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckOutcome {
    /// A successful PUBACK: the message must be delivered, and its flow is complete.
    Acknowledged,
    /// A successful PUBREC: the message must be delivered, and a PUBREL has to be sent.
    Received,
    /// A PUBCOMP.
    Completed,
    /// A PUBACK or PUBREC with a failure code: the message need not be delivered.
    Rejected,
}

/// A publisher's in-flight messages and the record of all messages that it has sent.
#[derive(Debug)]
pub struct PublisherSession {
    /// The origin of the acknowledgement times in `sent`.
    started: Instant,
    /// The messages whose acknowledgement flow is not complete, in the order in which they were first sent.
    in_flight: VecDeque<InFlightMessage>,
    last_id: u16,
    pub sent: SentMessages,
    /// The arrival time and latency of each PUBACK and PUBREC.
    pub ack_latencies: Vec<(Instant, Duration)>,
}

impl PublisherSession {
    pub fn new(started: Instant) -> Self {
        let in_flight = VecDeque::new();
        let sent = SentMessages::default();
        Self { started, in_flight, last_id: 0, sent, ack_latencies: Vec::new() }
    }

    /// Assigns the next number of `stream` and a packet id to a new message, and records it as sent.
    pub fn start_message(&mut self, stream: StreamId, now: Instant) -> InFlightMessage {
        let published = self.sent.streams.entry(stream).or_default();
        let number = published.len() as u32;
        published.push(None);
        let message =
            InFlightMessage { packet_id: self.next_packet_id(), stream, number, released: false, sent_at: now };
        self.in_flight.push_back(message);
        message
    }

    fn next_packet_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            let id = self.last_id;
            if id != 0 && self.in_flight.iter().all(|message| message.packet_id != id) {
                return id;
            }
        }
    }

    /// Applies a PUBACK, PUBREC or PUBCOMP to its message.
    ///
    /// # Errors
    /// Fails if no in-flight message expects this packet.
    pub fn handle_ack(&mut self, packet: &InboundPacket, now: Instant) -> Result<AckOutcome, ConnectionError> {
        match packet {
            InboundPacket::PubAck(ack) => {
                let index = self.find_in_flight(ack, packet, |message| message.stream.qos == 1)?;
                self.record_ack(index, ack.code, now);
                self.in_flight.remove(index);
                Ok(if ack.code < MIN_FAILURE_CODE { AckOutcome::Acknowledged } else { AckOutcome::Rejected })
            }
            InboundPacket::PubRec(ack) => {
                let index = self.find_in_flight(ack, packet, |message| message.stream.qos == 2 && !message.released)?;
                self.record_ack(index, ack.code, now);
                if ack.code < MIN_FAILURE_CODE {
                    self.in_flight[index].released = true;
                    Ok(AckOutcome::Received)
                } else {
                    self.in_flight.remove(index);
                    Ok(AckOutcome::Rejected)
                }
            }
            // A failure code here means that the broker had already completed the message.
            InboundPacket::PubComp(ack) => {
                let index = self.find_in_flight(ack, packet, |message| message.released)?;
                self.in_flight.remove(index);
                Ok(AckOutcome::Completed)
            }
            other => Err(ConnectionError::unexpected(other.clone(), "a PUBACK, PUBREC or PUBCOMP")),
        }
    }

    fn find_in_flight(
        &self,
        ack: &AckPacket,
        packet: &InboundPacket,
        expects_ack: impl Fn(&InFlightMessage) -> bool,
    ) -> Result<usize, ConnectionError> {
        let is_match = |message: &InFlightMessage| message.packet_id == ack.packet_id && expects_ack(message);
        let index = self.in_flight.iter().position(is_match);
        index.ok_or_else(|| ConnectionError::unexpected(packet.clone(), "the acknowledgement of an in-flight message"))
    }

    fn record_ack(&mut self, index: usize, code: u8, now: Instant) {
        let message = self.in_flight[index];
        let latency = now.saturating_duration_since(message.sent_at);
        self.ack_latencies.push((now, latency));
        if code < MIN_FAILURE_CODE
            && let Some(published) = self.sent.streams.get_mut(&message.stream)
        {
            published[message.number as usize] = Some(now.saturating_duration_since(self.started));
        }
    }

    /// Records that the unanswered messages may have been refused on a connection that has ended.
    pub fn record_possible_refusals(&mut self) {
        for message in self.in_flight.iter().filter(|message| !message.released) {
            let next_number = self.sent.streams[&message.stream].len() as u32;
            self.sent.possibly_refused.insert((message.stream, message.number), next_number);
        }
    }

    /// Returns the messages that a new connection must resend, in the required order [MQTT-4.6.0-1].
    pub fn in_flight(&self) -> impl Iterator<Item = &InFlightMessage> {
        self.in_flight.iter()
    }

    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Drops the messages that only await a PUBCOMP, because the broker has lost the session.
    pub fn discard_released(&mut self) {
        self.in_flight.retain(|message| !message.released);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QOS_1: StreamId = StreamId { publisher: 0, topic: 0, qos: 1 };
    const QOS_2: StreamId = StreamId { publisher: 0, topic: 0, qos: 2 };

    fn ack(packet_id: u16, code: u8) -> AckPacket {
        AckPacket { packet_id, code }
    }

    fn in_flight_ids(session: &PublisherSession) -> Vec<(u16, bool)> {
        session.in_flight().map(|message| (message.packet_id, message.released)).collect()
    }

    #[test]
    fn puback_or_pubrec_acknowledges_a_message() {
        let now = Instant::now();
        let mut session = PublisherSession::new(now);
        let one = session.start_message(QOS_1, now);
        let two = session.start_message(QOS_2, now);
        let later = now + Duration::from_secs(3);
        assert_eq!(session.handle_ack(&InboundPacket::PubRec(ack(two.packet_id, 0)), later), Ok(AckOutcome::Received));
        assert_eq!(
            (&session.sent.streams[&QOS_1], &session.sent.streams[&QOS_2]),
            (&vec![None], &vec![Some(later - now)])
        );
        assert_eq!(
            session.handle_ack(&InboundPacket::PubAck(ack(one.packet_id, 0x10)), now),
            Ok(AckOutcome::Acknowledged)
        );
        assert_eq!(session.sent.streams[&QOS_1], [Some(Duration::ZERO)]);
        assert_eq!(session.handle_ack(&InboundPacket::PubComp(ack(two.packet_id, 0)), now), Ok(AckOutcome::Completed));
        assert!(session.is_empty());
        assert_eq!(session.ack_latencies, [(later, Duration::from_secs(3)), (now, Duration::ZERO)]);
    }

    #[test]
    fn in_flight_messages_keep_their_send_order() {
        let now = Instant::now();
        let mut session = PublisherSession::new(now);
        for stream in [QOS_2, QOS_1, QOS_2, QOS_1] {
            session.start_message(stream, now);
        }
        session.handle_ack(&InboundPacket::PubRec(ack(1, 0)), now).unwrap();
        session.handle_ack(&InboundPacket::PubAck(ack(2, 0)), now).unwrap();
        assert_eq!(in_flight_ids(&session), [(1, true), (3, false), (4, false)]);
        session.record_possible_refusals();
        assert_eq!(session.sent.possibly_refused, [((QOS_1, 1), 2), ((QOS_2, 1), 2)].into());
        session.discard_released();
        assert_eq!(in_flight_ids(&session), [(3, false), (4, false)]);
    }

    #[test]
    fn rejected_message_is_not_recorded_as_acknowledged() {
        let now = Instant::now();
        let mut session = PublisherSession::new(now);
        session.start_message(QOS_1, now);
        session.start_message(QOS_2, now);
        assert_eq!(session.handle_ack(&InboundPacket::PubAck(ack(1, 0x97)), now), Ok(AckOutcome::Rejected));
        assert_eq!(session.handle_ack(&InboundPacket::PubRec(ack(2, 0x97)), now), Ok(AckOutcome::Rejected));
        assert!(session.is_empty());
        assert_eq!((&session.sent.streams[&QOS_1], &session.sent.streams[&QOS_2]), (&vec![None], &vec![None]));
    }

    #[test]
    fn unexpected_ack_is_rejected() {
        let now = Instant::now();
        let mut session = PublisherSession::new(now);
        session.start_message(QOS_1, now);
        session.start_message(QOS_2, now);
        assert!(session.handle_ack(&InboundPacket::PubAck(ack(3, 0)), now).is_err());
        assert!(session.handle_ack(&InboundPacket::PubRec(ack(1, 0)), now).is_err(), "QoS 1");
        assert!(session.handle_ack(&InboundPacket::PubAck(ack(2, 0)), now).is_err(), "QoS 2");
        assert!(session.handle_ack(&InboundPacket::PubComp(ack(2, 0)), now).is_err(), "before PUBREC");
        assert!(session.handle_ack(&InboundPacket::PingResp, now).is_err());
        assert_eq!(session.len(), 2);
    }

    #[test]
    fn in_flight_packet_id_is_not_reused() {
        let now = Instant::now();
        let mut session = PublisherSession::new(now);
        let first = session.start_message(QOS_1, now).packet_id;
        for _ in 0..70_000 {
            let next = session.start_message(QOS_1, now).packet_id;
            assert!(next != 0 && next != first);
            session.handle_ack(&InboundPacket::PubAck(ack(next, 0)), now).unwrap();
        }
    }
}
