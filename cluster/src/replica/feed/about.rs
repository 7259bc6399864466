//! Which events may be about a client: four bytes of a hash for each event that is kept.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct About {
    /// `seq` of the event that the first hash is of.
    first: u64,
    hashes: VecDeque<u32>,
}

impl About {
    /// `seq` of the event that is to be added next.
    pub fn next(&self) -> u64 {
        self.first + self.hashes.len() as u64
    }

    pub fn forget_before(&mut self, first: u64) {
        let old = first.saturating_sub(self.first).min(self.hashes.len() as u64);
        self.hashes.drain(..old as usize);
        self.first = self.first.max(first);
    }

    pub fn add(&mut self, client_id: &str) {
        self.hashes.push_back(hash(client_id));
    }

    /// `seq`s of events that are about this client, and now and then of one that is not.
    pub fn of(&self, client_id: &str, range: Range<u64>) -> Vec<u64> {
        let place = |seq: u64| seq.saturating_sub(self.first).min(self.hashes.len() as u64) as usize;
        let from = place(range.start);
        let to = place(range.end);
        let wanted = hash(client_id);
        let found = self.hashes.range(from..to.max(from)).enumerate().filter(move |(_, hash)| **hash == wanted);
        let first = self.first + from as u64;
        found.map(|(place, _)| first + place as u64).collect()
    }

    /// The newest first: `seq`s of events that may be about one of these clients, each with that client's place in the list.
    /// `take` says whether it has found what it looks for about that client.
    pub fn look_back<E>(
        &self,
        client_ids: &[&str],
        mut take: impl FnMut(u64, usize) -> Result<bool, E>,
    ) -> Result<(), E> {
        let mut wanted: Vec<(u32, usize)> = client_ids.iter().map(|id| hash(id)).zip(0..).collect();
        // Most events are about others: one look tells.
        let mut folded = vec![false; 1 << FOLDED];
        let fold = |hash: u32| (hash >> (u32::BITS - FOLDED)) as usize;
        wanted.iter().for_each(|(hash, _)| folded[fold(*hash)] = true);
        for (place, hash) in self.hashes.iter().enumerate().rev() {
            if !folded[fold(*hash)] {
                continue;
            }
            let mut at = 0;
            while let Some((other, client)) = wanted.get(at) {
                if other == hash && take(self.first + place as u64, *client)? {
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

/// Bits of a hash that [`About::look_back`] looks at first.
const FOLDED: u32 = 16;

fn hash(client_id: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(client_id.as_bytes());
    hasher.finish() as u32
}
