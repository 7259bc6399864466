//! Tests of the event feed on a real disk.

use rollcall_schema::ids::{Epoch, Seq};
use rollcall_schema::roster::DisconnectedEvent;
use rollcall_storage::EventLogOptions;
use tempfile::TempDir;

use super::*;

fn open_feed(dir: &TempDir, memory: usize, retention: u64) -> EventFeed {
    let log = EventLog::open(dir.path(), EventLogOptions { segment_size_bytes: 4 << 10, set_aside: None }).unwrap();
    EventFeed::new(log, memory, retention)
}

/// Appends events, and also does the work of the background writer.
fn append(feed: &EventFeed, events: Vec<LifecycleEvent>) {
    feed.append(events).unwrap();
    feed.write_backlog().unwrap();
}

fn event(seq: u64) -> LifecycleEvent {
    LifecycleEvent { seq, client_id: format!("client-{seq}"), ..LifecycleEvent::default() }
}

fn events(seqs: std::ops::RangeInclusive<u64>) -> Vec<LifecycleEvent> {
    seqs.map(event).collect()
}

fn encoded_events(seqs: std::ops::RangeInclusive<u64>) -> Vec<(u64, Bytes)> {
    seqs.map(|seq| (seq, event(seq).encode_to_vec().into())).collect()
}

fn read_seqs(feed: &EventFeed, after: u64, limit: usize) -> Vec<u64> {
    let records = feed.read(Seq(after), limit).unwrap();
    assert!(records.iter().all(|record| record.event == event(record.event.seq)), "events are unchanged");
    records.iter().map(|record| record.event.seq).collect()
}

fn seqs(range: std::ops::RangeInclusive<u64>) -> Vec<u64> {
    range.collect()
}

#[test]
fn memory_and_disk_return_same_events() {
    let cached_dir = TempDir::new().unwrap();
    let uncached_dir = TempDir::new().unwrap();
    let cached = open_feed(&cached_dir, 1000, 1000);
    let uncached = open_feed(&uncached_dir, 0, 1000);
    for first in (1..=100).step_by(7) {
        append(&cached, events(first..=first + 6));
        append(&uncached, events(first..=first + 6));
    }
    for after in [0, 1, 50, 104, 105, 106, u64::MAX] {
        for limit in [0, 1, 10, 1000] {
            assert_eq!(
                read_seqs(&cached, after, limit),
                read_seqs(&uncached, after, limit),
                "after {after}, at most {limit}"
            );
        }
    }
    assert_eq!(read_seqs(&uncached, 50, 3), [51, 52, 53]);
}

#[test]
fn reader_behind_cache_continues_from_disk_without_gap() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 1000);
    append(&feed, events(1..=100));
    assert_eq!(read_seqs(&feed, 0, 1000), seqs(1..=100));
    assert_eq!(read_seqs(&feed, 89, 1000), seqs(90..=100), "the first event is not cached");
    assert_eq!(read_seqs(&feed, 90, 1000), seqs(91..=100));
}

#[test]
fn log_replay_adds_no_duplicates() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 1000);
    append(&feed, events(1..=20));
    let last_seq = feed.watch();
    append(&feed, events(1..=20));
    assert!(!last_seq.has_changed().unwrap());
    append(&feed, events(15..=25));
    assert_eq!((feed.last().0, read_seqs(&feed, 18, 100)), (25, seqs(19..=25)));
    drop(feed);
    let feed = open_feed(&dir, 10, 1000);
    append(&feed, events(1..=27));
    assert_eq!(read_seqs(&feed, 0, 100), seqs(1..=27));
}

#[test]
fn append_with_gap_is_rejected() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 1000);
    append(&feed, events(1..=3));
    assert!(feed.append(events(5..=6)).is_err());
    assert_eq!((feed.last().0, read_seqs(&feed, 0, 100)), (3, seqs(1..=3)));
}

