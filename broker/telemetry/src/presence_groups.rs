//! Counts messages and disconnects by presence group.
//!
//! The counters are not in the recorder, because their series must disappear with their group. This module does not
//! decide who is a member: callers pass the names of a client's groups.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rollcall_proto::reason::DisconnectReason;

use super::exposition::MetricsText;
use super::table;

/// The maximum number of shared [`PresenceGroupMembership`]s. With overlapping patterns, clients could otherwise create any
/// number of them.
const MAX_SHARED_MEMBERSHIPS: usize = 4_096;

/// This node's counters for all presence groups.
#[derive(Debug, Default)]
pub struct PresenceGroupMeters {
    has_groups: AtomicBool,
    /// Increases with each call of [`Self::set_groups`].
    generation: AtomicU64,
    state: Mutex<PresenceGroupMetersState>,
}

#[derive(Debug, Default)]
struct PresenceGroupMetersState {
    counters: BTreeMap<Arc<str>, Arc<PresenceGroupCounters>>,
    /// The memberships of the current generation, by the names of their groups.
    memberships: HashMap<Vec<Arc<str>>, Arc<PresenceGroupMembership>>,
}

/// The counters of one group. The alignment keeps different groups on separate cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
struct PresenceGroupCounters {
    messages_received: AtomicU64,
    messages_sent: AtomicU64,
    /// Indexed by [`DisconnectReason`].
    disconnects: [AtomicU64; DisconnectReason::ALL.len()],
}

/// The counters of the groups that a client belongs to. Clients in the same groups share one.
#[derive(Debug)]
pub struct PresenceGroupMembership {
    generation: u64,
    counters: Vec<Arc<PresenceGroupCounters>>,
}

impl PresenceGroupMembership {
    /// Adds messages that were received from the client and sent to it to each of its groups.
    pub fn add_messages(&self, received: u32, sent: u32) {
        for counters in &self.counters {
            if received > 0 {
                counters.messages_received.fetch_add(received.into(), Relaxed);
            }
            if sent > 0 {
                counters.messages_sent.fetch_add(sent.into(), Relaxed);
            }
        }
    }
}

impl PresenceGroupMeters {
    #[inline]
    pub fn has_groups(&self) -> bool {
        self.has_groups.load(Relaxed)
    }

    /// Returns a number that changes with the definitions of the groups.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    /// Replaces the list of groups, which makes all memberships outdated. Groups that remain keep their counts.
    pub fn set_groups<'a>(&self, names: impl Iterator<Item = &'a Arc<str>>) {
        let mut state = self.state.lock();
        let mut previous = std::mem::take(&mut state.counters);
        state.counters = names.map(|name| (name.clone(), previous.remove(name).unwrap_or_default())).collect();
        state.memberships.clear();
        self.generation.fetch_add(1, Relaxed);
        self.has_groups.store(!state.counters.is_empty(), Relaxed);
    }

    /// Returns the membership of a client in the named groups. Unknown names are ignored.
    pub fn membership(&self, names: Vec<Arc<str>>) -> Arc<PresenceGroupMembership> {
        let mut state = self.state.lock();
        if let Some(shared) = state.memberships.get(&names) {
            return shared.clone();
        }
        let counters = names.iter().filter_map(|name| state.counters.get(name).cloned()).collect();
        let membership = Arc::new(PresenceGroupMembership { generation: self.generation.load(Relaxed), counters });
        if state.memberships.len() >= MAX_SHARED_MEMBERSHIPS {
            state.memberships.clear();
        }
        state.memberships.insert(names, membership.clone());
        membership
    }

    /// Returns whether the groups are unchanged since `membership` was created.
    pub fn is_current(&self, membership: &PresenceGroupMembership) -> bool {
        membership.generation == self.generation.load(Relaxed)
    }

    /// Counts an ended connection of a member of the named group.
    pub fn add_disconnect(&self, name: &str, reason: DisconnectReason) {
        if let Some(counters) = self.state.lock().counters.get(name) {
            counters.disconnects[reason as usize].fetch_add(1, Relaxed);
        }
    }

    /// Returns how many ended connections this node has counted for the named group.
    pub fn disconnect_count(&self, name: &str) -> u64 {
        let state = self.state.lock();
        state.counters.get(name).map_or(0, |group| group.disconnects.iter().map(|count| count.load(Relaxed)).sum())
    }

    /// Appends the series of all groups to `page`. Those that are 0 are included, so that Prometheus sees their first
    /// increase.
    pub fn collect(&self, page: &mut MetricsText) {
        // Format a copy, because connections and the roster wait for the lock.
        let groups = self.state.lock().counters.clone();
        let value = |counter: &AtomicU64| counter.load(Relaxed) as f64;
        let disconnects = groups.iter().flat_map(|(name, counters)| {
            let by_reason = DisconnectReason::ALL.iter().zip(&counters.disconnects);
            by_reason.map(move |(reason, counter)| ([&**name, reason.as_str()], value(counter)))
        });
        page.add_labeled(&table::GROUP_DISCONNECTS, disconnects);
        let received = groups.iter().map(|(name, counters)| ([&**name], value(&counters.messages_received)));
        page.add_labeled(&table::GROUP_MESSAGES_RECEIVED, received);
        let sent = groups.iter().map(|(name, counters)| ([&**name], value(&counters.messages_sent)));
        page.add_labeled(&table::GROUP_MESSAGES_SENT, sent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<Arc<str>> {
        names.iter().map(|name| Arc::from(*name)).collect()
    }

    #[test]
    fn clients_in_the_same_groups_share_a_membership_until_the_groups_change() {
        let meters = PresenceGroupMeters::default();
        meters.set_groups(names(&["north", "south"]).iter());
        let membership = meters.membership(names(&["north"]));
        assert!(Arc::ptr_eq(&membership, &meters.membership(names(&["north"]))));
        assert!(meters.is_current(&membership));

        meters.set_groups(names(&["north"]).iter());
        assert!(!meters.is_current(&membership));
        assert!(meters.is_current(&meters.membership(names(&["north"]))));
    }
}
