//! Sessions in an order that people ask for. The roster keeps none of these orders, so every page looks at all sessions.

use std::cmp::Ordering;

use super::Roster;
use super::list::SessionFilter;
use super::session::RosterSession;

/// What sessions are sorted by. Those that are equal in it are sorted by client id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortKey {
    ClientId,
    Username,
    Address,
    /// When the client has connected, or for one that is offline, when it has left.
    Since,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionOrder {
    pub key: SortKey,
    pub descending: bool,
}

/// A page of sessions in that order.
#[derive(Debug)]
pub struct SortedPage<'a> {
    pub items: Vec<(&'a str, &'a RosterSession)>,
    /// Give it back as `after` to go on; `None` at the end.
    pub next_cursor: Option<String>,
    /// All that match, on whatever page.
    pub total: usize,
}

/// What is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SortValue<'a> {
    Text(&'a str),
    Time(u64),
}

type SortPosition<'a> = (SortValue<'a>, &'a str);

/// Sessions whose texts the processor fetches at once.
const PREFETCH_BATCH: usize = 64;

/// Between the parts of a position: no text of MQTT has it.
const CURSOR_SEPARATOR: char = '\0';

impl SortKey {
    /// `ahead`: what a date has more than the time of the log.
    fn value<'a>(self, client_id: &'a str, session: &'a RosterSession, clock_offset_ms: u64) -> SortValue<'a> {
        match self {
            SortKey::ClientId => SortValue::Text(client_id),
            SortKey::Username => SortValue::Text(session.peer.username().unwrap_or_default()),
            SortKey::Address => SortValue::Text(session.peer.peername()),
            SortKey::Since => {
                let left = session.disconnected_at.map(|at| at.0.wrapping_add(clock_offset_ms));
                SortValue::Time(left.unwrap_or(session.connected_at_ms))
            }
        }
    }
}

impl SessionOrder {
    fn compare(self, one: &SortPosition<'_>, other: &SortPosition<'_>) -> Ordering {
        if self.descending { other.cmp(one) } else { one.cmp(other) }
    }
}

impl Roster {
    /// All sessions. Among millions, each text would be waited for in its turn: they are touched before the first one is used.
    fn iter_prefetched(&self) -> impl Iterator<Item = (&str, &RosterSession)> {
        let mut entries = self.sessions.iter();
        let batches = std::iter::from_fn(move || {
            let batch: Vec<_> = entries.by_ref().take(PREFETCH_BATCH).map(|entry| (&*entry.key, &entry.value)).collect();
            let first = |text: &str| text.as_bytes().first().copied().map_or(0, usize::from);
            let touched = batch.iter().map(|(client_id, session)| first(client_id) + first(session.peer.peername()));
            std::hint::black_box(touched.sum::<usize>());
            (!batch.is_empty()).then_some(batch)
        });
        batches.flatten()
    }

    /// The first `limit` sessions behind `after`. Takes a while where there are many: use a copy of the roster.
    pub fn list_sessions_sorted(
        &self,
        filter: &SessionFilter,
        order: SessionOrder,
        after: Option<&str>,
        limit: usize,
    ) -> SortedPage<'_> {
        // Clocks are set now and then: the next pages count as the first one did.
        let (clock_offset_ms, after) = after
            .and_then(|after| decode_cursor(order.key, after))
            .map_or_else(|| (self.wall_time_ms.wrapping_sub(self.time.0), None), |(clock_offset_ms, after)| (clock_offset_ms, Some(after)));
        let compare = |one: &(SortPosition<'_>, &RosterSession), other: &(SortPosition<'_>, &RosterSession)| order.compare(&one.0, &other.0);
        let mut total = 0;
        let mut candidates = Vec::with_capacity(2 * limit + 2);
        let mut cutoff = None;
        for (client_id, session) in self.iter_prefetched() {
            if !filter.matches(client_id, session) {
                continue;
            }
            total += 1;
            let position = (order.key.value(client_id, session, clock_offset_ms), client_id);
            let is_after =
                |limit: &Option<SortPosition<'_>>| limit.is_some_and(|limit| order.compare(&position, &limit).is_gt());
            if after.is_some() && !is_after(&after) || is_after(&cutoff) {
                continue;
            }
            candidates.push((position, session));
            // One more than is asked for shows whether there is a next page.
            if candidates.len() == 2 * limit + 2 {
                candidates.select_nth_unstable_by(limit, compare);
                candidates.truncate(limit + 1);
                cutoff = Some(candidates[limit].0);
            }
        }
        candidates.sort_unstable_by(compare);
        let has_more = candidates.len() > limit;
        candidates.truncate(limit);
        let next_cursor = candidates.last().filter(|_| has_more).map(|(position, _)| encode_cursor(*position, clock_offset_ms));
        SortedPage {
            items: candidates.into_iter().map(|((_, client_id), session)| (client_id, session)).collect(),
            next_cursor,
            total,
        }
    }
}

fn encode_cursor((value, client_id): SortPosition<'_>, clock_offset_ms: u64) -> String {
    match value {
        SortValue::Text(text) => format!("{clock_offset_ms}{CURSOR_SEPARATOR}{text}{CURSOR_SEPARATOR}{client_id}"),
        SortValue::Time(time) => format!("{clock_offset_ms}{CURSOR_SEPARATOR}{time}{CURSOR_SEPARATOR}{client_id}"),
    }
}

/// `None` for what [`encode_cursor`] has not written for that key.
fn decode_cursor(key: SortKey, cursor: &str) -> Option<(u64, SortPosition<'_>)> {
    let (clock_offset_ms, position) = cursor.split_once(CURSOR_SEPARATOR)?;
    let (value, client_id) = position.split_once(CURSOR_SEPARATOR)?;
    let value = match key {
        SortKey::ClientId | SortKey::Username | SortKey::Address => SortValue::Text(value),
        SortKey::Since => SortValue::Time(value.parse().ok()?),
    };
    Some((clock_offset_ms.parse().ok()?, (value, client_id)))
}
