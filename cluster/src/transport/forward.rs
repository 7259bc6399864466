//! Links: publishes for the sessions of other nodes. Ordered, windowed, acknowledged on receipt, sent again after a
//! reconnect; the receiver passes over what it had already.

mod link;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::node::{ForwardAck, ForwardFrame, ForwardOpen, Forwarded};
use rollcall_proto::time::BootTime;
use rollcall_state::message;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use crate::node::clock::boottime;
use crate::node::config::Config;
use crate::replica::Replica;
use crate::transport::peers::Peers;

pub use link::Link;

pub use crate::replica::parcel::Parcel;

/// Frames that may wait in the stream.
const FRAMES_AHEAD: usize = 16;
/// Before a node that could not be reached is tried again.
const RETRY: Duration = Duration::from_millis(50);
/// Between two looks at whether the other node's epoch has ended.
const LOOK: Duration = Duration::from_millis(500);

/// A link whose messages have not been acknowledged for this long is reported.
pub const LINK_STALL_THRESHOLD: Duration = Duration::from_secs(5);
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// All links of this node.
pub struct Links {
    config: Arc<Config>,
    replica: Arc<Replica>,
    peers: Peers,
    /// Tells one link's numbers from those of an earlier one.
    boots: AtomicU64,
    links: RwLock<BTreeMap<NodeId, Arc<Link>>>,
}

impl Links {
    pub(crate) fn new(config: Arc<Config>, replica: Arc<Replica>, peers: Peers) -> Arc<Self> {
        let boots = AtomicU64::new(rand::random::<u64>() >> 1 | 1);
        Arc::new(Links { config, replica, peers, boots, links: RwLock::default() })
    }

    /// The link to that node as it is now, made at first use; `None` while the node is not up: nobody is there. A message
    /// for the node's new epoch must not wait in the link to its old one: it would end with it.
    pub fn to(&self, node: NodeId) -> Option<Arc<Link>> {
        let epoch = {
            let roster = self.replica.roster();
            roster.node(node).map(|record| record.epoch()).filter(|epoch| roster.is_current(node, *epoch))?
        };
        let usable = |link: &&Arc<Link>| link.epoch == epoch && !link.has_ended();
        if let Some(link) = self.links.read().get(&node).filter(usable) {
            return Some(link.clone());
        }
        let mut links = self.links.write();
        if let Some(link) = links.get(&node).filter(usable) {
            return Some(link.clone());
        }
        let link = Arc::new(Link::new(epoch, &self.config));
        links.insert(node, link.clone());
        let sender = Sender {
            link: link.clone(),
            node,
            config: self.config.clone(),
            replica: self.replica.clone(),
            peers: self.peers.clone(),
            boot: self.boots.fetch_add(1, Ordering::Relaxed),
        };
        self.config.supervisor.spawn("link", sender.run());
        Some(link)
    }

    /// Messages that that node has not acknowledged.
    pub(crate) fn waiting_for(&self, node: NodeId) -> usize {
        self.links.read().get(&node).map_or(0, |link| link.waiting())
    }

    /// For how long that node has acknowledged none of the messages that wait for it.
    pub(crate) fn stalled_for(&self, node: NodeId) -> Duration {
        self.links.read().get(&node).map_or(Duration::ZERO, |link| link.stalled_for())
    }
}

struct Sender {
    link: Arc<Link>,
    node: NodeId,
    config: Arc<Config>,
    replica: Arc<Replica>,
    peers: Peers,
    boot: u64,
}

impl Sender {
    /// Until the other node's epoch has ended: what waits for it then would find no session.
    async fn run(self) {
        tokio::select! {
            () = self.transmit_all() => {}
            () = self.link.release_from_silence() => {}
            () = self.report_stalls() => {}
        }
        self.link.end();
    }

    async fn report_stalls(&self) {
        let mut was_stalled = false;
        loop {
            sleep(PROGRESS_CHECK_INTERVAL).await;
            self.link.check_progress();
            let is_stalled = self.link.stalled_for() >= LINK_STALL_THRESHOLD;
            if is_stalled == was_stalled {
                continue;
            }
            was_stalled = is_stalled;
            let node = self.replica.roster().node(self.node).map(|node| node.name.clone());
            if is_stalled {
                tracing::warn!(node, waiting = self.link.waiting(), "link to another node makes no progress");
            } else {
                tracing::info!(node, "link to another node makes progress again");
            }
        }
    }

