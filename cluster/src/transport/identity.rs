//! The headers by which a request names its caller and the node that it is meant for.
//!
//! An address does not identify a node: DNS can be stale, a pod can get another's address, and a node with an empty disk has a
//! new id. So the receiver rejects a request for another id, and the caller then [connects again](super::channel).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_util::clock::boottime;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

/// The caller's `cluster.rpc_advertise`. Older versions send neither header.
pub(super) const CALLER_HEADER: &str = "rollcall-caller";
/// The id of the intended receiver, in decimal. A request for whichever node has an address omits it.
pub(super) const RECIPIENT_HEADER: &str = "rollcall-recipient";
/// How a node rejects a request for another id. Callers recognize this text, which older versions use too.
const WRONG_RECIPIENT: &str = "the request is addressed to a different node id";
/// How long a caller counts as recent. Nodes call their members at least once a second.
const CALLER_TTL: Duration = Duration::from_secs(10);
/// How many callers are remembered. A further one replaces the least recent.
const MAX_RECENT_CALLERS: usize = 64;

/// Rejects a request that is meant for another node than `me`.
pub(crate) fn check_recipient(recipient: NodeId, me: NodeId) -> Result<(), Status> {
    if recipient == me { Ok(()) } else { Err(Status::failed_precondition(WRONG_RECIPIENT)) }
}

/// Like [`check_recipient`], for the recipient in a request's headers.
pub(crate) fn check_recipient_header(headers: &MetadataMap, me: NodeId) -> Result<(), Status> {
    let recipient = headers.get(RECIPIENT_HEADER).and_then(|id| id.to_str().ok()?.parse().ok());
    recipient.map_or(Ok(()), |id| check_recipient(NodeId(id), me))
}

pub(super) fn is_wrong_recipient(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && status.message() == WRONG_RECIPIENT
}

/// The addresses of the nodes that have recently called this one. A node that has lost its data, and has no `cluster.peers`,
/// finds its cluster through them. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct RecentCallers(Arc<watch::Sender<BTreeMap<String, LastCall>>>);

struct LastCall {
    at: BootTime,
    source: Option<IpAddr>,
}

impl RecentCallers {
    /// Records the caller that a request's headers name, and the IP address from which the request has come.
    pub(crate) fn record(&self, headers: &MetadataMap, source: Option<IpAddr>) {
        let Some(address) = headers.get(CALLER_HEADER).and_then(|address| address.to_str().ok()) else { return };
        let call = LastCall { at: boottime(), source };
        self.0.send_modify(|callers| {
            if let Some(last) = callers.get_mut(address) {
                *last = call;
                return;
            }
            let oldest = callers.iter().min_by_key(|(_, last)| last.at).map(|(address, _)| address.clone());
            if let Some(oldest) = oldest.filter(|_| callers.len() >= MAX_RECENT_CALLERS) {
                callers.remove(&oldest);
            }
            callers.insert(address.to_owned(), call);
        });
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        let now = boottime();
        let callers = self.0.borrow();
        callers.iter().filter(|(_, last)| now < last.at + CALLER_TTL).map(|(address, _)| address.clone()).collect()
    }

    /// Returns the IP address from which the node that advertises a host name has last called, with the advertised port.
    pub(super) fn last_socket_address(&self, advertised: &str) -> Option<SocketAddr> {
        let (_, port) = advertised.rsplit_once(':').filter(|_| advertised.parse::<SocketAddr>().is_err())?;
        Some(SocketAddr::new(self.0.borrow().get(advertised)?.source?, port.parse().ok()?))
    }

    /// Returns a receiver that is notified of each call.
    pub(crate) fn watch(&self) -> watch::Receiver<impl Sized + use<>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &'static str, value: &str) -> MetadataMap {
        let mut headers = MetadataMap::new();
        headers.insert(name, value.parse().unwrap());
        headers
    }

    #[test]
    fn only_a_request_for_another_id_is_rejected() {
        assert!(check_recipient_header(&MetadataMap::new(), NodeId(7)).is_ok());
        assert!(check_recipient_header(&headers(RECIPIENT_HEADER, "7"), NodeId(7)).is_ok());
        assert!(is_wrong_recipient(&check_recipient_header(&headers(RECIPIENT_HEADER, "8"), NodeId(7)).unwrap_err()));
    }

    #[test]
    fn number_of_callers_is_limited() {
        let callers = RecentCallers::default();
        for port in 0..2 * MAX_RECENT_CALLERS {
            callers.record(&headers(CALLER_HEADER, &format!("node:{port}")), None);
        }
        assert_eq!(callers.addresses().len(), MAX_RECENT_CALLERS);
    }
}
