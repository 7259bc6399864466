//! TCP between the nodes and their clients, as Linux behaves.
//!
//! turmoil's own TCP does not fit: there, a reset overtakes data and does not wake a blocked writer, and a partition drops
//! segments without retransmitting them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_chaos::net::{LIVE_LINK_FIRST_BYTE, LinkCondition};
use rollcall_platform::environment::{SimulatedListener, SimulatedStream};

use crate::{clock, disk};

const MAX_HEALTHY_LATENCY_MS: u64 = 6;
const DEFAULT_SOCKET_BUFFER_BYTES: usize = 4 << 20;
const FIRST_EPHEMERAL_PORT: u64 = 10_000;
/// A connection carries a bulk transfer once it has sent this much, and [`BULK_RATIO`] times what it has received.
const MIN_BULK_BYTES: usize = 32 << 10;
const BULK_RATIO: usize = 20;
const CLIENT_SIDE: usize = 0;
const SERVER_SIDE: usize = 1;

pub static NETWORK: LazyLock<Mutex<Network>> = LazyLock::new(Mutex::default);

/// A node's index, or `None` for the machine of the clients.
type Host = Option<usize>;
/// The number of a connection, and one of its sides.
type SocketId = (u64, usize);

#[derive(Default)]
pub struct Network {
    /// How many bytes a socket may have sent that its peer has not read, instead of the default.
    pub socket_buffer_bytes: Option<usize>,
    /// How many of the batches that nodes propose are lost, repeated or delayed, even on good links.
    pub faulty_proposal_percent: u32,
    /// The condition of each direction between two hosts. The default is [`LinkCondition::GOOD`].
    links: BTreeMap<(Host, Host), LinkCondition>,
    /// Whether a cut link refuses new connections, as an ICMP error does. Established ones ignore such errors, and stall.
    pub(crate) cut_links_reject: bool,
    /// The node that has last listened on each port.
    port_owners: BTreeMap<u16, usize>,
    /// Stands for DNS: a new connection to one of these ports reaches the port that it is mapped to.
    pub aliases: BTreeMap<u16, u16>,
    /// Bulk transfers to this node make no progress, while its other connections work.
    pub slow_receiver: Option<usize>,
    listeners: BTreeMap<u16, AcceptQueue>,
    connections: BTreeMap<u64, [Socket; 2]>,
    /// The sockets that have segments in flight.
    sending: BTreeSet<SocketId>,
    connection_count: u64,
    last_delivery_at: Duration,
}

#[derive(Default)]
struct AcceptQueue {
    connections: VecDeque<u64>,
    acceptor: Option<Waker>,
}

#[derive(Default)]
struct Socket {
    host: Host,
    port: u16,
    /// What this socket has sent, with the times of arrival.
    in_flight: VecDeque<(Duration, Segment)>,
    sent_bytes: usize,
    first_sent_byte: Option<u8>,
    /// How many of the sent bytes the peer has not read.
    unread_bytes: usize,
    received: VecDeque<u8>,
    last_data_at: Duration,
    is_established: bool,
    has_sent_end: bool,
    has_received_end: bool,
    is_reset: bool,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

impl Segment {
    fn payload_bytes(&self) -> usize {
        match self {
            Segment::Data(bytes) => bytes.len(),
            Segment::Syn | Segment::SynAck | Segment::Fin | Segment::Reset => 0,
        }
    }
}

impl Socket {
    /// Removes the next segment in flight, or only its first `max_bytes`.
    fn take_segment(&mut self, max_bytes: usize) -> Segment {
        match self.in_flight.front_mut() {
            Some((_, Segment::Data(bytes))) if bytes.len() > max_bytes => {
                Segment::Data(bytes.drain(..max_bytes).collect())
            }
            Some(_) | None => self.in_flight.pop_front().unwrap().1,
        }
    }
}

fn peer_of((connection, side): SocketId) -> SocketId {
    (connection, 1 - side)
}

fn wake(waker: &mut Option<Waker>) {
    waker.take().into_iter().for_each(Waker::wake);
}

impl Network {
    /// Sets the condition of the one-way link between two nodes.
    pub fn set_link(&mut self, from: usize, to: usize, condition: LinkCondition) {
        self.links.insert((Some(from), Some(to)), condition);
    }

