use std::sync::Arc;

use rollcall_cluster::feed::Recorded;
use rollcall_proto::ids::Seq;
use rollcall_proto::schema::roster::Event;

use super::*;
use crate::outcome::Outcome;

fn record(seq: u64, client: &str) -> Arc<Recorded> {
    Recorded::new(Event { seq, client_id: client.into(), ..Event::default() })
}

fn queue(clients: &[&str]) -> Queue<Arc<Recorded>> {
    let policy = RetryPolicy {
        retry: vec![10, 30, 60],
        jitter: 0,
        keeps_total_order: false,
        attempts: 5,
        expiry: 10_000,
        window: 100,
        bytes: usize::MAX,
    };
    let mut queue = Queue::new(policy, Seq(0));
    for (seq, client) in (1..).zip(clients) {
        queue.take(record(seq, client), true);
    }
    queue
}

fn next(queue: &mut Queue<Arc<Recorded>>, now: u64, most: usize) -> Vec<u64> {
    queue.next(now, most).iter().map(|record| record.event.seq).collect()
}

/// The entries that go from the registry when these have arrived.
fn arrived(queue: &mut Queue<Arc<Recorded>>, seqs: &[Seq], now: u64) -> Vec<Seq> {
    queue.arrived(seqs, now).iter().filter(|letter| letter.is_stored()).map(|letter| letter.item.event.seq()).collect()
}

#[test]
fn one_event_of_a_client_is_on_its_way_and_the_others_are_not_held_up() {
    let mut queue = queue(&["a", "a", "b", "a", "c"]);
    assert_eq!([next(&mut queue, 0, 1), next(&mut queue, 0, 1)], [[1], [3]]);
    assert_eq!(queue.position(), Seq(0));
    assert_eq!(arrived(&mut queue, &[Seq(1)], 0), []);
    assert_eq!((queue.position(), next(&mut queue, 0, 1)), (Seq(1), vec![2]), "in order");
    assert_eq!((next(&mut queue, 0, 9), next(&mut queue, 0, 9)), (vec![5], vec![]));
    queue.arrived(&[Seq(3), Seq(5)], 0);
    queue.arrived(&[Seq(2)], 0);
    assert_eq!((next(&mut queue, 0, 9), queue.position()), (vec![4], Seq(3)));
    queue.arrived(&[Seq(4)], 0);
    assert_eq!((queue.position(), queue.room(), queue.wakes_at()), (Seq(5), 100, None));
}

#[test]
fn a_batch_takes_a_client_s_events_in_order_and_comes_back_whole() {
    let mut queue = queue(&["a", "a", "b", "a"]);
    assert_eq!(next(&mut queue, 0, 9), [1, 2, 3, 4]);
    assert!(queue.failed(&[Seq(1), Seq(2), Seq(3), Seq(4)], &Outcome::later("500"), 100).is_empty());
    assert_eq!((next(&mut queue, 109, 9), queue.wakes_at()), (vec![], Some(110)));
    assert_eq!(next(&mut queue, 110, 9), [1], "what failed once goes alone");
    queue.arrived(&[Seq(1)], 110);
    assert_eq!((next(&mut queue, 110, 9), next(&mut queue, 110, 9)), (vec![3], vec![2, 4]));
}

#[test]
fn attempts_are_as_far_apart_as_documented_until_it_is_given_up() {
    let mut queue = queue(&["a", "a"]);
    let mut at = 1_000;
    for step in [10, 30, 60, 60] {
        assert_eq!(next(&mut queue, at, 1), [1]);
        assert!(queue.failed(&[Seq(1)], &Outcome::later("timeout"), at).is_empty());
        assert_eq!(next(&mut queue, at + step - 1, 1), [0; 0]);
        at += step;
    }
    assert_eq!(next(&mut queue, at, 1), [1]);
    assert_eq!(queue.failed(&[Seq(1)], &Outcome::later("timeout"), at), [Seq(1)]);
    assert_eq!(queue.letter(Seq(1)).map(|letter| (letter.attempts, &*letter.outcome)), Some((5, "timeout")));
    assert_eq!(next(&mut queue, at + 100_000, 1), [0; 0], "it holds its line until it is put away");
    queue.settle(&[Seq(1)]);
    assert_eq!(next(&mut queue, at + 100_000, 1), [2]);
}

