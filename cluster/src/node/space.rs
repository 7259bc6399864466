//! Room on disks: how much this node's has left, and which nodes are short of it. Where one is short, what can be refused is
//! not stored there any more; everything else goes on.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::ids::NodeId;
use rollcall_storage::{DataDir, Reserve, Room};
use tokio::sync::watch;

use crate::node::clock::next_tick;

/// Between two looks at a disk that is almost full: what comes meanwhile has to fit into what is kept free.
const LOOK: Duration = Duration::from_millis(100);
/// Between two looks at any disk, at most.
const SELDOM: Duration = Duration::from_secs(1);
/// Bytes a second that no disk fills faster than: one with much room is looked at less often.
const FASTEST: u64 = 8 << 30;
/// `disk.reserve` is at most this part of the disk.
const MOST_RESERVED: u64 = 4;
/// This part of what is kept free is left to the logs: snapshots and spilled messages wait.
const LOGS_ONLY: u64 = 4;
/// A snapshot is small if it takes this part of what is free.
const SMALL: u64 = 8;
/// Having been short, a disk counts as such until it has so much more than it needs to have: this part of that.
const RELIEF: u64 = 8;
/// Files of the write-ahead log that fit on a disk, at least.
const LOG_FILES: u64 = 32;

#[derive(Debug)]
pub struct Space {
    me: NodeId,
    dir: PathBuf,
    /// Bytes that are to be free.
    kept_free: u64,
    reserve: Reserve,
    room: Mutex<Room>,
    short: watch::Sender<BTreeSet<NodeId>>,
}

impl Space {
    /// `reserved` is `disk.reserve`.
    ///
    /// # Errors
    /// If the disk does not say how much room there is.
    pub(crate) fn open(data_dir: &DataDir, reserved: u64) -> io::Result<Space> {
        let room = room_of(data_dir.path())?;
        let kept_free = reserved.min(room.size / MOST_RESERVED);
        let reserve = Reserve::new(data_dir.reserve(), log_file_size(room).min(kept_free));
        let me = data_dir.node_id();
        let dir = data_dir.path().to_owned();
        let space =
            Space { me: NodeId(me), dir, kept_free, reserve, room: Mutex::new(room), short: watch::Sender::default() };
        space.judge(room);
        Ok(space)
    }

    pub(crate) async fn keep(&self) {
        let mut is_told = false;
        loop {
            match room_of(&self.dir) {
                Ok(room) => {
                    self.judge(room);
                    is_told = false;
                }
                Err(error) if !is_told => {
                    tracing::warn!(%error, "the disk does not say how much room it has");
                    is_told = true;
                }
                Err(_) => {}
            }
            next_tick(self.next_look()).await;
        }
    }

    /// When the disk could be full at the earliest.
    fn next_look(&self) -> Duration {
        let left = self.room.lock().free.saturating_sub(self.kept_free);
        Duration::from_millis(left * 1_000 / FASTEST).clamp(LOOK, SELDOM)
    }

    fn judge(&self, room: Room) {
        *self.room.lock() = room;
        let was_short = self.is_short();
        let needed = self.kept_free + if was_short { self.kept_free / RELIEF } else { 0 };
        let is_short = room.free < needed;
        self.note(self.me, is_short);
        match (was_short, is_short) {
            (false, true) => tracing::warn!(
                free = room.free,
                kept_free = self.kept_free,
                "the disk is almost full: publishes that would be stored are refused or held back until there is room"
            ),
            (true, false) => tracing::info!(free = room.free, "the disk has room again"),
            (true, true) | (false, false) => {}
        }
        let size = self.reserve.size();
        let changed = if room.free < size {
            self.reserve.give_up()
        } else if room.free >= needed + size {
            self.reserve.keep()
        } else {
            Ok(())
        };
        if let Err(error) = changed {
            tracing::debug!(%error, "what is put by of the disk could not be changed");
        }
    }

    /// What is known of a node's disk.
    pub(crate) fn note(&self, node: NodeId, is_short: bool) {
        self.short.send_if_modified(|short| if is_short { short.insert(node) } else { short.remove(&node) });
    }

    /// Whether this node's own disk is almost full.
    pub fn is_short(&self) -> bool {
        self.short.borrow().contains(&self.me)
    }

    /// Whether a disk of one of these nodes is almost full.
    pub(crate) fn is_short_at(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let short = self.short.borrow();
        !short.is_empty() && nodes.into_iter().any(|node| short.contains(&node))
    }

    pub(crate) fn is_short_anywhere(&self) -> bool {
        !self.short.borrow().is_empty()
    }

    /// Changes when a disk fills or has room again.
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.short.subscribe()
    }

    /// Whether so many bytes can be written that may as well wait.
    pub(crate) fn take_room_for(&self, bytes: u64) -> bool {
        self.take(bytes, |free| free >= bytes + self.kept_free / LOGS_ONLY)
    }

    /// The same for a snapshot. A small one may have of what is left to the logs: only snapshots free logs, and where much was
    /// deleted they are small.
    pub(crate) fn take_room_for_snapshot(&self, bytes: u64) -> bool {
        self.take(bytes, |free| free >= bytes + self.kept_free / LOGS_ONLY || bytes <= free / SMALL)
    }

    /// They count as written until the next look, so that two who ask are not both given the same room.
    fn take(&self, bytes: u64, is_enough: impl FnOnce(u64) -> bool) -> bool {
        let mut room = self.room.lock();
        let has_room = is_enough(room.free);
        room.free -= if has_room { bytes } else { 0 };
        has_room
    }

    /// As of the last look.
    pub fn room(&self) -> Room {
        *self.room.lock()
    }

    /// With less than that free, the disk counts as almost full.
    pub fn kept_free(&self) -> u64 {
        self.kept_free
    }
}

