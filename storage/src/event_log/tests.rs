//! Tests of the event log through its public interface, across restarts and crashes.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;

use super::segment::SEGMENT_SUFFIX;
use super::*;
use crate::disk::numbered_files;

/// Opens a log with the smallest segment size, so that a few events fill several segments.
fn open(dir: &Path) -> Result<EventLog, EventLogError> {
    EventLog::open(dir, small_options())
}

fn small_options() -> EventLogOptions {
    EventLogOptions { segment_size_bytes: 4096, ..EventLogOptions::default() }
}

fn event(seq: u64, size: usize) -> (u64, Bytes) {
    (seq, (0..size).map(|at| (seq as usize * 13 + at) as u8).collect())
}

fn events(range: Range<u64>, size: usize) -> Vec<(u64, Bytes)> {
    range.map(|seq| event(seq, size)).collect()
}

fn read_all(log: &EventLog) -> Vec<(u64, Bytes)> {
    log.read(0, usize::MAX).unwrap()
}

fn segment_files(dir: &Path) -> Vec<PathBuf> {
    numbered_files(dir, SEGMENT_SUFFIX).unwrap().into_iter().map(|(_, path)| path).collect()
}

#[test]
fn events_are_readable_in_pages_before_and_after_reopen() {
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    assert_eq!((log.first_seq(), log.last_seq()), (1, 0));
    assert_eq!(read_all(&log), []);
    log.append(&events(1..501, 100)).unwrap();
    let check = |log: &EventLog| {
        assert_eq!((log.first_seq(), log.last_seq()), (1, 500));
        for after in [0, 1, 30, 62, 63, 64, 65, 127, 128, 400, 499] {
            assert_eq!(log.read(after, 7).unwrap(), events(after + 1..(after + 8).min(501), 100));
        }
        assert_eq!(log.read(500, 7).unwrap(), []);
        assert_eq!(log.read(u64::MAX, 7).unwrap(), []);
        assert_eq!(read_all(log), events(1..501, 100));
    };
    check(&log);
    drop(log);
    let log = open(tmp.path()).unwrap();
    check(&log);
    assert!(segment_files(tmp.path()).len() > 5);
}

