//! The delivery state of a sink in the registry: its position, its backlog, and the items that await a retry or are
//! dead letters.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_access::registry::{entries_with_prefix, parse_value};
use rollcall_cluster::{Cluster, OperationError};
use rollcall_proto::tenant::QueueUse;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{LifecycleEvent, SetRegistryEntry};
use rollcall_state::roster::Roster;
use rollcall_util::clock::{boottime, wall_ms};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::definition::is_default;
use super::format::RecordFormatter;
use super::message_event::MessageEvent;
use super::queue::QueuedItem;
use super::record::SinkRecord;

/// The registry section with each sink's [`SinkPosition`], by sink name.
pub const POSITIONS_SECTION: &str = "sink-positions";
/// The registry section with undelivered events and messages, as [`StoredItem`]s. Names are `SINK/SEQ`, with leading
/// zeros.
pub const UNDELIVERED_SECTION: &str = "letters";
/// The registry section with each sink's [`BacklogDepth`], by sink name.
pub const DEPTHS_SECTION: &str = "sink-depths";
/// The registry section with the last deletion of a retained message that overtook dead letters, by sink name.
pub const DELETIONS_SECTION: &str = "sink-deletions";

/// The limit on the total size of one sink's dead letters, because every node keeps them in memory.
const MAX_DEAD_LETTER_BYTES: u64 = 32 << 20;
/// One sink's dead letters may take at most this fraction (1/N) of the state budget.
const STATE_BUDGET_DIVISOR: u64 = 8;
/// How often the dead letters are counted again while one finds no room.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The next Kafka offset to read for each `TOPIC/PARTITION`.
pub type PartitionOffsets = BTreeMap<String, i64>;

/// How far a sink has progressed, and whether it is failing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Position)]
pub struct SinkPosition {
    /// All events up to this `seq` are delivered, await a retry, or are dead letters.
    pub after: u64,
    /// The number of events that were removed from the log before they were sent (`events.max_stored`), plus messages
    /// that were dropped because too many were queued (`sinks.max_messages`) or that could not be received, and QoS 0 messages
    /// that it could not take or deliver.
    #[serde(default)]
    pub missed: u64,
    /// Since when the sink has been failing, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<u64>,
    /// Why the sink is failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How many events or messages have been delivered.
    #[serde(default)]
    pub delivered: u64,
    /// How many messages a bridge has received.
    #[serde(default)]
    pub received: u64,
    /// How many messages a sink of type `topic` has skipped, because it or eight other sinks had republished them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub looped: u64,
    /// Only for sinks of messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inbox: Option<InboxPosition>,
    /// Only for Kafka sources: for each `TOPIC/PARTITION`, the first offset that is not published yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub offsets: BTreeMap<String, i64>,
    /// Only for Kafka sources: for each `TOPIC/PARTITION`, the highest timestamp of the records that were read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub timestamps: BTreeMap<String, i64>,
    /// Only for bridges: it has connected to the other broker at least once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub has_connected: bool,
    /// Only for bridges: it has not connected since it was last started or changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub is_connecting: bool,
    /// Only for bridges and Kafka sources: a hash of the definition that this status belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition_hash: Option<String>,
    /// Only for bridges: the other broker has lost the session, and the retained messages still have to be resent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub must_resend_retained: bool,
}

/// How far a sink has progressed through its QoS 1 and 2 messages, which are numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InboxPosition {
    /// All messages up to this position are delivered or are dead letters.
    pub after: u64,
    /// How many of them are kept for a replay.
    pub kept: u64,
    /// When the newest of them was published, in milliseconds since 1970.
    pub newest: u64,
}

/// The size and age of a sink's backlog.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BacklogDepth {
    pub messages: u64,
    /// The time of the oldest pending event or message, in milliseconds since the Unix epoch, or 0 if unknown.
    #[serde(rename = "oldest_at")]
    pub oldest_at_ms: u64,
    /// The number of messages that were dropped because too many were queued.
    pub dropped: u64,
    /// The used fraction of the inbox limit, from 0 to 1.
    #[serde(rename = "used")]
    pub used_fraction: f64,
    /// Since when the position has not moved despite a backlog. Only set once that has lasted too long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_since: Option<u64>,
}

/// Returns a sink's stored backlog depth, which is empty if none is stored.
pub fn read_backlog_depth(roster: &Roster, sink: &str) -> BacklogDepth {
    roster.registry().get(DEPTHS_SECTION, sink).and_then(parse_value).unwrap_or_default()
}

