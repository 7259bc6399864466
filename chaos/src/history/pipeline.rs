//! What a run records about packets that a client sends without waiting for their answers (P17).

use super::RunTime;
use crate::mqtt::wire::InboundPacket;

/// One packet of a pipeline. Subscriptions and messages have QoS 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PipelinedPacket {
    Subscribe(String),
    Unsubscribe(String),
    /// A message to this topic. Its payload is its position in the pipeline, as one byte.
    Publish(String),
    Ping,
    Disconnect,
}

/// The packets of one write to topics that nobody else uses, and what the client received afterwards.
#[derive(Debug, Clone)]
pub struct PipelineRound {
    pub client_id: String,
    pub started_at: RunTime,
    pub ended_at: RunTime,
    /// The last is a DISCONNECT, or a message to which the client is subscribed.
    pub sent: Vec<PipelinedPacket>,
    pub received: Vec<InboundPacket>,
}

/// Returns whether `received` has an answer for each of `sent`, and the last message unless a DISCONNECT is last.
pub fn is_complete(sent: &[PipelinedPacket], received: &[InboundPacket]) -> bool {
    let answer_count = received.iter().filter(|packet| is_answer(packet)).count();
    if sent.last() == Some(&PipelinedPacket::Disconnect) {
        return answer_count + 1 >= sent.len();
    }
    answer_count >= sent.len() && received.iter().any(|packet| position_of(packet) == Some(sent.len() - 1))
}

pub fn is_answer(packet: &InboundPacket) -> bool {
    !matches!(packet, InboundPacket::Publish(_) | InboundPacket::Disconnect { .. })
}

/// Returns the position at which a received message was published.
pub fn position_of(packet: &InboundPacket) -> Option<usize> {
    let InboundPacket::Publish(message) = packet else { return None };
    message.payload.first().copied().map(usize::from)
}
