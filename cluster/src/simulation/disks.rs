//! Small disks: what lies in a node's folder takes room, and nothing else does. Spilled messages do not count: threads of their own
//! write them, whenever they come to it, and a seed is to give the same history again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rollcall_storage::Room;

/// Bytes; a few times what a simulated node has without those who fill it.
pub(super) const SIZE: u64 = 24 << 20;
/// Bytes in one block: file systems count in blocks what a file takes.
const BLOCK: u64 = 512;
const SPILLED: &str = "bodies";

thread_local! {
    static OVERFLOWED: Cell<bool> = const { Cell::new(false) };
    static SYNCS: RefCell<BTreeMap<usize, Syncs>> = RefCell::default();
}

/// How the syncs of one node behave.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Syncs {
    #[default]
    Work,
    Slow(Duration),
    Hang,
    Fail,
}

pub(super) fn set_syncs(node: usize, syncs: Syncs) {
    SYNCS.with_borrow_mut(|all| all.insert(node, syncs));
}

pub(super) fn syncs(node: usize) -> Syncs {
    SYNCS.with_borrow(|all| all.get(&node).copied().unwrap_or_default())
}

pub(super) fn room(folder: &Path) -> io::Result<Room> {
    let used = used(folder)?;
    OVERFLOWED.set(OVERFLOWED.get() || used > SIZE);
    Ok(Room { free: SIZE.saturating_sub(used), size: SIZE })
}

/// Whether a node has ever had more on its disk than that holds.
pub(super) fn have_overflowed() -> bool {
    OVERFLOWED.get()
}

fn used(folder: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name() == SPILLED {
            continue;
        }
        let found = entry.metadata()?;
        sum += if found.is_dir() { used(&entry.path())? } else { found.blocks() * BLOCK };
    }
    Ok(sum)
}
