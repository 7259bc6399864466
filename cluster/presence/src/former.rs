//! The profiles and refusals that later ones have replaced, for queries about earlier times.
//!
//! ```text
//! key: kind u8 | client id or registered name | 0 | time u64, big-endian
//! ```

use std::ops::Bound;

use prost::Message;
use redb::ReadableTable;

use crate::PresenceView;
use crate::error::{PresenceError, Result};
use crate::rows::{ClientProfile, ClientRow, RawBytes, WritableTable, key_as_text, write_row};

/// How many rows of one kind are kept per client. Anyone can cause refusals, and some usernames are tokens.
const MAX_ROWS_PER_OWNER: usize = 32;

/// What a row holds, and what its time means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FormerKind {
    /// The [`ClientProfile`] of a client id, up to the time.
    Profile = 1,
    /// A refusal of a client id at the time.
    Refusal = 2,
    /// A refusal of a registered name at the time.
    NameRefusal = 3,
}

/// The parts of a key.
pub(crate) struct FormerKey<'a> {
    pub kind: FormerKind,
    pub owner: &'a str,
    pub time_ms: u64,
}

impl<'a> FormerKey<'a> {
    pub fn parse(key: &'a [u8]) -> Result<Self> {
        let split = || {
            let (kind, rest) = key.split_first()?;
            let kinds = [FormerKind::Profile, FormerKind::Refusal, FormerKind::NameRefusal];
            let (owner, time) = rest.split_last_chunk()?;
            Some((kinds.into_iter().find(|known| *known as u8 == *kind)?, owner.strip_suffix(&[0])?, time))
        };
        let (kind, owner, time) = split().ok_or(PresenceError::Inconsistent("the key of a former row is malformed"))?;
        Ok(FormerKey { kind, owner: key_as_text(owner)?, time_ms: u64::from_be_bytes(*time) })
    }
}

impl FormerKind {
    fn key(self, owner: &str, time_ms: u64) -> Vec<u8> {
        [&[self as u8], owner.as_bytes(), &[0], &time_ms.to_be_bytes()].concat()
    }

    /// Adds a row, unless there is one for that time. Another is dropped if the owner has too many.
    pub fn remember(self, table: &mut WritableTable<'_>, owner: &str, time_ms: u64, row: &impl Message) -> Result<()> {
        let times = self.times(table, owner)?;
        if times.contains(&time_ms) {
            return Ok(());
        }
        if times.len() >= MAX_ROWS_PER_OWNER {
            let dropped_ms = match self {
                FormerKind::Profile => most_redundant_profile(&self.read(table, owner)?),
                FormerKind::Refusal | FormerKind::NameRefusal => None,
            };
            table.remove(self.key(owner, dropped_ms.unwrap_or(times[0])).as_slice())?;
        }
        write_row(table, &self.key(owner, time_ms), row)
    }

    /// Empties a row, and keeps its time.
    pub fn clear(self, table: &mut WritableTable<'_>, owner: &str, time_ms: u64) -> Result<()> {
        write_row(table, &self.key(owner, time_ms), &())
    }

    /// Deletes all rows of an owner.
    pub fn erase(self, table: &mut WritableTable<'_>, owner: &str) -> Result<()> {
        for time_ms in self.times(table, owner)? {
            table.remove(self.key(owner, time_ms).as_slice())?;
        }
        Ok(())
    }

    /// Returns the rows of an owner with their times, oldest first.
    pub fn read<M: Message + Default>(
        self,
        table: &impl ReadableTable<RawBytes, RawBytes>,
        owner: &str,
    ) -> Result<Vec<(u64, M)>> {
        let first = self.key(owner, 0);
        let last = self.key(owner, u64::MAX);
        let mut rows = Vec::new();
        for entry in table.range((Bound::Included(first.as_slice()), Bound::Included(last.as_slice())))? {
            let (key, value) = entry?;
            rows.push((FormerKey::parse(key.value())?.time_ms, M::decode(value.value())?));
        }
        Ok(rows)
    }

    fn times(self, table: &WritableTable<'_>, owner: &str) -> Result<Vec<u64>> {
        Ok(self.read::<()>(table, owner)?.into_iter().map(|(time_ms, ())| time_ms).collect())
    }
}

/// Returns the time of the profile whose username shares the longest prefix with the next, which will stand in for it.
/// Usernames that end in a token then displace only each other.
fn most_redundant_profile(profiles: &[(u64, ClientProfile)]) -> Option<u64> {
    let pairs = profiles.iter().zip(profiles.iter().skip(1)).rev();
    let most_similar = pairs.max_by_key(|((_, profile), (_, next))| {
        profile.username.bytes().zip(next.username.bytes()).take_while(|(a, b)| a == b).count()
    });
    most_similar.map(|((until_ms, _), _)| *until_ms)
}

impl PresenceView {
    /// Returns the profiles that a client has had since `since_ms`, oldest first, each with the time at which it was
    /// replaced. The last is the current one.
    pub(crate) fn profiles_since(
        &self,
        client_id: &str,
        row: &ClientRow,
        since_ms: u64,
    ) -> Result<Vec<(u64, ClientProfile)>> {
        let mut profiles = Vec::new();
        if since_ms < row.status.profile_since_ms {
            profiles = FormerKind::Profile.read(&self.former, client_id)?;
            profiles.retain(|(until_ms, _)| *until_ms > since_ms);
        }
        profiles.push((u64::MAX, row.profile.clone()));
        Ok(profiles)
    }

    /// Gives a row the username and registration that its client had at `at_ms`.
    pub(crate) fn rewind_profile(&self, client_id: &str, row: &mut ClientRow, at_ms: Option<u64>) -> Result<()> {
        if let Some(at_ms) = at_ms.filter(|at_ms| *at_ms < row.status.profile_since_ms) {
            let (_, former) = self.profiles_since(client_id, row, at_ms)?.swap_remove(0);
            let ClientProfile { has_username, username, registered, device, .. } = former;
            row.profile =
                ClientProfile { has_username, username, registered, device, ..std::mem::take(&mut row.profile) };
        }
        Ok(())
    }
}
