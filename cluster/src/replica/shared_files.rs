//! Divides the body files that several local shards use among those shards.
//!
//! After a split, the parent and the child refer to the same files. A shard that took the other's bodies for garbage would
//! copy its own, and free nothing while the other still needs the file. So each shard is charged only for its share of a
//! file, in proportion to its live bodies. A file then has garbage only if no shard needs some of it.

use std::collections::BTreeMap;

use rollcall_schema::ids::GroupId;

/// How much one shard needs of one file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileClaim {
    pub file_id: u64,
    /// The size of all bodies in the file.
    pub content_bytes: u64,
    pub live_bytes: u64,
}

/// The claims of all local shards, each as of its last snapshot or split.
///
/// An outdated claim is too high. Its shard is then charged for more than it needs, which causes its next snapshot.
#[derive(Debug, Default)]
pub(crate) struct SharedFiles {
    claims: BTreeMap<GroupId, Vec<FileClaim>>,
    /// The sum of the live bytes that the shards claim, by file id.
    claimed_bytes: BTreeMap<u64, u64>,
    /// For each shard, how much of its files is charged to other shards.
    foreign_bytes: BTreeMap<GroupId, u64>,
}

impl SharedFiles {
    /// Replaces the claims of a shard. One that has left the node has none.
    pub(crate) fn set_claims(&mut self, shard: GroupId, claims: Vec<FileClaim>) {
        self.claims.insert(shard, claims);
        self.claims.retain(|_, claims| !claims.is_empty());
        self.claimed_bytes.clear();
        for claim in self.claims.values().flatten() {
            *self.claimed_bytes.entry(claim.file_id).or_default() += claim.live_bytes;
        }
        let foreign_bytes = |claims: &[FileClaim]| {
            claims.iter().map(|claim| claim.content_bytes - self.share_bytes(*claim)).sum::<u64>()
        };
        self.foreign_bytes = self.claims.iter().map(|(shard, claims)| (*shard, foreign_bytes(claims))).collect();
    }

    pub(crate) fn claims_of(&self, shard: GroupId) -> &[FileClaim] {
        self.claims.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// Returns how much of a file is charged to the shard that has made this claim.
    pub(crate) fn share_bytes(&self, claim: FileClaim) -> u64 {
        let claimed_bytes = self.claimed_bytes.get(&claim.file_id).copied().unwrap_or(0).max(claim.live_bytes);
        // A file has less than 4 GiB, so the product cannot overflow.
        (claim.content_bytes * claim.live_bytes).checked_div(claimed_bytes).unwrap_or(claim.content_bytes)
    }

    /// Returns how much of a shard's files is charged to other shards.
    pub(crate) fn foreign_bytes(&self, shard: GroupId) -> u64 {
        self.foreign_bytes.get(&shard).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: GroupId = GroupId(1);
    const CHILD: GroupId = GroupId(2);

    fn claim(live_bytes: u64) -> FileClaim {
        FileClaim { file_id: 7, content_bytes: 1_000, live_bytes }
    }

    #[test]
    fn garbage_of_a_shared_file_is_what_no_shard_needs() {
        let mut files = SharedFiles::default();
        files.set_claims(PARENT, vec![claim(700)]);
        files.set_claims(CHILD, vec![claim(300)]);
        assert_eq!([700, 300].map(|live_bytes| files.share_bytes(claim(live_bytes))), [700, 300]);
        files.set_claims(PARENT, vec![claim(200)]);
        assert_eq!([200, 300].map(|live_bytes| files.share_bytes(claim(live_bytes))), [400, 600]);
        assert_eq!(files.foreign_bytes(PARENT), 600);
        files.set_claims(CHILD, Vec::new());
        assert_eq!((files.share_bytes(claim(200)), files.foreign_bytes(PARENT)), (1_000, 0));
    }
}
