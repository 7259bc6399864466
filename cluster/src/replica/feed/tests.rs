use rollcall_proto::ids::{Epoch, Seq};
use rollcall_proto::schema::roster::Disconnected;
use rollcall_storage::EventLogOptions;
use tempfile::TempDir;

use super::*;

fn open(dir: &TempDir, memory: usize, retention: u64) -> EventFeed {
    let log = EventLog::open(dir.path(), EventLogOptions { segment_size: 4 << 10 }).unwrap();
    EventFeed::new(log, memory, retention)
}

/// Also does the work of the background task.
fn append(feed: &EventFeed, events: Vec<Event>) {
    feed.append(events).unwrap();
    feed.write_backlog().unwrap();
}

fn event(seq: u64) -> Event {
    Event { seq, client_id: format!("client-{seq}"), ..Event::default() }
}

fn events(seqs: std::ops::RangeInclusive<u64>) -> Vec<Event> {
    seqs.map(event).collect()
}

fn raw(seqs: std::ops::RangeInclusive<u64>) -> Vec<(u64, Bytes)> {
    seqs.map(|seq| (seq, event(seq).encode_to_vec().into())).collect()
}

fn read(feed: &EventFeed, after: u64, limit: usize) -> Vec<u64> {
    let records = feed.read(Seq(after), limit).unwrap();
    assert!(records.iter().all(|record| record.event == event(record.event.seq)), "each is what it was");
    records.iter().map(|record| record.event.seq).collect()
}

fn seqs(range: std::ops::RangeInclusive<u64>) -> Vec<u64> {
    range.collect()
}

#[test]
fn memory_and_disk_tell_the_same() {
    let here = TempDir::new().unwrap();
    let there = TempDir::new().unwrap();
    let much = open(&here, 1000, 1000);
    let none = open(&there, 0, 1000);
    for first in (1..=100).step_by(7) {
        append(&much, events(first..=first + 6));
        append(&none, events(first..=first + 6));
    }
    for after in [0, 1, 50, 104, 105, 106, u64::MAX] {
        for limit in [0, 1, 10, 1000] {
            assert_eq!(read(&much, after, limit), read(&none, after, limit), "after {after}, at most {limit}");
        }
    }
    assert_eq!(read(&none, 50, 3), [51, 52, 53]);
}

#[test]
fn who_is_behind_the_memory_reads_on_from_disk_without_a_gap() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 1000);
    append(&feed, events(1..=100));
    assert_eq!(read(&feed, 0, 1000), seqs(1..=100));
    assert_eq!(read(&feed, 89, 1000), seqs(90..=100), "one older than the memory goes");
    assert_eq!(read(&feed, 90, 1000), seqs(91..=100));
}

#[test]
fn a_replay_of_the_log_adds_nothing() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 1000);
    append(&feed, events(1..=20));
    let heard = feed.watch();
    append(&feed, events(1..=20));
    assert!(!heard.has_changed().unwrap());
    append(&feed, events(15..=25));
    assert_eq!((feed.last().0, read(&feed, 18, 100)), (25, seqs(19..=25)));
    drop(feed);
    let feed = open(&dir, 10, 1000);
    append(&feed, events(1..=27));
    assert_eq!(read(&feed, 0, 100), seqs(1..=27));
}

#[test]
fn a_gap_is_refused_and_changes_nothing() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 1000);
    append(&feed, events(1..=3));
    assert!(feed.append(events(5..=6)).is_err());
    assert_eq!((feed.last().0, read(&feed, 0, 100)), (3, seqs(1..=3)));
}

#[test]
fn records_of_another_node_go_on_where_ours_end() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 100, 1000);
    append(&feed, events(1..=10));
    feed.adopt(&raw(8..=20)).unwrap();
    assert_eq!((feed.last().0, read(&feed, 0, 100)), (20, seqs(1..=20)));
    append(&feed, events(15..=22));
    assert_eq!(read(&feed, 9, 100), seqs(10..=22));
    assert_eq!(read(&feed, 20, 100), [21, 22], "from memory again");
}

#[test]
fn records_behind_a_gap_replace_what_was_here() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 100, 1000);
    append(&feed, events(1..=10));
    feed.adopt(&raw(50..=60)).unwrap();
    assert_eq!((feed.first().0, feed.last().0), (50, 60));
    assert_eq!(read(&feed, 0, 100), seqs(50..=60), "nothing of before, and no gap");
    append(&feed, events(61..=62));
    assert_eq!(read(&feed, 10, 100), seqs(50..=62));
    feed.sync().unwrap();
    drop(feed);
    assert_eq!(read(&open(&dir, 100, 1000), 0, 100), seqs(50..=62));
}

#[test]
fn nothing_adopted_changes_nothing() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 100, 1000);
    append(&feed, events(1..=3));
    feed.adopt(&[]).unwrap();
    assert_eq!(read(&feed, 0, 100), [1, 2, 3]);
}