#[test]
fn while_the_sink_is_down_new_events_are_tried_now_and_then_and_all_go_when_it_is_back() {
    let clients: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    let mut queue = queue(&clients.iter().map(String::as_str).collect::<Vec<_>>());
    queue.policy.retry = vec![3_600_000];
    for seq in 1..=3 {
        assert_eq!(next(&mut queue, 0, 1), [seq]);
        queue.failed(&[Seq(seq)], &Outcome::later("refused"), 0);
    }
    assert!(queue.is_down() && next(&mut queue, 999, 9).is_empty());
    assert_eq!((next(&mut queue, 1_000, 9), next(&mut queue, 1_000, 9)), (vec![4], vec![]));
    queue.failed(&[Seq(4)], &Outcome::later("refused"), 1_000);
    assert_eq!((next(&mut queue, 2_999, 9), next(&mut queue, 3_000, 9)), (vec![], vec![5]));
    queue.arrived(&[Seq(5)], 3_000);
    assert_eq!(next(&mut queue, 3_000, 1), [1], "not in an hour");
    assert_eq!([2, 3, 4].map(|_| next(&mut queue, 3_000, 9)), [[2], [3], [4]]);
    assert_eq!(next(&mut queue, 3_000, 100).len(), 45);
}

#[test]
fn a_batch_that_is_refused_is_halved_until_the_event_at_fault_is_found() {
    let mut queue = queue(&["a"; 100]);
    let mut requests = 0;
    let mut taken = Vec::new();
    let mut dead = Vec::new();
    loop {
        let seqs: Vec<Seq> = next(&mut queue, 1, 100).into_iter().map(Seq).collect();
        if seqs.is_empty() {
            break;
        }
        requests += 1;
        if !seqs.contains(&Seq(70)) {
            queue.arrived(&seqs, 1);
            taken.extend(seqs);
            continue;
        }
        for seq in queue.failed(&seqs, &Outcome::Refused("400".into()), 1) {
            let letter = queue.letter(seq).expect("it waits to be put away");
            dead.push((seq, letter.attempts, letter.outcome.clone()));
            queue.settle(&[seq]);
        }
    }
    let others: Vec<Seq> = (1..=100).filter(|seq| *seq != 70).map(Seq).collect();
    assert_eq!((taken, dead), (others, vec![(Seq(70), 8, "400".to_owned())]), "in order");
    assert!(requests <= 16, "{requests}");
}

#[test]
fn when_there_is_no_room_for_another_dead_letter_the_event_is_sent_later_again() {
    let mut queue = queue(&["a", "a"]);
    assert_eq!(next(&mut queue, 1, 1), [1]);
    assert_eq!(queue.failed(&[Seq(1)], &Outcome::Refused("400".into()), 1), [Seq(1)]);
    queue.spare(Seq(1), 1);
    assert_eq!((next(&mut queue, 60, 9), next(&mut queue, 61, 9)), (vec![], vec![1]));
    queue.arrived(&[Seq(1)], 61);
    assert_eq!(next(&mut queue, 61, 9), [2]);
}

#[test]
fn an_event_for_which_a_full_queue_waits_is_given_up_when_the_next_one_arrives() {
    let mut queue = queue(&["a"; 100]);
    queue.policy.retry = vec![3_600_000];
    queue.policy.expiry = u64::MAX;
    assert_eq!((queue.room(), next(&mut queue, 1, 1)), (0, vec![1]));
    assert!(queue.failed(&[Seq(1)], &Outcome::later("500"), 1).is_empty());
    assert_eq!(next(&mut queue, 1, 1), [2], "is it the sink or the event?");
    assert!(queue.failed(&[Seq(2)], &Outcome::later("500"), 1).is_empty());
    assert_eq!((next(&mut queue, 2, 1), queue.wakes_at()), (vec![], Some(60_001)), "it is the sink");
    assert_eq!(next(&mut queue, 60_001, 1), [1]);
    assert!(queue.failed(&[Seq(1)], &Outcome::later("500"), 60_001).is_empty());
    assert_eq!(next(&mut queue, 60_001, 1), [2]);
    queue.arrived(&[Seq(2)], 60_001);
    assert_eq!(next(&mut queue, 60_001, 1), [1]);
    assert_eq!(queue.failed(&[Seq(1)], &Outcome::later("500"), 60_001), [Seq(1)], "it is the event");
    queue.settle(&[Seq(1)]);
    assert_eq!(next(&mut queue, 60_001, 2), [3, 4]);
}