    /// Returns how many connections a node has opened or attempted to other nodes so far.
    pub fn calls_to_other_nodes(&self, node: usize) -> usize {
        let is_call = |[client, server]: &&[Socket; 2]| client.host == Some(node) && server.host != client.host;
        self.connections.values().filter(is_call).count()
    }

    pub(crate) fn heal(&mut self) {
        self.links.clear();
        self.slow_receiver = None;
    }

    fn socket(&mut self, (connection, side): SocketId) -> &mut Socket {
        &mut self.connections.get_mut(&connection).unwrap()[side]
    }

    fn link_from(&mut self, id: SocketId) -> LinkCondition {
        if self.links.is_empty() {
            return LinkCondition::GOOD;
        }
        let hosts = self.hosts_of(id);
        self.links.get(&hosts).copied().unwrap_or(LinkCondition::GOOD)
    }

    fn is_slow_transfer(&mut self, id: SocketId) -> bool {
        let Some(slow_receiver) = self.slow_receiver else { return false };
        let sent_bytes = self.socket(id).sent_bytes;
        let receiver = self.socket(peer_of(id));
        receiver.host == Some(slow_receiver) && sent_bytes > MIN_BULK_BYTES.max(receiver.sent_bytes * BULK_RATIO)
    }

    fn send(&mut self, id: SocketId, segment: Segment) {
        let latency = Duration::from_millis(rand::random_range(0..=MAX_HEALTHY_LATENCY_MS));
        let arrival = clock::now() + latency + self.link_from(id).sample_delay();
        self.socket(id).in_flight.push_back((arrival, segment));
        self.sending.insert(id);
    }

    fn hosts_of(&mut self, id: SocketId) -> (Host, Host) {
        (self.socket(id).host, self.socket(peer_of(id)).host)
    }

    /// Returns whether a socket's next segment is due and can pass. One that cannot waits, as TCP's retransmissions do.
    fn can_deliver(&mut self, id: SocketId, now: Duration) -> bool {
        let caller_id = (id.0, CLIENT_SIDE);
        let caller = self.socket(caller_id);
        let is_new = !caller.is_established || caller.first_sent_byte == Some(LIVE_LINK_FIRST_BYTE);
        let link = self.link_from(id);
        if !link.open || !self.link_from(caller_id).allows_call(is_new) || self.is_slow_transfer(id) {
            return false;
        }
        let next = self.socket(id).in_flight.front();
        next.is_some_and(|(arrival, segment)| *arrival <= now && segment.payload_bytes() <= link.max_packet_bytes)
    }

    /// Delivers the segments that are due. The sockets on a thin link get equal shares of its bandwidth.
    pub(crate) fn deliver(&mut self, now: Duration) {
        let elapsed = now - std::mem::replace(&mut self.last_delivery_at, now);
        let sending = std::mem::take(&mut self.sending);
        let mut sockets_by_link: BTreeMap<(Host, Host), usize> = BTreeMap::new();
        for &id in &sending {
            if self.link_from(id).bytes_per_second.is_some() && self.can_deliver(id, now) {
                *sockets_by_link.entry(self.hosts_of(id)).or_default() += 1;
            }
        }
        for id in sending {
            let mut allowed_bytes = self.link_from(id).bytes_per_second.map_or(usize::MAX, |rate| {
                let socket_count = sockets_by_link.get(&self.hosts_of(id)).copied().unwrap_or(1);
                ((rate as f64 * elapsed.as_secs_f64()) as usize).div_ceil(socket_count)
            });
            while allowed_bytes > 0 && self.can_deliver(id, now) {
                let segment = self.socket(id).take_segment(allowed_bytes);
                allowed_bytes -= segment.payload_bytes();
                self.receive(peer_of(id), segment);
            }
            if !self.socket(id).in_flight.is_empty() {
                self.sending.insert(id);
            }
        }
    }

