//! What a round publishes, and how a subscriber recognizes it.

use std::fmt;

use anyhow::Context as _;
use rollcall_chaos::mqtt::wire::PublishPacket;
use serde_json::Value;

use super::{KEY_COUNT, key_in_part};

pub const LOAD_FILTER: &str = "load/#";
pub const QOS2_FILTER: &str = "load/qos2/#";
pub const RETAINED_FILTER: &str = "load/retained/#";
pub const GROUP_NAME: &str = "load-workers";
/// The topics below this one have receipts.
pub const COMMAND_TOPIC: &str = "load/command";
pub const EVENT_TOPIC: &str = "$events/session_subscribed";
/// Begins the filters whose subscriptions are the events of a round.
const EVENT_FILTER_PREFIX: &str = "load-event/";
pub const QOS2_MESSAGES_PER_PUBLISHER: u16 = 3;
/// The number of wills in a round, and of its events.
const CRASH_COUNT: u16 = 2;

/// Identifies a message, a will, an event or a receipt. Those of one stream must arrive in order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadMessage {
    /// The topic, except for a receipt.
    pub stream: String,
    pub round: u32,
    pub number: u16,
}

impl LoadMessage {
    pub fn qos2(publisher: u32, round: u32, number: u16) -> Self {
        Self { stream: format!("load/qos2/{publisher}"), round, number }
    }

    pub fn all_qos2(round: u32) -> impl Iterator<Item = Self> {
        let of_publisher =
            move |key| (0..QOS2_MESSAGES_PER_PUBLISHER).map(move |number| Self::qos2(key, round, number));
        (0..KEY_COUNT).flat_map(of_publisher)
    }

    pub fn all_retained(round: u32) -> impl Iterator<Item = Self> {
        (0..KEY_COUNT).map(move |part| Self {
            stream: key_in_part("load/retained/", part, KEY_COUNT),
            round,
            number: 0,
        })
    }

    pub fn command(round: u32) -> Self {
        Self { stream: format!("{COMMAND_TOPIC}/{round}"), round, number: 0 }
    }

    pub fn receipt(round: u32, client_id: &str, outcome: &str) -> Self {
        Self { stream: format!("receipt/{client_id}/{outcome}"), round, number: 0 }
    }

    pub fn will(round: u32, number: u16) -> Self {
        Self { stream: format!("load/will/{number}"), round, number }
    }

    pub fn all_wills(round: u32) -> impl Iterator<Item = Self> {
        (0..CRASH_COUNT).map(move |number| Self::will(round, number))
    }

    pub fn all_events(round: u32) -> impl Iterator<Item = Self> {
        (0..CRASH_COUNT).map(move |number| Self { stream: EVENT_TOPIC.to_owned(), round, number })
    }

    pub fn payload(&self) -> String {
        format!("{}.{}", self.round, self.number)
    }

    /// Returns the filter whose subscription causes the event with this round and number.
    pub fn event_filter(&self) -> String {
        format!("{EVENT_FILTER_PREFIX}{}", self.payload())
    }

    pub fn to_packet(&self, qos: u8, packet_id: u16) -> PublishPacket {
        let topic = self.stream.clone();
        PublishPacket { qos, duplicate: false, retain: false, packet_id, topic, payload: self.payload().into() }
    }

    /// Returns `None` for the event of another client.
    pub fn from_packet(packet: &PublishPacket) -> anyhow::Result<Option<Self>> {
        let payload = str::from_utf8(&packet.payload)?;
        if !packet.topic.starts_with('$') {
            return Self::parse(&packet.topic, payload).map(Some);
        }
        let body: Value = serde_json::from_str(payload)?;
        let topic = body["topic"].as_str().with_context(|| format!("{body} has no topic"))?;
        if packet.topic == EVENT_TOPIC {
            return topic.strip_prefix(EVENT_FILTER_PREFIX).map(|text| Self::parse(EVENT_TOPIC, text)).transpose();
        }
        let (_, round) = topic.rsplit_once('/').with_context(|| format!("{body} is no receipt of a command"))?;
        let field = |name: &str| body[name].as_str().unwrap_or_default();
        Ok(Some(Self::receipt(round.parse()?, field("clientid"), field("outcome"))))
    }

    fn parse(stream: &str, payload: &str) -> anyhow::Result<Self> {
        let (round, number) = payload.split_once('.').with_context(|| format!("{payload:?} was never published"))?;
        Ok(Self { stream: stream.to_owned(), round: round.parse()?, number: number.parse()? })
    }
}

impl fmt::Display for LoadMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.stream, self.payload())
    }
}