#[test]
fn imported_records_continue_local_log() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 100, 1000);
    append(&feed, events(1..=10));
    feed.import(&encoded_events(8..=20)).unwrap();
    assert_eq!((feed.last().0, read_seqs(&feed, 0, 100)), (20, seqs(1..=20)));
    append(&feed, events(15..=22));
    assert_eq!(read_seqs(&feed, 9, 100), seqs(10..=22));
    assert_eq!(read_seqs(&feed, 20, 100), [21, 22], "from memory again");
}

#[test]
fn import_after_gap_replaces_local_log() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 100, 1000);
    append(&feed, events(1..=10));
    feed.import(&encoded_events(50..=60)).unwrap();
    assert_eq!((feed.first().0, feed.last().0), (50, 60));
    assert_eq!(read_seqs(&feed, 0, 100), seqs(50..=60), "nothing of before, and no gap");
    append(&feed, events(61..=62));
    assert_eq!(read_seqs(&feed, 10, 100), seqs(50..=62));
    feed.sync().unwrap();
    drop(feed);
    assert_eq!(read_seqs(&open_feed(&dir, 100, 1000), 0, 100), seqs(50..=62));
}

#[test]
fn empty_import_changes_nothing() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 100, 1000);
    append(&feed, events(1..=3));
    feed.import(&[]).unwrap();
    assert_eq!(read_seqs(&feed, 0, 100), [1, 2, 3]);
}

#[test]
fn concurrent_append_and_import_leave_no_gap() {
    for _ in 0..20 {
        let dir = TempDir::new().unwrap();
        let feed = open_feed(&dir, 10_000, 10_000);
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=300).for_each(|seq| feed.append(events(seq..=seq)).unwrap()));
            scope.spawn(|| {
                for _ in 0..10 {
                    let from = feed.last().0 + 1;
                    feed.import(&encoded_events(from..=from + 30)).unwrap();
                }
            });
        });
        let last = feed.last().0;
        append(&feed, events(last + 1..=last + 5));
        assert_eq!(read_seqs(&feed, 0, 10_000), seqs(1..=last + 5));
        assert_eq!(read_seqs(&feed, last, 10_000), seqs(last + 1..=last + 5));
    }
}

#[test]
fn retention_drops_only_oldest_events() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 200);
    for seq in 1..=5_000 {
        append(&feed, vec![event(seq)]);
    }
    assert_eq!(feed.first(), Seq(4_801));
    assert_eq!(read_seqs(&feed, 4_800, 1_000), seqs(4_801..=5_000));
    let oldest = read_seqs(&feed, 0, 1)[0];
    assert!((4_500..=4_801).contains(&oldest), "whole files go, but from {oldest} on there are still some");
    assert_eq!(read_seqs(&feed, 0, 1_000), seqs(oldest..=5_000), "reading from the start has no gap");
}

#[test]
fn event_is_rendered_once_for_all_readers() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 1000);
    append(&feed, events(1..=1));
    let first = feed.read(Seq(0), 1).unwrap().remove(0);
    assert_eq!(first.rendered(|event| event.client_id.clone().into()), "client-1");
    let second = feed.read(Seq(0), 1).unwrap().remove(0);
    assert_eq!(second.rendered(|_| panic!("rendered again")), "client-1");
}

#[test]
fn client_events_are_found_in_both_orders_after_pruning() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 200);
    let of_three = |seq| LifecycleEvent { seq, client_id: format!("client-{}", seq % 3), ..LifecycleEvent::default() };
    let found = |client_id: &str, range: Range<u64>, newest_first, messages| {
        let limit = ReadLimit { messages, bytes: usize::MAX };
        let (records, more) =
            feed.read_for_client(ClientId::from_validated(client_id), range, newest_first, limit).unwrap();
        (records.iter().map(|record| record.event.seq).collect::<Vec<_>>(), more)
    };
    append(&feed, (1..=30).map(of_three).collect());
    assert_eq!(found("client-1", 0..u64::MAX, true, 3), (vec![28, 25, 22], Some(22)));
    assert_eq!(found("client-1", 0..22, true, 3), (vec![19, 16, 13], Some(13)));
    assert_eq!(found("client-1", 13..25, false, 9), (vec![13, 16, 19, 22], None));
    assert_eq!(found("nobody", 0..u64::MAX, true, 3), (vec![], None));
    append(&feed, (31..=36).map(of_three).collect());
    assert_eq!(
        found("client-1", 0..u64::MAX, false, 3),
        (vec![1, 4, 7], Some(7)),
        "the index is extended after the first query"
    );
    (37..=5_000).for_each(|seq| feed.append(vec![of_three(seq)]).unwrap());
    assert_eq!(found("client-2", 0..u64::MAX, false, 2), (vec![4_802, 4_805], Some(4_805)));
    assert_eq!(found("client-2", 0..u64::MAX, true, 1), (vec![5_000], Some(5_000)));
}

