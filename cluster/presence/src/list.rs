//! Lists and counts the clients that match a filter.

use std::collections::{BTreeMap, HashSet};

use prost::Message as _;
use redb::ReadableTable as _;
use rollcall_schema::roster::Reason;
use rollcall_state::roster::presence::PresenceGroup;
use rollcall_state::roster::{SessionOrder, SortKey};

use crate::client::KnownClient;
use crate::error::Result;
use crate::fleet::{FleetScan, ScanSource, ScannedClient};
use crate::former::{FormerKey, FormerKind};
use crate::rows::{NameRow, key_as_text};
use crate::{ClientPresence, PresenceView, RegisteredClients};

/// The criteria for listing clients. A client must meet all that are set.
#[derive(Clone, Copy, Debug, Default)]
pub struct PresenceFilter<'a> {
    /// The time at which the other criteria apply. `None` for the present.
    pub at_ms: Option<u64>,
    pub client_id_prefix: Option<&'a str>,
    pub online: Option<bool>,
    /// The client has been offline for at least this long.
    pub offline_for_ms: Option<u64>,
    /// The reason of its last disconnect.
    pub reason: Option<Reason>,
    /// Whether it is offline without having sent DISCONNECT.
    pub dropped_out: Option<bool>,
    /// Whether it is offline after a DISCONNECT, or for less than the grace time of one of its groups.
    pub asleep: Option<bool>,
    pub group: Option<&'a PresenceGroup>,
    pub flapping: Option<bool>,
    /// Whether two devices use its id.
    pub conflict: Option<bool>,
    /// Whether it has a `last_refusal`. `true` includes client ids that were only ever refused.
    pub refused: Option<bool>,
    /// A part of its client id, username or address, in any case. It includes client ids that were only ever refused.
    pub search: Option<&'a str>,
    /// `None` for ascending client ids.
    pub order: Option<SessionOrder>,
}

/// A client's place in a sorted list. The fields that the order does not use are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition {
    pub time_ms: u64,
    pub text: String,
    pub client_id: String,
}

/// One page of clients.
#[derive(Debug, PartialEq, Eq)]
pub struct PresencePage {
    pub items: Vec<ClientPresence>,
    /// The position after which the next page starts. `None` on the last page.
    pub next: Option<ListPosition>,
    /// The number of matching clients on all pages.
    pub count: u64,
    /// The offline ones among them, by the reason of their last disconnect.
    pub reasons: BTreeMap<Reason, u64>,
}

/// Keeps the first clients after a position. It holds one more than a page, which shows whether another page follows.
struct FirstMatches<'a> {
    order: SessionOrder,
    after: Option<&'a ListPosition>,
    limit: usize,
    matches: BTreeMap<ListPosition, KnownClient>,
}

impl FirstMatches<'_> {
    fn add(&mut self, scanned: &ScannedClient<'_>) {
        let (time_ms, text) = match self.order.key {
            SortKey::ClientId => (0, ""),
            SortKey::Username => (0, scanned.client.username.unwrap_or_default()),
            SortKey::Address => (0, scanned.peername),
            SortKey::Since => (scanned.since_ms, ""),
        };
        let client_id = scanned.client.client_id.as_str();
        let is_descending = self.order.descending;
        let compare_with = |other: &ListPosition| {
            // Comparing empty texts as slices would take a sixth of a scan: memcmp is slow for their dangling pointers.
            let by_text = text.bytes().cmp(other.text.bytes());
            let ordering = time_ms.cmp(&other.time_ms).then(by_text).then_with(|| client_id.cmp(&other.client_id));
            if is_descending { ordering.reverse() } else { ordering }
        };
        let last = if is_descending { self.matches.first_key_value() } else { self.matches.last_key_value() };
        let is_beyond_page =
            self.matches.len() > self.limit && last.is_some_and(|(last, _)| compare_with(last).is_gt());
        if is_beyond_page || self.after.is_some_and(|after| compare_with(after).is_le()) {
            return;
        }
        self.matches
            .insert(ListPosition { time_ms, text: text.into(), client_id: client_id.into() }, scanned.source.into());
        if self.matches.len() > self.limit + 1 {
            drop(if is_descending { self.matches.pop_first() } else { self.matches.pop_last() });
        }
    }

    /// Returns the page in order, and the position of its last client if another page follows.
    fn into_page(self) -> (Vec<(ListPosition, KnownClient)>, Option<ListPosition>) {
        let mut page: Vec<_> = self.matches.into_iter().collect();
        if self.order.descending {
            page.reverse();
        }
        let has_more = page.len() > self.limit;
        page.truncate(self.limit);
        let next = page.last().filter(|_| has_more).map(|(position, _)| position.clone());
        (page, next)
    }
}

