//! The headers by which a request names its caller and the node that it is meant for.
//!
//! An address does not identify a node: DNS can be stale, a pod can get another's address, and a node with an empty disk has a
//! new id. So the receiver rejects a request for another id, and the caller then [connects again](super::channel).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::CallerLocation;
use rollcall_util::clock::boottime;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

/// The caller's `cluster.rpc_advertise`.
pub(super) const CALLER_HEADER: &str = "rollcall-caller";
/// The id of the intended receiver, in decimal. A request for whichever node has an address omits it.
pub(super) const RECIPIENT_HEADER: &str = "rollcall-recipient";
/// How a node rejects a request for another id. Callers recognize this text, so it must not change.
const WRONG_RECIPIENT: &str = "the request is addressed to a different node id";
/// How long a caller counts as recent. Nodes call their members at least once a second.
const CALLER_TTL: Duration = Duration::from_secs(10);
/// For how long a caller's new IP address is passed on to other nodes. It outlasts the usual DNS caches.
const MOVE_TTL: Duration = Duration::from_secs(60);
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
pub(crate) struct RecentCallers {
    calls: Arc<watch::Sender<BTreeMap<String, LastCall>>>,
    /// When and from where nodes have last called a third one.
    relayed: Arc<Mutex<BTreeMap<String, (BootTime, IpAddr)>>>,
}

struct LastCall {
    at: BootTime,
    /// `None` for a node that advertises an IP address.
    source: Option<IpAddr>,
    source_since: BootTime,
}

impl RecentCallers {
    /// Records the caller that a request's headers name, and the IP address from which the request has come.
    pub(crate) fn record(&self, headers: &MetadataMap, source: Option<IpAddr>) {
        let Some(address) = headers.get(CALLER_HEADER).and_then(|address| address.to_str().ok()) else { return };
        let now = boottime();
        let source = source.filter(|_| address.parse::<SocketAddr>().is_err());
        let call = LastCall { at: now, source, source_since: now };
        self.calls.send_modify(|callers| {
            if let Some(last) = callers.get_mut(address) {
                *last = if last.source == source { LastCall { at: now, ..*last } } else { call };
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
        self.calls.with(|callers| {
            callers.iter().filter(|(_, last)| now < last.at + CALLER_TTL).map(|(address, _)| address.clone()).collect()
        })
    }

    /// Returns the IP address from which the node that advertises a host name has last called, with the advertised port.
    pub(super) fn last_socket_address(&self, advertised: &str) -> Option<SocketAddr> {
        let (_, port) = advertised.rsplit_once(':')?;
        let direct = self.calls.with(|callers| callers.get(advertised).and_then(|last| Some((last.at, last.source?))));
        let (_, ip) = direct.max(self.relayed.lock().get(advertised).copied())?;
        Some(SocketAddr::new(ip, port.parse().ok()?))
    }

    /// Returns the callers whose IP addresses are new, for [`Self::record_relayed`] on other nodes.
    pub(crate) fn moved(&self) -> Vec<CallerLocation> {
        let now = boottime();
        let location = |(address, last): (&String, &LastCall)| {
            let ip = last.source.filter(|_| now < last.source_since + MOVE_TTL)?.to_string();
            Some(CallerLocation { rpc_address: address.clone(), ip, age_ms: now.since(last.at).as_millis() as u64 })
        };
        self.calls.with(|callers| callers.iter().filter_map(location).collect())
    }

    pub(crate) fn record_relayed(&self, moved: &[CallerLocation]) {
        let now = boottime();
        let mut relayed = self.relayed.lock();
        relayed.retain(|_, (called_at, _)| now < *called_at + MOVE_TTL);
        for location in moved.iter().take(MAX_RECENT_CALLERS) {
            let Ok(ip) = location.ip.parse() else { continue };
            let call = (now - Duration::from_millis(location.age_ms), ip);
            let known = relayed.entry(location.rpc_address.clone()).or_insert(call);
            *known = call.max(*known);
        }
    }

    /// Returns a receiver that is notified of each call.
    pub(crate) fn watch(&self) -> watch::Receiver<impl Sized + use<>> {
        self.calls.subscribe()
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
    fn new_address_is_passed_on_by_a_third_node() {
        let third = RecentCallers::default();
        for advertised in ["pod-1:7400", "192.0.2.9:7400"] {
            third.record(&headers(CALLER_HEADER, advertised), Some(IpAddr::from([192, 0, 2, 1])));
        }
        let callers = RecentCallers::default();
        callers.record_relayed(&third.moved());
        assert_eq!(callers.last_socket_address("pod-1:7400"), "192.0.2.1:7400".parse().ok());
        assert_eq!(callers.last_socket_address("192.0.2.9:7400"), None);
        assert!(callers.moved().is_empty() && callers.addresses().is_empty());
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
