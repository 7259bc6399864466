//! The progress of a sink, as it is stored in the registry: its position in the log, and what waits or was given up.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::future::try_join_all;
use prost::Message as _;
use rollcall_access::registry::{entries_with_prefix, parse_value};
use rollcall_cluster::{Cluster, OperationError};
use rollcall_proto::ids::Seq;
use rollcall_proto::schema::roster::{LifecycleEvent, SetRegistryEntry};
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::format::RecordFormatter;
use super::message_event::MessageEvent;
use super::queue::QueuedItem;
use super::record::SinkRecord;

/// The section with the positions of all sinks, by their names.
pub const POSITIONS_SECTION: &str = "sink-positions";
/// The section with events and messages that have not arrived: `SINK/SEQ`, with leading zeros.
pub const UNDELIVERED_SECTION: &str = "letters";
/// The section that says how much waits for each sink, by their names.
pub const DEPTHS_SECTION: &str = "sink-depths";

/// The most bytes that the dead letters of one sink may have. Every node keeps them in memory.
const MAX_DEAD_LETTER_BYTES: usize = 32 << 20;

/// For each `TOPIC/PARTITION` of Kafka, the offset that comes next.
pub type PartitionOffsets = BTreeMap<String, i64>;

/// How far a sink has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Position)] pub struct SinkPosition {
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
pub struct BacklogDepth {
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

pub fn read_depth(roster: &Roster, sink: &str) -> BacklogDepth {
    roster.registry_entry(DEPTHS_SECTION, sink).and_then(parse_value).unwrap_or_default()
}

impl SinkPosition {
    /// The position of a new sink, which begins after this event.
    pub fn starting_after(after: u64) -> Self {
        SinkPosition { after, ..SinkPosition::default() }
    }

    pub fn clear_failure(&mut self) {
        self.failing_since = None;
        self.error = None;
    }

    pub fn record_failure(&mut self, reason: &str) {
        self.failing_since.get_or_insert_with(wall_ms);
        self.error = Some(reason.to_owned());
    }
}

/// An event or a message that has not arrived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredItem {
    pub attempts: u32,
    pub first_tried: u64,
    pub due: u64,
    /// The result of the last attempt.
    pub outcome: String,
    /// When it became a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up_at: Option<u64>,
    #[serde(flatten)]
    pub content: StoredContent,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredContent {
    /// The event as it is in the log, in base64.
    Event(String),
    Message(Box<MessageEvent>),
    /// A message that is still in the inbox, at this position.
    Inbox(u64),
}

impl StoredContent {
    pub fn from_message(record: &SinkRecord, format: &RecordFormatter) -> Self {
        StoredContent::Message(format.to_message_event(record).with_head_of(&record.message).into())
    }

    pub fn from_event(event: &LifecycleEvent) -> Self {
        StoredContent::Event(BASE64_STANDARD.encode(event.encode_to_vec()))
    }
}

impl StoredItem {
    pub fn event(&self) -> Option<LifecycleEvent> {
        let StoredContent::Event(event) = &self.content else { return None };
        LifecycleEvent::decode(&*BASE64_STANDARD.decode(event).ok()?).ok()
    }

    pub fn new<T>(queued: &QueuedItem<T>, content: StoredContent) -> Self {
        let QueuedItem { attempts, first_attempt_at_ms, due_at_ms, last_error, .. } = queued;
        let attempts = *attempts;
        let first_tried = *first_attempt_at_ms;
        let due = *due_at_ms;
        let outcome = last_error.clone();
        StoredItem { attempts, first_tried, due, outcome, given_up_at: None, content }
    }

    /// The letter of which this was made.
    pub fn into_queued_item<T>(self, item: T) -> QueuedItem<T> {
        QueuedItem::from_stored(item, self.attempts, self.first_tried, self.due, self.outcome)
    }

    /// The same as if it had never been sent.
    pub fn reset_attempts(self) -> Self {
        StoredItem { attempts: 0, first_tried: 0, due: 0, given_up_at: None, ..self }
    }
}

/// All that has not arrived at a sink, in the order of the names.
pub fn read_stored_items(roster: &Roster, sink: &str) -> Vec<(String, StoredItem)> {
    let prefix = stored_item_key(sink, "");
    let own = entries_with_prefix(roster, UNDELIVERED_SECTION, &prefix, None);
    own.filter_map(|(name, value)| Some((name.to_owned(), serde_json::from_slice(value).ok()?))).collect()
}

/// How much has not arrived at a sink.
#[derive(Clone, Debug, Default)]
pub struct UndeliveredCounts {
    /// What waits for another attempt, and later events that wait for it.
    pub waiting: usize,
    /// When the first of these was sent for the first time, in milliseconds since 1970.
    pub waiting_since_ms: Option<u64>,
    pub dead: usize,
    /// The result of the last attempt for the newest of them all.
    pub outcome: Option<String>,
    /// Bytes of the dead letters.
    dead_bytes: usize,
}

pub fn count_undelivered(roster: &Roster, sink: &str) -> UndeliveredCounts {
    /// The rest of a letter may be long.
    #[derive(Deserialize)]
    struct StoredItemHeader<'a> {
        given_up_at: Option<u64>,
        first_tried: u64,
        #[serde(borrow)]
        outcome: Cow<'a, str>,
    }
    let prefix = stored_item_key(sink, "");
    let mut count = UndeliveredCounts::default();
    let mut newest = None;
    for (_, value) in entries_with_prefix(roster, UNDELIVERED_SECTION, &prefix, None) {
        let Ok(StoredItemHeader { given_up_at, first_tried, outcome }) = serde_json::from_slice(value) else { continue };
        if given_up_at.is_some() {
            count.dead += 1;
            count.dead_bytes += value.len();
        } else {
            count.waiting += 1;
            // 0: it has not been sent yet.
            let earlier = count.waiting_since_ms.filter(|since| *since <= first_tried || first_tried == 0);
            count.waiting_since_ms = earlier.or(Some(first_tried).filter(|tried| *tried > 0));
        }
        newest = Some(outcome).filter(|outcome| !outcome.is_empty()).or(newest);
    }
    count.outcome = newest.map(Cow::into_owned);
    count
}