    fn receive(&mut self, id: SocketId, segment: Segment) {
        let is_closed = self.socket(id).is_closed;
        match segment {
            Segment::Syn => self.answer_syn(id),
            Segment::SynAck => self.socket(id).is_established = true,
            Segment::Data(_) if is_closed => self.send(id, Segment::Reset),
            Segment::Data(bytes) => {
                self.socket(id).received.extend(bytes);
                self.socket(id).last_data_at = clock::step_time();
            }
            Segment::Fin => self.socket(id).has_received_end = true,
            Segment::Reset => {
                self.socket(id).is_reset = true;
                wake(&mut self.socket(id).writer);
            }
        }
        wake(&mut self.socket(id).reader);
    }

    fn answer_syn(&mut self, id: SocketId) {
        let port = self.socket(id).port;
        let Some(queue) = self.listeners.get_mut(&port) else {
            self.socket(id).is_closed = true;
            return self.send(id, Segment::Reset);
        };
        queue.connections.push_back(id.0);
        wake(&mut queue.acceptor);
        self.socket(id).is_established = true;
        self.send(id, Segment::SynAck);
    }

    /// Closes a socket. If it has unread input, the connection is reset.
    fn close(&mut self, id: SocketId) {
        let socket = self.socket(id);
        if std::mem::replace(&mut socket.is_closed, true) {
            return;
        }
        let segment = if socket.received.is_empty() { Segment::Fin } else { Segment::Reset };
        self.send(id, segment);
    }

    fn unbind(&mut self, port: u16) {
        for connection in self.listeners.remove(&port).unwrap_or_default().connections {
            self.close((connection, SERVER_SIDE));
        }
    }

    /// Closes all sockets of a node whose process has ended.
    pub(crate) fn close_all(&mut self, node: usize) {
        self.listeners.retain(|port, _| self.port_owners.get(port) != Some(&node));
        let mut open = Vec::new();
        for (connection, sockets) in &self.connections {
            // A server's socket only exists once the SYN has arrived.
            let exists = |side: &usize| *side == CLIENT_SIDE || sockets[*side].is_established;
            let sides = [CLIENT_SIDE, SERVER_SIDE].into_iter().filter(exists);
            open.extend(sides.filter(|side| sockets[*side].host == Some(node)).map(|side| (*connection, side)));
        }
        open.into_iter().for_each(|id| self.close(id));
    }
}

/// A listening socket of a node.
pub(crate) struct Listener(SocketAddr);

impl Listener {
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let mut network = NETWORK.lock();
        if network.listeners.contains_key(&address.port()) {
            return Err(ErrorKind::AddrInUse.into());
        }
        network.listeners.insert(address.port(), AcceptQueue::default());
        network.port_owners.extend(clock::current_node().map(|node| (address.port(), node)));
        Ok(Listener(address))
    }
}

impl SimulatedListener for Listener {
    fn local_addr(&self) -> SocketAddr {
        self.0
    }

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedStream>, SocketAddr)> {
        let mut network = NETWORK.lock();
        let queue = network.listeners.get_mut(&self.0.port()).unwrap();
        let Some(connection) = queue.connections.pop_front() else {
            queue.acceptor = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let peer = (Ipv4Addr::LOCALHOST, network.socket((connection, CLIENT_SIDE)).port).into();
        Poll::Ready((Box::new(Stream((connection, SERVER_SIDE))), peer))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        NETWORK.lock().unbind(self.0.port());
    }
}

/// One side of a connection.
pub(crate) struct Stream(SocketId);