/// Before a node's data are opened, which takes a little room: what is put by is for this.
pub(crate) fn make_room(data_dir: &Path) {
    let reserve = data_dir.join(DataDir::RESERVE);
    let put_by = std::fs::metadata(&reserve).map_or(0, |reserve| reserve.len());
    if put_by > 0 && room_of(data_dir).is_ok_and(|room| room.free < put_by) {
        // Who opens the data meets whatever is wrong with the disk.
        let _ = std::fs::remove_file(reserve);
    }
}

/// Bytes of one file of the write-ahead log: what is freed of it is freed by files, which must be small on a small disk.
pub(crate) fn log_file_size(room: Room) -> u64 {
    const LARGEST: u64 = 64 << 20;
    const SMALLEST: u64 = 4 << 20;
    (room.size / LOG_FILES).clamp(SMALLEST, LARGEST)
}

/// How much room the disk has that a node's data are on.
fn room_of(data_dir: &Path) -> io::Result<Room> {
    #[cfg(all(test, target_os = "linux"))]
    if let Some(simulated) = crate::simulation::room(data_dir) {
        return simulated;
    }
    Room::of(data_dir)
}

#[cfg(test)]
mod tests {
    use rollcall_storage::Identity;

    use super::*;

    fn space(dir: &Path, reserved: u64) -> Space {
        let identity = Identity { cluster: "c".into(), node: "n".into() };
        Space::open(&DataDir::open(dir, &identity, 7).unwrap(), reserved).unwrap()
    }

    #[test]
    fn a_disk_is_short_below_what_is_kept_free_and_until_it_has_a_little_more() {
        let dir = tempfile::tempdir().unwrap();
        let space = space(dir.path(), 800 << 10);
        let judged = [900, 800, 799, 850, 899, 900, 850].map(|kib| {
            space.judge(Room { free: kib << 10, size: 10 << 20 });
            space.is_short()
        });
        assert_eq!(judged, [false, false, true, true, true, false, false]);
    }

    #[test]
    fn a_disk_is_looked_at_more_often_the_sooner_it_could_be_full() {
        let dir = tempfile::tempdir().unwrap();
        let space = space(dir.path(), 0);
        let looks = [0, 4, 400].map(|gib| {
            space.judge(Room { free: gib << 30, size: 500 << 30 });
            space.next_look()
        });
        assert_eq!(looks, [LOOK, Duration::from_millis(500), SELDOM]);
    }

    #[test]
    fn the_same_room_is_not_given_twice_before_the_next_look() {
        let dir = tempfile::tempdir().unwrap();
        let space = space(dir.path(), 800 << 10);
        space.judge(Room { free: 900 << 10, size: 10 << 20 });
        assert_eq!([500, 500, 100].map(|kib| space.take_room_for(kib << 10)), [true, false, true]);
        space.judge(Room { free: 900 << 10, size: 10 << 20 });
        assert!(space.take_room_for(500 << 10));
    }

    #[test]
    fn a_small_snapshot_finds_room_where_only_logs_may_grow_as_nothing_else_frees_them() {
        let dir = tempfile::tempdir().unwrap();
        let space = space(dir.path(), 800 << 10);
        space.judge(Room { free: 160 << 10, size: 10 << 20 });
        assert!(!space.take_room_for(1));
        assert_eq!([21, 20, 20].map(|kib| space.take_room_for_snapshot(kib << 10)), [false, true, false]);
    }

    #[test]
    fn what_is_put_by_is_given_up_when_there_is_less_than_it_and_put_by_again_when_there_is_enough() {
        let dir = tempfile::tempdir().unwrap();
        let space = space(dir.path(), 800 << 10);
        let kept = [2_000, 900, 799, 2_000].map(|kib| {
            space.judge(Room { free: kib << 10, size: 10 << 20 });
            space.reserve.is_kept()
        });
        assert_eq!(kept, [true, true, false, true]);
    }

    #[test]
    fn other_nodes_disks_count_for_what_is_stored_there() {
        let dir = tempfile::tempdir().unwrap();
        let space = space(dir.path(), 0);
        space.note(NodeId(9), true);
        assert_eq!(
            (space.is_short(), space.is_short_at([7, 8].map(NodeId)), space.is_short_at([8, 9].map(NodeId))),
            (false, false, true)
        );
        space.note(NodeId(9), false);
        assert!(!space.is_short_anywhere());
    }

    #[test]
    fn a_full_disk_has_room_for_a_start_by_what_was_put_by() {
        let dir = tempfile::tempdir().unwrap();
        let put_by = dir.path().join(DataDir::RESERVE);
        std::fs::write(&put_by, b"small").unwrap();
        make_room(dir.path());
        assert!(put_by.exists(), "there is room");
        let size = Room::of(dir.path()).unwrap().size;
        std::fs::File::options().write(true).open(&put_by).unwrap().set_len(size * 2).unwrap();
        make_room(dir.path());
        assert!(!put_by.exists());
    }
}