/// The client ids and registered names that have a refusal outside the rows of clients.
#[derive(Default)]
struct RefusedNames {
    client_ids: HashSet<String>,
    registered_keys: HashSet<String>,
}

impl PresenceView {
    /// Returns up to `limit` matching clients that sort after `after`. It reads all clients, and for an earlier time
    /// also all intervals up to then.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn list(
        &self,
        filter: &PresenceFilter<'_>,
        registered: &dyn RegisteredClients,
        after: Option<&ListPosition>,
        limit: usize,
    ) -> Result<PresencePage> {
        let order = filter.order.unwrap_or(SessionOrder { key: SortKey::ClientId, descending: false });
        let search = filter.search.map(str::to_lowercase);
        let refused =
            if filter.refused.is_some() { self.refused_names(filter.at_ms)? } else { RefusedNames::default() };
        let mut count = 0;
        let mut reasons = BTreeMap::new();
        let mut first_matches = FirstMatches { order, after, limit, matches: BTreeMap::new() };
        self.scan_fleet(plan_scan(filter, order.key, registered), &mut |scanned| {
            let is_match = filter.client_id_prefix.is_none_or(|prefix| scanned.client.client_id.starts_with(prefix))
                && self.matches_state(filter, scanned)
                && search.as_deref().is_none_or(|search| matches_search(scanned, search))
                && filter.refused.is_none_or(|wanted| self.has_refusal(scanned, &refused, filter.at_ms) == wanted);
            if is_match {
                count += 1;
                if let Some(reason) = scanned.reason.filter(|_| !scanned.online) {
                    *reasons.entry(reason).or_default() += 1;
                }
                first_matches.add(scanned);
            }
        })?;
        let (page, next) = first_matches.into_page();
        let records = page.iter().map(|(position, known)| self.describe(&position.client_id, known, filter.at_ms));
        let items = records.filter_map(Result::transpose).collect::<Result<_>>()?;
        Ok(PresencePage { items, next, count, reasons })
    }

    /// Returns the number of clients in each presence group, online or offline, in the order of the groups.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn group_sizes(&self, registered: &dyn RegisteredClients) -> Result<Vec<u64>> {
        let mut sizes = vec![0; self.roster.presence().groups().iter().len()];
        self.scan_fleet(FleetScan { registered: Some(registered), ..FleetScan::default() }, &mut |scanned| {
            if !scanned.is_ephemeral {
                self.roster
                    .presence_group_members()
                    .indexed_groups_of(scanned.client)
                    .for_each(|(index, _)| sizes[index] += 1);
            }
        })?;
        Ok(sizes)
    }

    fn matches_state(&self, filter: &PresenceFilter<'_>, scanned: &ScannedClient<'_>) -> bool {
        let unchanged_for_ms = filter.at_ms.unwrap_or(self.now_ms()).saturating_sub(scanned.since_ms);
        let has_dropped_out = !scanned.online && scanned.reason.is_some_and(|reason| reason != Reason::Normal);
        let is_within_grace = || {
            let grace_ms = self.roster.presence_group_members().longest_grace_ms(scanned.client);
            !scanned.is_ephemeral && grace_ms.is_some_and(|grace_ms| unchanged_for_ms < grace_ms.into())
        };
        let is_asleep =
            || !scanned.online && scanned.reason.is_some_and(|reason| reason == Reason::Normal || is_within_grace());
        filter.online.is_none_or(|online| online == scanned.online)
            && filter.offline_for_ms.is_none_or(|min_ms| !scanned.online && unchanged_for_ms >= min_ms)
            && filter.reason.is_none_or(|reason| scanned.reason == Some(reason))
            && filter.dropped_out.is_none_or(|dropped_out| dropped_out == has_dropped_out)
            && filter.asleep.is_none_or(|asleep| asleep == is_asleep())
            && filter.flapping.is_none_or(|flapping| flapping == scanned.is_flapping)
            && filter.conflict.is_none_or(|conflict| conflict == scanned.has_conflict)
            && filter.group.is_none_or(|group| {
                !scanned.is_ephemeral && self.roster.presence_group_members().contains(group, scanned.client)
            })
    }

    fn has_refusal(&self, scanned: &ScannedClient<'_>, refused: &RefusedNames, at_ms: Option<u64>) -> bool {
        let is_refused_key = |key: &str| refused.registered_keys.contains(key);
        refused.client_ids.contains(scanned.client.client_id.as_str())
            || match scanned.source {
                ScanSource::Connected { row, .. } => {
                    row.profile.refusal.as_ref().is_some_and(|refusal| self.is_visible_at(refusal.at_ms, at_ms))
                        || row.profile.registered_key().is_some_and(|key| is_refused_key(&key))
                }
                ScanSource::Registered(client) => is_refused_key(&client.key()),
                ScanSource::Refused => true,
            }
    }

    fn refused_names(&self, at_ms: Option<u64>) -> Result<RefusedNames> {
        let client_ids = self.unexpired_refusals_at(at_ms)?.into_iter().map(|(client_id, _)| client_id).collect();
        let mut names = RefusedNames { client_ids, registered_keys: HashSet::new() };
        for entry in self.names.iter()? {
            let (key, value) = entry?;
            if NameRow::decode(value.value())?.refusal.is_some_and(|refusal| self.is_visible_at(refusal.at_ms, at_ms)) {
                names.registered_keys.insert(key_as_text(key.value())?.to_owned());
            }
        }
        for entry in self.former.iter()? {
            let (key, _) = entry?;
            let FormerKey { kind, owner, time_ms } = FormerKey::parse(key.value())?;
            match kind {
                _ if !self.is_visible_at(time_ms, at_ms) => {}
                FormerKind::Profile => {}
                FormerKind::Refusal => drop(names.client_ids.insert(owner.to_owned())),
                FormerKind::NameRefusal => drop(names.registered_keys.insert(owner.to_owned())),
            }
        }
        Ok(names)
    }
}

