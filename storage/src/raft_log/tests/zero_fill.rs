//! Tests that small writes go into blocks which were written before.

use super::*;

/// Appends `count` entries of `size` bytes, one per sync. Returns how many syncs have reached new blocks, and how many zeros
/// were written in all.
fn count_new_blocks(dir: &Path, count: u64, size: usize) -> (u64, u64) {
    let (log, mut writer) = RaftLog::open_without_thread(dir, RaftLogOptions::default()).unwrap();
    let mut syncs = 0;
    let mut zeros = 0;
    for index in 0..count {
        let filled_before = writer.filled_end;
        log.append(1, entries(index..index + 1, size), |result| result.unwrap());
        writer.write_pending();
        if writer.filled_end > filled_before {
            syncs += 1;
            zeros += writer.filled_end - writer.end;
        }
    }
    (syncs, zeros)
}

#[test]
fn few_small_writes_reach_new_blocks_and_zeros_overwrite_no_record() {
    for size in [1_000, 20_000] {
        let tmp = tempfile::tempdir().unwrap();
        let (syncs, _) = count_new_blocks(tmp.path(), 200, size);
        assert!((1..=10).contains(&syncs), "{syncs} of 200 with {size} bytes");
        let log = RaftLog::open(tmp.path(), RaftLogOptions::default()).unwrap();
        append(&log, 1, entries(200..201, size)).unwrap();
        drop(log);
        let log = RaftLog::open(tmp.path(), RaftLogOptions::default()).unwrap();
        assert_eq!(read_all(&log, 1), entries(0..201, size));
    }
}

#[test]
fn large_writes_are_written_once() {
    let tmp = tempfile::tempdir().unwrap();
    assert_eq!(count_new_blocks(tmp.path(), 20, 100_000), (20, 0));
}