#[test]
fn duplicates_are_ignored_and_gaps_rejected() {
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    log.append(&events(1..10, 20)).unwrap();
    log.append(&events(3..8, 99)).unwrap();
    log.append(&events(5..12, 20)).unwrap();
    assert_eq!(read_all(&log), events(1..12, 20));
    for invalid in [vec![event(13, 20)], vec![event(12, 20), event(14, 20)], vec![event(12, 20), event(12, 20)]] {
        assert_eq!(log.append(&invalid).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
    log.append(&events(12..14, 20)).unwrap();
    assert_eq!(read_all(&log), events(1..14, 20));
}

#[test]
fn events_larger_than_a_chunk_and_a_segment_are_read() {
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    let mixed = [event(1, 10), event(2, 200_000), event(3, 0), event(4, 70_000)];
    log.append(&mixed).unwrap();
    assert_eq!(read_all(&log), mixed);
    drop(log);
    assert_eq!(read_all(&open(tmp.path()).unwrap()), mixed);
}

#[test]
fn one_read_takes_bounded_memory() {
    let tmp = tempfile::tempdir().unwrap();
    let log = EventLog::open(tmp.path(), EventLogOptions::default()).unwrap();
    log.append(&events(1..101, 100_000)).unwrap();
    let read = log.read(0, usize::MAX).unwrap();
    assert!(read.len() < 50 && read == events(1..read.len() as u64 + 1, 100_000), "{}", read.len());
    assert_eq!(log.read(read.len() as u64, 1).unwrap(), [event(read.len() as u64 + 1, 100_000)]);
}

#[test]
fn retention_removes_whole_segments_and_keeps_requested_count() {
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    log.append(&events(1..501, 100)).unwrap();
    log.retain_last(100).unwrap();
    let first = log.first_seq();
    assert!((300..=401).contains(&first), "{first}");
    assert_eq!(read_all(&log), events(first..501, 100));
    assert_eq!(log.read(5, 3).unwrap(), events(first..first + 3, 100));
    log.retain_last(1000).unwrap();
    assert_eq!(log.first_seq(), first);
    drop(log);
    let log = open(tmp.path()).unwrap();
    assert_eq!(read_all(&log), events(first..501, 100));
}

#[test]
fn missing_oldest_file_is_not_mistaken_for_pruning() {
    let tmp = tempfile::tempdir().unwrap();
    let reopen = |retention| {
        let log = open(tmp.path()).unwrap();
        log.expect_last(retention).unwrap();
        log
    };
    let log = reopen(100);
    log.append(&events(1..501, 100)).unwrap();
    log.retain_last(100).unwrap();
    drop(log);
    assert!(!reopen(1_000).was_found_damaged(), "the retention was raised");

    segment_files(tmp.path())[..2].iter().for_each(|path| fs::remove_file(path).unwrap());
    let log = reopen(100);
    assert!(log.was_found_damaged() && log.read(0, 1).is_err());
    let oldest = log.segments()[0];
    let missing = log.seal_segment(oldest).unwrap().unwrap();
    assert_eq!(missing.start, 401);
    log.rewrite_segment(oldest, &events(missing, 100)).unwrap();
    drop(log);
    assert_eq!(read_all(&reopen(1_000)), events(401..501, 100));
}

#[test]
fn reset_restarts_at_given_seq() {
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    log.append(&events(1..201, 100)).unwrap();
    log.reset(1000).unwrap();
    assert_eq!((log.first_seq(), log.last_seq(), read_all(&log)), (1000, 999, vec![]));
    log.append(&events(990..1005, 30)).unwrap();
    assert_eq!(log.read(3, 2).unwrap(), events(1000..1002, 30));
    drop(log);
    let log = open(tmp.path()).unwrap();
    assert_eq!((log.first_seq(), log.last_seq()), (1000, 1004));
    log.reset(50).unwrap();
    log.append(&events(50..60, 10)).unwrap();
    drop(log);
    assert_eq!(read_all(&open(tmp.path()).unwrap()), events(50..60, 10));
    assert_eq!(segment_files(tmp.path()).len(), 1);
}

#[test]
fn interrupted_reset_is_completed_on_open() {
    let tmp = tempfile::tempdir().unwrap();
    let old = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    log.append(&events(1..101, 100)).unwrap();
    for path in segment_files(tmp.path()) {
        fs::copy(&path, old.path().join(path.file_name().unwrap())).unwrap();
    }
    log.reset(1000).unwrap();
    log.append(&events(1000..1003, 10)).unwrap();
    drop(log);
    // The last of the old files was not yet removed, and what it held had never been synced.
    let survivor = segment_files(old.path()).pop().unwrap();
    let bytes = fs::read(&survivor).unwrap();
    fs::write(tmp.path().join(survivor.file_name().unwrap()), &bytes[..bytes.len() - 10]).unwrap();
    assert_eq!(read_all(&open(tmp.path()).unwrap()), events(1000..1003, 10));
    assert_eq!(segment_files(tmp.path()).len(), 1);
}

#[test]
fn torn_tail_is_truncated_at_every_offset() {
    let tmp = tempfile::tempdir().unwrap();
    open(tmp.path()).unwrap().append(&events(1..4, 60)).unwrap();
    let path = segment_files(tmp.path()).remove(0);
    let good = fs::read(&path).unwrap();
    let record = RECORD_HEADER_BYTES + 60;
    for cut in good.len() - record..good.len() {
        for zeros in [0, 1000] {
            let mut torn = good[..cut].to_vec();
            torn.resize(cut + zeros, 0);
            fs::write(&path, &torn).unwrap();
            let log = open(tmp.path()).unwrap();
            assert_eq!(read_all(&log), events(1..3, 60), "cut at {cut}");
            assert_eq!(fs::metadata(&path).unwrap().len(), (good.len() - record) as u64);
        }
    }
}

#[test]
fn damaged_last_file_is_truncated_and_copy_is_kept_if_it_was_synced() {
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    log.append(&events(1..5, 60)).unwrap();
    log.sync().unwrap();
    log.append(&events(5..9, 60)).unwrap();
    drop(log);
    let path = segment_files(tmp.path()).remove(0);
    let good = fs::read(&path).unwrap();
    let record = RECORD_HEADER_BYTES + 60;
    let first = good.len() - 8 * record;
    for byte in first..good.len() {
        let mut bad = good.clone();
        bad[byte] ^= 0x10;
        fs::write(&path, &bad).unwrap();
        let at = (byte - first) / record;
        let aside = tempfile::tempdir().unwrap();
        let set_aside = SetAsideDir::in_data_dir(aside.path());
        let options = EventLogOptions { set_aside: Some(set_aside.clone()), ..small_options() };
        assert_eq!(read_all(&EventLog::open(tmp.path(), options).unwrap()), events(1..at as u64 + 1, 60));
        assert_eq!(set_aside.delete_oldest().unwrap().is_some(), at < 4, "byte {byte}");
    }
}

#[test]
fn damage_in_older_file_affects_only_its_events_until_it_is_rewritten() {
    let flip = |path: &Path, byte: usize| {
        let mut bytes = fs::read(path).unwrap();
        bytes[byte] ^= 2;
        fs::write(path, bytes).unwrap();
    };
    let damages: [&dyn Fn(&Path); 5] = [
        &|path| flip(path, 2_000),
        // The format number, and the salt.
        &|path| flip(path, 8),
        &|path| flip(path, 24),
        &|path| fs::write(path, &fs::read(path).unwrap()[..1_000]).unwrap(),
        &|path| fs::remove_file(path).unwrap(),
    ];
    for damage in damages {
        let tmp = tempfile::tempdir().unwrap();
        let all = events(1..101, 100);
        open(tmp.path()).unwrap().append(&all).unwrap();
        damage(&segment_files(tmp.path())[1]);
        let log = open(tmp.path()).unwrap();
        let segment = log.segments()[1];
        let seqs = log.seal_segment(segment).unwrap().unwrap();
        assert_eq!(log.last_missing_seq(), Some(seqs.end - 1));
        assert!(log.verify_segment(segment).unwrap_err().is_damage());
        let before = log.read(0, 100).unwrap();
        assert!(all.starts_with(&before) && before.len() as u64 >= seqs.start - 1);
        assert_eq!(log.read(before.len() as u64, 1).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(log.read(seqs.end - 1, 100).unwrap(), events(seqs.end..101, 100));

        log.rewrite_segment(segment, &events(seqs, 100)).unwrap();
        assert_eq!((log.last_missing_seq(), read_all(&log)), (None, all.clone()));
        assert_eq!(read_all(&open(tmp.path()).unwrap()), all);
    }
}

#[test]
fn log_can_be_made_to_end_at_any_event() {
    // A segment holds 163 of these events, so its sparse index has several offsets.
    for last in [0, 1, 63, 64, 65, 162, 163, 164, 300, 399, 400, 450] {
        let tmp = tempfile::tempdir().unwrap();
        let log = open(tmp.path()).unwrap();
        log.append(&events(1..401, 1)).unwrap();
        log.set_last_seq(last).unwrap();
        log.append(&events(last + 1..last + 4, 9)).unwrap();
        for log in [log, open(tmp.path()).unwrap()] {
            assert_eq!(log.last_missing_seq(), (last > 400).then_some(last));
            let kept = last.min(400);
            assert_eq!(log.read(0, kept as usize).unwrap(), events(1..kept + 1, 1));
            assert_eq!(log.read(last, 9).unwrap(), events(last + 1..last + 4, 9));
        }
    }
}

/// Asserts that every write fails with the original error, and that the stored events can still be read.
fn assert_rejects_all_writes(log: &EventLog, expected_text: &str) {
    let errors = [log.append(&[event(log.last_seq() + 1, 8)]), log.sync(), log.retain_last(0), log.reset(5000)];
    for error in errors.map(|result| result.unwrap_err().to_string()) {
        assert!(error.contains(expected_text) && error.contains("takes no more writes"), "{error}");
    }
    assert_eq!(read_all(log), events(1..log.last_seq() + 1, 100));
}

#[test]
fn failed_sync_is_never_retried() {
    let tmp = tempfile::tempdir().unwrap();
    let options = small_options();
    let faults = options.faults.clone();
    let log = EventLog::open(tmp.path(), options).unwrap();
    log.append(&events(1..4, 100)).unwrap();
    faults.fail_sync_after(0);
    assert!(log.sync().unwrap_err().to_string().contains("Input/output error"));
    assert_rejects_all_writes(&log, "Input/output error");
}

#[test]
fn torn_write_is_an_error_and_loses_nothing_synced() {
    let tmp = tempfile::tempdir().unwrap();
    let options = small_options();
    let faults = options.faults.clone();
    let log = EventLog::open(tmp.path(), options).unwrap();
    log.append(&events(1..4, 100)).unwrap();
    log.sync().unwrap();
    faults.tear_next_write_at(150);
    assert!(log.append(&events(4..9, 100)).unwrap_err().to_string().contains("Input/output error"));
    assert_eq!(log.last_seq(), 3);
    assert_rejects_all_writes(&log, "Input/output error");
    drop(log);
    // The torn write contained one complete event, which survives.
    assert_eq!(read_all(&open(tmp.path()).unwrap()), events(1..5, 100));
}

#[test]
fn full_disk_fails_append_and_rotation() {
    for written_before in [3, 33] {
        let tmp = tempfile::tempdir().unwrap();
        let options = small_options();
        let faults = options.faults.clone();
        let log = EventLog::open(tmp.path(), options).unwrap();
        log.append(&events(1..written_before + 1, 100)).unwrap();
        faults.refuse_writes();
        let error = log.append(&events(written_before + 1..60, 100)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        assert_rejects_all_writes(&log, "No space left");
        drop(log);
        let log = open(tmp.path()).unwrap();
        assert_eq!(read_all(&log), events(1..written_before + 1, 100));
        log.append(&events(written_before + 1..60, 100)).unwrap();
    }
}

#[test]
fn readers_see_whole_events_in_order_while_the_log_grows_and_shrinks() {
    const LAST: u64 = 20_000;
    let tmp = tempfile::tempdir().unwrap();
    let log = open(tmp.path()).unwrap();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut after = 0;
                while after < LAST {
                    let finished = done.load(Ordering::Acquire);
                    let page = log.read(after, 100).unwrap();
                    let Some(&(first, _)) = page.first() else {
                        assert!(!finished, "nothing to read after {after}");
                        std::thread::yield_now();
                        continue;
                    };
                    assert!(first > after);
                    assert_eq!(page, events(first..first + page.len() as u64, 20));
                    after = first + page.len() as u64 - 1;
                }
            });
        }
        for seq in (1..=LAST).step_by(50) {
            log.append(&events(seq..seq + 50, 20)).unwrap();
            if seq % 1000 == 1 {
                log.retain_last(5000).unwrap();
            }
        }
        log.sync().unwrap();
        done.store(true, Ordering::Release);
    });
    assert_eq!(log.last_seq(), LAST);
}

