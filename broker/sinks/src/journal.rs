//! The progress of a sink, as it is stored in the registry: its position in the log, and what waits or was given up.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message as _;
use rollcall_access::registry::{below, parsed};
use rollcall_cluster::{Cluster, Refused};
use rollcall_proto::ids::Seq;
use rollcall_proto::schema::roster::{Event, Register};
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::format::Format;
use super::published::Published;
use super::queue::Letter;
use super::record::Record;

/// The section with the positions of all sinks, by their names.
pub const POSITIONS: &str = "sink-positions";
/// The section with events and messages that have not arrived: `SINK/SEQ`, with leading zeros.
pub const LETTERS: &str = "letters";
/// The section that says how much waits for each sink, by their names.
pub const DEPTHS: &str = "sink-depths";

/// The most bytes that the dead letters of one sink may have. Every node keeps them in memory.
const MOST_BYTES: usize = 32 << 20;

/// For each `TOPIC/PARTITION` of Kafka, the offset that comes next.
pub type Offsets = BTreeMap<String, i64>;

/// How far a sink has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Position {
    /// All events up to this `seq` have arrived, wait for another attempt, or were given up.
    pub after: u64,
    /// Events that had already been removed from the log when their turn came (`events.retention`), and messages that
    /// were dropped because too many waited (`sinks.max_messages`) or that could not come in.
    #[serde(default)]
    pub missed: u64,
    /// Since when the sink has accepted nothing, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<u64>,
    /// Why it accepts nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How many events or messages were sent and have arrived.
    #[serde(default)]
    pub delivered: u64,
    /// How many messages have come in over a bridge.
    #[serde(default)]
    pub received: u64,
    /// Only for sinks of messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inbox: Option<InboxPosition>,
    /// Only for Kafka sources: for each `TOPIC/PARTITION`, the first offset that is not published yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub offsets: BTreeMap<String, i64>,
    /// Only for Kafka sources: for each `TOPIC/PARTITION`, the highest timestamp of the records that were read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub timestamps: BTreeMap<String, i64>,
    /// Only for bridges: the other broker has lost its session, and has still to get the retained messages again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub must_resend_retained: bool,
}

/// How far a sink has come with its QoS 1 and 2 messages. They are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InboxPosition {
    /// All messages up to this position have arrived, or were given up.
    pub after: u64,
    /// How many of them are kept for a replay.
    pub kept: u64,
    /// When the newest of them was published, in milliseconds since 1970.
    pub newest: u64,
}

/// How much waits for a sink.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Depth {
    pub messages: u64,
    /// When the oldest event or message happened, in milliseconds since 1970; 0 if that is not known.
    pub oldest_at: u64,
    /// Messages that were dropped because too many waited.
    pub dropped: u64,
    /// How much of the limit is used, from 0 to 1.
    pub used: f64,
    /// Since when something waits and the position has not moved, once that has lasted too long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_since: Option<u64>,
}

pub fn depth(roster: &Roster, sink: &str) -> Depth {
    roster.entry(DEPTHS, sink).and_then(parsed).unwrap_or_default()
}

impl Position {
    /// The position of a new sink, which begins after this event.
    pub fn first(after: u64) -> Self {
        Position { after, ..Position::default() }
    }

    pub fn works(&mut self) {
        self.failing_since = None;
        self.error = None;
    }

    pub fn fails(&mut self, why: &str) {
        self.failing_since.get_or_insert_with(wall_ms);
        self.error = Some(why.to_owned());
    }
}

/// An event or a message that has not arrived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kept {
    pub attempts: u32,
    pub first_tried: u64,
    pub due: u64,
    /// The result of the last attempt.
    pub outcome: String,
    /// When it became a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up_at: Option<u64>,
    #[serde(flatten)]
    pub content: Content,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// The event as it is in the log, in base64.
    Event(String),
    Message(Box<Published>),
    /// A message that is still in the inbox, at this position.
    Inbox(u64),
}

