//! Tests of writing, reading, sharing and deleting body files.

use std::io::Write as _;

use tempfile::TempDir;

use super::*;
use crate::DataDirIdentity;

const MAX_FILE_BYTES: u64 = 1_000;

struct StoreFixture {
    store: BodyFileStore,
    data_dir: DataDir,
    _tmp: TempDir,
}

impl StoreFixture {
    fn new() -> Self {
        let tmp = TempDir::new().unwrap();
        let data_dir =
            DataDir::open(tmp.path(), &DataDirIdentity { cluster: "c".into(), node: "n".into() }, 7).unwrap();
        StoreFixture { store: BodyFileStore::open(&data_dir).unwrap(), data_dir, _tmp: tmp }
    }

    fn write(&self, ids: impl IntoIterator<Item = u64>, max_file_bytes: u64) -> BodyFileSet {
        let mut writer = self.store.empty_set().writer(max_file_bytes);
        ids.into_iter().for_each(|id| writer.append(id, &body(id)).unwrap());
        writer.finish().unwrap()
    }

    fn snapshots(&self, group: u32) -> SnapshotStore {
        SnapshotStore::open(&self.data_dir.snapshots_dir(), group).unwrap()
    }

    fn write_snapshot(&self, group: u32, index: u64, set: &BodyFileSet) {
        let mut writer = self.snapshots(group).begin().unwrap();
        writer.write_all(b"state").unwrap();
        writer.refer_to(set.clone());
        writer.finish(index, b"meta").unwrap();
    }

    /// Deletes what is unused, and returns how many files are left.
    fn count_after_deletion(&self) -> usize {
        self.store.delete_unused().unwrap();
        std::fs::read_dir(self.data_dir.bodies_dir()).unwrap().count()
    }
}

/// Returns a body of up to 99 bytes. Some are empty.
fn body(id: u64) -> Vec<u8> {
    vec![id as u8; id as usize % 100]
}

#[test]
fn bodies_are_read_back_from_files_of_bounded_size() {
    let fixture = StoreFixture::new();
    let ids = || (1..3_000).step_by(3);
    for max_file_bytes in [MAX_FILE_BYTES, 1 << 20] {
        let set = fixture.write(ids(), max_file_bytes);
        assert!(set.to_refs().iter().all(|file| file.size_bytes <= max_file_bytes));
        assert_eq!(set.content_bytes(), ids().map(|id| body(id).len() as u64 + BODY_OVERHEAD_BYTES).sum::<u64>());
        let mut reader = set.reader();
        for id in ids() {
            assert_eq!((set.read(id).unwrap(), reader.read(id).unwrap()), (body(id).into(), body(id).into()));
        }
        assert_eq!(set.read(0).unwrap_err().kind(), io::ErrorKind::NotFound);
        let asked = [(4, body(4)), (4, body(5)), (5, body(5)), (0, body(0))];
        assert_eq!(asked.map(|(id, bytes)| reader.contains(id, &bytes).unwrap()), [true, false, false, false]);
    }
    assert_eq!(fixture.store.find_damaged(), None);
}

#[test]
fn index_has_every_body_of_a_file_after_one_was_read() {
    let fixture = StoreFixture::new();
    let set = fixture.write(1..1_000, 1 << 20);
    let file_id = set.to_refs()[0].id;
    assert_eq!(fixture.store.0.index.find(file_id, 1), None);
    set.read(500).unwrap();
    assert!((1..1_000).all(|id| fixture.store.0.index.find(file_id, id).is_some()));
}

#[test]
fn wrong_index_is_replaced_by_the_table_of_the_file() {
    let fixture = StoreFixture::new();
    let set = fixture.write(1..10, MAX_FILE_BYTES);
    let other = fixture.write(2..10, MAX_FILE_BYTES);
    let (_, wrong_table) = other.ranges(10).next().unwrap().1.open_with_table().unwrap();
    let file_id = set.to_refs()[0].id;
    fixture.store.0.index.insert(file_id, &wrong_table);
    assert_eq!(set.read(5).unwrap(), body(5));
    assert_eq!(fixture.store.find_damaged(), None);
    assert!(fixture.store.0.index.find(file_id, 1).is_some(), "the wrong entries are still in use");
}

