use super::*;

fn grow(map: &mut ShardMap, count: impl Fn(&ShardMap) -> u32) {
    while let Some(split) = map.next_split(count(map)) {
        assert!(map.allows(&split), "{split:?}");
        map.splits.push(split);
    }
}

#[test]
fn ranges_cover_each_slot_once_after_any_growth() {
    for (initial_count, count) in [(1, 1), (1, 2), (1, 7), (3, 3), (3, 4), (5, 23), (7, 64)] {
        let mut map = ShardMap::new(initial_count);
        grow(&mut map, |_| count);
        assert_eq!(map.shard_count(), count);
        assert_eq!(map.ranges().map(ShardRange::slot_count).sum::<u32>(), SLOT_COUNT);
        for range in map.ranges() {
            assert!((range.first_slot..range.end_slot).all(|slot| map.shard_of_slot(Slot(slot)) == range.shard));
        }
    }
}

#[test]
fn only_a_multiple_of_the_count_gives_equal_shards() {
    for (count, expected) in [(3, vec![1, 2, 1]), (4, vec![1; 4]), (6, vec![1; 6])] {
        let mut map = ShardMap::new(2);
        grow(&mut map, |_| count);
        assert_eq!(map.weights(), expected);
    }
}

#[test]
fn growing_cluster_gets_the_fewest_shards_that_are_fair() {
    let counts_for = |sizes: &[u32]| {
        let mut map = ShardMap::new(1);
        let counts = sizes.iter().map(|nodes| {
            grow(&mut map, |map| map.fair_count(*nodes, 3));
            map.shard_count()
        });
        counts.collect::<Vec<_>>()
    };
    assert_eq!(counts_for(&[1, 3, 6, 9, 3]), [1, 1, 2, 6, 6]);
    assert_eq!(counts_for(&[4, 5, 6, 7, 8, 9]), [4, 4, 4, 8, 8, 8]);
    assert_eq!(counts_for(&[9]), [3]);
}
