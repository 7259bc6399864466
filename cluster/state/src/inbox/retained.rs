//! Storing, expiring and querying retained messages, of which each topic has at most one.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use rollcall_proto::topic::validate_name;
use rollcall_schema::ids::{LogIndex, LogTime};
use rollcall_schema::message::WireMessage;
use rollcall_schema::shard::{RetainedAndCopied, RetainedLimitReached, RetainedLimits, SetRetained, shard_outcome};

use super::Shard;
use super::bodies::BodyRef;
use super::effects::{ShardEffects, done};
use super::origins::HandoffCommandKind;
use super::topic_scan::{ScanStep, scan_step};

/// How much text is examined for one page, so that a filter with few matches cannot block the shard for long.
const MAX_SCANNED_BYTES: usize = 1 << 20;
/// The step to a topic takes as long as this much text.
const SCANNED_BYTES_PER_TOPIC: usize = 256;

/// A retained message that matches a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedItem {
    pub topic: Arc<str>,
    pub body: BodyRef,
    /// When the message expires, or [`LogTime::NEVER`].
    pub expires_at: LogTime,
}

/// One page of the retained messages that match a filter, in topic order.
#[derive(Debug, Default)]
pub struct RetainedPage {
    pub items: Vec<RetainedItem>,
    /// The cursor to pass as `after` for the next page, even if this one has no items. `None` on the last page.
    pub next_cursor: Option<Arc<str>>,
}

/// Returns the topic of an encoded message, and whether its payload is empty, which removes the retained message.
/// `None` if it is malformed.
fn decode_retained(message: &Bytes) -> Option<(Arc<str>, bool)> {
    let message = WireMessage::decode(message.clone()).ok()?;
    let topic = std::str::from_utf8(&message.topic).ok()?;
    validate_name(topic).ok()?;
    Some((topic.into(), message.payload.is_empty()))
}

impl Shard {
    /// Sets or removes the retained message of a topic. A malformed message or a repeated handoff is ignored.
    ///
    /// `copy_index` is the index of the entry, if the message may be copied to inboxes.
    pub(super) fn retain(
        &mut self,
        retain: &SetRetained,
        copy_index: Option<LogIndex>,
        effects: &mut ShardEffects,
    ) -> shard_outcome::Kind {
        let Some((topic, removes)) = decode_retained(&retain.message) else { return done(0) };
        if !self.origins.record_if_new(retain.origin.as_ref(), HandoffCommandKind::Retain, self.time) {
            return done(0);
        }
        if !removes && retain.limits.is_some_and(|limits| !self.may_retain(&topic, retain.message.len() as u64, limits))
        {
            return shard_outcome::Kind::Full(RetainedLimitReached {});
        }
        // The outcomes so far are those of the earlier commands, so their count is this command's index.
        effects.retained_changes.push((effects.outcomes.len() as u32, topic.clone()));
        let has_predecessor = self.recent_writes.record(&topic, self.time);
        self.retained_topics.remove(&topic, &mut self.bodies);
        if !removes {
            let expires_at = self.expiry_time(retain.expires_in_ms);
            let body = self.bodies.store(&retain.message, expires_at);
            self.retained_topics.insert(topic, body, &mut self.bodies);
        }
        let is_copied =
            !has_predecessor && copy_index.is_some_and(|index| self.copy_to_inboxes(retain, index, effects));
        if is_copied { shard_outcome::Kind::RetainedAndCopied(RetainedAndCopied {}) } else { done(1) }
    }

    /// Returns whether a message of `len` bytes is within the limits. Replacing one that is at least as large is always
    /// allowed.
    fn may_retain(&self, topic: &str, len: u64, limits: RetainedLimits) -> bool {
        let before = self.retained_topics.body_ids.get(topic).and_then(|body| self.bodies.get(*body));
        let count = self.retained_count() as u64;
        let replaced = before.map_or(0, |body| u64::from(body.len));
        let within_count_limit = before.is_some() || count < limits.max_messages;
        within_count_limit && (len <= replaced || self.retained_topics.bytes - replaced + len <= limits.max_bytes)
    }

    /// Removes the topic's retained message if it has expired, and returns whether it did.
    pub(super) fn drop_if_expired(&mut self, topic: &str) -> bool {
        let body = self.retained_topics.body_ids.get(topic).and_then(|body| self.bodies.get(*body));
        let expired = body.is_some_and(|body| body.is_expired(self.time));
        if expired {
            self.retained_topics.remove(&topic.into(), &mut self.bodies);
        }
        expired
    }

    /// Returns a page of up to `limit` retained messages whose topics match `filter` and sort after `after`.
    ///
    /// `filter` must be valid and have no `$share/` prefix. Messages that have expired at `now` are left out, and so
    /// are those retained after `mark` was taken with [`Self::retained_mark`].
    pub fn find_retained(
        &self,
        filter: &str,
        after: Option<&str>,
        limit: usize,
        mark: Option<u64>,
        now: LogTime,
    ) -> RetainedPage {
        let mut page = RetainedPage::default();
        let mut scanned = 0;
        let mut last = None;
        let mut start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.to_owned()));
        'seek: loop {
            for (topic, id) in self.retained_topics.body_ids.range_from::<str>(start.as_ref().map(String::as_str)) {
                if page.items.len() >= limit || scanned >= MAX_SCANNED_BYTES {
                    page.next_cursor = last;
                    return page;
                }
                scanned += SCANNED_BYTES_PER_TOPIC + topic.len() + filter.len();
                last = Some(topic.clone());
                match scan_step(filter, topic) {
                    ScanStep::Match if mark.is_some_and(|mark| *id >= mark) => {}
                    ScanStep::Match => page.items.extend(self.retained_item(topic, *id, now)),
                    ScanStep::Skip => {}
                    ScanStep::Seek(to) => {
                        start = Bound::Included(to);
                        continue 'seek;
                    }
                    ScanStep::End => return page,
                }
            }
            return page;
        }
    }

    fn retained_item(&self, topic: &Arc<str>, id: u64, now: LogTime) -> Option<RetainedItem> {
        let body = self.bodies.get(id).filter(|body| !body.is_expired(now))?;
        Some(RetainedItem { topic: topic.clone(), body: self.bodies.to_ref(id), expires_at: body.expires_at })
    }

    /// Returns up to `limit` topics whose retained message has expired at `now`, earliest first, for a `SweepExpired`.
    pub fn expired_topics(&self, now: LogTime, limit: usize) -> Vec<String> {
        let due = self.retained_topics.expiring.iter().take_while(|((expires_at, _), ())| *expires_at <= now);
        due.take(limit).map(|((_, topic), ())| topic.to_string()).collect()
    }

    /// Returns a mark that separates the messages retained so far from all later ones. See [`Self::find_retained`].
    pub fn retained_mark(&self) -> u64 {
        self.bodies.next_id()
    }

    /// Returns the number of topics that have a retained message.
    pub fn retained_count(&self) -> usize {
        self.retained_topics.body_ids.len()
    }

    pub fn has_retained(&self, topic: &str) -> bool {
        self.retained_topics.body_ids.get(topic).is_some()
    }

    /// Returns the [cost](crate::cost) of the retained topics.
    pub fn retained_topic_bytes(&self) -> u64 {
        self.retained_topics.cost_bytes
    }

    /// Iterates over the retained topics that have a control character or a noncharacter.
    pub fn retained_with_disallowed_characters(&self) -> impl Iterator<Item = &str> {
        self.retained_topics.with_disallowed_characters.iter().map(|(topic, ())| &**topic)
    }
}
