//! Delivers the messages in the queues of shared subscriptions to their members.
//!
//! The leader of a queue's shard runs its `dispatcher`, which assigns the messages and commits their removal. Each node
//! with members keeps one `link` to it, over which it reports for all of them. A connection uses its [`SharedGroupMember`].
//!
//! Only the removal of a message is replicated. After a change of leader, the links tell the new dispatcher what their
//! members hold and have completed lately.

mod dead_letters;
pub(crate) mod dispatcher;
pub(crate) mod inspect;
pub(crate) mod link;
mod member;
pub(crate) mod room;
mod source;

pub use member::{Settlement, SharedGroupMember, SharedGroupMemberOptions, SharedGroupMessage};

/// The maximum number of frames that wait on a stream to a node. Each has at least one message, so the members' windows
/// are the tighter limit.
const MAX_QUEUED_ASSIGNMENT_FRAMES: usize = 65_536;
