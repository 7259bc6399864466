//! A publish on its way to the sessions of another node.

use std::sync::Arc;

use rollcall_proto::message::Message;
use rollcall_proto::schema::node::Addressee;

/// A message, and the clients on the other node that are to get it.
#[derive(Debug, Clone, PartialEq)]
pub struct Parcel {
    pub message: Arc<Message>,
    /// Only for the addressees; otherwise also for all live sessions that match.
    pub addressed: bool,
    /// Members of shared subscriptions that the sender has chosen.
    pub addressees: Vec<Addressee>,
}

impl Parcel {
    /// With this many addressees, further ones need a parcel of their own. Each names a filter of up to 64 KiB, so a parcel stays
    /// within the size of a frame.
    pub const MAX_ADDRESSEES: usize = 256;

    /// For all who match.
    pub fn for_matching(message: Arc<Message>) -> Self {
        Parcel { message, addressed: false, addressees: Vec::new() }
    }

    /// Bytes that it occupies. This is never less than it takes in a frame.
    pub(crate) fn weight(&self) -> usize {
        let addressee = |addressee: &Addressee| size_of::<Addressee>() + addressee.share.len();
        self.message.weight() + self.addressees.iter().map(addressee).sum::<usize>()
    }
}
