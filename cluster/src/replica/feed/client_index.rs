//! Which events may be about a client: four bytes of a hash for each event that is kept.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct ClientEventIndex {
    /// `seq` of the event that the first hash is of.
    first: u64,
    hashes: VecDeque<u32>,
}

impl ClientEventIndex {
    /// `seq` of the event that is to be added next.
    pub fn next_seq(&self) -> u64 {
        self.first + self.hashes.len() as u64
    }

    pub fn forget_before(&mut self, first: u64) {
        let old = first.saturating_sub(self.first).min(self.hashes.len() as u64);
        self.hashes.drain(..old as usize);
        self.first = self.first.max(first);
    }

    pub fn push(&mut self, client_id: &str) {
        self.hashes.push_back(hash(client_id));
    }

    /// `seq`s of events that are about this client, and now and then of one that is not.
    pub fn candidates(&self, client_id: &str, range: Range<u64>) -> Vec<u64> {
        let offset_of = |seq: u64| seq.saturating_sub(self.first).min(self.hashes.len() as u64) as usize;
        let from = offset_of(range.start);
        let to = offset_of(range.end);
        let wanted = hash(client_id);
        let found = self.hashes.range(from..to.max(from)).enumerate().filter(move |(_, hash)| **hash == wanted);
        let first = self.first + from as u64;
        found.map(|(offset, _)| first + offset as u64).collect()
    }

    /// The newest first: `seq`s of events that may be about one of these clients, each with that client's place in the list.
    /// `take` says whether it has found what it looks for about that client.
    pub fn scan_backwards<E>(
        &self,
        client_ids: &[&str],
        mut visit: impl FnMut(u64, usize) -> Result<bool, E>,
    ) -> Result<(), E> {
        let mut wanted: Vec<(u32, usize)> = client_ids.iter().map(|id| hash(id)).zip(0..).collect();
        // Most events are about others: one look tells.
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

/// Bits of a hash that [`ClientEventIndex::scan_backwards`] looks at first.
const PREFILTER_BITS: u32 = 16;

fn hash(client_id: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(client_id.as_bytes());
    hasher.finish() as u32
}
