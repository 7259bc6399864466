//! The implementation for any Unix. Each item says what it lacks compared with Linux.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::ClockId;

use crate::{ProcessStatus, read_clock};

/// Reads the monotonic clock, which never jumps. POSIX leaves open whether it counts while the machine is suspended; on
/// macOS it does.
#[inline]
pub fn time_since_boot() -> Duration {
    read_clock(ClockId::Monotonic)
}

/// Returns no boot id, because POSIX has none. The downtime of a restarted node is then measured by the wall clock.
pub fn boot_id() -> Option<String> {
    None
}

/// Extends the file with zeros to at least `len` bytes. No blocks are reserved, so a full disk shows only at a later write.
///
/// # Errors
/// If the file cannot be extended.
pub fn preallocate(file: &File, len: u64) -> io::Result<()> {
    if file.metadata()?.len() < len {
        file.set_len(len)?;
    }
    Ok(())
}

/// Does nothing: not every system can be asked to forget its cached pages of a file.
pub fn drop_cached_pages(_file: &File) {}

/// Returns no memory figures, because POSIX has no interface for the current values.
pub fn process_status() -> ProcessStatus {
    ProcessStatus::default()
}

/// Returns no limit, because POSIX has no interface for the size of the memory.
pub fn memory_limit_bytes() -> Option<u64> {
    None
}

/// Returns whether a TCP connection was reset. POSIX cannot report an orderly close that is behind unread input.
pub fn has_peer_closed(socket: BorrowedFd<'_>) -> bool {
    has_event(socket, PollFlags::HUP)
}

/// Returns whether a socket has one of `events`, an error or a hangup, without waiting.
pub(crate) fn has_event(socket: BorrowedFd<'_>, events: PollFlags) -> bool {
    poll(&mut [PollFd::from_borrowed_fd(socket, events)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Does nothing, because POSIX limits only the whole send buffer.
///
/// # Errors
/// Never.
pub fn limit_unsent_bytes(_socket: BorrowedFd<'_>, _max_bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing, so a stalled connection fails only after the system's own retransmissions.
///
/// # Errors
/// Never.
pub fn set_stall_timeout(_socket: BorrowedFd<'_>, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// Returns zero, because POSIX does not say how much output a socket holds.
pub fn send_queue_bytes(_socket: BorrowedFd<'_>) -> u32 {
    0
}

/// Returns zero, because POSIX does not say when data arrived on a TCP socket. It counts as new when it is read.
pub fn time_since_last_data(_socket: BorrowedFd<'_>) -> Duration {
    Duration::ZERO
}

/// Never detects a writer. Callers also wait until a file has stopped changing, which is all that is possible here.
#[derive(Debug, Default)]
pub struct WriteWatcher(());

impl WriteWatcher {
    /// Does nothing, because this platform cannot watch a file for writes in progress.
    pub fn watch(&mut self, _path: &Path) {}

    /// Always returns false.
    pub fn is_being_written(&mut self) -> bool {
        false
    }
}