impl Content {
    pub fn of_message(record: &Record, format: &Format) -> Self {
        Content::Message(format.published(record).with_head_of(&record.message).into())
    }

    pub fn of_event(event: &Event) -> Self {
        Content::Event(BASE64_STANDARD.encode(event.encode_to_vec()))
    }
}

impl Kept {
    pub fn event(&self) -> Option<Event> {
        let Content::Event(event) = &self.content else { return None };
        Event::decode(&*BASE64_STANDARD.decode(event).ok()?).ok()
    }

    pub fn new<T>(letter: &Letter<T>, content: Content) -> Self {
        let Letter { attempts, first_tried, due, outcome, .. } = letter;
        let attempts = *attempts;
        let first_tried = *first_tried;
        let due = *due;
        let outcome = outcome.clone();
        Kept { attempts, first_tried, due, outcome, given_up_at: None, content }
    }

    /// The letter of which this was made.
    pub fn letter<T>(self, item: T) -> Letter<T> {
        Letter::kept(item, self.attempts, self.first_tried, self.due, self.outcome)
    }

    /// The same as if it had never been sent.
    pub fn anew(self) -> Self {
        Kept { attempts: 0, first_tried: 0, due: 0, given_up_at: None, ..self }
    }
}

/// All that has not arrived at a sink, in the order of the names.
pub fn letters(roster: &Roster, sink: &str) -> Vec<(String, Kept)> {
    let prefix = letter_name(sink, "");
    let own = below(roster, LETTERS, &prefix, None);
    own.filter_map(|(name, value)| Some((name.to_owned(), serde_json::from_slice(value).ok()?))).collect()
}

/// How much has not arrived at a sink.
#[derive(Clone, Debug, Default)]
pub struct Count {
    /// What waits for another attempt, and later events that wait for it.
    pub waiting: usize,
    /// When the first of these was sent for the first time, in milliseconds since 1970.
    pub waits_since: Option<u64>,
    pub dead: usize,
    /// The result of the last attempt for the newest of them all.
    pub outcome: Option<String>,
    /// Bytes of the dead letters.
    dead_bytes: usize,
}

pub fn count(roster: &Roster, sink: &str) -> Count {
    /// The rest of a letter may be long.
    #[derive(Deserialize)]
    struct Mark<'a> {
        given_up_at: Option<u64>,
        first_tried: u64,
        #[serde(borrow)]
        outcome: Cow<'a, str>,
    }
    let prefix = letter_name(sink, "");
    let mut count = Count::default();
    let mut newest = None;
    for (_, value) in below(roster, LETTERS, &prefix, None) {
        let Ok(Mark { given_up_at, first_tried, outcome }) = serde_json::from_slice(value) else { continue };
        if given_up_at.is_some() {
            count.dead += 1;
            count.dead_bytes += value.len();
        } else {
            count.waiting += 1;
            // 0: it has not been sent yet.
            let earlier = count.waits_since.filter(|since| *since <= first_tried || first_tried == 0);
            count.waits_since = earlier.or(Some(first_tried).filter(|tried| *tried > 0));
        }
        newest = Some(outcome).filter(|outcome| !outcome.is_empty()).or(newest);
    }
    count.outcome = newest.map(Cow::into_owned);
    count
}

pub fn letter_name(sink: &str, name: &str) -> String {
    format!("{sink}/{name}")
}

/// The number with which the name of a letter begins.
pub fn number_of(name: &str) -> Option<u64> {
    name.split('-').next()?.parse().ok()
}

/// The name of an event's letter. Names sort like the events.
pub fn name_of(seq: Seq) -> String {
    format!("{seq:020}")
}

/// The name of an event's entry.
pub fn letter_of(sink: &str, seq: Seq) -> String {
    letter_name(sink, &name_of(seq))
}

