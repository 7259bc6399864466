//! Tests that every kind of failure reaches the failure callbacks immediately.

use std::time::Duration;

use super::*;
use crate::fault::FaultInjector;

const RECV_TIMEOUT: Duration = Duration::from_secs(120);

/// Opens a log without a cache, so that every read goes to the disk.
fn open_uncached(dir: &Path) -> (RaftLog, FaultInjector) {
    let options = RaftLogOptions { cache_bytes: 0, ..small_options() };
    let faults = options.faults.clone();
    (RaftLog::open(dir, options).unwrap(), faults)
}

/// Registers a failure callback, and returns the channel that receives its message.
fn subscribe_to_failure(log: &RaftLog) -> mpsc::Receiver<String> {
    let (tx, rx) = mpsc::channel();
    log.on_failure(move |reason| tx.send(reason).unwrap());
    rx
}

/// Asserts that the failure was reported exactly once, and that the log now returns the same message for everything.
fn assert_failure_reported(log: &RaftLog, failures: &mpsc::Receiver<String>, expected_text: &str) {
    let reason = failures.recv_timeout(RECV_TIMEOUT).unwrap();
    assert!(reason.contains(expected_text), "{reason}");
    assert_eq!(log.failure_reason().as_deref(), Some(&*reason));
    assert_eq!(subscribe_to_failure(log).try_recv().as_deref(), Ok(&*reason), "a late callback runs immediately");
    let error = append(log, 1, entries(1000..1001, 8)).unwrap_err();
    assert_eq!(error.to_string(), reason);
    assert!(failures.recv_timeout(RECV_TIMEOUT).is_err(), "reported twice");
}

fn flip_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x20;
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &bytes[at..=at], at as u64).unwrap();
}

#[test]
fn failed_sync_is_reported_before_append_callback() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, faults) = open_uncached(tmp.path());
    let failures = subscribe_to_failure(&log);
    append(&log, 1, entries(0..3, 100)).unwrap();
    assert_eq!((log.failure_reason(), failures.try_recv()), (None, Err(mpsc::TryRecvError::Empty)));
    faults.fail_sync_after(0);
    let (tx, order) = mpsc::channel();
    let done_tx = tx.clone();
    log.on_failure(move |_| tx.send("reported").unwrap());
    log.append(1, entries(3..4, 100), move |result| {
        done_tx.send(if result.is_err() { "refused" } else { "taken" }).unwrap()
    });
    assert!(order.iter().eq(["reported", "refused"]));
    assert_failure_reported(&log, &failures, "Input/output error");
}

#[test]
fn torn_write_is_reported() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, faults) = open_uncached(tmp.path());
    let failures = subscribe_to_failure(&log);
    faults.tear_next_write_at(30);
    append(&log, 1, entries(0..3, 100)).unwrap_err();
    assert_failure_reported(&log, &failures, "Input/output error");
}

#[test]
fn full_disk_on_rotation_is_reported() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, faults) = open_uncached(tmp.path());
    let failures = subscribe_to_failure(&log);
    faults.fill_disk();
    append(&log, 1, entries(0..20, 500)).unwrap_err();
    assert_failure_reported(&log, &failures, "No space left");
}

#[test]
fn reading_damaged_record_fails_whole_log() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, _) = open_uncached(tmp.path());
    append(&log, 1, entries(0..3, 60)).unwrap();
    append(&log, 2, entries(0..3, 60)).unwrap();
    let path = segment_files(tmp.path()).remove(0);
    let offsets = record_offsets(&path);
    drop(log);
    let good = fs::read(&path).unwrap();
    for at in offsets[1]..offsets[2] {
        fs::write(&path, &good).unwrap();
        let (log, _) = open_uncached(tmp.path());
        let failures = subscribe_to_failure(&log);
        flip_bit(&path, at);
        assert_eq!(log.read(1, 0..1, u64::MAX).unwrap(), entries(0..1, 60), "byte {at}");
        let error = log.read(1, 1..2, u64::MAX).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}");
        assert_eq!(failures.try_recv(), Ok(error.to_string()), "byte {at}");
        let place = format!("{} is damaged at byte {}", path.display(), offsets[1]);
        assert!(error.to_string().contains(&place), "{error}");
        assert_eq!(log.read(2, 0..1, u64::MAX).unwrap_err().to_string(), error.to_string(), "byte {at}");
        assert_eq!(vote(&log, 2, b"vote").unwrap_err().to_string(), error.to_string(), "byte {at}");
    }
}

#[test]
fn log_marked_failed_rejects_writes() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, _) = open_uncached(tmp.path());
    append(&log, 1, entries(0..3, 60)).unwrap();
    let failures = subscribe_to_failure(&log);
    log.mark_failed("reading a snapshot", &io::Error::from_raw_os_error(5));
    log.mark_failed("doing something else", &io::Error::from_raw_os_error(28));
    assert_failure_reported(&log, &failures, "the node's disk failed while reading a snapshot (Input/output error");
    drop(log);
    let (log, _) = open_uncached(tmp.path());
    assert_eq!((log.failure_reason(), read_all(&log, 1)), (None, entries(0..3, 60)), "the files are intact");
}

#[test]
fn reading_missing_record_fails_whole_log() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, _) = open_uncached(tmp.path());
    append(&log, 1, entries(0..3, 60)).unwrap();
    let failures = subscribe_to_failure(&log);
    let path = segment_files(tmp.path()).remove(0);
    fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(100).unwrap();
    log.read(1, 1..2, u64::MAX).unwrap_err();
    assert_failure_reported(&log, &failures, "reading an entry back");
}

#[test]
fn queued_operations_fail_in_order_after_read_error() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, _) = open_uncached(tmp.path());
    append(&log, 1, entries(0..3, 60)).unwrap();
    let path = segment_files(tmp.path()).remove(0);
    flip_bit(&path, record_offsets(&path)[0] + RECORD_HEADER_BYTES);
    let (started, writing) = mpsc::channel();
    let (release, held) = mpsc::channel::<()>();
    log.append(1, entries(3..4, 8), move |_| {
        started.send(()).unwrap();
        held.recv().unwrap();
    });
    // The writer is now blocked in the callback, so the following appends stay queued.
    writing.recv().unwrap();
    let (tx, results) = mpsc::channel();
    for index in 4..8 {
        let tx = tx.clone();
        log.append(1, entries(index..index + 1, 8), move |result| tx.send((index, result.is_err())).unwrap());
    }
    drop(tx);
    log.read(1, 0..1, u64::MAX).unwrap_err();
    assert_eq!(results.try_recv(), Err(mpsc::TryRecvError::Empty), "callback ran on the reader's thread");
    release.send(()).unwrap();
    assert!(results.iter().eq((4..8).map(|index| (index, true))));
}

#[test]
fn healthy_log_never_calls_failure_callback() {
    let tmp = tempfile::tempdir().unwrap();
    let (log, _) = open_uncached(tmp.path());
    let failures = subscribe_to_failure(&log);
    append(&log, 1, entries(0..30, 500)).unwrap();
    assert_eq!(read_all(&log, 1), entries(0..30, 500));
    drop(log);
    assert_eq!(failures.recv(), Err(mpsc::RecvError));
}