#[test]
fn what_comes_from_the_log_and_from_another_node_at_once_has_no_gap_in_memory() {
    for _ in 0..20 {
        let dir = TempDir::new().unwrap();
        let feed = open(&dir, 10_000, 10_000);
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=300).for_each(|seq| feed.append(events(seq..=seq)).unwrap()));
            scope.spawn(|| {
                for _ in 0..10 {
                    let from = feed.last().0 + 1;
                    feed.adopt(&raw(from..=from + 30)).unwrap();
                }
            });
        });
        let last = feed.last().0;
        append(&feed, events(last + 1..=last + 5));
        assert_eq!(read(&feed, 0, 10_000), seqs(1..=last + 5));
        assert_eq!(read(&feed, last, 10_000), seqs(last + 1..=last + 5));
    }
}

#[test]
fn the_oldest_go_and_the_retained_stay() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 200);
    for seq in 1..=5_000 {
        append(&feed, vec![event(seq)]);
    }
    assert_eq!(feed.first(), Seq(4_801));
    assert_eq!(read(&feed, 4_800, 1_000), seqs(4_801..=5_000));
    let oldest = read(&feed, 0, 1)[0];
    assert!((4_500..=4_801).contains(&oldest), "whole files go, but from {oldest} on there are still some");
    assert_eq!(read(&feed, 0, 1_000), seqs(oldest..=5_000), "whoever asks for more than there is meets no gap");
}

#[test]
fn an_event_is_rendered_once_for_all_its_readers() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 1000);
    append(&feed, events(1..=1));
    let first = feed.read(Seq(0), 1).unwrap().remove(0);
    assert_eq!(first.rendered(|event| event.client_id.clone().into()), "client-1");
    let second = feed.read(Seq(0), 1).unwrap().remove(0);
    assert_eq!(second.rendered(|_| panic!("rendered again")), "client-1");
}

#[test]
fn the_events_of_one_client_are_found_from_either_end_also_when_old_ones_have_gone() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 200);
    let of_three = |seq| Event { seq, client_id: format!("client-{}", seq % 3), ..Event::default() };
    let found = |client_id: &str, range: Range<u64>, newest_first, limit| {
        let (records, more) = feed.of_client(client_id, range, newest_first, limit).unwrap();
        (records.iter().map(|record| record.event.seq).collect::<Vec<_>>(), more)
    };
    append(&feed, (1..=30).map(of_three).collect());
    assert_eq!(found("client-1", 0..u64::MAX, true, 3), (vec![28, 25, 22], Some(22)));
    assert_eq!(found("client-1", 0..22, true, 3), (vec![19, 16, 13], Some(13)));
    assert_eq!(found("client-1", 13..25, false, 9), (vec![13, 16, 19, 22], None));
    assert_eq!(found("nobody", 0..u64::MAX, true, 3), (vec![], None));
    append(&feed, (31..=36).map(of_three).collect());
    assert_eq!(found("client-1", 0..u64::MAX, false, 3), (vec![1, 4, 7], Some(7)), "asked before, and more has come");
    (37..=5_000).for_each(|seq| feed.append(vec![of_three(seq)]).unwrap());
    assert_eq!(found("client-2", 0..u64::MAX, false, 2), (vec![4_802, 4_805], Some(4_805)));
    assert_eq!(found("client-2", 0..u64::MAX, true, 1), (vec![5_000], Some(5_000)));
}

#[test]
fn how_a_connection_has_ended_is_found_behind_what_came_later() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 1000);
    let end = |seq: u64, client_id: &str, epoch: u64| {
        let body = Some(event::Body::Disconnected(Disconnected::default()));
        Event { seq, client_id: client_id.into(), epoch, body, ..Event::default() }
    };
    append(&feed, vec![end(1, "a", 1), end(2, "a", 2), end(3, "b", 1)]);
    append(&feed, events(4..=100));
    // Refused since: that is no end of the connection.
    append(&feed, vec![end(101, "b", 0)]);
    let asked = [("b", Epoch(1)), ("nobody", Epoch(1)), ("a", Epoch(2))];
    let ends = feed.ends(&asked).unwrap().expect("there is little to read");
    let seqs: Vec<_> = ends.iter().map(|end| end.as_ref().map(|end| end.event.seq)).collect();
    assert_eq!(seqs, [Some(3), None, Some(2)]);
}

#[test]
fn nobody_waits_until_many_events_have_been_read() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 100_000);
    append(&feed, events(1..=PIECE as u64 + 100));
    assert!(feed.ends(&[("client-7", Epoch(0))]).unwrap().is_none());
    feed.index().unwrap();
    assert!(feed.ends(&[("client-7", Epoch(0))]).unwrap().is_some());
}

#[test]
fn events_stay_in_memory_while_the_next_file_is_not_there() {
    let dir = TempDir::new().unwrap();
    let feed = open(&dir, 10, 10_000);
    feed.append(events(1..=500)).unwrap();
    feed.append(events(501..=1000)).unwrap();
    let written = feed.log.last();
    assert!(written < 500 && feed.log.segments().len() == 1, "a second file would have needed a sync");
    assert_eq!(read(&feed, written, 1000), seqs(written + 1..=1000));
    feed.sync().unwrap();
    assert_eq!(feed.recent.read().len(), 10);
    assert_eq!(read(&open(&dir, 10, 10_000), 0, 1000), seqs(1..=1000));
}
