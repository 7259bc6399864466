//! Tests where a shard replica keeps its message bodies, and when it can be read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use rollcall_schema::message::WireMessage;
use rollcall_schema::node::BodyRange;
use rollcall_schema::shard::{SetRetained, ShardCommand, shard_command};
use rollcall_state::inbox::BodyRef;
use rollcall_state::inbox::{AttachedSize, BodyAttacher};
use rollcall_storage::{DataDir, DataDirIdentity, SnapshotStore, StoredSnapshot};
use tempfile::TempDir;

use super::*;
use crate::replica::snapshot_import::SnapshotImport;
use crate::testing::bodies::open_body_storage;

/// Gives files of 16 KiB.
const SNAPSHOT_AFTER_BYTES: u64 = 64 << 10;

struct NoListener;

impl BatchListener for NoListener {
    fn on_batch_applied(&self, _: NodeEpoch, _: u64, _: LogIndex, _: &[ShardOutcome], _: &[RetainPredecessor]) {}

    fn on_undelivered(&self, _: NodeId, _: NodeEpoch, _: &ShardEffects) {}
}

/// A replica with its disk. Its messages are retained on numbered topics.
struct ReplicaFixture {
    replica: Arc<ShardReplica>,
    snapshots: SnapshotStore,
    data_dir: DataDir,
    last_batch: u64,
    tmp: TempDir,
}

impl ReplicaFixture {
    fn new(budget_bytes: u64) -> Self {
        Self::open(TempDir::new().unwrap(), budget_bytes)
    }

    fn open(tmp: TempDir, budget_bytes: u64) -> Self {
        let data_dir =
            DataDir::open(tmp.path(), &DataDirIdentity { cluster: "c".into(), node: "n".into() }, 7).unwrap();
        let storage = open_body_storage(&data_dir, SNAPSHOT_AFTER_BYTES);
        let replica =
            ShardReplica::new(GroupId(1), NodeId(1), Arc::new(NoListener), storage, budget_bytes, Arc::default());
        let snapshots = SnapshotStore::open(&data_dir.snapshots_dir(), 1).unwrap();
        let mut fixture = ReplicaFixture { replica, snapshots, data_dir, last_batch: 0, tmp };
        if let Some(stored) = fixture.snapshots.latest() {
            fixture.install(&stored);
        }
        fixture
    }

    fn restart(self, budget_bytes: u64) -> Self {
        drop((self.replica, self.data_dir));
        Self::open(self.tmp, budget_bytes)
    }

    fn install(&mut self, stored: &StoredSnapshot) {
        self.last_batch = stored.index;
        let mut reader = io::BufReader::new(stored.open().unwrap());
        let index = LogIndex(stored.index);
        match &stored.body_files {
            Some(files) => self.replica.restore_detached(&mut reader, files, index).unwrap(),
            None => self.replica.restore(&mut reader, index).unwrap(),
        }
    }

    /// Retains `payload` on these topics. An empty one deletes their messages.
    fn retain(&mut self, topics: impl IntoIterator<Item = u32>, payload: &[u8]) {
        let command = |topic| {
            let message = WireMessage {
                topic: format!("t/{topic}").into(),
                payload: payload.to_vec().into(),
                ..Default::default()
            };
            let retain = SetRetained { message: message.encode_to_vec().into(), ..SetRetained::default() };
            ShardCommand { kind: Some(shard_command::Kind::Retain(retain)) }
        };
        self.last_batch += 1;
        let commands = topics.into_iter().map(command).collect();
        let batch = ShardBatch { node: 2, node_epoch: 1, number: self.last_batch, commands, ..ShardBatch::default() };
        self.replica.apply(LogIndex(self.last_batch), LogTime(1), &batch.encode_to_vec().into()).unwrap();
        if self.replica.memory_pressure() != MemoryPressure::Low {
            self.replica.spill();
        }
    }

    fn take_snapshot(&self) -> StoredSnapshot {
        let mut frozen = self.replica.clone().freeze();
        let mut writer = self.snapshots.begin().unwrap();
        frozen.update_files().unwrap();
        frozen.write_snapshot(&mut writer).unwrap();
        writer.finish(self.last_batch, b"").unwrap()
    }

    /// Stores a snapshot that contains its bodies, as data format 1 has them, and restarts from it.
    fn restart_from_format_1(self) -> Self {
        let mut writer = self.snapshots.begin().unwrap();
        self.replica.clone().freeze().write_to(&mut writer).unwrap();
        writer.finish(self.last_batch, b"").unwrap();
        self.restart(SMALL_BUDGET_BYTES)
    }

