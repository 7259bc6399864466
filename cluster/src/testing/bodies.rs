//! Body files for unit tests.

use std::sync::Arc;

use metrics::Counter;
use rollcall_storage::{BodyFileStore, DataDir};

use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::body_storage::BodyStorage;

/// Opens the body files of `data_dir`, with its disk monitor.
pub(crate) fn open_body_storage(data_dir: &DataDir, snapshot_after_bytes: u64) -> Arc<BodyStorage> {
    let store = BodyFileStore::open(data_dir).expect("failed to open the store");
    let disk = DiskSpaceMonitor::open(data_dir, 0).expect("failed to read the free space");
    BodyStorage::new(store, Arc::new(disk), snapshot_after_bytes, Counter::noop())
}
