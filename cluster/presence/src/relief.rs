//! Chooses what to drop from a history that is too large.

use std::cmp::Reverse;

use redb::ReadableTable;
use rollcall_schema::roster::OneTimeClients;

use crate::PresenceView;
use crate::error::Result;
use crate::rows::{ClientRow, ClientStatus, NameRow, RawBytes, read_row};

/// A client that has reconnected more often than this is not a one-time client.
const MAX_RECONNECTS: u32 = 2;
/// Nor is one that has lasted longer than this.
const MAX_LIFETIME_MS: u64 = 3_600_000;
/// One-time clients are dropped in these classes by their lifetime, the shortest first.
const MAX_DURATIONS_MS: [u64; 3] = [1_000, 60_000, MAX_LIFETIME_MS];
/// A class is passed over if it has less than this share of the history.
const MIN_CLASS_SHARE: f64 = 0.01;
/// The oldest history is not dropped if even dropping all of it would free less than this share.
const MIN_EXPIRABLE_SHARE: f64 = 0.5;
/// The approximate size of one interval.
const INTERVAL_BYTES: u64 = 25;

/// What all nodes should drop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SizeRelief {
    OneTimeClients(OneTimeClients),
    /// Everything that ended before this time.
    Oldest {
        before_ms: u64,
    },
    /// Nothing that may be dropped would help.
    Impossible,
}

/// The size of a one-time client.
struct OneTimeSize {
    left_at_ms: u64,
    duration_ms: u64,
    bytes: u64,
}

impl ClientStatus {
    /// Adds the current connection, which is ending, to the lifetime. Only a one-time client spends space on that.
    pub(crate) fn extend_lifetime(&mut self, end_ms: u64) {
        let is_first = self.last_interval_id == 0;
        let lifetime_ms = if is_first {
            Some(end_ms.saturating_sub(self.since_ms))
        } else {
            let earlier_ms = self.lifetime_ms.filter(|_| self.reconnects < MAX_RECONNECTS);
            earlier_ms.map(|earlier_ms| earlier_ms + end_ms.saturating_sub(self.last_end_ms))
        };
        self.lifetime_ms = lifetime_ms.filter(|lifetime_ms| *lifetime_ms <= MAX_LIFETIME_MS);
        self.reconnects = if is_first || self.lifetime_ms.is_none() { 0 } else { self.reconnects + 1 };
    }
}

impl ClientRow {
    /// Returns its lifetime, if it is a one-time client that has left. The id of a registered name is one only in the
    /// shortest class, and if the name has moved on to another id.
    pub(crate) fn one_time_lifetime_ms(
        &self,
        client_id: &[u8],
        names: &impl ReadableTable<RawBytes, RawBytes>,
    ) -> Result<Option<u64>> {
        let Some(lifetime_ms) = self.status.lifetime_ms.filter(|_| !self.status.online) else { return Ok(None) };
        let Some(name) = self.profile.registered_key() else { return Ok(Some(lifetime_ms)) };
        if lifetime_ms > MAX_DURATIONS_MS[0] {
            return Ok(None);
        }
        let latest_id = read_row::<NameRow>(names, name.as_bytes())?.and_then(|row| row.client_id);
        Ok(latest_id.is_some_and(|latest_id| latest_id.as_bytes() != client_id).then_some(lifetime_ms))
    }
}

impl PresenceView {
    /// Returns how to free about `share` of the history. It reads all clients.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn plan_size_relief(&self, share: f64) -> Result<SizeRelief> {
        let mut one_time = Vec::new();
        let mut expirable_bytes = self.intervals.stored_bytes()?;
        let mut online_bytes = 0;
        let mut row = ClientRow::default();
        for entry in self.clients.iter()? {
            let (key, value) = entry?;
            row.decode_from(value.value())?;
            let bytes = (key.value().len() + value.value().len()) as u64;
            *if row.status.online { &mut online_bytes } else { &mut expirable_bytes } += bytes;
            if let Some(duration_ms) = row.one_time_lifetime_ms(key.value(), &self.names)? {
                one_time.push(OneTimeSize {
                    left_at_ms: row.status.since_ms,
                    duration_ms,
                    bytes: bytes + INTERVAL_BYTES,
                });
            }
        }
        let total_bytes = (expirable_bytes + online_bytes) as f64;
        // The newest go first, because a burst is what has filled the history.
        one_time.sort_unstable_by_key(|client| Reverse(client.left_at_ms));
        for max_duration_ms in MAX_DURATIONS_MS {
            let mut freed_bytes = 0.0;
            let mut left_since_ms = u64::MAX;
            for client in one_time.iter().filter(|client| client.duration_ms <= max_duration_ms) {
                if freed_bytes < share * total_bytes {
                    freed_bytes += client.bytes as f64;
                    left_since_ms = client.left_at_ms;
                }
            }
            if freed_bytes > MIN_CLASS_SHARE * total_bytes {
                return Ok(SizeRelief::OneTimeClients(OneTimeClients { left_since_ms, max_duration_ms }));
            }
        }
        if (expirable_bytes as f64) < MIN_EXPIRABLE_SHARE * total_bytes {
            return Ok(SizeRelief::Impossible);
        }
        let oldest_ms = self.oldest_ms();
        Ok(SizeRelief::Oldest {
            before_ms: oldest_ms + (self.now_ms().saturating_sub(oldest_ms) as f64 * share) as u64,
        })
    }
}