impl SinkPosition {
    /// Creates the position of a new sink, which starts after the event with this `seq`.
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

/// An undelivered event or message in the registry. It either awaits a retry or is a dead letter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredItem {
    pub attempts: u32,
    /// When the item was first sent, in milliseconds since the Unix epoch, or 0 if it never was.
    pub first_tried: u64,
    /// When the next retry is due, in milliseconds since the Unix epoch, or 0 if none is scheduled.
    pub due: u64,
    /// The error of the last attempt.
    pub outcome: String,
    /// When the item became a dead letter, or `None` if it is still retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up_at: Option<u64>,
    /// Whether it was a dead letter before.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_retried: bool,
    /// The tenant whose share of the dead letters it counts towards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    #[serde(flatten)]
    pub content: StoredContent,
}

/// The event or message in a [`StoredItem`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredContent {
    /// The event in the log's encoding, in base64.
    Event(String),
    Message(Box<MessageEvent>),
    /// A message that is still in the inbox, at this position.
    Inbox(u64),
}

impl StoredContent {
    pub fn from_message(record: &SinkRecord, format: &RecordFormatter) -> Self {
        StoredContent::Message(format.to_message_event(record).with_metadata_of(&record.message).into())
    }

    pub fn from_event(event: &LifecycleEvent) -> Self {
        StoredContent::Event(BASE64_STANDARD.encode(event.encode_to_vec()))
    }
}

impl StoredItem {
    /// Decodes the stored event. Returns `None` if the item is a message or is damaged.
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
        StoredItem { attempts, first_tried, due, outcome, given_up_at: None, is_retried: false, tenant: None, content }
    }

    /// Converts this back into a queue entry for `item`.
    pub fn into_queued_item<T>(self, item: T) -> QueuedItem<T> {
        QueuedItem::from_stored(item, self.attempts, self.first_tried, self.due, self.outcome)
    }

    /// Resets the item as if it had never been sent, which turns a dead letter into a pending item.
    pub fn reset_attempts(self) -> Self {
        StoredItem { attempts: 0, first_tried: 0, due: 0, given_up_at: None, is_retried: true, ..self }
    }
}

/// Returns all stored items of a sink with their names, sorted by name.
pub fn read_stored_items(roster: &Roster, sink: &str) -> Vec<(String, StoredItem)> {
    let prefix = stored_item_key(sink, "");
    let own = entries_with_prefix(roster, UNDELIVERED_SECTION, &prefix, None);
    own.filter_map(|(name, value)| Some((name.to_owned(), serde_json::from_slice(value).ok()?))).collect()
}

pub(crate) fn has_stored_items(roster: &Roster, sink: &str) -> bool {
    entries_with_prefix(roster, UNDELIVERED_SECTION, &stored_item_key(sink, ""), None).next().is_some()
}

/// A summary of a sink's stored items.
#[derive(Clone, Debug, Default)]
pub struct UndeliveredCounts {
    /// The number of items that await a retry, or are queued behind one that does.
    pub waiting: usize,
    /// The earliest first attempt among the waiting items, in milliseconds since the Unix epoch.
    pub waiting_since_ms: Option<u64>,
    /// The number of dead letters.
    pub dead_letters: usize,
    /// The last error of the newest item that has one.
    pub last_error: Option<String>,
    /// The total size of the dead letters.
    dead_letter_bytes: usize,
    dead_letters_by_tenant: BTreeMap<String, QueueUse>,
}

impl UndeliveredCounts {
    fn add_dead_letter(&mut self, tenant: Option<&str>, bytes: usize) {
        self.dead_letters += 1;
        self.dead_letter_bytes += bytes;
        if let Some(tenant) = tenant {
            self.dead_letters_by_tenant.entry(tenant.to_owned()).or_default().add(bytes as u64);
        }
    }

    /// Returns what keeps a further dead letter out, if anything does. It may exceed the size limit once.
    fn check_room(&self, tenant: Option<&str>, limits: QueueUse) -> Result<(), NoDeadLetterRoom> {
        let total = QueueUse { messages: self.dead_letters as u64, bytes: self.dead_letter_bytes as u64 };
        let held = tenant.and_then(|tenant| self.dead_letters_by_tenant.get(tenant));
        // The next one is taken to be like the others, so that the tenant stops before it has filled the last room.
        if held.is_some_and(|held| !held.is_within_share(held.bytes / held.messages, total, limits)) {
            return Err(NoDeadLetterRoom::TenantShare);
        }
        let has_room = total.messages < limits.messages && total.bytes < limits.bytes;
        has_room.then_some(()).ok_or(NoDeadLetterRoom::Full)
    }
}

