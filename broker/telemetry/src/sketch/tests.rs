//! Tests the accuracy, the window and the limits of the sketch.

use super::*;

fn ranking(items: &[(&str, u64)], total: u64) -> Ranking {
    Ranking { items: items.iter().map(|(key, value)| (key.to_string(), *value)).collect(), total }
}

#[test]
fn few_keys_are_counted_exactly_and_at_once() {
    let sketch = TopSketch::default();
    let mut run = KeyRun::default();
    for key in ["a", "a", "a", "b", "a", "c", "c"] {
        sketch.add_to_run(&mut run, key, 10);
    }
    sketch.finish_run(&mut run);
    sketch.add("b", 0, 500);
    assert_eq!(sketch.top(Measure::Events, 10), ranking(&[("a", 4), ("c", 2), ("b", 1)], 7));
    assert_eq!(sketch.top(Measure::Bytes, 2), ranking(&[("b", 510), ("a", 40)], 570));
    assert_eq!(["a", "unknown"].map(|key| sketch.events_of(key)), [4, 0]);
}

#[test]
fn counts_leave_the_window_after_a_minute() {
    let sketch = TopSketch::default();
    sketch.add("early", 5, 0);
    sketch.advance();
    sketch.add("late", 3, 0);
    (0..10).for_each(|_| sketch.advance());
    assert_eq!(sketch.top(Measure::Events, 10), ranking(&[("early", 5), ("late", 3)], 8));
    sketch.advance();
    assert_eq!(sketch.top(Measure::Events, 10), ranking(&[("late", 3)], 3));
    sketch.advance();
    assert_eq!(sketch.top(Measure::Events, 10), Ranking::default());
}

#[test]
fn noisy_key_stays_in_every_span_that_covers_it_and_counts_once() {
    let sketch = TopSketch::default();
    let pass_minutes = |minutes: u64| (0..minutes * 12).for_each(|_| sketch.advance());
    let within = |minutes: u64| sketch.top_within(SLOT_DURATION * 12 * minutes as u32, Measure::Events, 5);
    sketch.add("noisy", 900, 0);
    for (passed, spans_with, spans_without) in
        [(0, &[15, 360][..], &[][..]), (1, &[15, 360], &[]), (9, &[15, 60], &[5]), (120, &[360, 43_200], &[60])]
    {
        pass_minutes(passed);
        spans_with.iter().for_each(|span| assert_eq!(within(*span), ranking(&[("noisy", 900)], 900), "{span}"));
        spans_without.iter().for_each(|span| assert_eq!(within(*span), Ranking::default(), "{span}"));
    }
}

#[test]
fn heavy_keys_are_found_among_a_million_light_ones() {
    let sketch = TopSketch::default();
    for number in 0..1_000_000 {
        sketch.add(&format!("light/{number}"), 1, 20);
        // The heavy keys start when all counters are taken.
        if number >= 500_000 && number % 50 == 0 {
            sketch.add("frequent", 1, 20);
        }
        if number >= 500_000 && number % 50_000 == 0 {
            sketch.add("large", 1, 1 << 20);
        }
    }
    let by_events = sketch.top(Measure::Events, usize::MAX);
    assert_eq!(by_events.total, 1_010_010);
    assert!(by_events.items.len() <= 2_048);
    let (key, events) = &by_events.items[0];
    assert!(key == "frequent" && (9_000..=10_000).contains(events), "{key}: {events}");
    assert_eq!(sketch.top(Measure::Bytes, 1).items, [("large".to_owned(), 10 << 20)]);
}

#[test]
fn pings_of_idle_clients_take_no_counters() {
    let sketch = TopSketch::default();
    (0..10_000).for_each(|number| sketch.add(&format!("idle-{number}"), 0, 2));
    sketch.add("active", 1, 30);
    assert_eq!(sketch.top(Measure::Bytes, 10), ranking(&[("active", 30)], 20_030));
}

#[test]
fn concurrent_counts_add_up() {
    let sketch = TopSketch::default();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..10_000).for_each(|_| sketch.add("shared", 1, 1)));
        }
    });
    assert_eq!(sketch.top(Measure::Events, 10), ranking(&[("shared", 40_000)], 40_000));
}

#[test]
fn long_key_is_cut_between_characters() {
    let sketch = TopSketch::default();
    sketch.add(&"ä".repeat(30_000), 1, 0);
    assert_eq!(sketch.top(Measure::Events, 1).items, [("ä".repeat(254) + "…", 1)]);
}

#[test]
fn merged_ranking_adds_up_each_key() {
    let nodes = [ranking(&[("a", 5), ("b", 4)], 10), ranking(&[("c", 5), ("b", 4)], 9)];
    assert_eq!(Ranking::merge(&nodes), ranking(&[("b", 8), ("a", 5), ("c", 5)], 19));
}
