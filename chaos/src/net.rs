//! The network between the nodes: each node is known to the others by an address of this program's own, which carries
//! every byte on to it, or holds it up, one way between two nodes at a time. It needs no privileges, and nothing but the
//! nodes' own traffic on 127.0.0.1 passes here: clients reach every node, whatever it is cut off from.
//!
//! What is held up comes later and in order, as TCP makes of lost packets; what is closed meanwhile is closed when the way
//! is open again. A connection that is begun while its way is cut stays silent, and is closed then.

mod source;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 16 * 1024;
/// Chunks on their way at most; what comes beyond waits in the sender's kernel.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;
/// How long a sender waits before it sends a lost packet again: Linux's least.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
/// Each further loss of the same packet doubles the wait, so many times at most.
const MAX_CONSECUTIVE_LOSSES: u32 = 3;

/// What the way from one node to another is like.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LinkCondition {
    pub open: bool,
    pub delay: Duration,
    /// The part of the chunks that have to be sent again.
    pub loss: f64,
}

impl LinkCondition {
    pub const GOOD: Self = Self { open: true, delay: Duration::ZERO, loss: 0.0 };
    pub const CUT: Self = Self { open: false, ..Self::GOOD };
}

pub struct FaultyNetwork {
    size: usize,
    /// From each node to each other one.
    links: Arc<[watch::Sender<LinkCondition>]>,
    pids: Arc<Mutex<Vec<Option<u32>>>>,
    relays: Vec<JoinHandle<()>>,
}

impl FaultyNetwork {
    /// `fronts` are the addresses that the nodes advertise, `backs` those that they listen on.
    pub async fn start(relay_ports: &[u16], node_ports: &[u16]) -> Result<Self, String> {
        let size = relay_ports.len();
        let links = (0..size * size).map(|_| watch::channel(LinkCondition::GOOD).0).collect();
        let mut net = Self { size, links, pids: Arc::new(Mutex::new(vec![None; size])), relays: Vec::new() };
        for (node, (&relay_port, &node_port)) in relay_ports.iter().zip(node_ports).enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", relay_port)).await.map_err(|error| error.to_string())?;
            let relay = NodeRelay { node, node_port, size, links: Arc::clone(&net.links), pids: Arc::clone(&net.pids) };
            net.relays.push(tokio::spawn(relay.accept_loop(listener)));
        }
        Ok(net)
    }

    /// Says which process the node is now.
    pub fn register_process(&self, node: usize, pid: u32) {
        self.pids.lock()[node] = Some(pid);
    }

    pub fn set(&self, from: usize, to: usize, condition: LinkCondition) {
        self.links[from * self.size + to].send_replace(condition);
    }

    /// Both ways between two nodes.
    pub fn set_pair(&self, one: usize, other: usize, condition: LinkCondition) {
        self.set(one, other, condition);
        self.set(other, one, condition);
    }

    /// All ways to and from a node.
    pub fn set_all_links_of(&self, node: usize, condition: LinkCondition) {
        for other in (0..self.size).filter(|&other| other != node) {
            self.set_pair(node, other, condition);
        }
    }

    pub fn heal(&self) {
        for link in self.links.iter() {
            link.send_replace(LinkCondition::GOOD);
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

/// Where the other nodes reach one node.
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
                // Out of file descriptors, most likely: some will be free again.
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

/// The node whose process holds the other end.
async fn identify_source_node(stream: TcpStream, pids: Vec<Option<u32>>) -> std::io::Result<(TcpStream, Option<usize>)> {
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
    if is_cut(&outbound) || is_cut(&inbound) {
        // No handshake gets through: the first packet of it, or the answer, is lost.
        wait_until_open(&mut outbound).await;
        wait_until_open(&mut inbound).await;
        return;
    }
    let Ok(far) = TcpStream::connect(("127.0.0.1", node_port)).await else { return };
    if near.set_nodelay(true).and_then(|()| far.set_nodelay(true)).is_err() {
        return;
    }
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    tokio::join!(pump(near_in, far_out, outbound), pump(far_in, near_out, inbound));
}

async fn wait_until_open(link: &mut watch::Receiver<LinkCondition>) {
    // An error says that the net is gone: the nodes are, too.
    let _ = link.wait_for(|condition| condition.open).await;
}

async fn pump(mut input: OwnedReadHalf, mut output: OwnedWriteHalf, mut link: watch::Receiver<LinkCondition>) {
    let (sender, mut arriving) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);
    let current = link.clone();
    let reading = async move {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if !input.read_buf(&mut chunk).await.is_ok_and(|length| length > 0) {
                return;
            }
            let condition = *current.borrow();
            if sender.send((Instant::now() + condition.delay + retransmission_delay(condition.loss), chunk)).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((due, chunk)) = arriving.recv().await {
            sleep_until(due).await;
            wait_until_open(&mut link).await;
            if output.write_all(&chunk).await.is_err() {
                return;
            }
        }
        wait_until_open(&mut link).await;
        // If the other end is gone it has nothing to be told.
        let _ = output.shutdown().await;
    };
    tokio::pin!(writing);
    tokio::select! {
        () = &mut writing => {}
        () = reading => writing.await,
    }
}

/// For how long a chunk is held up by being lost.
fn retransmission_delay(loss: f64) -> Duration {
    let mut rng = rand::rng();
    let losses = (0..MAX_CONSECUTIVE_LOSSES).take_while(|_| loss > 0.0 && rng.random_bool(loss)).count() as u32;
    RETRANSMISSION_TIMEOUT * (2u32.pow(losses) - 1)
}

#[cfg(test)]
mod tests;
