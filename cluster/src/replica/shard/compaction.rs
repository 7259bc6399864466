//! Decides which of a shard's body files are rewritten, to free the space of the bodies that are no longer needed.

use std::ops::Range;

/// The files may hold garbage of this fraction (1/N) of the live bodies. A lower limit rewrites more.
const GARBAGE_DIVISOR: u64 = 5;
/// The same while the disk is almost full.
const LOW_DISK_GARBAGE_DIVISOR: u64 = 32;
/// A file with less than this fraction (1/N) of the usual size counts as small.
const SMALL_FILE_DIVISOR: u64 = 16;
/// This many small files in a row are merged.
const MERGED_FILE_COUNT: usize = 8;
/// One plan copies about as much as this many files hold, so that the snapshot that follows it comes soon.
const MAX_COPIED_FILES: u64 = 4;
/// It copies only one file's worth if more would exceed this fraction (1/N) of the disk's spare space. A copy frees nothing
/// until every shard that shares the file has made its own.
const SPARE_SPACE_DIVISOR: u64 = 8;

/// How much of one file is needed. Sizes include the overhead of each body.
#[derive(Debug, Clone)]
pub(super) struct FileUsage {
    /// The body ids that the file covers.
    pub ids: Range<u64>,
    pub live_bytes: u64,
    pub garbage_bytes: u64,
}

/// The limits for the files of one shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompactionPolicy {
    /// The size of a new file.
    pub file_bytes: u64,
    pub is_disk_low: bool,
    /// The free space above `disk.reserve`.
    pub spare_bytes: u64,
}

impl CompactionPolicy {
    /// Returns how much garbage the files of `live_bytes` may hold.
    pub fn max_garbage_bytes(self, live_bytes: u64) -> u64 {
        let divisor = if self.is_disk_low { LOW_DISK_GARBAGE_DIVISOR } else { GARBAGE_DIVISOR };
        live_bytes / divisor + self.small_file_bytes()
    }

    fn small_file_bytes(self) -> u64 {
        self.file_bytes / SMALL_FILE_DIVISOR
    }

    /// Returns the ranges of body ids whose files should be rewritten, each with the bytes that this copies. `files` are
    /// in id order.
    pub fn plan(self, files: &[FileUsage]) -> Vec<(Range<u64>, u64)> {
        let mut plan = self.sparsest_files(files);
        let is_mergeable = |file: &FileUsage| {
            file.live_bytes < self.small_file_bytes() && !plan.iter().any(|(ids, _)| *ids == file.ids)
        };
        // A file that is not listed separates its neighbours.
        let runs = files.chunk_by(|one, next| one.ids.end == next.ids.start && is_mergeable(one) && is_mergeable(next));
        let merges = runs.flat_map(|run| run.chunks_exact(MERGED_FILE_COUNT)).map(|merged| {
            let ids = merged[0].ids.start..merged[MERGED_FILE_COUNT - 1].ids.end;
            (ids, merged.iter().map(|file| file.live_bytes).sum::<u64>())
        });
        let merges: Vec<_> = merges.collect();
        plan.extend(merges);
        let max_copied_bytes =
            (self.spare_bytes / SPARE_SPACE_DIVISOR).clamp(self.file_bytes, MAX_COPIED_FILES * self.file_bytes);
        let mut copied_bytes = 0;
        plan.retain(|(_, bytes)| {
            let is_within_limit = copied_bytes == 0 || copied_bytes + bytes <= max_copied_bytes;
            copied_bytes += bytes;
            is_within_limit
        });
        plan
    }

    /// Returns the files with the highest share of garbage, as many as bring the total within its limit.
    fn sparsest_files(self, files: &[FileUsage]) -> Vec<(Range<u64>, u64)> {
        let max_garbage_bytes = self.max_garbage_bytes(files.iter().map(|file| file.live_bytes).sum());
        let mut garbage_bytes: u64 = files.iter().map(|file| file.garbage_bytes).sum();
        let mut sorted: Vec<&FileUsage> = files.iter().collect();
        sorted
            .sort_by(|one, other| (other.garbage_bytes * one.live_bytes).cmp(&(one.garbage_bytes * other.live_bytes)));
        let needed = sorted.into_iter().take_while(|file| {
            let is_needed = garbage_bytes > max_garbage_bytes;
            garbage_bytes -= file.garbage_bytes;
            is_needed
        });
        needed.map(|file| (file.ids.clone(), file.live_bytes)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first and the last file of each rewrite, for files with these live and garbage bytes.
    fn planned_files(sizes: &[(u64, u64)], is_disk_low: bool) -> Vec<(u64, u64)> {
        let usage = |(id, &(live_bytes, garbage_bytes))| FileUsage { ids: id..id + 1, live_bytes, garbage_bytes };
        let files: Vec<_> = (0..).zip(sizes).map(usage).collect();
        let spare_bytes = if is_disk_low { 0 } else { u64::MAX };
        let plan = CompactionPolicy { file_bytes: 1_600, is_disk_low, spare_bytes }.plan(&files);
        plan.into_iter().map(|(ids, _)| (ids.start, ids.end - 1)).collect()
    }

    #[test]
    fn head_of_a_long_queue_is_not_copied() {
        let queue = [&[(200, 1_400)], &[(1_600, 0); 8][..]].concat();
        assert_eq!(planned_files(&queue, false), []);
        assert_eq!(planned_files(&queue, true), [(0, 0)]);
    }

    #[test]
    fn sparsest_files_are_rewritten_until_garbage_is_within_its_limit() {
        assert_eq!(planned_files(&[(1_000, 600), (200, 1_400), (1_500, 100), (800, 800)], false), [(1, 1), (3, 3)]);
    }

    #[test]
    fn one_plan_copies_a_bounded_amount() {
        assert_eq!(planned_files(&[(800, 800); 100], false).len(), 8);
        assert_eq!(planned_files(&[(800, 800); 100], true).len(), 2);
    }

    #[test]
    fn only_long_runs_of_small_files_are_merged() {
        let files = [&[(50, 0); 7][..], &[(1_600, 0)], &[(50, 0); 9]].concat();
        assert_eq!(planned_files(&files, false), [(8, 15)]);
    }
}