/// Returns the cheapest scan that finds out what a filter and an order need.
fn plan_scan<'a>(
    filter: &PresenceFilter<'_>,
    sort_key: SortKey,
    registered: &'a dyn RegisteredClients,
) -> FleetScan<'a> {
    let needs_connection = [filter.online, filter.dropped_out, filter.flapping, filter.conflict].contains(&Some(true))
        || filter.reason.is_some();
    let is_about_refusals = filter.search.is_some() || filter.refused == Some(true);
    let is_address_part = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || b".:[]%".contains(&byte));
    let uses_address = matches!(sort_key, SortKey::Address) || filter.search.is_some_and(is_address_part);
    let uses_profile =
        filter.search.is_some() || filter.group.is_some() || filter.refused.is_some() || filter.asleep.is_some();
    FleetScan {
        at_ms: filter.at_ms,
        needs_reason: filter.reason.is_some() || filter.asleep.is_some(),
        skips_profiles: !uses_profile && matches!(sort_key, SortKey::ClientId | SortKey::Since),
        needs_past_address: uses_address && filter.at_ms.is_some(),
        needs_recent_activity: filter.flapping.is_some() || filter.conflict.is_some(),
        registered: (!needs_connection).then_some(registered),
        includes_refused: is_about_refusals && !needs_connection && filter.group.is_none(),
    }
}

/// Returns whether the client id, username or address contains `search`, which is in lowercase.
fn matches_search(scanned: &ScannedClient<'_>, search: &str) -> bool {
    let contains = |text: &str| {
        let is_lowercase = text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        if is_lowercase { text.contains(search) } else { text.to_lowercase().contains(search) }
    };
    contains(scanned.client.client_id) || scanned.client.username.is_some_and(contains) || contains(scanned.peername)
}
