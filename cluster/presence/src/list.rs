//! Lists and counts the clients that match a filter.

use std::collections::{BTreeMap, HashSet};

use prost::Message as _;
use redb::ReadableTable as _;
use rollcall_proto::schema::roster::Reason;
use rollcall_state::roster::presence::PresenceGroup;

use crate::client::KnownClient;
use crate::error::Result;
use crate::fleet::{FleetScan, ScanSource, ScannedClient};
use crate::rows::{NameRow, RefusalRow, key_as_text};
use crate::{ClientPresence, PresenceView, RegisteredClients};

/// The criteria for listing clients. A client must meet all that are set.
#[derive(Clone, Copy, Debug, Default)]
pub struct PresenceFilter<'a> {
    /// The time at which the other criteria apply. `None` for the present.
    pub at_ms: Option<u64>,
    pub online: Option<bool>,
    /// The client has been offline for at least this long.
    pub offline_for_ms: Option<u64>,
    /// The reason of its last disconnect.
    pub reason: Option<Reason>,
    pub group: Option<&'a PresenceGroup>,
    pub flapping: Option<bool>,
    /// Whether it has a `last_refusal`. `true` includes client ids that were only ever refused.
    pub refused: Option<bool>,
    /// A part of its client id, username or address, in any case. It includes client ids that were only ever refused.
    pub search: Option<&'a str>,
}

/// One page of clients, sorted by client id.
#[derive(Debug, PartialEq, Eq)]
pub struct PresencePage {
    pub items: Vec<ClientPresence>,
    /// The client id after which the next page starts. `None` on the last page.
    pub next: Option<String>,
    /// The number of matching clients on all pages.
    pub count: u64,
}

/// The client ids and registered names that have a refusal outside the rows of clients.
#[derive(Default)]
struct RefusedNames {
    client_ids: HashSet<String>,
    registered_keys: HashSet<String>,
}

impl PresenceView {
    /// Returns up to `limit` matching clients whose ids sort after `after`. It reads all clients, and for an earlier time
    /// also all intervals up to then.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn list(
        &self,
        filter: &PresenceFilter<'_>,
        registered: &dyn RegisteredClients,
        after: Option<&str>,
        limit: usize,
    ) -> Result<PresencePage> {
        let needs_connection = filter.online == Some(true) || filter.reason.is_some() || filter.flapping == Some(true);
        let is_about_refusals = filter.search.is_some() || filter.refused == Some(true);
        let scan = FleetScan {
            at_ms: filter.at_ms,
            needs_reason: filter.reason.is_some(),
            skips_profiles: filter.search.is_none() && filter.group.is_none() && filter.refused.is_none(),
            needs_flapping: filter.flapping.is_some(),
            registered: (!needs_connection).then_some(registered),
            includes_refused: is_about_refusals && !needs_connection && filter.group.is_none(),
        };
        let search = filter.search.map(str::to_lowercase);
        let refused =
            if filter.refused.is_some() { self.refused_names(filter.at_ms)? } else { RefusedNames::default() };
        let mut count = 0;
        // It holds one client more than the page, which shows whether another page follows.
        let mut first_matches: BTreeMap<String, KnownClient> = BTreeMap::new();
        self.scan_fleet(scan, &mut |scanned| {
            let is_match = self.matches_state(filter, scanned)
                && search.as_deref().is_none_or(|search| matches_search(scanned, search))
                && filter.refused.is_none_or(|wanted| self.has_refusal(scanned, &refused, filter.at_ms) == wanted);
            count += u64::from(is_match);
            let client_id = scanned.client.client_id;
            if !is_match || after.is_some_and(|after| client_id <= after) {
                return;
            }
            if first_matches.len() <= limit
                || first_matches.last_key_value().is_some_and(|(last, _)| client_id < last.as_str())
            {
                first_matches.insert(client_id.to_owned(), scanned.source.into());
            }
            if first_matches.len() > limit + 1 {
                first_matches.pop_last();
            }
        })?;
        let has_more = first_matches.len() > limit && first_matches.pop_last().is_some();
        let next = first_matches.last_key_value().filter(|_| has_more).map(|(last, _)| last.clone());
        let records = first_matches.iter().map(|(client_id, known)| self.describe(client_id, known, filter.at_ms));
        let items = records.filter_map(Result::transpose).collect::<Result<_>>()?;
        Ok(PresencePage { items, next, count })
    }

    /// Returns the number of clients in each presence group, online or offline, in the order of the groups.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn group_sizes(&self, registered: &dyn RegisteredClients) -> Result<Vec<u64>> {
        let mut sizes = vec![0; self.roster.presence_groups().iter().len()];
        self.scan_fleet(FleetScan { registered: Some(registered), ..FleetScan::default() }, &mut |scanned| {
            self.roster.indexed_groups_of(scanned.client).for_each(|(index, _)| sizes[index] += 1);
        })?;
        Ok(sizes)
    }

    fn matches_state(&self, filter: &PresenceFilter<'_>, scanned: &ScannedClient<'_>) -> bool {
        let unchanged_for_ms = filter.at_ms.unwrap_or(self.now_ms()).saturating_sub(scanned.since_ms);
        filter.online.is_none_or(|online| online == scanned.online)
            && filter.offline_for_ms.is_none_or(|min_ms| !scanned.online && unchanged_for_ms >= min_ms)
            && filter.reason.is_none_or(|reason| scanned.reason == Some(reason))
            && filter.flapping.is_none_or(|flapping| flapping == scanned.is_flapping)
            && filter.group.is_none_or(|group| self.roster.is_group_member(group, scanned.client))
    }

    fn has_refusal(&self, scanned: &ScannedClient<'_>, refused: &RefusedNames, at_ms: Option<u64>) -> bool {
        let is_refused_key = |key: &str| refused.registered_keys.contains(key);
        refused.client_ids.contains(scanned.client.client_id)
            || match scanned.source {
                ScanSource::Connected { row, .. } => {
                    row.profile.refusal.as_ref().is_some_and(|refusal| self.is_refusal_visible_at(refusal, at_ms))
                        || row.registered_key().is_some_and(|key| is_refused_key(&key))
                }
                ScanSource::Registered(client) => is_refused_key(&client.key()),
                ScanSource::Refused => true,
            }
    }

    fn refused_names(&self, at_ms: Option<u64>) -> Result<RefusedNames> {
        let client_ids = self.unexpired_refusals_at(at_ms)?.into_iter().map(|(client_id, _)| client_id).collect();
        let mut registered_keys = HashSet::new();
        let is_known = |refusal: RefusalRow| self.is_refusal_visible_at(&refusal, at_ms);
        for entry in self.names.iter()? {
            let (key, value) = entry?;
            if NameRow::decode(value.value())?.refusal.is_some_and(is_known) {
                registered_keys.insert(key_as_text(key.value())?.to_owned());
            }
        }
        Ok(RefusedNames { client_ids, registered_keys })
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