#[test]
fn any_flipped_bit_and_any_missing_byte_is_found() {
    let fixture = StoreFixture::new();
    let set = fixture.write(3..6, MAX_FILE_BYTES);
    let file = fixture.store.next_file(None).unwrap();
    let good = std::fs::read(file.path()).unwrap();
    assert_eq!(file.verify().unwrap(), good.len() as u64);
    let flipped = (0..good.len() * 8).map(|bit| {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        bad
    });
    for bad in flipped.chain((0..good.len()).map(|len| good[..len].to_vec())) {
        std::fs::write(file.path(), bad).unwrap();
        assert_eq!(file.verify().unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!((3..6).all(|id| set.reader().read(id).ok().is_none_or(|found| found == body(id))));
    }
    assert_eq!(fixture.store.find_damaged().as_deref(), Some(file.path()));
}

#[test]
fn content_of_another_file_is_refused() {
    let fixture = StoreFixture::new();
    let sets = [fixture.write(1..5, MAX_FILE_BYTES), fixture.write(1..5, MAX_FILE_BYTES)];
    let [one, other] = sets.each_ref().map(|set| set.ranges(5).next().unwrap().1.path());
    std::fs::copy(other, one).unwrap();
    assert_eq!(sets[0].read(2).unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn file_that_two_groups_share_stays_until_neither_refers_to_it() {
    let fixture = StoreFixture::new();
    let set = fixture.write(1..5, MAX_FILE_BYTES);
    assert_eq!(fixture.count_after_deletion(), 1, "a set refers to it");
    fixture.write_snapshot(1, 9, &set);
    fixture.write_snapshot(2, 9, &set);
    drop(set);
    fixture.write_snapshot(1, 10, &fixture.store.empty_set());
    assert_eq!(fixture.count_after_deletion(), 1, "the snapshot of group 2 refers to it");

    let listed = fixture.snapshots(2).latest().unwrap().body_files.unwrap();
    let in_transfer = fixture.store.set_of(&listed).unwrap();
    fixture.snapshots(2).remove().unwrap();
    assert_eq!(fixture.count_after_deletion(), 1);
    assert_eq!(in_transfer.read(3).unwrap(), body(3));
    drop(in_transfer);
    assert_eq!(fixture.count_after_deletion(), 0);
    assert_eq!(fixture.store.set_of(&listed).unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn nothing_is_deleted_while_a_snapshot_is_unreadable() {
    let fixture = StoreFixture::new();
    fixture.write_snapshot(1, 9, &fixture.write(1..5, MAX_FILE_BYTES));
    std::fs::write(fixture.snapshots(1).latest().unwrap().path, b"damaged").unwrap();
    assert!(fixture.store.delete_unused().is_err() && BodyFileStore::open(&fixture.data_dir).is_err());
    assert_eq!(std::fs::read_dir(fixture.data_dir.bodies_dir()).unwrap().count(), 1);
}

#[test]
fn restart_keeps_only_the_files_of_snapshots() {
    let fixture = StoreFixture::new();
    let kept = fixture.write(1..5, MAX_FILE_BYTES);
    fixture.write_snapshot(1, 9, &kept);
    let _unlisted = fixture.write(5..9, MAX_FILE_BYTES);
    std::fs::create_dir_all(fixture.data_dir.bodies_dir().join("00000000/blobs")).unwrap();
    let reopened = BodyFileStore::open(&fixture.data_dir).unwrap();
    assert_eq!(std::fs::read_dir(fixture.data_dir.bodies_dir()).unwrap().count(), 1);
    let snapshot = fixture.snapshots(1).latest().unwrap();
    assert_eq!(snapshot.meta, "meta");
    assert_eq!(reopened.set_of(&snapshot.body_files.unwrap()).unwrap().read(4).unwrap(), body(4));
}

#[test]
fn truncated_file_is_repaired_later_and_a_missing_one_stops_the_start() {
    let fixture = StoreFixture::new();
    fixture.write_snapshot(1, 9, &fixture.write(1..5, MAX_FILE_BYTES));
    BodyFileStore::check(&fixture.data_dir).unwrap();
    let file = fixture.store.next_file(None).unwrap();
    std::fs::write(file.path(), b"short").unwrap();
    BodyFileStore::check(&fixture.data_dir).unwrap();
    assert_eq!(BodyFileStore::open(&fixture.data_dir).unwrap().find_damaged().as_deref(), Some(file.path()));
    std::fs::remove_file(file.path()).unwrap();
    assert!(BodyFileStore::check(&fixture.data_dir).unwrap_err().is_damage());
    BodyFileStore::replace_missing(&fixture.data_dir).unwrap();
    BodyFileStore::check(&fixture.data_dir).unwrap();
}

#[test]
fn file_without_its_table_loses_only_the_damaged_bodies() {
    let fixture = StoreFixture::new();
    let set = fixture.write(1..100, 1 << 20);
    let file = fixture.store.next_file(None).unwrap();
    let mut content = std::fs::read(file.path()).unwrap();
    let record_start = |id: u64| (1..id).map(|earlier| 4 + body(earlier).len()).sum::<usize>();
    content[record_start(40) + 9] ^= 1;
    content.truncate(record_start(90) + 9);
    std::fs::write(file.path(), content).unwrap();

    // The others are no longer needed, so their sizes are unknown.
    let is_live = |id: &u64| id % 3 == 1 || (60..70).contains(id);
    let wanted = (1..100).filter(is_live).map(|id| (id, body(id).len())).collect();
    let expected: Vec<(u64, Bytes)> =
        (1..90).filter(|id| is_live(id) && *id != 40).map(|id| (id, body(id).into())).collect();
    assert_eq!(set.salvage(&wanted, |_| true).unwrap(), expected);
    assert_eq!(set.salvage(&wanted, |_| false).unwrap(), []);
}

#[test]
fn first_start_that_ends_after_opening_the_index_leaves_an_unused_directory() {
    let tmp = TempDir::new().unwrap();
    let identity = DataDirIdentity { cluster: "cluster".into(), node: "node".into() };
    let data_dir = DataDir::open(tmp.path(), &identity, 1).unwrap();
    let _index = BodyIndex::open(&data_dir);
    assert!(data_dir.body_index_dir().exists());
    assert!(!data_dir.has_been_used().unwrap());
}
