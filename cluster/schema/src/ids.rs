//! Newtypes for the identifiers, counters and positions used in a cluster, so that they cannot be mixed up.

use std::fmt::{Display, Formatter, LowerHex, Result};

/// Defines each newtype, and displays it with the given formatting trait.
macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident($number:ty) $format:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $number);

        /// Honours width and padding, which registry keys rely on.
        impl Display for $name {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                $format::fmt(&self.0, f)
            }
        }
    )*};
}

ids! {
    /// A node's random identifier, stored in its data directory. It is displayed in hexadecimal.
    NodeId(u64) LowerHex;
    /// Increases each time a node comes up. It is 0 while the node is not up.
    NodeEpoch(u64) Display;
    /// The position of an entry in the log of its Raft group.
    LogIndex(u64) Display;
    /// A timestamp in a Raft log: the milliseconds counted by its leaders, independent of any wall clock.
    LogTime(u64) Display;
    /// The sequence number of a lifecycle event. Events are numbered without gaps.
    Seq(u64) Display;
    /// Increases with each connection to a session. Commands with an older epoch are refused.
    Epoch(u64) Display;
    /// Identifies a Raft group: 0 is the roster, and shards are numbered from 1.
    GroupId(u32) Display;
    /// One of the hash buckets for client ids and topics. Each shard owns an equal range of them.
    Slot(u32) Display;
}

impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        NodeId(id)
    }
}

impl GroupId {
    pub const ROSTER: GroupId = GroupId(0);
}

/// Implements `next` for the newtypes that are counters.
macro_rules! numbers {
    ($($name:ident)*) => {$(
        impl $name {
            #[must_use]
            pub fn next(self) -> Self {
                $name(self.0 + 1)
            }
        }
    )*};
}

numbers! { NodeEpoch Epoch Seq }

impl Seq {
    /// Returns the preceding sequence number, saturating at 0.
    #[must_use]
    pub fn previous(self) -> Self {
        Seq(self.0.saturating_sub(1))
    }
}

impl LogTime {
    /// Stands for "no time" in a field that may be unset.
    pub const NEVER: LogTime = LogTime(0);

    /// Returns the time `millis` milliseconds later.
    #[must_use]
    pub const fn after(self, millis: u64) -> Self {
        LogTime(self.0.saturating_add(millis))
    }

    /// Returns the time `millis` milliseconds earlier, saturating at 0.
    #[must_use]
    pub const fn before(self, millis: u64) -> Self {
        LogTime(self.0.saturating_sub(millis))
    }

    /// Returns the milliseconds elapsed since `earlier`, or 0 if that is later.
    pub const fn since(self, earlier: LogTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_display_as_plain_numbers_with_padding() {
        assert_eq!(format!("{:06} {} {:x}", Seq(42), GroupId(7), 255), "000042 7 ff");
        assert_eq!(format!("{} {:04}", NodeId(0xabc), NodeId(0xabc)), "abc 0abc");
    }
}
