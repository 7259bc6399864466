//! Simulated disks: their small capacity, and the faults of their syncs.
//!
//! Only the files in a node's data directory use space. Spilled bodies are not counted, because background threads
//! write them at unpredictable times, which would make a seed's history irreproducible.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rollcall_storage::DiskSpace;

/// The capacity of each disk: a few times what a node uses unless a client fills it on purpose.
pub(super) const DISK_BYTES: u64 = 24 << 20;
/// The unit in which `stat` reports the allocated size of a file.
const STAT_BLOCK_BYTES: u64 = 512;
const SPILL_DIR: &str = "bodies";

thread_local! {
    static OVERFLOWED: Cell<bool> = const { Cell::new(false) };
    static SYNC_MODES: RefCell<BTreeMap<usize, SyncMode>> = RefCell::default();
}

/// How the syncs of one node's disk behave.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum SyncMode {
    #[default]
    Normal,
    Slow(Duration),
    Hang,
    Fail,
}

pub(super) fn set_sync_mode(node: usize, mode: SyncMode) {
    SYNC_MODES.with_borrow_mut(|all| all.insert(node, mode));
}

pub(super) fn sync_mode(node: usize) -> SyncMode {
    SYNC_MODES.with_borrow(|all| all.get(&node).copied().unwrap_or_default())
}

/// Returns the space on the simulated disk that holds `dir`, and records whether it has overflowed.
pub(super) fn disk_space(dir: &Path) -> io::Result<DiskSpace> {
    let used = used_bytes(dir)?;
    OVERFLOWED.set(OVERFLOWED.get() || used > DISK_BYTES);
    Ok(DiskSpace { free_bytes: DISK_BYTES.saturating_sub(used), total_bytes: DISK_BYTES })
}

/// Returns whether any node has ever stored more than its disk's capacity.
pub(super) fn any_disk_overflowed() -> bool {
    OVERFLOWED.get()
}

fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() == SPILL_DIR {
            continue;
        }
        let metadata = entry.metadata()?;
        sum += if metadata.is_dir() { used_bytes(&entry.path())? } else { metadata.blocks() * STAT_BLOCK_BYTES };
    }
    Ok(sum)
}