/// Why an item cannot become a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoDeadLetterRoom {
    Full,
    /// The rest of the room is left to other tenants.
    TenantShare,
}

/// Counts a sink's waiting items and dead letters.
pub fn count_undelivered(roster: &Roster, sink: &str) -> UndeliveredCounts {
    /// The fields needed for counting. The rest of a stored item can be large.
    #[derive(Deserialize)]
    struct StoredItemHeader<'a> {
        given_up_at: Option<u64>,
        first_tried: u64,
        #[serde(borrow)]
        outcome: Cow<'a, str>,
        tenant: Option<&'a str>,
    }
    let prefix = stored_item_key(sink, "");
    let mut count = UndeliveredCounts::default();
    let mut newest = None;
    for (_, value) in entries_with_prefix(roster, UNDELIVERED_SECTION, &prefix, None) {
        let Ok(StoredItemHeader { given_up_at, first_tried, outcome, tenant }) = serde_json::from_slice(value) else {
            continue;
        };
        if given_up_at.is_some() {
            count.add_dead_letter(tenant, value.len());
        } else {
            count.waiting += 1;
            // A `first_tried` of 0 means that the item has not been sent yet.
            let earlier = count.waiting_since_ms.filter(|since| *since <= first_tried || first_tried == 0);
            count.waiting_since_ms = earlier.or(Some(first_tried).filter(|tried| *tried > 0));
        }
        newest = Some(outcome).filter(|outcome| !outcome.is_empty()).or(newest);
    }
    count.last_error = newest.map(Cow::into_owned);
    count
}

/// Returns the name of a stored item's entry in [`UNDELIVERED_SECTION`].
pub fn stored_item_key(sink: &str, name: &str) -> String {
    format!("{sink}/{name}")
}

/// Parses the number at the start of a stored item's name.
pub fn parse_name_number(name: &str) -> Option<u64> {
    name.split('-').next()?.parse().ok()
}

/// Returns the name under which an event is stored. Names sort in event order.
pub fn event_item_name(seq: Seq) -> String {
    format!("{seq:020}")
}

/// Returns the registry key under which an event is stored for a sink.
pub fn event_item_key(sink: &str, seq: Seq) -> String {
    stored_item_key(sink, &event_item_name(seq))
}

pub fn read_position(roster: &Roster, sink: &str) -> Option<SinkPosition> {
    serde_json::from_slice(roster.registry().get(POSITIONS_SECTION, sink)?).ok()
}

/// Reads and writes the delivery state of one sink, on the node that serves it.
pub struct SinkJournal {
    cluster: Cluster,
    sink: String,
    /// The position as last read or written. If the registry has another value, another node has taken over.
    stored_position: Option<Bytes>,
    pub position: SinkPosition,
    /// The last count of the stored items, plus the dead letters since. Counting reads all of them, so its time is kept.
    counted: Mutex<Option<(UndeliveredCounts, BootTime)>>,
}

impl SinkJournal {
    /// Loads the sink's position. A new sink starts after the event `start_after`.
    pub fn open(cluster: Cluster, sink: String, start_after: u64) -> Self {
        let stored_position = cluster.roster().registry().get(POSITIONS_SECTION, &sink).cloned();
        let position =
            stored_position.as_ref().and_then(parse_value).unwrap_or_else(|| SinkPosition::starting_after(start_after));
        SinkJournal { cluster, sink, stored_position, position, counted: Mutex::default() }
    }

    /// Returns the name of the sink.
    pub fn sink(&self) -> &str {
        &self.sink
    }

    /// Stores the backlog depth if it has changed.
    ///
    /// # Errors
    /// Fails if the cluster does not accept the write.
    pub async fn set_depth(&self, depth: BacklogDepth) -> Result<(), OperationError> {
        let before = self.cluster.roster().registry().get(DEPTHS_SECTION, &self.sink).cloned();
        let is_empty =
            depth.messages == 0 && depth.oldest_at_ms == 0 && depth.dropped == 0 && depth.used_fraction == 0.0;
        let value = serde_json::to_vec(&depth).ok().filter(|_| !is_empty).map(Bytes::from);
        if value != before {
            self.cluster.registry().compare_and_swap(DEPTHS_SECTION, &self.sink, before, value).await?;
        }
        Ok(())
    }