pub fn stored_item_key(sink: &str, name: &str) -> String {
    format!("{sink}/{name}")
}

/// The number with which the name of a letter begins.
pub fn parse_name_number(name: &str) -> Option<u64> {
    name.split('-').next()?.parse().ok()
}

/// The name of an event's letter. Names sort like the events.
pub fn event_item_name(seq: Seq) -> String {
    format!("{seq:020}")
}

/// The name of an event's entry.
pub fn event_item_key(sink: &str, seq: Seq) -> String {
    stored_item_key(sink, &event_item_name(seq))
}

pub fn read_position(roster: &Roster, sink: &str) -> Option<SinkPosition> {
    serde_json::from_slice(roster.registry_entry(POSITIONS_SECTION, sink)?).ok()
}

/// The progress of one sink, at the node that serves it.
pub struct SinkJournal {
    cluster: Cluster,
    sink: String,
    /// The position as it is stored. If somebody else has changed it, another node has taken over.
    stored_position: Option<Bytes>,
    pub position: SinkPosition,
}

impl SinkJournal {
    /// Reads the progress. `begin`: the position of a new sink.
    pub fn open(cluster: Cluster, sink: String, start_after: u64) -> Self {
        let stored_position = cluster.roster().registry_entry(POSITIONS_SECTION, &sink).cloned();
        let position = stored_position.as_ref().and_then(parse_value).unwrap_or_else(|| SinkPosition::starting_after(start_after));
        SinkJournal { cluster, sink, stored_position, position }
    }

    /// The name of the sink.
    pub fn sink(&self) -> &str {
        &self.sink
    }

    /// Stores how much waits, if that has changed.
    ///
    /// # Errors
    /// [`OperationError`]
    pub async fn set_depth(&self, depth: BacklogDepth) -> Result<(), OperationError> {
        let before = self.cluster.roster().registry_entry(DEPTHS_SECTION, &self.sink).cloned();
        let is_empty = depth.messages == 0 && depth.oldest_at == 0 && depth.dropped == 0 && depth.used == 0.0;
        let value = serde_json::to_vec(&depth).ok().filter(|_| !is_empty).map(Bytes::from);
        if value != before {
            self.cluster.compare_and_swap(DEPTHS_SECTION, &self.sink, before, value).await?;
        }
        Ok(())
    }

    /// What has not arrived.
    pub fn stored_items(&self) -> Vec<(String, StoredItem)> {
        let roster: Roster = self.cluster.roster().clone();
        read_stored_items(&roster, &self.sink)
    }

    /// Stores what waits for another attempt.
    ///
    /// # Errors
    /// [`OperationError`]
    pub async fn store_items(&self, items: Vec<(String, StoredItem)>) -> Result<(), OperationError> {
        let entries = items.into_iter().map(|(name, item)| self.write(&name, serde_json::to_vec(&item).ok()));
        try_join_all(entries).await.map(drop)
    }

    /// Stores a dead letter.
    ///
    /// # Errors
    /// [`OperationError`]
    pub async fn store_dead_letter(&self, name: String, item: StoredItem) -> Result<(), OperationError> {
        self.store_items(vec![(name, StoredItem { given_up_at: Some(wall_ms()), ..item })]).await
    }

    /// # Errors
    /// [`OperationError`]
    pub async fn remove_items(&self, names: Vec<String>) -> Result<(), OperationError> {
        try_join_all(names.into_iter().map(|name| self.write(&name, None))).await.map(drop)
    }

    fn write(&self, name: &str, value: Option<Vec<u8>>) -> impl Future<Output = Result<bool, OperationError>> + use<> {
        let section = UNDELIVERED_SECTION.into();
        let name = stored_item_key(&self.sink, name);
        let register = SetRegistryEntry { section, name, value: value.map(Into::into), ..SetRegistryEntry::default() };
        let cluster = self.cluster.clone();
        async move { cluster.register(register).await }
    }

    /// Whether another dead letter may be kept. `most`: how many there may be.
    pub fn has_room_for_dead_letter(&self, max_dead_letters: usize) -> bool {
        let roster: Roster = self.cluster.roster().clone();
        let count = count_undelivered(&roster, &self.sink);
        count.dead < max_dead_letters && count.dead_bytes < MAX_DEAD_LETTER_BYTES
    }

    /// Stores the position if it has changed.
    ///
    /// # Errors
    /// [`OperationError::Now`] if another node has taken over.
    pub async fn save(&mut self) -> Result<(), OperationError> {
        let value = serde_json::to_vec(&self.position).ok().map(Bytes::from);
        if value == self.stored_position {
            return Ok(());
        }
        self.cluster.compare_and_swap(POSITIONS_SECTION, &self.sink, self.stored_position.clone(), value.clone()).await?;
        self.stored_position = value;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_item_keys_are_compatible_with_older_versions() {
        assert_eq!(event_item_key("hook", Seq(42)), "hook/00000000000000000042");
    }
}
