//! Tests of the ordering, retries and fault isolation of the delivery queue.

use std::sync::Arc;

use rollcall_cluster::feed::RecordedEvent;
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::LifecycleEvent;

use super::*;
use crate::outcome::SendOutcome;

fn client_event(seq: u64, client: &str) -> Arc<RecordedEvent> {
    RecordedEvent::new(LifecycleEvent { seq, client_id: client.into(), ..LifecycleEvent::default() })
}

fn queue_of_clients(clients: &[&str]) -> DeliveryQueue<Arc<RecordedEvent>> {
    let policy = SinkRetryPolicy {
        delays_ms: vec![10, 30, 60],
        jitter_percent: 0,
        keeps_total_order: false,
        max_attempts: 5,
        expiry_ms: 10_000,
        max_items: 100,
        max_bytes: usize::MAX,
    };
    let mut queue = DeliveryQueue::new(policy, Seq(0));
    for (seq, client) in (1..).zip(clients) {
        queue.push(client_event(seq, client), true);
    }
    queue
}

fn next_batch_seqs(queue: &mut DeliveryQueue<Arc<RecordedEvent>>, now: u64, max_items: usize) -> Vec<u64> {
    queue.next_batch(now, max_items).iter().map(|record| record.event.seq).collect()
}

/// Marks the items as delivered, and returns those that must be removed from the registry.
fn mark_delivered(queue: &mut DeliveryQueue<Arc<RecordedEvent>>, seqs: &[Seq], now: u64) -> Vec<Seq> {
    queue
        .mark_delivered(seqs, now)
        .iter()
        .filter(|queued| queued.is_stored())
        .map(|queued| queued.item.event.seq())
        .collect()
}

#[test]
fn one_event_per_client_is_in_flight_without_blocking_other_clients() {
    let mut queue = queue_of_clients(&["a", "a", "b", "a", "c"]);
    assert_eq!([next_batch_seqs(&mut queue, 0, 1), next_batch_seqs(&mut queue, 0, 1)], [[1], [3]]);
    assert_eq!(queue.position(), Seq(0));
    assert_eq!(mark_delivered(&mut queue, &[Seq(1)], 0), []);
    assert_eq!((queue.position(), next_batch_seqs(&mut queue, 0, 1)), (Seq(1), vec![2]), "in order");
    assert_eq!((next_batch_seqs(&mut queue, 0, 9), next_batch_seqs(&mut queue, 0, 9)), (vec![5], vec![]));
    queue.mark_delivered(&[Seq(3), Seq(5)], 0);
    queue.mark_delivered(&[Seq(2)], 0);
    assert_eq!((next_batch_seqs(&mut queue, 0, 9), queue.position()), (vec![4], Seq(3)));
    queue.mark_delivered(&[Seq(4)], 0);
    assert_eq!((queue.position(), queue.remaining_capacity(), queue.next_wakeup_ms()), (Seq(5), 100, None));
}

#[test]
fn failed_batch_is_retried_in_per_client_order() {
    let mut queue = queue_of_clients(&["a", "a", "b", "a"]);
    assert_eq!(next_batch_seqs(&mut queue, 0, 9), [1, 2, 3, 4]);
    assert!(queue.handle_failure(&[Seq(1), Seq(2), Seq(3), Seq(4)], &SendOutcome::retry_later("500"), 100).is_empty());
    assert_eq!((next_batch_seqs(&mut queue, 109, 9), queue.next_wakeup_ms()), (vec![], Some(110)));
    assert_eq!(next_batch_seqs(&mut queue, 110, 9), [1], "a failed item is retried alone");
    queue.mark_delivered(&[Seq(1)], 110);
    assert_eq!((next_batch_seqs(&mut queue, 110, 9), next_batch_seqs(&mut queue, 110, 9)), (vec![3], vec![2, 4]));
}

#[test]
fn retries_follow_the_schedule_until_dead_lettered() {
    let mut queue = queue_of_clients(&["a", "a"]);
    let mut at = 1_000;
    for step in [10, 30, 60, 60] {
        assert_eq!(next_batch_seqs(&mut queue, at, 1), [1]);
        assert!(queue.handle_failure(&[Seq(1)], &SendOutcome::retry_later("timeout"), at).is_empty());
        assert_eq!(next_batch_seqs(&mut queue, at + step - 1, 1), [0; 0]);
        at += step;
    }
    assert_eq!(next_batch_seqs(&mut queue, at, 1), [1]);
    assert_eq!(queue.handle_failure(&[Seq(1)], &SendOutcome::retry_later("timeout"), at), [Seq(1)]);
    assert_eq!(queue.get(Seq(1)).map(|queued| (queued.attempts, &*queued.last_error)), Some((5, "timeout")));
    assert_eq!(next_batch_seqs(&mut queue, at + 100_000, 1), [0; 0], "it blocks its lane until it is removed");
    queue.remove(&[Seq(1)]);
    assert_eq!(next_batch_seqs(&mut queue, at + 100_000, 1), [2]);
}