    /// Returns the sink's stored items with their names.
    pub fn stored_items(&self) -> Vec<(String, StoredItem)> {
        let roster: Roster = self.cluster.roster().clone();
        read_stored_items(&roster, &self.sink)
    }

    /// Stores items that await a retry.
    ///
    /// # Errors
    /// Fails if the cluster does not accept the write.
    pub async fn store_items(&self, items: Vec<(String, StoredItem)>) -> Result<(), OperationError> {
        let entries = items.into_iter().map(|(name, item)| self.write_item(&name, serde_json::to_vec(&item).ok()));
        try_join_all(entries).await.map(drop)
    }

    /// Stores an item as a dead letter.
    ///
    /// # Errors
    /// Fails if the cluster does not accept the write.
    pub async fn store_dead_letter(
        &self,
        name: String,
        item: StoredItem,
        tenant: Option<&str>,
    ) -> Result<(), OperationError> {
        let letter = StoredItem { given_up_at: Some(wall_ms()), tenant: tenant.map(str::to_owned), ..item };
        let value = serde_json::to_vec(&letter).ok();
        if let Some((counted, _)) = &mut *self.counted.lock() {
            counted.add_dead_letter(tenant, value.as_ref().map_or(0, Vec::len));
        }
        self.write_item(&name, value).await.map(drop)
    }

    /// Removes the stored items with these names.
    ///
    /// # Errors
    /// Fails if the cluster does not accept the write.
    pub async fn remove_items(&self, names: Vec<String>) -> Result<(), OperationError> {
        try_join_all(names.into_iter().map(|name| self.write_item(&name, None))).await.map(drop)
    }

    /// Writes a stored item, or removes it if `value` is `None`.
    fn write_item(
        &self,
        name: &str,
        value: Option<Vec<u8>>,
    ) -> impl Future<Output = Result<bool, OperationError>> + use<> {
        let section = UNDELIVERED_SECTION.into();
        let name = stored_item_key(&self.sink, name);
        let register = SetRegistryEntry { section, name, value: value.map(Into::into), ..SetRegistryEntry::default() };
        let cluster = self.cluster.clone();
        async move { cluster.registry().set_entry(register).await }
    }

    /// Returns the tenant whose message or event a record is.
    pub fn tenant_of(&self, record: &SinkRecord) -> Option<String> {
        let name = record.event.as_ref().map_or(&**record.original.topic, |recorded| &recorded.event.client_id);
        self.cluster.tenant_of(name).map(str::to_owned)
    }

    /// Checks that the sink's dead letters are below `max_dead_letters` and the size limit, and within the tenant's share.
    ///
    /// # Errors
    /// If they are not.
    pub fn check_dead_letter_room(
        &self,
        tenant: Option<&str>,
        max_dead_letters: usize,
    ) -> Result<(), NoDeadLetterRoom> {
        let max_bytes = MAX_DEAD_LETTER_BYTES.min(self.cluster.state_use().budget_bytes / STATE_BUDGET_DIVISOR);
        let limits = QueueUse { messages: max_dead_letters as u64, bytes: max_bytes };
        let mut counted = self.counted.lock();
        if let Some((counts, counted_at)) = &*counted {
            let room = counts.check_room(tenant, limits);
            if room.is_ok() || boottime() < *counted_at + RECOUNT_INTERVAL {
                return room;
            }
        }
        // An operator may have discarded some.
        let roster: Roster = self.cluster.roster().clone();
        counted.insert((count_undelivered(&roster, &self.sink), boottime())).0.check_room(tenant, limits)
    }

    /// Returns the command that stores the position even if a worker has just stored its own. That worker then restarts.
    pub(crate) fn into_overwrite_command(self) -> SetRegistryEntry {
        let value = serde_json::to_vec(&self.position).ok().map(Bytes::from);
        SetRegistryEntry { section: POSITIONS_SECTION.into(), name: self.sink, value, ..SetRegistryEntry::default() }
    }

    /// Stores the position if it has changed.
    ///
    /// # Errors
    /// Fails with a conflict if another node has taken over, or if the cluster is unavailable.
    pub async fn save(&mut self) -> Result<(), OperationError> {
        let value = serde_json::to_vec(&self.position).ok().map(Bytes::from);
        if value == self.stored_position {
            return Ok(());
        }
        self.cluster
            .registry()
            .compare_and_swap(POSITIONS_SECTION, &self.sink, self.stored_position.clone(), value.clone())
            .await?;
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
