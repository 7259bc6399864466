//! The limit of open files, and the part of it that clients cannot use.
//!
//! The kernel gives each new file the lowest free descriptor. So if no client keeps one of the highest, those remain for
//! storage and peers, and nothing has to be counted.

use std::io;
use std::os::fd::AsRawFd as _;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::net::TcpStream;

/// The reserve is this fraction (1/N) of the limit, within the bounds below.
const RESERVE_DIVISOR: u64 = 16;
const MIN_RESERVED_DESCRIPTORS: u64 = 64;
const MAX_RESERVED_DESCRIPTORS: u64 = 4_096;

/// Who has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketUser {
    Device,
    /// Operators and probes may use half of the reserve, so that a full node can still be inspected.
    Operator,
}

/// Raises the soft limit of open files to the hard limit. If that fails, the limit stays as it is.
pub fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Returns whether an error means that the process or the system has no file descriptor left.
pub fn are_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether an accepted socket has a reserved descriptor, and must be closed.
pub fn is_in_reserve(stream: &TcpStream, user: SocketUser) -> bool {
    let Some(socket) = stream.system_socket() else { return false };
    // The limit is read each time, because `prlimit` can change it.
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    socket.as_raw_fd() as u64 >= first_reserved(limit, user)
}

fn first_reserved(limit: u64, user: SocketUser) -> u64 {
    let reserve = (limit / RESERVE_DIVISOR).clamp(MIN_RESERVED_DESCRIPTORS, MAX_RESERVED_DESCRIPTORS);
    match user {
        SocketUser::Device => limit.saturating_sub(reserve),
        SocketUser::Operator => limit.saturating_sub(reserve / 2),
    }
}
