//! An in-memory index from client ids to events, which takes four bytes per stored event.

use std::collections::VecDeque;
use std::ops::Range;

use rollcall_state::stable_hash::stable_hash;

/// The hash of each stored event's client id, in order. Hashes can collide, so a lookup returns only candidates.
#[derive(Debug, Default)]
pub(super) struct ClientEventIndex {
    /// The sequence number of the event that the first hash belongs to.
    first: u64,
    hashes: VecDeque<u32>,
}

impl ClientEventIndex {
    /// Returns the sequence number of the next event to be added.
    pub fn next_seq(&self) -> u64 {
        self.first + self.hashes.len() as u64
    }

    /// Removes the events whose sequence numbers are below `first`.
    pub fn forget_before(&mut self, first: u64) {
        let old = first.saturating_sub(self.first).min(self.hashes.len() as u64);
        self.hashes.drain(..old as usize);
        self.first = self.first.max(first);
    }

    pub fn push(&mut self, client_id: &str) {
        self.hashes.push_back(hash(client_id));
    }

    /// Returns the sequence numbers of this client's events in `range`, with occasional false positives.
    pub fn candidates(&self, client_id: &str, range: Range<u64>) -> Vec<u64> {
        let offset_of = |seq: u64| seq.saturating_sub(self.first).min(self.hashes.len() as u64) as usize;
        let from = offset_of(range.start);
        let to = offset_of(range.end);
        let wanted = hash(client_id);
        let found = self.hashes.range(from..to.max(from)).enumerate().filter(move |(_, hash)| **hash == wanted);
        let first = self.first + from as u64;
        found.map(|(offset, _)| first + offset as u64).collect()
    }

    /// Calls `visit` for each candidate event of these clients, newest first, with its sequence number and the client's
    /// position in `client_ids`.
    ///
    /// When `visit` returns true, the search for that client ends.
    pub fn scan_backwards<E>(
        &self,
        client_ids: &[&str],
        mut visit: impl FnMut(u64, usize) -> Result<bool, E>,
    ) -> Result<(), E> {
        let mut wanted: Vec<(u32, usize)> = client_ids.iter().map(|id| hash(id)).zip(0..).collect();
        // Most events belong to other clients, and one lookup in this table rules them out.
        let mut prefilter = vec![false; 1 << PREFILTER_BITS];
        let prefix_of = |hash: u32| (hash >> (u32::BITS - PREFILTER_BITS)) as usize;
        wanted.iter().for_each(|(hash, _)| prefilter[prefix_of(*hash)] = true);
        for (offset, hash) in self.hashes.iter().enumerate().rev() {
            if !prefilter[prefix_of(*hash)] {
                continue;
            }
            let mut at = 0;
            while let Some((other, client)) = wanted.get(at) {
                if other == hash && visit(self.first + offset as u64, *client)? {
                    wanted.swap_remove(at);
                } else {
                    at += 1;
                }
            }
            if wanted.is_empty() {
                break;
            }
        }
        Ok(())
    }
}

/// How many leading bits of a hash the prefilter of [`ClientEventIndex::scan_backwards`] uses.
const PREFILTER_BITS: u32 = 16;

fn hash(client_id: &str) -> u32 {
    stable_hash(&[client_id.as_bytes()]) as u32
}