#[test]
fn down_sink_is_probed_with_backoff_and_flushed_on_recovery() {
    let clients: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    let mut queue = queue_of_clients(&clients.iter().map(String::as_str).collect::<Vec<_>>());
    queue.policy.delays_ms = vec![3_600_000];
    for seq in 1..=3 {
        assert_eq!(next_batch_seqs(&mut queue, 0, 1), [seq]);
        queue.handle_failure(&[Seq(seq)], &SendOutcome::retry_later("refused"), 0);
    }
    assert!(queue.is_down() && next_batch_seqs(&mut queue, 999, 9).is_empty());
    assert_eq!((next_batch_seqs(&mut queue, 1_000, 9), next_batch_seqs(&mut queue, 1_000, 9)), (vec![4], vec![]));
    queue.handle_failure(&[Seq(4)], &SendOutcome::retry_later("refused"), 1_000);
    assert_eq!((next_batch_seqs(&mut queue, 2_999, 9), next_batch_seqs(&mut queue, 3_000, 9)), (vec![], vec![5]));
    queue.mark_delivered(&[Seq(5)], 3_000);
    assert_eq!(next_batch_seqs(&mut queue, 3_000, 1), [1], "retries are due at once after recovery");
    assert_eq!([2, 3, 4].map(|_| next_batch_seqs(&mut queue, 3_000, 9)), [[2], [3], [4]]);
    assert_eq!(next_batch_seqs(&mut queue, 3_000, 100).len(), 45);
}

#[test]
fn rejected_batch_is_bisected_to_find_the_faulty_event() {
    let mut queue = queue_of_clients(&["a"; 100]);
    let mut requests = 0;
    let mut taken = Vec::new();
    let mut dead = Vec::new();
    loop {
        let seqs: Vec<Seq> = next_batch_seqs(&mut queue, 1, 100).into_iter().map(Seq).collect();
        if seqs.is_empty() {
            break;
        }
        requests += 1;
        if !seqs.contains(&Seq(70)) {
            queue.mark_delivered(&seqs, 1);
            taken.extend(seqs);
            continue;
        }
        for seq in queue.handle_failure(&seqs, &SendOutcome::Rejected("400".into()), 1) {
            let queued = queue.get(seq).expect("item should stay queued until it is removed");
            dead.push((seq, queued.attempts, queued.last_error.clone()));
            queue.remove(&[seq]);
        }
    }
    let others: Vec<Seq> = (1..=100).filter(|seq| *seq != 70).map(Seq).collect();
    assert_eq!((taken, dead), (others, vec![(Seq(70), 8, "400".to_owned())]), "in order");
    assert!(requests <= 16, "{requests}");
}

#[test]
fn event_is_retried_when_dead_letter_storage_is_full() {
    let mut queue = queue_of_clients(&["a", "a"]);
    assert_eq!(next_batch_seqs(&mut queue, 1, 1), [1]);
    assert_eq!(queue.handle_failure(&[Seq(1)], &SendOutcome::Rejected("400".into()), 1), [Seq(1)]);
    queue.postpone(Seq(1), 1);
    assert_eq!((next_batch_seqs(&mut queue, 60, 9), next_batch_seqs(&mut queue, 61, 9)), (vec![], vec![1]));
    queue.mark_delivered(&[Seq(1)], 61);
    assert_eq!(next_batch_seqs(&mut queue, 61, 9), [2]);
}

#[test]
fn event_blocking_a_full_queue_is_dead_lettered_after_a_successful_probe() {
    let mut queue = queue_of_clients(&["a"; 100]);
    queue.policy.delays_ms = vec![3_600_000];
    queue.policy.expiry_ms = u64::MAX;
    assert_eq!((queue.remaining_capacity(), next_batch_seqs(&mut queue, 1, 1)), (0, vec![1]));
    assert!(queue.handle_failure(&[Seq(1)], &SendOutcome::retry_later("500"), 1).is_empty());
    assert_eq!(next_batch_seqs(&mut queue, 1, 1), [2], "the next event is sent as a probe");
    assert!(queue.handle_failure(&[Seq(2)], &SendOutcome::retry_later("500"), 1).is_empty());
    assert_eq!(
        (next_batch_seqs(&mut queue, 2, 1), queue.next_wakeup_ms()),
        (vec![], Some(60_001)),
        "the probe failed, so the sink is at fault"
    );
    assert_eq!(next_batch_seqs(&mut queue, 60_001, 1), [1]);
    assert!(queue.handle_failure(&[Seq(1)], &SendOutcome::retry_later("500"), 60_001).is_empty());
    assert_eq!(next_batch_seqs(&mut queue, 60_001, 1), [2]);
    queue.mark_delivered(&[Seq(2)], 60_001);
    assert_eq!(next_batch_seqs(&mut queue, 60_001, 1), [1]);
    assert_eq!(
        queue.handle_failure(&[Seq(1)], &SendOutcome::retry_later("500"), 60_001),
        [Seq(1)],
        "the probe succeeded, so the event is at fault"
    );
    queue.remove(&[Seq(1)]);
    assert_eq!(next_batch_seqs(&mut queue, 60_001, 2), [3, 4]);
}

