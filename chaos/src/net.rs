//! Injects network faults between the nodes, without privileges.
//!
//! Each node advertises the port of a TCP relay in this process. The relay forwards or delays the bytes separately for
//! each direction between two nodes. Only traffic between nodes passes through it, so clients can still reach a
//! partitioned node.
//!
//! As with lost packets in TCP, delayed bytes arrive later and in order, and a close is delivered when the link
//! reopens. A connection that is opened across a cut link stays silent, and is closed when the link reopens.

mod source;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 16 * 1024;
/// How many chunks the relay holds for each direction of a connection. Further data waits in the sender's socket
/// buffer.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;
/// The delay that one lost packet causes: the minimum retransmission timeout of Linux.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// Each further loss of the same packet doubles the delay, up to this many losses.
const MAX_CONSECUTIVE_LOSSES: u32 = 3;

/// The first byte on a connection that carries live messages.
pub const LIVE_LINK_FIRST_BYTE: u8 = b'L';

/// Which connections a firewall drops, of those that the sender of a link opens. It affects both of their directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallFilter {
    None,
    /// New connections. Those for live messages count as new, because a node opens them only when it needs them.
    New,
    All,
}

/// The state of the one-way link from one node to another.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LinkCondition {
    /// While this is `false`, all data is held back.
    pub open: bool,
    pub delay: Duration,
    /// The probability that a chunk is delayed by a simulated retransmission.
    pub loss: f64,
    pub dropped_calls: CallFilter,
    /// A larger chunk is held back, with all that follows it, as a wrong MTU does.
    pub max_packet_bytes: usize,
    pub bytes_per_second: Option<u64>,
}

impl LinkCondition {
    pub const GOOD: Self = Self {
        open: true,
        delay: Duration::ZERO,
        loss: 0.0,
        dropped_calls: CallFilter::None,
        max_packet_bytes: usize::MAX,
        bytes_per_second: None,
    };
    pub const CUT: Self = Self { open: false, ..Self::GOOD };

    /// Returns whether the firewall lets through a connection that the sender of this link has opened.
    pub fn allows_call(&self, is_new: bool) -> bool {
        match self.dropped_calls {
            CallFilter::None => true,
            CallFilter::New => !is_new,
            CallFilter::All => false,
        }
    }

    /// Returns the delay of one chunk, including random retransmissions.
    pub fn sample_delay(&self) -> Duration {
        let is_lost = |_: &u32| self.loss > 0.0 && rand::random_bool(self.loss);
        let losses = (0..MAX_CONSECUTIVE_LOSSES).take_while(is_lost).count() as u32;
        self.delay + RETRANSMISSION_TIMEOUT * (2u32.pow(losses) - 1)
    }
}

/// The relays between all nodes, with an adjustable [`LinkCondition`] for each direction. Dropping it stops accepting
/// connections.
pub struct FaultyNetwork {
    size: usize,
    /// The condition of each link, at index `from * size + to`.
    links: Arc<[watch::Sender<LinkCondition>]>,
    pids: Arc<Mutex<Vec<Option<u32>>>>,
    relays: Vec<JoinHandle<()>>,
    /// What every link adds to the delay of its condition.
    base_delay: Duration,
}

impl FaultyNetwork {
    /// Starts a relay for each node. `relay_ports` are the ports that the nodes advertise, and `node_ports` those that
    /// they listen on.
    pub async fn start(relay_ports: &[u16], node_ports: &[u16]) -> std::io::Result<Self> {
        Self::start_with_delay(relay_ports, node_ports, Duration::ZERO).await
    }

    /// Like [`Self::start`], with links that delay all data by `base_delay` more than their condition says.
    pub async fn start_with_delay(
        relay_ports: &[u16],
        node_ports: &[u16],
        base_delay: Duration,
    ) -> std::io::Result<Self> {
        let size = relay_ports.len();
        let good = LinkCondition { delay: base_delay, ..LinkCondition::GOOD };
        let links = (0..size * size).map(|_| watch::channel(good).0).collect();
        let mut net =
            Self { size, links, pids: Arc::new(Mutex::new(vec![None; size])), relays: Vec::new(), base_delay };
        for (node, (&relay_port, &node_port)) in relay_ports.iter().zip(node_ports).enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", relay_port)).await?;
            let relay = NodeRelay { node, node_port, size, links: Arc::clone(&net.links), pids: Arc::clone(&net.pids) };
            net.relays.push(tokio::spawn(relay.accept_loop(listener)));
        }
        Ok(net)
    }

    /// Sets the current process id of `node`, by which the relays recognize its connections.
    pub fn register_process(&self, node: usize, pid: u32) {
        self.pids.lock()[node] = Some(pid);
    }

    /// Sets the condition of the one-way link from `from` to `to`.
    pub fn set(&self, from: usize, to: usize, condition: LinkCondition) {
        let delay = condition.delay + self.base_delay;
        self.links[from * self.size + to].send_replace(LinkCondition { delay, ..condition });
    }

    /// Sets the condition of both directions between two nodes.
    pub fn set_pair(&self, one: usize, other: usize, condition: LinkCondition) {
        self.set(one, other, condition);
        self.set(other, one, condition);
    }

    /// Sets the condition of all links to and from `node`.
    pub fn set_all_links_of(&self, node: usize, condition: LinkCondition) {
        for other in (0..self.size).filter(|&other| other != node) {
            self.set_pair(node, other, condition);
        }
    }

    /// Restores all links to [`LinkCondition::GOOD`].
    pub fn heal(&self) {
        for link in self.links.iter() {
            link.send_replace(LinkCondition { delay: self.base_delay, ..LinkCondition::GOOD });
        }
    }
}

