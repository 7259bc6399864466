//! Deduplication of handoffs.
//!
//! QoS 2 messages from other shards and wills from the roster are retried until they are confirmed, so they can arrive
//! more than once. Each origin numbers its messages in increasing order, and the shard remembers the highest number
//! that it has applied.

use std::ops::Bound;
use std::sync::Arc;

use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::shard::{ForgetOrigins, HandoffOrigin, OriginKind, OriginMarkRecord};

use crate::sorted_map::SortedMap;

/// Identifies the origin of handoffs: one client's QoS 2 publishes in one incarnation of its session, or one client's
/// wills. Each origin numbers its messages in increasing order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OriginKey {
    pub kind: OriginKind,
    pub client_id: Arc<str>,
    pub incarnation: Epoch,
}

/// The highest message numbers that were applied from one origin.
///
/// `Enqueue` and `SetRetained` are tracked separately, because one message may reach a shard through both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OriginMark {
    pub last_enqueued: u64,
    pub last_retained: u64,
    /// The log time of the last applied message.
    pub updated_at: LogTime,
}

/// The command by which a QoS 2 message or will is handed off to this shard. Each is deduplicated separately.
#[derive(Debug, Clone, Copy)]
pub(super) enum HandoffCommandKind {
    Enqueue,
    Retain,
}

/// Deduplicates handoffs. It holds the highest applied message numbers of every origin that has sent any to this shard.
#[derive(Debug, Clone, Default)]
pub(super) struct HandoffDeduplicator {
    marks: SortedMap<OriginKey, OriginMark>,
}

impl OriginKey {
    /// Returns the key of an origin, or `None` if its kind is unknown to this version.
    pub(super) fn from_origin(origin: &HandoffOrigin) -> Option<OriginKey> {
        let kind = OriginKind::try_from(origin.kind).ok()?;
        Some(OriginKey { kind, client_id: origin.client_id.as_str().into(), incarnation: origin.incarnation() })
    }

    /// Returns the wire form of this origin's message `number`.
    pub fn to_origin(&self, number: u64) -> HandoffOrigin {
        HandoffOrigin {
            kind: self.kind.into(),
            client_id: self.client_id.to_string(),
            incarnation: self.incarnation.0,
            number,
        }
    }
}

impl OriginMark {
    /// Returns the highest applied number. A `ForgetOrigins` with this number succeeds only if nothing newer has
    /// arrived.
    pub fn last_number(&self) -> u64 {
        self.last_enqueued.max(self.last_retained)
    }
}

impl HandoffDeduplicator {
    /// Returns whether a message is new, and if so records it as applied. A message without an origin is always new.
    pub fn record_if_new(&mut self, origin: Option<&HandoffOrigin>, kind: HandoffCommandKind, now: LogTime) -> bool {
        let Some(origin) = origin else { return true };
        let Some(key) = OriginKey::from_origin(origin) else { return false };
        let mut mark = self.marks.get(&key).copied().unwrap_or_default();
        let highest = match kind {
            HandoffCommandKind::Enqueue => &mut mark.last_enqueued,
            HandoffCommandKind::Retain => &mut mark.last_retained,
        };
        if origin.number <= *highest {
            return false;
        }
        *highest = origin.number;
        mark.updated_at = now;
        self.marks.insert(key, mark);
        true
    }

    /// Removes the marks of the listed origins, except those with newer messages. Returns how many were removed.
    pub fn forget(&mut self, forget: &ForgetOrigins) -> u64 {
        let mut removed = 0;
        for origin in &forget.origins {
            let Some(key) = OriginKey::from_origin(origin) else { continue };
            if self.marks.get(&key).is_some_and(|mark| mark.last_number() <= origin.number) {
                self.marks.remove(&key);
                removed += 1;
            }
        }
        removed
    }

    /// Iterates in key order over the origins after `key`, or over all of them.
    pub fn iter_after(&self, key: Option<&OriginKey>) -> impl Iterator<Item = (&OriginKey, &OriginMark)> {
        self.marks.range_from(key.map_or(Bound::Unbounded, Bound::Excluded))
    }

    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Returns the highest applied message numbers of each origin as snapshot records.
    pub fn records(&self) -> impl Iterator<Item = OriginMarkRecord> {
        self.marks.iter().map(|(key, mark)| OriginMarkRecord {
            origin: Some(key.to_origin(mark.last_enqueued)),
            updated_at_ms: mark.updated_at.0,
            last_retained: mark.last_retained,
        })
    }

    /// Adds a mark from a snapshot. Returns false if its kind is unknown to this version, or if it is a duplicate.
    pub fn restore(&mut self, record: &OriginMarkRecord) -> bool {
        let Some((origin, key)) =
            record.origin.as_ref().and_then(|origin| Some((origin, OriginKey::from_origin(origin)?)))
        else {
            return false;
        };
        let mark = OriginMark {
            last_enqueued: origin.number,
            last_retained: record.last_retained,
            updated_at: LogTime(record.updated_at_ms),
        };
        self.marks.insert(key, mark).is_none()
    }
}