#[test]
fn disconnect_is_found_behind_later_events() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 1000);
    let end = |seq: u64, client_id: &str, epoch: u64| {
        let body = Some(lifecycle_event::Body::Disconnected(DisconnectedEvent::default()));
        LifecycleEvent { seq, client_id: client_id.into(), epoch, body, ..LifecycleEvent::default() }
    };
    append(&feed, vec![end(1, "a", 1), end(2, "a", 2), end(3, "b", 1)]);
    append(&feed, events(4..=100));
    // A later rejected connection is not the disconnect that is searched for.
    append(&feed, vec![end(101, "b", 0)]);
    let connections = [("b", Epoch(1)), ("nobody", Epoch(1)), ("a", Epoch(2))];
    let ends = feed.find_disconnects(&connections).unwrap().expect("the index should be close enough to be updated");
    let seqs: Vec<_> = ends.iter().map(|end| end.as_ref().map(|end| end.event.seq)).collect();
    assert_eq!(seqs, [Some(3), None, Some(2)]);
}

#[test]
fn disconnect_lookup_does_not_wait_for_index_build() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 100_000);
    append(&feed, events(1..=EVENTS_PER_READ as u64 + 100));
    assert!(feed.find_disconnects(&[("client-7", Epoch(0))]).unwrap().is_none());
    feed.build_client_index().unwrap();
    assert!(feed.find_disconnects(&[("client-7", Epoch(0))]).unwrap().is_some());
}

#[test]
fn events_stay_in_memory_until_next_segment_exists() {
    let dir = TempDir::new().unwrap();
    let feed = open_feed(&dir, 10, 10_000);
    feed.append(events(1..=500)).unwrap();
    feed.append(events(501..=1000)).unwrap();
    let written = feed.log.last_seq();
    assert!(written < 500 && feed.log.segments().len() == 1, "a second file would have needed a sync");
    assert_eq!(read_seqs(&feed, written, 1000), seqs(written + 1..=1000));
    feed.sync().unwrap();
    assert_eq!(feed.recent.read().len(), 10);
    assert_eq!(read_seqs(&open_feed(&dir, 10, 10_000), 0, 1000), seqs(1..=1000));
}

#[test]
fn large_events_are_limited_by_their_size_in_memory_and_on_disk() {
    let dir = TempDir::new().unwrap();
    let feed = EventFeed::new(EventLog::open(dir.path(), EventLogOptions::default()).unwrap(), 1_000, 1_000);
    let large = |seq| LifecycleEvent { username: Some("u".repeat(60_000)), ..event(seq) };
    feed.append((1..=500).map(large).collect()).unwrap();
    assert!(feed.has_too_many_unwritten());
    assert!(feed.read(Seq(0), 500).unwrap().len() < 20);
    feed.write_backlog().unwrap();
    assert!(!feed.has_too_many_unwritten() && feed.recent.read().len() < 40);
    assert!((MIN_DISK_BYTES / 2..=MIN_DISK_BYTES).contains(&feed.log.size_bytes()));
    assert_eq!(feed.read(Seq(0), 1).unwrap()[0].event.seq, feed.first().0);
    assert_eq!(feed.last(), Seq(500));
}