    async fn transmit_all(&self) {
        while self.replica.roster().is_current(self.node, self.link.epoch) {
            if self.link.waiting() > 0 || timeout(LOOK, self.link.filled()).await.is_ok() {
                self.transmit().await;
                sleep(RETRY).await;
            }
        }
    }

    async fn ended(&self) {
        while self.replica.roster().is_current(self.node, self.link.epoch) {
            sleep(LOOK).await;
        }
    }

    /// Over one stream, until it breaks.
    async fn transmit(&self) {
        let Some(address) = self.replica.roster().node(self.node).map(|node| node.rpc_address.clone()) else { return };
        let Ok(mut client) = self.peers.client(&address) else { return };
        let (frames, receiver) = mpsc::channel(FRAMES_AHEAD);
        let mut next = self.link.first();
        let open = ForwardOpen { node: self.replica.me().0, boot: self.boot, first: next };
        if frames.send(ForwardFrame { open: Some(open), messages: Vec::new() }).await.is_err() {
            return;
        }
        let opening = client.forward(ReceiverStream::new(receiver));
        let mut acks = match timeout(self.config.rpc_timeout, opening).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return tracing::debug!(%status, %address, "the link cannot be opened"),
            Err(_) => return,
        };
        let listening = async {
            while let Some(Ok(ack)) = acks.next().await {
                self.link.note_busy(&ack.busy);
                self.link.acknowledge(ack.received);
            }
        };
        let sending = async {
            loop {
                let parcels = self.link.from(next);
                let Some((last, _)) = parcels.last() else {
                    self.link.filled().await;
                    continue;
                };
                next = last + 1;
                let now = boottime();
                let messages = parcels.iter().map(|(number, parcel)| to_wire(*number, parcel, now)).collect();
                if frames.send(ForwardFrame { open: None, messages }).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = listening => {}
            () = sending => {}
            () = self.ended() => {}
        }
    }
}

/// What this node has received from the others.
#[derive(Default)]
pub(crate) struct Received {
    senders: Mutex<BTreeMap<NodeId, Arc<Mutex<Inbound>>>>,
}

#[derive(Default)]
pub(crate) struct Inbound {
    boot: u64,
    received: u64,
    /// Number of the stream that speaks for the sender now; an older one is not listened to any more.
    stream: u64,
}

impl Received {
    /// A stream was opened; it gets the sender's record and its own number.
    pub(crate) fn open(&self, open: ForwardOpen) -> (Arc<Mutex<Inbound>>, u64) {
        let inbound = self.senders.lock().entry(open.node()).or_default().clone();
        let mut record = inbound.lock();
        if record.boot != open.boot {
            *record = Inbound { boot: open.boot, received: open.first.saturating_sub(1), stream: record.stream };
        }
        record.stream += 1;
        let stream = record.stream;
        drop(record);
        (inbound, stream)
    }
}

impl Inbound {
    /// Hands over what is new; `None` when another stream has taken over.
    pub(crate) fn take(&mut self, stream: u64, messages: Vec<Forwarded>, replica: &Replica) -> Option<ForwardAck> {
        if self.stream != stream {
            return None;
        }
        let now = boottime();
        let observer = replica.observer();
        let mut busy = Vec::new();
        let mut parcels = Vec::with_capacity(messages.len());
        for forwarded in messages {
            if forwarded.number <= self.received {
                continue;
            }
            self.received = forwarded.number;
            match from_wire(forwarded, now) {
                Some(parcel) => {
                    let connections = parcel.addressees.iter().map(|addressee| addressee.connection);
                    busy.extend(connections.filter(|connection| observer.is_busy(*connection)));
                    parcels.push(parcel);
                }
                None => tracing::error!("another node sent a malformed message; dropped"),
            }
        }
        observer.forwarded(parcels);
        busy.sort_unstable();
        busy.dedup();
        Some(ForwardAck { received: self.received, busy })
    }
}

fn to_wire(number: u64, parcel: &Parcel, now: BootTime) -> Forwarded {
    let Parcel { message, addressed, addressees } = parcel;
    let expires_in = message::expires_in(message, now);
    let message = Some(message::to_wire(message));
    Forwarded { number, message, expires_in, addressed: *addressed, addressees: addressees.clone() }
}

fn from_wire(forwarded: Forwarded, now: BootTime) -> Option<Parcel> {
    let Forwarded { message, expires_in, addressed, addressees, .. } = forwarded;
    let message = message::from_wire(message?, message::expires_at(expires_in, now))?;
    Some(Parcel { message: Arc::new(message), addressed, addressees })
}

#[cfg(test)]
mod tests;