impl Drop for FaultyNetwork {
    fn drop(&mut self) {
        for relay in &self.relays {
            relay.abort();
        }
    }
}

/// Accepts the connections from other nodes to one node.
struct NodeRelay {
    node: usize,
    node_port: u16,
    size: usize,
    links: Arc<[watch::Sender<LinkCondition>]>,
    pids: Arc<Mutex<Vec<Option<u32>>>>,
}

impl NodeRelay {
    async fn accept_loop(self, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => self.spawn_connection(stream),
                // Most likely the file descriptors have run out, so wait for some to be freed.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    fn spawn_connection(&self, stream: TcpStream) {
        let node = self.node;
        let node_port = self.node_port;
        let size = self.size;
        let links = Arc::clone(&self.links);
        let pids = self.pids.lock().clone();
        tokio::spawn(async move {
            let Ok((stream, Some(from))) = identify_source_node(stream, pids).await else { return };
            let outbound = links[from * size + node].subscribe();
            let inbound = links[node * size + from].subscribe();
            relay_connection(stream, node_port, outbound, inbound).await;
        });
    }
}

/// Finds the node whose process owns the other end of `stream`.
async fn identify_source_node(
    stream: TcpStream,
    pids: Vec<Option<u32>>,
) -> std::io::Result<(TcpStream, Option<usize>)> {
    let remote = stream.peer_addr()?;
    let local = stream.local_addr()?;
    let found = tokio::task::spawn_blocking(move || source::find_owner(remote, local, &pids)).await;
    Ok((stream, found.ok().flatten()))
}

async fn relay_connection(
    near: TcpStream,
    node_port: u16,
    mut outbound: watch::Receiver<LinkCondition>,
    mut inbound: watch::Receiver<LinkCondition>,
) {
    let is_cut = |link: &watch::Receiver<LinkCondition>| !link.borrow().open;
    if is_cut(&outbound) || is_cut(&inbound) || !outbound.borrow().allows_call(true) {
        // The TCP handshake would fail, because either the SYN or the SYN-ACK would be lost.
        wait_until(&mut outbound, |link| link.open && link.allows_call(true)).await;
        wait_until(&mut inbound, |link| link.open).await;
        return;
    }
    let Ok(far) = TcpStream::connect(("127.0.0.1", node_port)).await else { return };
    if near.set_nodelay(true).and_then(|()| far.set_nodelay(true)).is_err() {
        return;
    }
    let mut first_byte = [0];
    let is_live_link = near.peek(&mut first_byte).await.is_ok() && first_byte == [LIVE_LINK_FIRST_BYTE];
    let call = RelayedCall { link: outbound.clone(), is_live_link };
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    tokio::join!(pump(near_in, far_out, outbound, call.clone()), pump(far_in, near_out, inbound, call));
}

/// What a [`CallFilter`] needs to know about an open connection.
#[derive(Clone)]
struct RelayedCall {
    /// The link from the node that has opened it.
    link: watch::Receiver<LinkCondition>,
    is_live_link: bool,
}

async fn wait_until(link: &mut watch::Receiver<LinkCondition>, is_met: impl Fn(&LinkCondition) -> bool) {
    // An error means that the network was dropped, and with it the nodes.
    let _ = link.wait_for(is_met).await;
}

/// Copies one direction of a connection, subject to the condition of `link`.
async fn pump(
    mut input: OwnedReadHalf,
    mut output: OwnedWriteHalf,
    mut link: watch::Receiver<LinkCondition>,
    mut call: RelayedCall,
) {
    let (sender, mut arriving) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);
    let current = link.clone();
    let reading = async move {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if !input.read_buf(&mut chunk).await.is_ok_and(|length| length > 0) {
                return;
            }
            let condition = *current.borrow();
            if sender.send((Instant::now() + condition.sample_delay(), chunk)).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((due, chunk)) = arriving.recv().await {
            sleep_until(due).await;
            wait_until(&mut call.link, |link| link.allows_call(call.is_live_link)).await;
            wait_until(&mut link, |link| link.open && chunk.len() <= link.max_packet_bytes).await;
            let bytes_per_second = link.borrow().bytes_per_second;
            if let Some(rate) = bytes_per_second {
                sleep_until(Instant::now() + Duration::from_secs_f64(chunk.len() as f64 / rate as f64)).await;
            }
            if output.write_all(&chunk).await.is_err() {
                return;
            }
        }
        wait_until(&mut link, |link| link.open).await;
        // This only fails if the peer is already gone.
        let _ = output.shutdown().await;
    };
    tokio::pin!(writing);
    tokio::select! {
        () = &mut writing => {}
        () = reading => writing.await,
    }
}

#[cfg(test)]
mod tests;