impl Stream {
    pub async fn connect(address: SocketAddr) -> io::Result<Box<dyn SimulatedStream>> {
        let stream = Self::send_syn(address.port());
        poll_fn(|cx| stream.poll_established(cx)).await?;
        Ok(Box::new(stream))
    }

    fn send_syn(port: u16) -> Self {
        let mut network = NETWORK.lock();
        let port = network.aliases.get(&port).copied().unwrap_or(port);
        network.connection_count += 1;
        let connection = network.connection_count;
        let local_port = FIRST_EPHEMERAL_PORT + connection % (u64::from(u16::MAX) - FIRST_EPHEMERAL_PORT);
        let client = Socket { host: clock::current_node(), port: local_port as u16, ..Socket::default() };
        let server = Socket { host: network.port_owners.get(&port).copied(), port, ..Socket::default() };
        network.connections.insert(connection, [client, server]);
        let id = (connection, CLIENT_SIDE);
        if network.cut_links_reject && !network.link_from(id).open {
            network.receive(id, Segment::Reset);
        } else {
            network.send(id, Segment::Syn);
        }
        Stream(id)
    }

    fn poll_established(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut network = NETWORK.lock();
        let socket = network.socket(self.0);
        if socket.is_established {
            Poll::Ready(Ok(()))
        } else if socket.is_reset {
            Poll::Ready(Err(ErrorKind::ConnectionRefused.into()))
        } else {
            socket.reader = Some(cx.waker().clone());
            Poll::Pending
        }
    }
}

impl SimulatedStream for Stream {
    fn local_addr(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, NETWORK.lock().socket(self.0).port).into()
    }

    fn is_readable(&self) -> bool {
        let mut network = NETWORK.lock();
        let socket = network.socket(self.0);
        !socket.received.is_empty() || socket.has_received_end || socket.is_reset
    }

    fn has_peer_closed(&self) -> bool {
        let mut network = NETWORK.lock();
        let socket = network.socket(self.0);
        socket.has_received_end || socket.is_reset
    }

    fn time_since_last_data(&self) -> Duration {
        clock::step_time().saturating_sub(NETWORK.lock().socket(self.0).last_data_at)
    }

    fn poll_peek(&self, cx: &mut Context<'_>, max_bytes: usize) -> Poll<io::Result<Vec<u8>>> {
        let mut network = NETWORK.lock();
        let socket = network.socket(self.0);
        if !socket.received.is_empty() || socket.has_received_end {
            let received = socket.received.make_contiguous();
            Poll::Ready(Ok(received[..max_bytes.min(received.len())].to_vec()))
        } else if socket.is_reset {
            Poll::Ready(Err(ErrorKind::ConnectionReset.into()))
        } else {
            socket.reader = Some(cx.waker().clone());
            Poll::Pending
        }
    }

    fn consume(&self, bytes: usize) {
        let mut network = NETWORK.lock();
        network.socket(self.0).received.drain(..bytes);
        let sender = network.socket(peer_of(self.0));
        sender.unread_bytes -= bytes;
        wake(&mut sender.writer);
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut network = NETWORK.lock();
        let buffer_bytes = network.socket_buffer_bytes.unwrap_or(DEFAULT_SOCKET_BUFFER_BYTES);
        let socket = network.socket(self.0);
        if socket.is_reset || socket.has_sent_end {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let room = buffer_bytes - socket.unread_bytes;
        if room == 0 || socket.host.is_some_and(disk::has_lost_power) {
            socket.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = room.min(bytes.len());
        socket.first_sent_byte = socket.first_sent_byte.or(bytes.first().copied());
        socket.sent_bytes += count;
        socket.unread_bytes += count;
        if count > 0 {
            network.send(self.0, Segment::Data(bytes[..count].to_vec()));
        }
        Poll::Ready(Ok(count))
    }

    fn shutdown(&self) {
        let mut network = NETWORK.lock();
        network.socket(self.0).has_sent_end = true;
        network.send(self.0, Segment::Fin);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        NETWORK.lock().close(self.0);
    }
}
