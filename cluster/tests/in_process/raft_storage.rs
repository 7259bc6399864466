//! Runs openraft's storage test suite against the log and the state machine, on a real disk.

use std::io::{self, Read as _, Write as _};

use futures_util::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, StorageError};
use prost::Message as _;
use rollcall_cluster::testing::{
    LogId, LogStore, RaftGroupSnapshotBuilder, RaftGroupStateMachine, RaftSnapshot, SnapshotFile, SnapshotMeta,
    StoredMembership, TypeConfig, open_roster_machine,
};
use rollcall_schema::ids::GroupId;
use rollcall_storage::{EventLog, EventLogOptions, RaftLog, RaftLogOptions, SnapshotStore};
use tempfile::TempDir;

/// Wraps the state machine and copies each snapshot to the local disk before it is installed, as the gRPC service does.
struct SnapshotCopyingMachine {
    machine: RaftGroupStateMachine,
    snapshots: SnapshotStore,
}

impl RaftStateMachine<TypeConfig> for SnapshotCopyingMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = RaftGroupSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.machine.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        self.machine.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> RaftGroupSnapshotBuilder {
        self.machine.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let mut bytes = Vec::new();
        snapshot.open()?.read_to_end(&mut bytes)?;
        let mut writer = self.snapshots.begin()?;
        writer.write_all(&bytes)?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let stored = writer.finish(index, &snapshot.wire_meta()?.encode_to_vec())?;
        self.machine.install_snapshot(meta, SnapshotFile::new(stored)).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        self.machine.get_current_snapshot().await
    }
}

struct DiskStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, SnapshotCopyingMachine, TempDir> for DiskStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, SnapshotCopyingMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let log = RaftLog::open(&dir.path().join("raft"), RaftLogOptions::default()).unwrap();
        let snapshots = SnapshotStore::open(&dir.path().join("snapshots"), GroupId::ROSTER.0).unwrap();
        let events = EventLog::open(&dir.path().join("events"), EventLogOptions::default()).unwrap();
        let machine = open_roster_machine(events, snapshots.clone()).unwrap();
        Ok((dir, LogStore::new(log, GroupId::ROSTER), SnapshotCopyingMachine { machine, snapshots }))
    }
}

#[test]
fn log_store_and_state_machine_pass_openraft_suite() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime
        .block_on(Suite::<TypeConfig, LogStore, SnapshotCopyingMachine, DiskStoreBuilder, TempDir>::test_all(
            DiskStoreBuilder,
        ))
        .unwrap();
}

#[tokio::test]
async fn applying_entries_of_a_removed_log_is_an_error() {
    let (_dir, _log, mut machine) = DiskStoreBuilder.build().await.unwrap();
    let error = machine.apply(futures_util::stream::empty()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
}