#[derive(Clone, Debug)]
enum LogOp {
    Append { back: u64, count: u64, size: usize },
    Retain(u64),
    Reset { ahead: u64 },
    Sync,
    Reopen,
    Crash { cut: usize },
}

fn any_op() -> impl Strategy<Value = LogOp> {
    prop_oneof![
        6 => (0u64..5, 0u64..40, 0usize..300).prop_map(|(back, count, size)| LogOp::Append { back, count, size }),
        1 => (0u64..100).prop_map(LogOp::Retain),
        1 => (1u64..50).prop_map(|ahead| LogOp::Reset { ahead }),
        1 => Just(LogOp::Sync),
        1 => Just(LogOp::Reopen),
        2 => (0usize..6000).prop_map(|cut| LogOp::Crash { cut }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_sequence_of_operations_restarts_and_crashes_equals_the_model(steps in prop::collection::vec(any_op(), 1..60)) {
        let tmp = tempfile::tempdir().unwrap();
        let mut log = open(tmp.path()).unwrap();
        let mut kept = Vec::new();
        let mut next = 1;
        let mut synced = 0;
        for step in steps {
            match step {
                LogOp::Append { back, count, size } => {
                    let from = next - back.min(next - 1);
                    let batch = events(from..next + count, size);
                    log.append(&batch).unwrap();
                    kept.extend(batch.into_iter().filter(|event| event.0 >= next));
                    next += count;
                }
                LogOp::Retain(records) => {
                    log.retain_last(records).unwrap();
                    prop_assert!(next - log.first_seq() >= records.min(kept.len() as u64));
                    kept.retain(|event| event.0 >= log.first_seq());
                }
                LogOp::Reset { ahead } => {
                    next += ahead;
                    synced = next - 1;
                    kept.clear();
                    log.reset(next).unwrap();
                }
                LogOp::Sync => {
                    log.sync().unwrap();
                    synced = next - 1;
                }
                LogOp::Reopen => {
                    drop(log);
                    log = open(tmp.path()).unwrap();
                    synced = next - 1;
                }
                LogOp::Crash { cut } => {
                    drop(log);
                    // A power cut loses some of what was not synced: never events at or before `synced`.
                    let path = segment_files(tmp.path()).pop().unwrap();
                    let first = EventSegmentFile::open(&path, segment_ordinal(&path), true, &small_options()).unwrap().first_seq();
                    let mut durable = 48;
                    for event in kept.iter().filter(|event| (first..=synced).contains(&event.0)) {
                        durable += RECORD_HEADER_BYTES + event.1.len();
                    }
                    let len = fs::metadata(&path).unwrap().len() as usize;
                    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
                    file.set_len((durable + cut).min(len) as u64).unwrap();
                    log = open(tmp.path()).unwrap();
                    prop_assert!(log.last_seq() >= synced);
                    next = log.last_seq() + 1;
                    synced = log.last_seq();
                    kept.retain(|event| event.0 < next);
                }
            }
            prop_assert_eq!(read_all(&log), kept.clone());
            prop_assert_eq!(log.last_seq(), next - 1);
        }
    }
}

fn segment_ordinal(path: &Path) -> u64 {
    path.file_stem().unwrap().to_str().unwrap().parse().unwrap()
}
