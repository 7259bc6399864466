//! What names or numbers something in a cluster. Each has a type of its own, so that none is taken for another.

use std::fmt::{Display, Formatter, LowerHex, Result};

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident($number:ty) $format:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $number);

        /// With the padding that is asked for: names in the registry have it.
        impl Display for $name {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                $format::fmt(&self.0, f)
            }
        }
    )*};
}

ids! {
    /// A node's random identity, kept on its disk. People see it in hexadecimal.
    NodeId(u64) LowerHex;
    /// Rises each time a node comes up; 0 while it is not.
    NodeEpoch(u64) Display;
    /// The place of an entry in the log of its group.
    LogIndex(u64) Display;
    /// A moment by a log: milliseconds that its leaders have counted. No clock that anybody sets has a say in it.
    LogTime(u64) Display;
    /// The number of a lifecycle event. They rise without a gap.
    Seq(u64) Display;
    /// Rises with each connection of a session. Whoever names an older one is refused.
    Epoch(u64) Display;
    /// A Raft group: the roster, or a shard, which are numbered from 1 on.
    GroupId(u32) Display;
    /// One of the places into which client ids and topics fall; each shard has an equal run of them.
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
    /// 0 before the first.
    #[must_use]
    pub fn previous(self) -> Self {
        Seq(self.0.saturating_sub(1))
    }
}

impl LogTime {
    /// Where a moment may be missing.
    pub const NEVER: LogTime = LogTime(0);

    #[must_use]
    pub const fn after(self, millis: u64) -> Self {
        LogTime(self.0.saturating_add(millis))
    }

    #[must_use]
    pub const fn before(self, millis: u64) -> Self {
        LogTime(self.0.saturating_sub(millis))
    }

    /// Milliseconds that have passed since then; 0 if that is still to come.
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