pub fn position(roster: &Roster, sink: &str) -> Option<Position> {
    serde_json::from_slice(roster.entry(POSITIONS, sink)?).ok()
}

/// The progress of one sink, at the node that serves it.
pub struct Journal {
    cluster: Cluster,
    sink: String,
    /// The position as it is stored. If somebody else has changed it, another node has taken over.
    known: Option<Bytes>,
    pub position: Position,
}

impl Journal {
    /// Reads the progress. `begin`: the position of a new sink.
    pub fn open(cluster: Cluster, sink: String, begin: u64) -> Self {
        let known = cluster.roster().entry(POSITIONS, &sink).cloned();
        let position = known.as_ref().and_then(parsed).unwrap_or_else(|| Position::first(begin));
        Journal { cluster, sink, known, position }
    }

    /// The name of the sink.
    pub fn sink(&self) -> &str {
        &self.sink
    }

    /// Stores how much waits, if that has changed.
    ///
    /// # Errors
    /// [`Refused`]
    pub async fn set_depth(&self, depth: Depth) -> Result<(), Refused> {
        let before = self.cluster.roster().entry(DEPTHS, &self.sink).cloned();
        let is_empty = depth.messages == 0 && depth.oldest_at == 0 && depth.dropped == 0 && depth.used == 0.0;
        let value = serde_json::to_vec(&depth).ok().filter(|_| !is_empty).map(Bytes::from);
        if value != before {
            self.cluster.exchange(DEPTHS, &self.sink, before, value).await?;
        }
        Ok(())
    }

    /// What has not arrived.
    pub fn letters(&self) -> Vec<(String, Kept)> {
        let roster: Roster = self.cluster.roster().clone();
        letters(&roster, &self.sink)
    }

    /// Stores what waits for another attempt.
    ///
    /// # Errors
    /// [`Refused`]
    pub async fn keep(&self, letters: Vec<(String, Kept)>) -> Result<(), Refused> {
        let entries = letters.into_iter().map(|(name, kept)| self.write(&name, serde_json::to_vec(&kept).ok()));
        try_join_all(entries).await.map(drop)
    }

    /// Stores a dead letter.
    ///
    /// # Errors
    /// [`Refused`]
    pub async fn give_up(&self, name: String, kept: Kept) -> Result<(), Refused> {
        self.keep(vec![(name, Kept { given_up_at: Some(wall_ms()), ..kept })]).await
    }

    /// # Errors
    /// [`Refused`]
    pub async fn remove(&self, names: Vec<String>) -> Result<(), Refused> {
        try_join_all(names.into_iter().map(|name| self.write(&name, None))).await.map(drop)
    }

    fn write(&self, name: &str, value: Option<Vec<u8>>) -> impl Future<Output = Result<bool, Refused>> + use<> {
        let section = LETTERS.into();
        let name = letter_name(&self.sink, name);
        let register = Register { section, name, value: value.map(Into::into), ..Register::default() };
        let cluster = self.cluster.clone();
        async move { cluster.register(register).await }
    }

    /// Whether another dead letter may be kept. `most`: how many there may be.
    pub fn has_room(&self, most: usize) -> bool {
        let roster: Roster = self.cluster.roster().clone();
        let count = count(&roster, &self.sink);
        count.dead < most && count.dead_bytes < MOST_BYTES
    }

    /// Stores the position if it has changed.
    ///
    /// # Errors
    /// [`Refused::Now`] if another node has taken over.
    pub async fn save(&mut self) -> Result<(), Refused> {
        let value = serde_json::to_vec(&self.position).ok().map(Bytes::from);
        if value == self.known {
            return Ok(());
        }
        self.cluster.exchange(POSITIONS, &self.sink, self.known.clone(), value.clone()).await?;
        self.known = value;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_have_the_names_that_earlier_versions_gave_them() {
        assert_eq!(letter_of("hook", Seq(42)), "hook/00000000000000000042");
    }
}