#[test]
fn position_advances_only_past_delivered_or_stored_items() {
    let mut queue = queue_of_clients(&["a", "b", "a"]);
    assert_eq!(next_batch_seqs(&mut queue, 0, 1), [1]);
    queue.handle_failure(&[Seq(1)], &SendOutcome::retry_later("500"), 0);
    assert_eq!(next_batch_seqs(&mut queue, 0, 1), [2]);
    queue.mark_delivered(&[Seq(2)], 0);
    assert_eq!(
        (queue.items_to_store(), queue.position()),
        (vec![Seq(1), Seq(3)], Seq(0)),
        "later items of the lane are stored too"
    );
    queue.mark_stored(Seq(1));
    queue.mark_stored(Seq(3));
    assert_eq!((queue.items_to_store(), queue.position()), (vec![], Seq(3)));

    let mut again = DeliveryQueue::new(queue.policy.clone(), Seq(3));
    for seq in [1, 3] {
        let queued = queue.get(Seq(seq)).expect("item should be queued");
        let QueuedItem { item, attempts, first_attempt_at_ms, due_at_ms, last_error, .. } = queued.clone();
        again.restore(QueuedItem::from_stored(item, attempts, first_attempt_at_ms, due_at_ms, last_error));
    }
    again.push(client_event(4, "a"), true);
    assert_eq!((next_batch_seqs(&mut again, 9, 9), next_batch_seqs(&mut again, 10, 9)), (vec![], vec![1]));
    assert_eq!(mark_delivered(&mut again, &[Seq(1)], 10), [Seq(1)], "its stored item must be removed");
    assert_eq!(next_batch_seqs(&mut again, 10, 9), [3, 4]);
}

/// Runs a queue of 100 events for a simulated hour. `fails` decides whether a request with these events fails at this
/// time, with an unclassified error. Returns the delivered events in order, and the dead letters.
fn run_for_an_hour(keeps_total_order: bool, fails: impl Fn(&[u64], u64) -> bool) -> (Vec<u64>, Vec<u64>) {
    let policy = SinkRetryPolicy {
        delays_ms: vec![60_000],
        max_attempts: 100,
        expiry_ms: u64::MAX,
        max_items: 200,
        ..queue_of_clients(&[]).policy
    };
    let mut queue = DeliveryQueue::new(if keeps_total_order { policy.with_total_order() } else { policy }, Seq(0));
    (1..=100).for_each(|seq| queue.push(client_event(seq, "a"), true));
    let mut delivered = Vec::new();
    let mut dead = Vec::new();
    let mut now = 1;
    while let Some(at) = queue.next_wakeup_ms().filter(|at| *at < 3_600_000) {
        now = now.max(at);
        let batch = next_batch_seqs(&mut queue, now, if keeps_total_order { 100 } else { 1 });
        let seqs: Vec<Seq> = batch.iter().copied().map(Seq).collect();
        if fails(&batch, now) {
            let exhausted = queue.handle_failure(&seqs, &SendOutcome::unclassified("XX000"), now);
            dead.extend(queue.remove(&exhausted).iter().map(|queued| queued.item.event.seq));
        } else {
            queue.mark_delivered(&seqs, now);
            delivered.extend(batch);
        }
    }
    (delivered, dead)
}

#[test]
fn unclassified_errors_isolate_faulty_events_and_keep_the_rest_in_order() {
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
fn unclassified_error_for_every_event_dead_letters_nothing() {
    for keeps_total_order in [true, false] {
        let (delivered, dead) = run_for_an_hour(keeps_total_order, |_, now| now < 1_800_000);
        assert_eq!((delivered, dead), ((1..=100).collect(), vec![]));
    }
}

#[test]
fn last_event_is_not_dead_lettered_without_a_successful_probe() {
    let (delivered, dead) = run_for_an_hour(true, |batch, _| batch.contains(&100));
    assert_eq!((delivered, dead), ((1..100).collect(), vec![]));
}
