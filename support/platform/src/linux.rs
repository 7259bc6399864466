//! The implementation for Linux: `CLOCK_BOOTTIME`, `fallocate`, inotify, `TCP_INFO` and `/proc`.

use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;
use rustix::time::ClockId;
use socket2::SockRef;

use crate::{ProcessStatus, portable, read_clock};

/// Reads `CLOCK_BOOTTIME`.
#[inline]
pub fn time_since_boot() -> Duration {
    read_clock(ClockId::Boottime)
}

/// An id that changes whenever the machine boots. Readings of [`time_since_boot`] are comparable while it stays the same.
pub fn boot_id() -> Option<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned())
}

/// Extends the file with zeros to at least `len` bytes and reserves their blocks, if the file system supports that.
///
/// # Errors
/// If the file cannot be extended, for example because the disk is full.
pub fn preallocate(file: &File, len: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => portable::preallocate(file, len),
        Err(errno) => Err(errno.into()),
    }
}

/// Asks the kernel to forget its clean pages of the file, so that the next read comes from the disk.
pub fn drop_cached_pages(file: &File) {
    // Errors are ignored: reads then come from the cache.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// The memory of this process, from `/proc/self/status`.
pub fn process_status() -> ProcessStatus {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    ProcessStatus {
        resident_bytes: status_field(&status, "VmRSS").map(|kib| kib << 10),
        anonymous_bytes: status_field(&status, "RssAnon").map(|kib| kib << 10),
    }
}

/// The memory that this process may use: the lowest limit of its cgroups, or the machine's memory.
pub fn memory_limit_bytes() -> Option<u64> {
    memory_limit_below(Path::new("/"))
}

/// Like [`memory_limit_bytes`], with `proc` and `sys` in the directory `root`.
pub(crate) fn memory_limit_below(root: &Path) -> Option<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut limits = Vec::from_iter(status_field(&read("proc/meminfo"), "MemTotal").map(|kib| kib << 10));
    for line in read("proc/self/cgroup").lines() {
        let Some((controllers, cgroup)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':')) else {
            continue;
        };
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|name| name == "memory") => &["memory.limit_in_bytes"],
            _ => continue,
        };
        // The limits of ancestors apply too. A container without a cgroup namespace has its own cgroup at the root.
        for ancestor in Path::new(cgroup).ancestors() {
            let texts =
                files.iter().map(|file| read(&format!("sys/fs/cgroup/{controllers}{}/{file}", ancestor.display())));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

/// The number in a line such as `VmRSS:     1234 kB`.
fn status_field(status: &str, field: &str) -> Option<u64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns whether the peer has closed or reset a TCP connection, even if there is unread input before that.
pub fn has_peer_closed(socket: BorrowedFd<'_>) -> bool {
    portable::has_event(socket, PollFlags::RDHUP)
}

/// Makes a TCP socket accept no more output while about `max_bytes` are waiting to be sent (`TCP_NOTSENT_LOWAT`).
///
/// # Errors
/// If the kernel refuses the option.
pub fn limit_unsent_bytes(socket: BorrowedFd<'_>, max_bytes: u32) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_notsent_lowat(max_bytes)
}

/// Makes a TCP connection fail once the peer has taken none of its pending output for `timeout` (`TCP_USER_TIMEOUT`).
///
/// # Errors
/// If the kernel refuses the option.
pub fn set_stall_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_user_timeout(Some(timeout))
}

/// Returns how many bytes of a TCP socket's output the kernel holds, because they are unsent or unacknowledged.
#[expect(unsafe_code, reason = "neither rustix nor socket2 has `SIOCOUTQ`")]
pub fn send_queue_bytes(socket: BorrowedFd<'_>) -> u32 {
    let mut bytes: libc::c_int = 0;
    // SAFETY: This request writes one `int`, or nothing if it fails.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes.unsigned_abs()
}

/// Returns a lower bound of the time since data last arrived on a TCP socket, whenever that data was read.
#[expect(unsafe_code, reason = "neither rustix nor socket2 has `TCP_INFO`")]
pub fn time_since_last_data(socket: BorrowedFd<'_>) -> Duration {
    /// The kernel counts in ticks of at most this length.
    const MAX_TICK: Duration = Duration::from_millis(10);
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: The kernel writes at most `len` bytes. The struct has only integers, so what it leaves zeroed is valid,
    // also if the call fails.
    let info = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, info.as_mut_ptr().cast(), &raw mut len);
        info.assume_init()
    };
    Duration::from_millis(info.tcpi_last_data_recv.into()).saturating_sub(MAX_TICK)
}

/// Detects whether a program has written to a file and not closed it yet.
#[derive(Debug)]
pub struct WriteWatcher {
    /// `None` if inotify is not available. No writer is detected then.
    inotify: Option<OwnedFd>,
    watch_descriptor: Option<i32>,
    is_being_written: bool,
}

impl Default for WriteWatcher {
    fn default() -> Self {
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        WriteWatcher { inotify, watch_descriptor: None, is_being_written: false }
    }
}

impl WriteWatcher {
    /// Watches the file that `path` names now. Call it again whenever the file may have been replaced.
    pub fn watch(&mut self, path: &Path) {
        let Some(inotify) = &self.inotify else { return };
        let descriptor = inotify::add_watch(inotify, path, WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE).ok();
        // The writer of a file that was replaced no longer matters.
        self.is_being_written &= descriptor == self.watch_descriptor;
        self.watch_descriptor = descriptor;
    }

    /// Whether the watched file was modified after a writer last closed it.
    pub fn is_being_written(&mut self) -> bool {
        let Some(inotify) = &self.inotify else { return false };
        let mut buffer = [MaybeUninit::uninit(); 1_024];
        let mut events = inotify::Reader::new(inotify, &mut buffer);
        while let Ok(event) = events.next() {
            if Some(event.wd()) == self.watch_descriptor || event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                self.is_being_written = event.events().contains(ReadFlags::MODIFY);
            }
        }
        self.is_being_written
    }
}
