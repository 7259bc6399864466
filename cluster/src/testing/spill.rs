//! A spill store for unit tests.

use std::path::Path;
use std::sync::Arc;

use metrics::Counter;
use rollcall_storage::{DataDir, DataDirIdentity, RaftLog, RaftLogOptions, SpillOptions, SpillStore};

use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::spill::SpillManager;

/// Opens a spill store, with its log and disk monitor, below `dir`.
pub(crate) fn open_spill_manager(dir: &Path) -> Arc<SpillManager> {
    let log = RaftLog::open(&dir.join("log"), RaftLogOptions::default()).expect("failed to open the log");
    let bodies = SpillStore::open(&dir.join("bodies"), SpillOptions::default()).expect("failed to open the store");
    let identity = DataDirIdentity { cluster: "c".into(), node: "n".into() };
    let data_dir = DataDir::open(&dir.join("node"), &identity, 7).expect("failed to open the data directory");
    let disk = DiskSpaceMonitor::open(&data_dir, 0).expect("failed to read the free space");
    SpillManager::new(bodies, log, Counter::noop(), Arc::new(disk))
}
