//! Tests of appending, reading, caching and group commit.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

#[test]
fn acknowledged_writes_survive_reopen() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    append(&log, 1, entries(0..10, 100)).unwrap();
    append(&log, 2, entries(5..8, 10)).unwrap();
    vote(&log, 1, b"vote").unwrap();
    log.save_committed(1, Bytes::from_static(b"committed")).unwrap();
    log.truncate_after(1, Some(7)).unwrap();
    log.purge(1, 2, Bytes::from_static(b"purged")).unwrap();
    let state = log.group_state(1);
    let read = read_all(&log, 1);
    assert_eq!(read, entries(3..8, 100));
    assert_eq!((state.last_index, log.group_bytes(1)), (Some(7), 500));
    drop(log);

    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!((log.group_state(1), read_all(&log, 1)), (state, read));
    assert_eq!(read_all(&log, 2), entries(5..8, 10));
    assert_eq!(log.group_bytes(1), 500);
    assert_eq!(log.group_state(3), GroupState::default());
}

#[test]
fn entries_are_readable_before_they_are_durable() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    let (release, held) = mpsc::channel::<()>();
    log.append(1, entries(1..2, 8), move |_| held.recv().unwrap());
    let (tx, rx) = mpsc::channel();
    log.append(1, entries(2..4, 8), move |result| tx.send(result).unwrap());
    assert_eq!(read_all(&log, 1), entries(1..4, 8));
    assert!(rx.try_recv().is_err(), "callback ran although the writer is blocked");
    release.send(()).unwrap();
    rx.recv().unwrap().unwrap();
}

#[test]
fn read_respects_range_and_byte_limit_but_returns_at_least_one() {
    let tmp = tempfile::tempdir().unwrap();
    for cache_bytes in [0, 1 << 20] {
        let dir = tmp.path().join(cache_bytes.to_string());
        let log = RaftLog::open(&dir, RaftLogOptions { cache_bytes, ..small_options() }).unwrap();
        append(&log, 1, entries(1..101, 100)).unwrap();
        log.purge(1, 10, Bytes::new()).unwrap();
        assert_eq!(log.read(1, 20..30, u64::MAX).unwrap(), entries(20..30, 100));
        assert_eq!(log.read(1, 20..30, 399).unwrap(), entries(20..23, 100));
        assert_eq!(log.read(1, 20..30, 0).unwrap(), entries(20..21, 100));
        assert_eq!(log.read(1, 0..12, u64::MAX).unwrap(), entries(11..12, 100));
        assert_eq!(log.read(1, 100..200, u64::MAX).unwrap(), entries(100..101, 100));
        assert_eq!(log.read(1, 101..200, u64::MAX).unwrap(), []);
        assert_eq!(log.read(2, 0..200, u64::MAX).unwrap(), []);
    }
}

#[test]
fn memory_is_bounded_and_older_entries_come_from_disk() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), RaftLogOptions { cache_bytes: 1000, ..small_options() }).unwrap();
    for index in 0..200 {
        append(&log, 1, entries(index..index + 1, 100)).unwrap();
        append(&log, 2, entries(index..index + 1, 50)).unwrap();
    }
    assert!(log.stats().cached_bytes <= 1000, "{:?}", log.stats());
    assert_eq!(read_all(&log, 1), entries(0..200, 100));
    assert_eq!(read_all(&log, 2), entries(0..200, 50));
}