#[test]
fn the_position_passes_only_what_the_registry_has() {
    let mut queue = queue(&["a", "b", "a"]);
    assert_eq!(next(&mut queue, 0, 1), [1]);
    queue.failed(&[Seq(1)], &Outcome::later("500"), 0);
    assert_eq!(next(&mut queue, 0, 1), [2]);
    queue.arrived(&[Seq(2)], 0);
    assert_eq!((queue.to_keep(), queue.position()), (vec![Seq(1), Seq(3)], Seq(0)), "with the later one of its client");
    queue.is_kept(Seq(1));
    queue.is_kept(Seq(3));
    assert_eq!((queue.to_keep(), queue.position()), (vec![], Seq(3)));

    let mut again = Queue::new(queue.policy.clone(), Seq(3));
    for seq in [1, 3] {
        let letter = queue.letter(Seq(seq)).expect("it waits");
        let Letter { item, attempts, first_tried, due, outcome, .. } = letter.clone();
        again.restore(Letter::kept(item, attempts, first_tried, due, outcome));
    }
    again.take(record(4, "a"), true);
    assert_eq!((next(&mut again, 9, 9), next(&mut again, 10, 9)), (vec![], vec![1]));
    assert_eq!(arrived(&mut again, &[Seq(1)], 10), [Seq(1)], "its entry goes");
    assert_eq!(next(&mut again, 10, 9), [3, 4]);
}

/// Runs a queue of 100 events for a simulated hour. `fails` says whether a request with these events fails at this time, with
/// an error of unknown kind. Returns what has arrived, in order, and the dead letters.
fn run_for_an_hour(keeps_total_order: bool, fails: impl Fn(&[u64], u64) -> bool) -> (Vec<u64>, Vec<u64>) {
    let policy = RetryPolicy { retry: vec![60_000], attempts: 100, expiry: u64::MAX, window: 200, ..queue(&[]).policy };
    let mut queue = Queue::new(if keeps_total_order { policy.with_total_order() } else { policy }, Seq(0));
    (1..=100).for_each(|seq| queue.take(record(seq, "a"), true));
    let mut delivered = Vec::new();
    let mut dead = Vec::new();
    let mut now = 1;
    while let Some(at) = queue.wakes_at().filter(|at| *at < 3_600_000) {
        now = now.max(at);
        let batch = next(&mut queue, now, if keeps_total_order { 100 } else { 1 });
        let seqs: Vec<Seq> = batch.iter().copied().map(Seq).collect();
        if fails(&batch, now) {
            let given_up = queue.failed(&seqs, &Outcome::unknown("XX000"), now);
            dead.extend(queue.settle(&given_up).iter().map(|letter| letter.item.event.seq));
        } else {
            queue.arrived(&seqs, now);
            delivered.extend(batch);
        }
    }
    (delivered, dead)
}

#[test]
fn an_unknown_error_that_keeps_hitting_some_events_isolates_them_and_keeps_the_order_of_the_rest() {
    for keeps_total_order in [true, false] {
        let bad = [1, 40, 41, 42, 99];
        let (delivered, dead) =
            run_for_an_hour(keeps_total_order, |batch, _| batch.iter().any(|seq| bad.contains(seq)));
        assert_eq!(dead, bad);
        assert_eq!(delivered, (1..=100).filter(|seq| !bad.contains(seq)).collect::<Vec<_>>());
    }
}

#[test]
fn a_long_run_of_bad_events_is_isolated_too() {
    let (mut delivered, dead) = run_for_an_hour(true, |batch, _| batch.iter().any(|seq| (10..60).contains(seq)));
    delivered.sort_unstable();
    assert_eq!((dead, delivered), ((10..60).collect(), (1..10).chain(60..=100).collect()));
}

#[test]
fn an_unknown_error_that_hits_every_event_gives_nothing_up() {
    for keeps_total_order in [true, false] {
        let (delivered, dead) = run_for_an_hour(keeps_total_order, |_, now| now < 1_800_000);
        assert_eq!((delivered, dead), ((1..=100).collect(), vec![]));
    }
}

#[test]
fn the_last_event_is_not_given_up_while_no_other_shows_that_the_sink_works() {
    let (delivered, dead) = run_for_an_hour(true, |batch, _| batch.contains(&100));
    assert_eq!((delivered, dead), ((1..100).collect(), vec![]));
}
