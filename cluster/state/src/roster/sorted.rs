//! Sessions in an order that people ask for. The roster keeps none of these orders, so every page looks at all sessions.

use std::cmp::Ordering;

use super::Roster;
use super::list::SessionFilter;
use super::session::Session;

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
    pub items: Vec<(&'a str, &'a Session)>,
    /// Give it back as `after` to go on; `None` at the end.
    pub next: Option<String>,
    /// All that match, on whatever page.
    pub total: usize,
}

/// What is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Value<'a> {
    Text(&'a str),
    Time(u64),
}

type Place<'a> = (Value<'a>, &'a str);

/// Sessions whose texts the processor fetches at once.
const AHEAD: usize = 64;

/// Between the parts of a position: no text of MQTT has it.
const BETWEEN: char = '\0';

impl SortKey {
    /// `ahead`: what a date has more than the time of the log.
    fn of<'a>(self, client_id: &'a str, session: &'a Session, ahead: u64) -> Value<'a> {
        match self {
            SortKey::ClientId => Value::Text(client_id),
            SortKey::Username => Value::Text(session.peer.username().unwrap_or_default()),
            SortKey::Address => Value::Text(session.peer.peername()),
            SortKey::Since => {
                let left = session.disconnected_at.map(|at| at.0.wrapping_add(ahead));
                Value::Time(left.unwrap_or(session.connected_at))
            }
        }
    }
}

impl SessionOrder {
    fn compare(self, one: &Place<'_>, other: &Place<'_>) -> Ordering {
        if self.descending { other.cmp(one) } else { one.cmp(other) }
    }
}

impl Roster {
    /// All sessions. Among millions, each text would be waited for in its turn: they are touched before the first one is used.
    fn fetched(&self) -> impl Iterator<Item = (&str, &Session)> {
        let mut entries = self.sessions.iter();
        let some = std::iter::from_fn(move || {
            let some: Vec<_> = entries.by_ref().take(AHEAD).map(|entry| (&*entry.key, &entry.value)).collect();
            let first = |text: &str| text.as_bytes().first().copied().map_or(0, usize::from);
            let touched = some.iter().map(|(client_id, session)| first(client_id) + first(session.peer.peername()));
            std::hint::black_box(touched.sum::<usize>());
            (!some.is_empty()).then_some(some)
        });
        some.flatten()
    }

    /// The first `limit` sessions behind `after`. Takes a while where there are many: use a copy of the roster.
    pub fn sorted(
        &self,
        filter: &SessionFilter,
        order: SessionOrder,
        after: Option<&str>,
        limit: usize,
    ) -> SortedPage<'_> {
        // Clocks are set now and then: the next pages count as the first one did.
        let (ahead, after) = after
            .and_then(|after| read(order.key, after))
            .map_or_else(|| (self.date.wrapping_sub(self.time.0), None), |(ahead, after)| (ahead, Some(after)));
        let compare = |one: &(Place<'_>, &Session), other: &(Place<'_>, &Session)| order.compare(&one.0, &other.0);
        let mut total = 0;
        let mut best = Vec::with_capacity(2 * limit + 2);
        let mut worst = None;
        for (client_id, session) in self.fetched() {
            if !filter.matches(client_id, session) {
                continue;
            }
            total += 1;
            let place = (order.key.of(client_id, session, ahead), client_id);
            let is_behind =
                |limit: &Option<Place<'_>>| limit.is_some_and(|limit| order.compare(&place, &limit).is_gt());
            if after.is_some() && !is_behind(&after) || is_behind(&worst) {
                continue;
            }
            best.push((place, session));
            // One more than is asked for shows whether there is a next page.
            if best.len() == 2 * limit + 2 {
                best.select_nth_unstable_by(limit, compare);
                best.truncate(limit + 1);
                worst = Some(best[limit].0);
            }
        }
        best.sort_unstable_by(compare);
        let has_more = best.len() > limit;
        best.truncate(limit);
        let next = best.last().filter(|_| has_more).map(|(place, _)| write(*place, ahead));
        SortedPage {
            items: best.into_iter().map(|((_, client_id), session)| (client_id, session)).collect(),
            next,
            total,
        }
    }
}

fn write((value, client_id): Place<'_>, ahead: u64) -> String {
    match value {
        Value::Text(text) => format!("{ahead}{BETWEEN}{text}{BETWEEN}{client_id}"),
        Value::Time(time) => format!("{ahead}{BETWEEN}{time}{BETWEEN}{client_id}"),
    }
}

/// `None` for what [`write`] has not written for that key.
fn read(key: SortKey, position: &str) -> Option<(u64, Place<'_>)> {
    let (ahead, place) = position.split_once(BETWEEN)?;
    let (value, client_id) = place.split_once(BETWEEN)?;
    let value = match key {
        SortKey::ClientId | SortKey::Username | SortKey::Address => Value::Text(value),
        SortKey::Since => Value::Time(value.parse().ok()?),
    };
    Some((ahead.parse().ok()?, (value, client_id)))
}