#[test]
fn out_of_order_entry_is_rejected_without_failing_log() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    append(&log, 1, entries(5..7, 8)).unwrap();
    for invalid in [6, 8] {
        let error = append(&log, 1, entries(invalid..invalid + 1, 8)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
    let gap = vec![(7, Bytes::new()), (9, Bytes::new())];
    assert_eq!(append(&log, 1, gap).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    append(&log, 1, entries(7..9, 8)).unwrap();
    assert_eq!(read_all(&log, 1), entries(5..9, 8));
}

#[test]
fn emptied_log_continues_at_truncation_or_purge_point() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    append(&log, 1, entries(3..6, 8)).unwrap();
    log.truncate_after(1, None).unwrap();
    assert_eq!(log.group_state(1).last_index, None);
    append(&log, 1, entries(3..4, 9)).unwrap();
    log.purge(1, 100, Bytes::from_static(b"from a snapshot")).unwrap();
    log.truncate_after(1, Some(50)).unwrap();
    assert_eq!(log.group_state(1).last_index, Some(100));
    append(&log, 1, entries(101..103, 8)).unwrap();
    drop(log);
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    assert_eq!(read_all(&log, 1), entries(101..103, 8));
    assert_eq!(log.group_state(1).purged, Some((100, Bytes::from_static(b"from a snapshot"))));
}

#[test]
fn oversized_entry_gets_own_segment() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), RaftLogOptions { cache_bytes: 0, ..small_options() }).unwrap();
    let mixed = vec![(0, payload(0, 10)), (1, payload(1, 50_000)), (2, payload(2, 10))];
    append(&log, 1, mixed.clone()).unwrap();
    assert_eq!(read_all(&log, 1), mixed);
    drop(log);
    assert_eq!(read_all(&RaftLog::open(tmp.path(), small_options()).unwrap(), 1), mixed);
}

#[test]
fn callbacks_run_in_call_order() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), small_options()).unwrap();
    let (tx, rx) = mpsc::channel();
    for call in 0..500u64 {
        let tx = tx.clone();
        if call % 7 == 0 {
            log.save_vote(1, payload(call, 8), move |_| tx.send(call).unwrap());
        } else {
            log.append(call as u32 % 3 + 2, vec![], move |_| tx.send(call).unwrap());
        }
    }
    drop(tx);
    assert!(rx.iter().eq(0..500));
}

