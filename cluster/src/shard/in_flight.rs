//! Limits the messages that this node has accepted for shards, but that are not committed yet, to what the disks can take.
//!
//! A disk that becomes low stops new publishes, but it must still store those in flight on every node. So each node may
//! always have its share of a part of `disk.reserve` in flight. It may have more while the disks report enough room.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rollcall_schema::ids::GroupId;
use rollcall_util::throttle::LogThrottle;
use tokio::sync::Notify;

use super::ShardRouter;
use crate::admission::WaitCause;

/// A message in flight takes this many times its size: it is written to the log and then to a file, and the reports of the
/// free space lag behind.
const DISK_BYTES_PER_MESSAGE_BYTE: u64 = 3;
/// A message that is too large to share the disks with others needs room only for the log and the file.
const DISK_BYTES_PER_LARGE_MESSAGE_BYTE: u64 = 2;
const TOO_LARGE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The total size of the messages in this node's queues and batches, for all shards.
#[derive(Debug, Default)]
pub(super) struct InFlightMessages {
    bytes: AtomicU64,
    /// This node's share of the reserve, as of the last batch. Below it, no disk's report has to be read.
    reserved_bytes: AtomicU64,
    waiter_count: AtomicUsize,
    released: Notify,
    too_large_warnings: LogThrottle,
}

/// Counts a message as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlightPermit {
    messages: Arc<InFlightMessages>,
    bytes: u64,
}

impl InFlightMessages {
    /// Counts a message regardless of the limit. Also returns the new total.
    pub(super) fn add(self: &Arc<Self>, bytes: u64) -> (InFlightPermit, u64) {
        let total_bytes = self.bytes.fetch_add(bytes, Ordering::SeqCst) + bytes;
        (InFlightPermit { messages: self.clone(), bytes }, total_bytes)
    }

    pub(super) fn set_reserved_bytes(&self, bytes: u64) {
        self.reserved_bytes.store(bytes, Ordering::Relaxed);
    }

    async fn wait_until_at_most(&self, max_bytes: u64) {
        // The count rises before the total is read, and a permit lowers the total before it reads the count. So at least
        // one of the two sees the other.
        let _waiter = WaiterGuard::new(&self.waiter_count);
        loop {
            let released = self.released.notified();
            if self.bytes.load(Ordering::SeqCst) <= max_bytes {
                return;
            }
            released.await;
        }
    }
}

/// Counts a waiting task, even one that is cancelled.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        WaiterGuard(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Clone for InFlightPermit {
    /// Counts the message once more, for a copy that goes to another shard.
    fn clone(&self) -> Self {
        self.messages.add(self.bytes).0
    }
}

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        self.messages.bytes.fetch_sub(self.bytes, Ordering::SeqCst);
        if self.messages.waiter_count.load(Ordering::SeqCst) > 0 {
            self.messages.released.notify_waiters();
        }
    }
}

impl ShardRouter {
    /// Checks that the disks can take one copy of a message for each of `shards`. Keep the permit until the commands are
    /// submitted, so that publishers on other threads cannot count on the same space.
    pub(crate) fn admit_message(
        &self,
        shards: impl Iterator<Item = GroupId> + Clone,
        message_bytes: usize,
    ) -> Result<InFlightPermit, WaitCause> {
        let bytes = (message_bytes * shards.clone().count()) as u64;
        let (permit, total_bytes) = self.in_flight.add(bytes);
        if total_bytes <= self.in_flight.reserved_bytes.load(Ordering::Relaxed) {
            return Ok(permit);
        }
        let Some((room_bytes, fullest)) = shards.map(|shard| (self.room_bytes(shard), shard)).min() else {
            return Ok(permit);
        };
        let limit_at = |disk_bytes_per_byte: u64| {
            (room_bytes / disk_bytes_per_byte).max(self.env.disk_space.max_in_flight_bytes()) / self.node_count()
        };
        let mut max_bytes = limit_at(DISK_BYTES_PER_MESSAGE_BYTE);
        if bytes > max_bytes {
            max_bytes = limit_at(DISK_BYTES_PER_LARGE_MESSAGE_BYTE);
        }
        if total_bytes <= max_bytes {
            return Ok(permit);
        }
        if bytes <= max_bytes {
            return Err(WaitCause::InFlight { max_bytes: max_bytes - bytes });
        }
        if self.in_flight.too_large_warnings.allows(TOO_LARGE_WARNING_INTERVAL) {
            tracing::warn!(
                shard = fullest.0,
                bytes,
                max_bytes,
                "a message is too large for the disk space that is left"
            );
        }
        Err(WaitCause::Disk(fullest))
    }

    /// Waits until [`WaitCause::InFlight`] no longer applies.
    pub(crate) async fn wait_for_in_flight_messages(&self, max_bytes: u64) {
        self.in_flight.wait_until_at_most(max_bytes).await;
    }

    /// Returns whether a shard has room now for a message that was acknowledged already, and so cannot be refused.
    ///
    /// Unlike a new message, it may go to a disk that is low. Otherwise the copy in its publisher's shard could keep
    /// that disk low for ever.
    pub(super) fn has_room_for_handoff(&self, shard: GroupId, message_bytes: usize) -> bool {
        let in_flight_bytes = self.in_flight.bytes.load(Ordering::SeqCst);
        let total_bytes = in_flight_bytes + message_bytes as u64;
        let is_within_reserve = total_bytes <= self.in_flight.reserved_bytes.load(Ordering::Relaxed);
        if is_within_reserve && !self.env.disk_space.is_low_anywhere() {
            return true;
        }
        // One message at a time may use this node's share and that of the others.
        let divisor = match in_flight_bytes {
            0 => DISK_BYTES_PER_LARGE_MESSAGE_BYTE,
            _ => DISK_BYTES_PER_MESSAGE_BYTE * self.node_count(),
        };
        total_bytes <= self.room_bytes(shard) / divisor
    }

    /// Returns how many bytes fit on the fullest disk that stores the shard's new messages.
    fn room_bytes(&self, shard: GroupId) -> u64 {
        let roster = self.env.replica.roster();
        let members = roster.shards().placement(shard).into_iter().flat_map(|placement| placement.members());
        self.env.admission.room_for_shard(shard, members)
    }

    fn node_count(&self) -> u64 {
        self.env.replica.roster().nodes().iter().count().max(1) as u64
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn waiter_continues_once_enough_permits_are_dropped() {
        let messages = Arc::new(InFlightMessages::default());
        let (first, _) = messages.add(60);
        let copy = first.clone();
        let (_third, total_bytes) = messages.add(30);
        assert_eq!(total_bytes, 150);
        let mut waiting = Box::pin(messages.wait_until_at_most(50));
        for permit in [first, copy] {
            assert!(waiting.as_mut().now_or_never().is_none());
            drop(permit);
        }
        assert!(waiting.now_or_never().is_some());
        assert_eq!(messages.waiter_count.load(Ordering::SeqCst), 0);
    }
}
