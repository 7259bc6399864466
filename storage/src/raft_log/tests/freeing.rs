//! Tests of deleting old segments, and of detecting missing ones.

use super::*;

/// Appends entries of `group` one by one until the log has `count` segments. Returns the next index.
fn fill_segments(log: &RaftLog, group: u32, mut next: u64, count: u64) -> u64 {
    while log.stats().segments < count {
        append(log, group, entries(next..next + 1, 500)).unwrap();
        next += 1;
    }
    next
}

/// Waits until the writer has finished all earlier operations, including the deletion of segments.
fn wait_for_writer(log: &RaftLog) {
    vote(log, 99, b"1").unwrap();
    vote(log, 99, b"2").unwrap();
}

#[test]
fn purged_segments_are_deleted_and_votes_carried_forward() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    vote(&log, 1, b"vote of 1").unwrap();
    vote(&log, 2, b"vote of 2").unwrap();
    log.purge(2, 77, Bytes::from_static(b"purged in 2")).unwrap();
    log.save_committed(2, Bytes::from_static(b"committed in 2")).unwrap();
    let next = fill_segments(&log, 1, 0, 5);
    log.purge(1, next - 1, Bytes::from_static(b"purged in 1")).unwrap();
    wait_for_writer(&log);
    assert_eq!(segment_files(tmp.path()).len(), 1);
    let states = [log.group_state(1), log.group_state(2)];
    assert_eq!(states[0].purged, Some((next - 1, Bytes::from_static(b"purged in 1"))));
    drop(log);

    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!([log.group_state(1), log.group_state(2)], states);
    append(&log, 1, entries(next..next + 1, 8)).unwrap();
    append(&log, 2, entries(78..79, 8)).unwrap();
}

#[test]
fn group_pinning_oldest_segment_is_reported() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!(log.oldest_segment_pin(), None);
    append(&log, 7, entries(0..3, 10)).unwrap();
    let next = fill_segments(&log, 1, 0, 4);
    log.purge(1, next - 1, Bytes::new()).unwrap();
    wait_for_writer(&log);
    assert_eq!(segment_files(tmp.path()).len(), 4);
    assert_eq!(log.oldest_segment_pin(), Some(SegmentPin { group: 7, up_to: 2 }));
    log.purge(7, 1, Bytes::new()).unwrap();
    wait_for_writer(&log);
    assert_eq!(log.oldest_segment_pin(), Some(SegmentPin { group: 7, up_to: 2 }));
    log.purge(7, 2, Bytes::new()).unwrap();
    wait_for_writer(&log);
    assert_eq!((segment_files(tmp.path()).len(), log.oldest_segment_pin()), (1, None));
}

#[test]
fn one_purge_releases_all_segments_of_a_pinning_group() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    fill_segments(&log, 1, 0, 4);
    wait_for_writer(&log);
    log.purge(1, log.oldest_segment_pin().unwrap().up_to, Bytes::new()).unwrap();
    wait_for_writer(&log);
    assert_eq!((segment_files(tmp.path()).len(), log.oldest_segment_pin()), (1, None));
}

#[test]
fn removed_group_pins_nothing_and_can_restart() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    vote(&log, 7, b"vote of 7").unwrap();
    append(&log, 7, entries(5..8, 10)).unwrap();
    fill_segments(&log, 1, 0, 3);
    assert_eq!(log.oldest_segment_pin().map(|pin| pin.group), Some(1));
    let (tx, rx) = mpsc::channel();
    log.purge(1, 3, Bytes::new()).unwrap();
    log.remove_group(7, move |result| tx.send(result).unwrap());
    rx.recv().unwrap().unwrap();
    assert_eq!((log.group_state(7), log.group_bytes(7)), (GroupState::default(), 0));
    append(&log, 7, entries(0..2, 10)).unwrap();
    drop(log);
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!(log.group_state(7), GroupState { last_index: Some(1), ..GroupState::default() });
    assert_eq!(read_all(&log, 7), entries(0..2, 10));
}

#[test]
fn later_purge_covers_entries_in_deleted_segments() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    // The first purge is copied into a later segment, after which the entries continue at a much higher index.
    append(&log, 1, entries(0..20, 500)).unwrap();
    log.purge(1, 7, Bytes::new()).unwrap();
    wait_for_writer(&log);
    append(&log, 1, entries(20..24, 500)).unwrap();
    log.truncate_after(1, Some(21)).unwrap();
    append(&log, 1, entries(22..40, 501)).unwrap();
    log.purge(1, 30, Bytes::new()).unwrap();
    wait_for_writer(&log);
    drop(log);
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!(read_all(&log, 1), entries(31..40, 501));
}

#[test]
fn missing_segment_is_reported_with_path() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    fill_segments(&log, 1, 0, 4);
    drop(log);
    let lost = segment_files(tmp.path()).remove(1);
    fs::remove_file(&lost).unwrap();
    let error = RaftLog::open(tmp.path(), small_options()).err().unwrap();
    assert!(matches!(&error, RaftLogError::SegmentMissing { path } if *path == lost), "{error}");
}

#[test]
fn gap_after_purge_point_is_rejected() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    let next = fill_segments(&log, 1, 0, 3);
    log.purge(1, 2, Bytes::new()).unwrap();
    fill_segments(&log, 1, next, 4);
    drop(log);
    fs::remove_file(segment_files(tmp.path()).remove(0)).unwrap();
    let error = RaftLog::open(tmp.path(), small_options()).err().unwrap();
    assert!(matches!(error, RaftLogError::EntriesMissing { group: 1, purged: 2, .. }), "{error}");
}

#[test]
fn half_created_segment_is_removed() {
    let tmp = tempfile::tempdir().unwrap();
    drop(RaftLog::open(tmp.path(), small_options()).unwrap());
    let half = tmp.path().join("00000000000000000002.tmp");
    fs::write(&half, b"roll").unwrap();
    RaftLog::open(tmp.path(), small_options()).unwrap();
    assert!(!half.exists());
}

#[test]
fn newer_format_is_rejected_without_changes() {
    let tmp = tempfile::tempdir().unwrap();
    drop(RaftLog::open(tmp.path(), small_options()).unwrap());
    let path = segment_files(tmp.path()).remove(0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[8] = 2;
    fs::write(&path, &bytes).unwrap();
    let error = RaftLog::open(tmp.path(), small_options()).err().unwrap();
    assert!(matches!(error, RaftLogError::NewerFormat { found: 2, known: 1, .. }), "{error}");
    assert_eq!(fs::read(&path).unwrap(), bytes);
}