#[test]
fn concurrent_appends_share_syncs() {
    const THREADS: u32 = 64;
    const APPENDS: u64 = 50;
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), RaftLogOptions::default()).unwrap();
    let syncs = Arc::new(AtomicU64::new(0));
    let acknowledged = AtomicU64::new(0);
    let counter = syncs.clone();
    log.on_sync(move |_, _| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    std::thread::scope(|scope| {
        for group in 0..THREADS {
            let log = &log;
            let acknowledged = &acknowledged;
            scope.spawn(move || {
                for index in 0..APPENDS {
                    append(log, group, entries(index..index + 1, 100)).unwrap();
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    let appends = acknowledged.into_inner();
    let stats = log.stats();
    assert_eq!(appends, u64::from(THREADS) * APPENDS);
    assert!(stats.syncs * 4 < appends, "{} syncs for {appends} appends", stats.syncs);
    assert_eq!(stats.written_bytes, appends * (100 + RECORD_HEADER_BYTES as u64));
    assert_eq!(syncs.load(Ordering::Relaxed), stats.syncs, "every sync is reported");
}

#[test]
fn full_queue_is_reported_without_blocking() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, mut writer) =
        RaftLog::open_without_thread(tmp.path(), RaftLogOptions { max_queue_bytes: 1500, ..small_options() }).unwrap();
    for (index, has_capacity) in [(0, true), (1, false), (2, false)] {
        log.append(1, entries(index..index + 1, 1000), |result| result.unwrap());
        assert_eq!(log.has_queue_capacity(1), has_capacity);
    }
    writer.write_pending();
    assert!(log.has_queue_capacity(1));
}

#[test]
fn log_that_has_lost_durable_records_is_refused() {
    let tmp = tempfile::tempdir().unwrap();
    let open = || RaftLog::open(tmp.path(), RaftLogOptions { allow_shortened: false, ..small_options() });
    append(&open().unwrap(), 1, entries(0..60, 100)).unwrap();
    let last = segment_files(tmp.path()).pop().unwrap();
    fs::File::options().write(true).open(&last).unwrap().set_len(500).unwrap();
    assert!(matches!(open(), Err(RaftLogError::Shortened { .. })));
    for segment in segment_files(tmp.path()).into_iter().rev() {
        fs::remove_file(segment).unwrap();
        assert!(matches!(open(), Err(RaftLogError::Shortened { .. })));
    }
}

#[test]
fn truncated_or_missing_segment_is_refused_although_a_power_cut_has_left_an_old_end_mark() {
    // The log stays in its first allocation, grows, or continues in further segments.
    for (segment_size_bytes, entry_bytes) in [(8 << 20, 100), (8 << 20, 100_000), (4096, 300)] {
        let tmp = tempfile::tempdir().unwrap();
        let open = || RaftLog::open(tmp.path(), RaftLogOptions { segment_size_bytes, ..RaftLogOptions::default() });
        let log = open().unwrap();
        let old_mark = fs::read(tmp.path().join(END_MARK)).unwrap();
        append(&log, 1, entries(0..30, entry_bytes)).unwrap();
        drop(log);
        fs::write(tmp.path().join(END_MARK), old_mark).unwrap();
        assert_eq!(read_all(&open().unwrap(), 1).len(), 30);

        let last = segment_files(tmp.path()).pop().unwrap();
        let last_record = record_offsets(&last).into_iter().nth_back(1).unwrap() as u64;
        for length in [last_record + 50, last_record] {
            fs::File::options().write(true).open(&last).unwrap().set_len(length).unwrap();
            assert!(matches!(open(), Err(RaftLogError::Shortened { .. })));
        }
        fs::remove_file(last).unwrap();
        assert!(matches!(open(), Err(RaftLogError::Shortened { .. })));
    }
}

#[test]
fn damaged_segment_is_detected_and_deleted_after_purge() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), RaftLogOptions::default()).unwrap();
    append(&log, 1, entries(0..2, 3 << 20)).unwrap();
    assert!(log.verify_segment(1).unwrap() > 6 << 20);
    let path = &segment_files(tmp.path())[0];
    let mut bytes = fs::read(path).unwrap();
    bytes[4 << 20] ^= 4;
    fs::write(path, bytes).unwrap();
    assert!(log.verify_segment(1).is_err());
    log.retire_segment(1);
    assert!(log.has_retired_segment());
    log.purge(1, 1, Bytes::new()).unwrap();
    // The second write begins after the segments have been freed.
    (2..4).for_each(|index| append(&log, 1, entries(index..index + 1, 10)).unwrap());
    assert!(!log.has_retired_segment());
    assert_eq!(log.segments(), [2]);
}

#[test]
fn callback_may_append_to_a_full_queue_and_drop_the_last_handle() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), RaftLogOptions { max_queue_bytes: 1, ..small_options() }).unwrap();
    let (tx, rx) = mpsc::channel();
    let moved = log.clone();
    log.append(1, entries(0..1, 100), move |_| {
        for index in 1..20 {
            moved.append(1, entries(index..index + 1, 100), |_| ());
        }
        let last = tx.clone();
        moved.append(1, entries(20..21, 100), move |result| last.send(result).unwrap());
        drop(moved);
    });
    drop(log);
    rx.recv().unwrap().unwrap();
    assert_eq!(read_all(&RaftLog::open(tmp.path(), small_options()).unwrap(), 1), entries(0..21, 100));
}

#[test]
fn segment_size_out_of_range_is_refused() {
    let tmp = tempfile::tempdir().unwrap();
    for segment_size_bytes in [0, 4095, (1 << 30) + 1] {
        let options = RaftLogOptions { segment_size_bytes, ..RaftLogOptions::default() };
        assert!(matches!(RaftLog::open(tmp.path(), options), Err(RaftLogError::SegmentSize { .. })));
    }
}

#[test]
fn segment_allocation_grows_with_use() {
    let tmp = tempfile::tempdir().unwrap();
    let log = RaftLog::open(tmp.path(), RaftLogOptions::default()).unwrap();
    let size = || fs::metadata(&segment_files(tmp.path())[0]).unwrap().len();
    assert_eq!((size(), log.stats().disk_bytes), (1 << 20, 1 << 20));
    append(&log, 1, entries(0..20, 100_000)).unwrap();
    assert_eq!((size(), log.stats().disk_bytes), (2 << 20, 2 << 20));
    append(&log, 1, entries(20..60, 100_000)).unwrap();
    assert_eq!(size(), 8 << 20);
    drop(log);
    let log = RaftLog::open(tmp.path(), RaftLogOptions::default()).unwrap();
    assert_eq!((log.stats().disk_bytes, read_all(&log, 1).len()), (8 << 20, 60));
}