    fn receive_snapshot_of(&mut self, leader: &ReplicaFixture) {
        self.try_receive_snapshot_of(leader).unwrap();
    }

    fn try_receive_snapshot_of(&mut self, leader: &ReplicaFixture) -> io::Result<()> {
        let stored = leader.take_snapshot();
        let mut files = leader.replica.bodies.storage.store.set_of(stored.body_files.as_ref().unwrap())?.reader();
        let size = AttachedSize::of(stored.open()?)?;
        let mut stream = BodyAttacher::new(stored.open()?, move |id| files.read(id))?;
        let mut import = SnapshotImport::new(self.snapshots.begin().unwrap(), Some(self.replica.begin_body_import(0)));
        assert_eq!(io::copy(&mut stream, &mut import)?, size.total_bytes);
        self.install(&import.finish(stored.index, b"").unwrap());
        Ok(())
    }

    /// Returns the state with all bodies, as a backup has it.
    fn contents(&self) -> Vec<u8> {
        self.replica.check_invariants();
        let mut bytes = Vec::new();
        self.replica.clone().freeze().write_to(&mut bytes).unwrap();
        bytes
    }

    /// Deletes the unused files, and returns the others.
    fn files(&self) -> BTreeSet<PathBuf> {
        self.replica.bodies.storage.store.delete_unused().unwrap();
        std::fs::read_dir(self.data_dir.bodies_dir()).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn disk_bytes(&self) -> u64 {
        self.files().iter().map(|path| path.metadata().unwrap().len()).sum()
    }

    fn memory_bytes(&self) -> u64 {
        let shard = self.replica.shard();
        shard.bodies().memory_totals().memory_bytes() + shard.bodies().index_memory_bytes()
    }
}

const PAYLOAD: [u8; 1_000] = [7; 1_000];
const LARGE_BUDGET_BYTES: u64 = 64 << 20;
const SMALL_BUDGET_BYTES: u64 = 128 << 10;

#[test]
fn body_is_written_once_and_restart_copies_nothing() {
    let mut fixture = ReplicaFixture::new(LARGE_BUDGET_BYTES);
    fixture.retain(0..500, &PAYLOAD);
    fixture.take_snapshot();
    let first_files = fixture.files();
    fixture.retain(500..1_000, &PAYLOAD);
    assert!(fixture.take_snapshot().len < 20_000);
    let files = fixture.files();
    assert!(files.is_superset(&first_files) && fixture.disk_bytes() < 1_050_000);
    let contents = fixture.contents();
    let restarted = fixture.restart(SMALL_BUDGET_BYTES);
    assert!(restarted.contents() == contents && restarted.files() == files);
}

#[test]
fn body_that_is_consumed_before_a_snapshot_reaches_no_file() {
    let mut fixture = ReplicaFixture::new(LARGE_BUDGET_BYTES);
    fixture.retain(0..500, &PAYLOAD);
    fixture.retain(0..500, b"");
    fixture.take_snapshot();
    assert_eq!(fixture.files(), BTreeSet::new());
}

#[test]
fn shard_stays_within_its_budget_including_its_index_in_both_formats() {
    let mut fixture = ReplicaFixture::new(SMALL_BUDGET_BYTES);
    for first in (0..2_000).step_by(100) {
        fixture.retain(first..first + 100, &PAYLOAD);
        assert!(fixture.memory_bytes() <= SMALL_BUDGET_BYTES);
    }
    let contents = fixture.contents();
    let fixture = fixture.restart_from_format_1();
    assert!(fixture.memory_bytes() <= SMALL_BUDGET_BYTES && fixture.contents() == contents);
    fixture.take_snapshot();
    let fixture = fixture.restart(SMALL_BUDGET_BYTES);
    assert!(fixture.memory_bytes() <= SMALL_BUDGET_BYTES && fixture.contents() == contents);
}

#[test]
fn self_contained_snapshot_uses_only_the_memory_that_the_replaced_state_leaves() {
    let mut fixture = ReplicaFixture::new(2 << 20);
    fixture.retain(0..1_000, &PAYLOAD);
    let (shard, _) = fixture.replica.read_self_contained(&mut &fixture.contents()[..]).unwrap();
    let old_bytes = fixture.replica.shard().bodies().memory_totals().memory_bytes();
    assert!(shard.bodies().memory_totals().memory_bytes() + old_bytes <= 2 << 20);
}

#[test]
fn snapshot_of_format_1_is_replaced_and_its_spilled_files_are_kept() {
    let mut fixture = ReplicaFixture::new(SMALL_BUDGET_BYTES);
    fixture.retain(0..1_000, &PAYLOAD);
    let fixture = fixture.restart_from_format_1();
    let spilled_files = fixture.files();
    let contents = fixture.contents();
    let cost = fixture.replica.snapshot_cost();
    assert!(cost.reclaimable_bytes > 1_000_000 && cost.write_bytes < SMALL_BUDGET_BYTES, "{cost:?}");
    assert!(fixture.take_snapshot().body_files.is_some());
    assert!(fixture.files().is_superset(&spilled_files));
    assert!(fixture.restart(SMALL_BUDGET_BYTES).contents() == contents);
}

#[test]
fn snapshot_of_format_1_is_kept_while_a_spilled_file_is_damaged() {
    let mut fixture = ReplicaFixture::new(SMALL_BUDGET_BYTES);
    fixture.retain(0..1_000, &PAYLOAD);
    let fixture = fixture.restart_from_format_1();
    let files = fixture.replica.bodies.files();
    let (_, file) = files.ranges(u64::MAX).next().unwrap();
    let mut content = std::fs::read(file.path()).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    std::fs::write(file.path(), content).unwrap();
    let mut frozen = fixture.replica.clone().freeze();
    frozen.update_files().unwrap();
    let error = frozen.write_snapshot(&mut fixture.snapshots.begin().unwrap()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn snapshots_free_the_space_of_deleted_messages_until_nothing_is_reclaimable() {
    let mut fixture = ReplicaFixture::new(SMALL_BUDGET_BYTES);
    fixture.retain(0..1_000, &PAYLOAD);
    fixture.take_snapshot();
    let frozen = fixture.replica.clone().freeze();
    let full_contents = fixture.contents();
    fixture.retain((0..1_000).filter(|topic| *topic < 200 || topic % 2 == 0), b"");
    let contents = fixture.contents();
    for _ in 0..10 {
        fixture.take_snapshot();
    }
    assert_eq!(fixture.replica.snapshot_cost().reclaimable_bytes, 0);

    let mut backup = Vec::new();
    frozen.write_to(&mut backup).unwrap();
    assert!(backup == full_contents, "a backup in progress keeps its files");
    drop(frozen);
    assert!(fixture.disk_bytes() < 400_000 * 5 / 4, "{}", fixture.disk_bytes());
    assert!(fixture.restart(SMALL_BUDGET_BYTES).contents() == contents);
}

#[test]
fn many_small_snapshots_leave_few_files() {
    let mut fixture = ReplicaFixture::new(LARGE_BUDGET_BYTES);
    for topic in 0..50 {
        fixture.retain([topic], b"1");
        fixture.take_snapshot();
    }
    assert!(fixture.files().len() < 10);
}

#[test]
fn lagging_follower_writes_only_the_bodies_that_it_lacks() {
    let [mut leader, mut follower] = [(); 2].map(|()| ReplicaFixture::new(SMALL_BUDGET_BYTES));
    leader.retain(0..500, &PAYLOAD);
    follower.receive_snapshot_of(&leader);
    let own_files = follower.files();
    leader.retain(0..5, b"");
    leader.retain(500..600, &PAYLOAD);
    follower.receive_snapshot_of(&leader);
    assert!(follower.files().is_superset(&own_files) && follower.disk_bytes() < 630_000);
    assert!(follower.restart(SMALL_BUDGET_BYTES).contents() == leader.contents());
}

#[test]
fn follower_with_other_bodies_under_the_same_ids_gets_the_leaders() {
    let [mut leader, mut follower] = [(); 2].map(|()| ReplicaFixture::new(SMALL_BUDGET_BYTES));
    for (fixture, payload) in [(&mut leader, [1; 1_000]), (&mut follower, [2; 1_000])] {
        fixture.retain(0..100, &PAYLOAD);
        fixture.retain(100..200, &payload);
    }
    follower.take_snapshot();
    follower.receive_snapshot_of(&leader);
    assert!(follower.contents() == leader.contents());
}

#[test]
fn damaged_file_is_replaced_once_its_lost_bodies_are_supplied() {
    let [mut healthy, mut fixture] = [(); 2].map(|()| ReplicaFixture::new(SMALL_BUDGET_BYTES));
    healthy.retain(0..500, &PAYLOAD);
    fixture.receive_snapshot_of(&healthy);
    let path = fixture.replica.bodies.files().ranges(0).next().unwrap().1.path().to_owned();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[1_500] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    assert_eq!(fixture.replica.load_body(BodyRef::Spilled(2)).unwrap_err().kind(), io::ErrorKind::InvalidData);

    let ids = fixture.replica.next_damaged_range(0).unwrap();
    let lost: Vec<u64> = fixture.replica.unreadable_bodies(ids.clone()).into_keys().collect();
    assert_eq!(lost, [2]);
    assert!(fixture.replica.repair_file(ids.start, &BTreeMap::new()).is_err());
    let supplied = healthy.replica.read_bodies(&lost, usize::MAX).unwrap().into_iter().collect();
    fixture.replica.repair_file(ids.start, &supplied).unwrap();
    fixture.take_snapshot();
    assert!(!fixture.files().contains(&path) && fixture.contents() == healthy.contents());
}

#[test]
fn body_whose_file_cannot_be_opened_is_not_reported_as_absent() {
    let mut fixture = ReplicaFixture::new(SMALL_BUDGET_BYTES);
    fixture.retain(0..500, &PAYLOAD);
    let path = fixture.replica.bodies.files().ranges(0).next().unwrap().1.path().to_owned();
    std::fs::remove_file(&path).unwrap();
    // Like a lack of descriptors, a loop of links makes `open` fail without showing any damage.
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert!(fixture.replica.read_bodies(&[1], usize::MAX).is_err());
    std::fs::remove_file(&path).unwrap();
    assert!(fixture.replica.read_bodies(&[1], usize::MAX).unwrap().is_empty());
}

#[test]
fn follower_counts_on_reusing_only_the_files_before_a_damaged_one() {
    let [mut leader, mut follower] = [(); 2].map(|()| ReplicaFixture::new(SMALL_BUDGET_BYTES));
    leader.retain(0..500, &PAYLOAD);
    follower.receive_snapshot_of(&leader);
    leader.retain([500], &PAYLOAD);
    let ranges = [(5, 1), (500, 20), (501, 300)].map(|(last_id, size_bytes)| BodyRange { last_id, size_bytes });
    assert_eq!(follower.replica.reusable_bytes(&ranges), 21);
    std::fs::write(follower.replica.bodies.files().ranges(0).nth(1).unwrap().1.path(), b"").unwrap();
    assert!(follower.try_receive_snapshot_of(&leader).is_err());
    assert_eq!(follower.replica.reusable_bytes(&ranges), 1);
    follower.receive_snapshot_of(&leader);
    assert!(follower.contents() == leader.contents());
}

#[test]
fn body_that_was_freed_after_its_lookup_is_no_damage() {
    let mut fixture = ReplicaFixture::new(SMALL_BUDGET_BYTES);
    fixture.retain(0..3, &PAYLOAD);
    fixture.retain([1], b"");
    fixture.take_snapshot();
    assert_eq!(fixture.replica.load_body(BodyRef::Spilled(2)).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(fixture.replica.next_damaged_range(0), None);
}

#[tokio::test]
async fn batch_is_readable_as_soon_as_its_proposer_has_the_outcome() {
    let mut fixture = ReplicaFixture::new(LARGE_BUDGET_BYTES);
    fixture.retain([1], &PAYLOAD);
    assert!(fixture.replica.wait_until_readable(LogIndex(1)).await);
    assert!(!fixture.replica.wait_until_readable(LogIndex(2)).await, "no leader has been heard");
}

#[test]
fn parent_takes_no_snapshot_until_its_child_is_released() {
    let mut fixture = ReplicaFixture::new(1 << 20);
    fixture.retain(0..100, b"state");
    let mut map = rollcall_state::shard_map::ShardMap::new(1);
    map.splits.extend(map.next_split(2));
    let batch = ShardBatch { map: map.to_wire(), ..ShardBatch::default() };
    fixture.replica.apply(LogIndex(2), LogTime(1), &batch.encode_to_vec().into()).unwrap();
    let begin_snapshot = || fixture.replica.clone().freeze().update_files().map_err(|error| error.kind());
    assert_eq!(begin_snapshot(), Err(io::ErrorKind::ResourceBusy));
    fixture.replica.release_child(GroupId(2));
    assert_eq!(begin_snapshot(), Ok(()));
}
