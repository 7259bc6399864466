//! Resolves host names without using the runtime's threads.
//!
//! The system's resolver blocks, and cannot be cancelled. On the runtime's blocking pool, abandoned lookups would take
//! the threads that storage needs. So each name has at most one lookup, on its own thread.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use crate::watch::WatchExt as _;

type LookupResult = Result<Vec<SocketAddr>, String>;

static RUNNING_LOOKUPS: Mutex<BTreeMap<String, watch::Receiver<Option<LookupResult>>>> = Mutex::new(BTreeMap::new());
/// Notified after a lookup has sent its result and left [`RUNNING_LOOKUPS`].
static LOOKUP_ENDED: Condvar = Condvar::new();

/// Returns the addresses of `host:port`. The caller must limit the time.
///
/// # Errors
/// If the name is unknown, or the resolver fails.
pub async fn resolve(host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host_and_port.parse() {
        return Ok(vec![address]);
    }
    let mut lookup = start_or_join_lookup(host_and_port)?;
    let result = lookup.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
    result.unwrap_or(Ok(Vec::new())).map_err(io::Error::other)
}

/// Like [`resolve`], but blocks the calling thread for at most `timeout`.
///
/// # Errors
/// `TimedOut`, or as for [`resolve`].
pub fn resolve_blocking(host_and_port: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host_and_port.parse() {
        return Ok(vec![address]);
    }
    let lookup = start_or_join_lookup(host_and_port)?;
    LOOKUP_ENDED.wait_while_for(&mut RUNNING_LOOKUPS.lock(), |_| lookup.with(Option::is_none), timeout);
    let result = lookup.get();
    result.ok_or(io::ErrorKind::TimedOut)?.map_err(io::Error::other)
}

fn start_or_join_lookup(host_and_port: &str) -> io::Result<watch::Receiver<Option<LookupResult>>> {
    let mut running = RUNNING_LOOKUPS.lock();
    if let Some(lookup) = running.get(host_and_port) {
        return Ok(lookup.clone());
    }
    let (sender, lookup) = watch::channel(None);
    let name = host_and_port.to_owned();
    std::thread::Builder::new().name("dns".into()).spawn(move || {
        let result = name.to_socket_addrs().map(Vec::from_iter).map_err(|error| error.to_string());
        let mut running = RUNNING_LOOKUPS.lock();
        running.remove(&name);
        sender.send_replace(Some(result));
        LOOKUP_ENDED.notify_all();
    })?;
    running.insert(host_and_port.to_owned(), lookup.clone());
    Ok(lookup)
}
