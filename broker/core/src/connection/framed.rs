//! Buffered MQTT framing on top of a client's transport: decodes packets from reads, and batches encoded packets into
//! writes.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use rollcall_proto::codec::{self, DecodeError, Decoder, EncodeError, OversizedPublish};
use rollcall_proto::message::{Delivery, MIN_SHARED_PAYLOAD_BYTES, Message, OutgoingPublish};
use rollcall_proto::packet::{Packet, Version};
use rollcall_telemetry::traffic::{ConnectionTraffic, TRAFFIC_RECEIVED, TRAFFIC_SENT};

use super::recorder::PacketRecorder;
use super::traffic::UncountedTraffic;
use crate::listener::failures::HandshakeFailure;
use crate::listener::transport::output::OutputBuffer;
use crate::listener::transport::{HasSocket as _, Transport, TransportReady, free_if_empty};

/// The size of the first read. It fits most CONNECTs, and is small because all clients may connect at the same time.
const INITIAL_READ_BYTES: u32 = 512;
/// The size of a read after an idle period. The size grows when a read fills its buffer.
const MIN_READ_BYTES: u32 = 4 << 10;
const MAX_READ_BYTES: u32 = 64 << 10;
/// A packet of this size can have 8,000 filters.
const MIN_LONG_PACKET_BYTES: usize = 32 << 10;
/// A PUBLISH of this size can have 50,000 user properties, each of which is less work than a filter.
const MIN_LONG_PUBLISH_BYTES: usize = 256 << 10;
/// The maximum that is reserved in advance for messages about to be written.
const MAX_WRITE_RESERVE_BYTES: usize = 64 << 10;
/// The size from which a payload for many subscribers is shared.
const MIN_SHARED_BROADCAST_BYTES: usize = 512;
/// The size from which a payload, such as a camera image, takes a while to send even to a fast client.
const LARGE_PAYLOAD_BYTES: usize = 64 << 10;
/// Raises the congestion threshold while a large payload is being sent. Otherwise the QoS 0 messages behind it would be
/// dropped.
const LARGE_PAYLOAD_ALLOWANCE_BYTES: usize = 4 << 20;
/// Reading stops while more than this many bytes of replies (packets other than PUBLISH) are unsent.
const MAX_UNSENT_REPLY_BYTES: usize = 1 << 20;
/// The maximum number of reads when searching the remaining input for a DISCONNECT.
const MAX_FINAL_READS: usize = 128;
/// The kernel's receive buffer for a client that waits while memory is short, and afterwards. Linux doubles both.
const REDUCED_RECEIVE_BUFFER_BYTES: usize = 16 << 10;
const RESTORED_RECEIVE_BUFFER_BYTES: usize = 1 << 20;

/// What the kernel may hold of a client's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnreadInput {
    /// The client is being read, so little waits.
    Uncounted,
    Counted,
    /// It is counted, and the receive buffer has been made small.
    Reduced,
}

/// How a client's stream ended when there was no DISCONNECT: with its transport's closing handshake, or without one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndOfStream {
    /// The socket was closed or failed.
    SocketClosed,
    /// The client used its transport's closing handshake, such as a WebSocket close frame.
    GracefulClose,
}

/// The state of the sending direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteState {
    Normal,
    /// More bytes are unsent than `session.write_buffer` allows.
    Congested,
    /// A write failed, so further output is discarded. Input is still handled.
    Broken,
}

/// A client's transport with its read and write buffers and its packet decoder.
pub(super) struct FramedTransport {
    transport: Transport,
    decoder: Decoder,
    input: BytesMut,
    /// The remaining bytes of an oversized packet that is being skipped.
    bytes_to_skip: u32,
    has_received: bool,
    has_replied: bool,
    /// The socket's count of bytes at the last call of [`Self::take_received_bytes`].
    reported_bytes: u32,
    /// Whether `input` may contain complete packets.
    has_undecoded: bool,
    next_read_bytes: u32,
    output: OutputBuffer,
    /// Whether a large payload was written since `output` was last empty.
    has_large_payload: bool,
    /// Bytes of packets other than PUBLISH that were written since `output` was last empty.
    unsent_reply_bytes: u32,
    write_state: WriteState,
    unread_input: UnreadInput,
    uncounted: UncountedTraffic,
    pub(super) recorder: PacketRecorder,
}

impl FramedTransport {
    pub(super) fn new(transport: Transport, max_packet_bytes: u32) -> Self {
        FramedTransport {
            transport,
            decoder: Decoder::new(max_packet_bytes as usize),
            input: BytesMut::new(),
            bytes_to_skip: 0,
            has_received: false,
            has_replied: false,
            reported_bytes: 0,
            has_undecoded: false,
            next_read_bytes: INITIAL_READ_BYTES,
            output: OutputBuffer::default(),
            has_large_payload: false,
            unsent_reply_bytes: 0,
            write_state: WriteState::Normal,
            unread_input: UnreadInput::Uncounted,
            uncounted: UncountedTraffic::default(),
            recorder: PacketRecorder::default(),
        }
    }

    /// Turns on TCP keep-alive. The connection works without it, so a failure is only logged.
    pub(super) fn enable_tcp_keepalive(&self, idle: Duration) {
        if let Err(error) = self.transport.socket().enable_keepalive(idle) {
            tracing::debug!(%error, "failed to enable TCP keep-alive");
        }
    }

    /// Makes the connection fail once the client has taken none of its output for `timeout`. A failure is only logged.
    pub(super) fn set_stall_timeout(&self, timeout: Duration) {
        if let Err(error) = self.transport.socket().set_stall_timeout(timeout) {
            tracing::debug!(%error, "failed to set TCP_USER_TIMEOUT");
        }
    }

    /// Returns whether the client has sent any bytes.
    pub(super) fn has_received(&self) -> bool {
        self.has_received
    }

    /// Returns whether any reply, such as a CONNACK, has been written.
    pub(super) fn has_replied(&self) -> bool {
        self.has_replied
    }

    /// Returns whether the client has closed the socket, even if there is unread input before that.
    pub(super) fn has_peer_closed(&self) -> bool {
        self.transport.socket().has_peer_closed()
    }

    /// Returns a lower bound of the time since the client's last bytes arrived on this machine.
    pub(super) fn time_since_last_data(&self) -> Duration {
        self.transport.socket().time_since_last_data()
    }

    /// Returns how many bytes have arrived on the socket since the last call.
    pub(super) fn take_received_bytes(&mut self) -> u32 {
        let total = self.transport.received_bytes();
        total.wrapping_sub(std::mem::replace(&mut self.reported_bytes, total))
    }

    /// Returns the size of the input and the output.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.input.len() + self.output.len()
    }

    pub(super) fn counts_unread_input(&self) -> bool {
        self.unread_input != UnreadInput::Uncounted
    }

    /// Returns how much input waits in the kernel, which counts towards the node's memory from now on. If that is more
    /// than `spare_bytes`, the kernel takes less in future.
    pub(super) fn count_unread_input(&mut self, spare_bytes: usize) -> usize {
        let bytes = self.transport.socket().count_unread_input();
        if self.unread_input != UnreadInput::Reduced {
            self.unread_input = UnreadInput::Counted;
            if bytes > spare_bytes.max(REDUCED_RECEIVE_BUFFER_BYTES) && spare_bytes < MAX_READ_BYTES as usize {
                self.unread_input = UnreadInput::Reduced;
                self.set_receive_buffer_bytes(REDUCED_RECEIVE_BUFFER_BYTES);
            }
        }
        bytes
    }

    #[inline]
    pub(super) fn forget_unread_input(&mut self) {
        match std::mem::replace(&mut self.unread_input, UnreadInput::Uncounted) {
            UnreadInput::Uncounted => return,
            UnreadInput::Counted => {}
            UnreadInput::Reduced => self.set_receive_buffer_bytes(RESTORED_RECEIVE_BUFFER_BYTES),
        }
        self.transport.socket().forget_unread_input();
    }

    fn set_receive_buffer_bytes(&self, bytes: usize) {
        if let Err(error) = self.transport.socket().set_receive_buffer_bytes(bytes) {
            tracing::debug!(%error, "failed to set SO_RCVBUF");
        }
    }

    /// Returns whether the next packet is complete, and so large that its items may take longer than a turn.
    #[inline]
    pub(super) fn has_long_packet(&self) -> bool {
        const PUBLISH_TYPE: u8 = 3;
        if self.input.len() < MIN_LONG_PACKET_BYTES {
            return false;
        }
        let min_bytes = if self.input[0] >> 4 == PUBLISH_TYPE { MIN_LONG_PUBLISH_BYTES } else { MIN_LONG_PACKET_BYTES };
        let is_long_and_complete = |bytes| (min_bytes..=self.input.len()).contains(&bytes);
        self.input.len() >= min_bytes
            && self.bytes_to_skip == 0
            && self.decoder.peek_len(&self.input).is_some_and(is_long_and_complete)
    }

    /// Returns the full size of the packet that is arriving, or 0 if complete ones may precede it.
    pub(super) fn incomplete_packet_bytes(&self) -> usize {
        self.decoder.peek_len(&self.input).filter(|_| !self.has_undecoded).unwrap_or_default()
    }

    pub(super) fn buffered_input_bytes(&self) -> usize {
        self.input.len()
    }

    /// Returns whether the read buffer may contain complete packets.
    pub(super) fn has_undecoded(&self) -> bool {
        self.has_undecoded
    }

    /// Returns whether there is unhandled input, including the end of the stream, in the buffer or the socket.
    pub(super) fn has_unread(&self) -> bool {
        self.has_undecoded || self.transport.has_unread()
    }

    /// Returns whether output is pending, so that [`Self::poll_ready`] must be called even when not reading.
    pub(super) fn is_writing(&self) -> bool {
        !self.output.is_empty() || self.transport.needs_flush()
    }

    /// Returns whether all output has been passed to the transport.
    pub(super) fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    pub(super) fn is_broken(&self) -> bool {
        self.write_state == WriteState::Broken
    }

    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>, reading: bool) -> Poll<TransportReady> {
        self.transport.poll_ready(cx, reading, &self.output)
    }

    /// Reads once from the transport, without blocking: about `max_bytes` at most, or the rest of a larger packet.
    ///
    /// # Errors
    /// Returns how the stream ended, if it has.
    pub(super) fn read(&mut self, max_bytes: usize) -> Result<(), EndOfStream> {
        let mut bytes = self.next_read_bytes as usize;
        if bytes > max_bytes {
            bytes = bytes.min(max_bytes.max(self.incomplete_packet_bytes().saturating_sub(self.input.len())));
        }
        match self.transport.try_read(&mut self.input, bytes) {
            Ok(0) if self.transport.is_closed_gracefully() => Err(EndOfStream::GracefulClose),
            Ok(0) => Err(EndOfStream::SocketClosed),
            Ok(read) => {
                TRAFFIC_RECEIVED.add_bytes(read);
                self.uncounted.received.bytes += read as u64;
                let read = read as u32;
                self.next_read_bytes = if read >= self.next_read_bytes {
                    MAX_READ_BYTES
                } else {
                    MIN_READ_BYTES.max(read.next_power_of_two())
                };
                self.has_received = true;
                self.has_undecoded = true;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(_) => Err(EndOfStream::SocketClosed),
        }
    }

    /// Decodes the next buffered packet, or returns `None` if it is incomplete.
    ///
    /// # Errors
    /// Returns an error if the packet is malformed or too large.
    pub(super) fn decode(&mut self) -> Result<Option<Packet>, DecodeError> {
        if self.bytes_to_skip > 0 && !self.skip() {
            self.has_undecoded = false;
            return Ok(None);
        }
        let before = self.input.len();
        let decoded = self.decoder.decode(&mut self.input);
        if before - self.input.len() > MAX_READ_BYTES as usize {
            // Move the rest to a new buffer. Otherwise a small message that follows would keep the large allocation
            // alive.
            self.input = BytesMut::from(&self.input[..]);
        }
        match &decoded {
            Ok(Some(_)) => self.uncounted.received.packets += 1,
            Ok(None) => self.has_undecoded = false,
            Err(_) => {}
        }
        decoded
    }

    /// Decodes a copy of the buffered input, up to the first packet that is incomplete or invalid.
    pub(super) fn peek_packets(&self) -> impl Iterator<Item = Packet> + use<> {
        let mut decoder = self.decoder.clone();
        let mut input = self.input.clone();
        std::iter::from_fn(move || decoder.decode(&mut input).ok().flatten())
    }

    /// Starts to skip an oversized PUBLISH and returns its header fields, or `None` if these are not buffered yet.
    ///
    /// # Errors
    /// Returns an error if the packet is not a PUBLISH, or if its header is malformed.
    pub(super) fn skip_oversized(&mut self) -> Result<Option<OversizedPublish>, DecodeError> {
        let oversized = self.decoder.peek_oversized(&self.input)?;
        match &oversized {
            Some(oversized) => self.bytes_to_skip = oversized.size as u32,
            None => self.has_undecoded = false,
        }
        Ok(oversized)
    }

    /// Discards buffered bytes of an oversized packet. Returns whether the whole packet has been skipped.
    fn skip(&mut self) -> bool {
        let available = self.input.len().min(self.bytes_to_skip as usize);
        self.input.advance(available);
        self.bytes_to_skip -= available as u32;
        self.bytes_to_skip == 0
    }

    /// Returns the protocol version, once a CONNECT has been decoded far enough.
    pub(super) fn version(&self) -> Option<Version> {
        self.decoder.version()
    }

    /// Recognizes the start of another protocol in place of the CONNECT.
    pub(super) fn detect_wrong_protocol(&self) -> Option<HandshakeFailure> {
        if self.version().is_some() { None } else { HandshakeFailure::instead_of_mqtt(&self.input) }
    }

    /// Searches the remaining input for a DISCONNECT, and discards all packets before it. Adds the publishes among them
    /// to `discarded_publishes`.
    pub(super) fn find_disconnect(&mut self, discarded_publishes: &mut usize) -> Option<Packet> {
        for _ in 0..MAX_FINAL_READS {
            while let Some(packet) = self.decode().ok()? {
                if matches!(packet, Packet::Disconnect(_)) {
                    return Some(packet);
                }
                *discarded_publishes += usize::from(matches!(packet, Packet::Publish(_)));
            }
            if self.transport.try_read(&mut self.input, MAX_READ_BYTES as usize).ok()? == 0 {
                return None;
            }
        }
        None
    }

    /// Encodes a packet into the write buffer.
    ///
    /// # Errors
    /// Returns an error if the packet is invalid in this protocol version.
    pub(super) fn write(&mut self, packet: &Packet, version: Version) -> Result<(), EncodeError> {
        self.uncounted.sent.packets += 1;
        if !self.recorder.is_off() {
            self.recorder.record_sent(packet);
        }
        self.has_replied = true;
        let before = self.output.len();
        codec::encode(packet, version, self.output.back_mut())?;
        self.unsent_reply_bytes = self.unsent_reply_bytes.saturating_add((self.output.len() - before) as u32);
        Ok(())
    }

    /// Returns whether the client is sending requests without reading the replies, in which case reading must stop.
    pub(super) fn has_too_many_unsent_replies(&self) -> bool {
        self.unsent_reply_bytes as usize > MAX_UNSENT_REPLY_BYTES && self.output.len() > MAX_UNSENT_REPLY_BYTES
    }

    /// Encodes a PUBLISH into the write buffer. `is_stored` is set for a message from an inbox or a retained scan.
    ///
    /// # Errors
    /// Returns an error if the message is invalid in this protocol version.
    pub(super) fn write_publish(
        &mut self,
        outgoing: &OutgoingPublish,
        is_stored: bool,
        version: Version,
    ) -> Result<(), EncodeError> {
        self.uncounted.sent.packets += 1;
        self.uncounted.sent.add_message(&outgoing.delivery.message, outgoing.delivery.qos);
        if !self.recorder.is_off() {
            self.recorder.record_sent_publish(outgoing);
        }
        self.has_large_payload |= outgoing.delivery.message.content_len() >= LARGE_PAYLOAD_BYTES;
        if !shares_payload(&outgoing.delivery, is_stored) {
            return codec::encode_publish(&outgoing.parts(), version, self.output.back_mut());
        }
        codec::encode_publish_head(&outgoing.parts(), version, self.output.back_mut())?;
        self.output.push_shared(outgoing.delivery.message.payload.clone());
        Ok(())
    }

    /// Reserves space in the write buffer for those of these messages that will be copied into it.
    pub(super) fn reserve<'a>(&mut self, deliveries: impl Iterator<Item = &'a Delivery>) {
        let copied = deliveries.filter(|delivery| !shares_payload(delivery, false));
        let bytes: usize = copied.map(|delivery| delivery.message.memory_bytes()).sum();
        self.output.back_mut().reserve(bytes.min(MAX_WRITE_RESERVE_BYTES));
    }

    /// Writes as much output as the transport accepts. Returns `Some(true)` while more than `max_unsent_bytes` remain,
    /// `Some(false)` when a congested connection has sent everything, and `None` otherwise.
    pub(super) fn flush(&mut self, max_unsent_bytes: usize) -> Option<bool> {
        if self.is_broken() {
            self.output = OutputBuffer::default();
        }
        let unsent_before = self.output.len();
        while !self.output.is_empty() {
            match self.transport.try_write(&self.output) {
                Ok(written) => {
                    TRAFFIC_SENT.add_bytes(written);
                    self.uncounted.sent.bytes += written as u64;
                    self.output.advance(written);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => self.mark_write_failed(),
            }
        }
        if self.output.is_empty() {
            self.has_large_payload = false;
            self.unsent_reply_bytes = 0;
        } else if self.output.len() < unsent_before / 4 * 3 {
            self.output.free_sent_bytes();
        }
        let is_congested = self.output.len()
            > max_unsent_bytes + if self.has_large_payload { LARGE_PAYLOAD_ALLOWANCE_BYTES } else { 0 };
        // Congestion ends only when the buffer is empty, so that the state does not flap.
        let has_recovered = self.write_state == WriteState::Congested && self.output.is_empty();
        if self.is_broken() || !(is_congested || has_recovered) {
            return None;
        }
        self.write_state = if is_congested { WriteState::Congested } else { WriteState::Normal };
        Some(is_congested)
    }

    /// Discards current and future output after a write error. Input can still be read up to the end of the stream.
    pub(super) fn mark_write_failed(&mut self) {
        self.write_state = WriteState::Broken;
        self.output = OutputBuffer::default();
    }

    /// Counts a message that the client has published.
    pub(super) fn count_received(&mut self, message: &Message) {
        self.uncounted.received.add_message(message, message.qos);
    }

    /// Returns the traffic since the last call of [`Self::flush_traffic_counters`].
    pub(super) fn uncounted_traffic(&self) -> &UncountedTraffic {
        &self.uncounted
    }

    /// Adds the traffic since the last call to the node's counters and to `connection_traffic`.
    pub(super) fn flush_traffic_counters(&mut self, connection_traffic: &ConnectionTraffic) {
        self.uncounted.flush(connection_traffic);
    }

    /// Frees empty buffers, so that an idle connection has none.
    pub(super) fn trim(&mut self) {
        free_if_empty(&mut self.input);
        self.output.trim();
    }

    /// Returns the transport and the unsent output.
    pub(super) fn into_parts(self) -> (Transport, OutputBuffer) {
        (self.transport, self.output)
    }
}

/// Returns whether the write buffer refers to the payload instead of copying it. A live message's payload is a slice of its
/// publisher's read buffer, and a reference keeps all of that allocated. So it is shared only if the copies would cost more.
#[inline]
fn shares_payload(delivery: &Delivery, is_stored: bool) -> bool {
    let bytes = delivery.message.payload.len();
    bytes >= MIN_SHARED_BROADCAST_BYTES
        && ((is_stored && bytes >= MIN_SHARED_PAYLOAD_BYTES) || delivery.is_costly_to_copy())
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use rollcall_util::net::{TcpListener, TcpStream};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn disconnect_bytes_inside_skipped_payload_are_ignored() {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        let mut framed = FramedTransport::new(Transport::Tcp(socket), 64);
        client.write_all(b"\x10\x0e\x00\x04MQTT\x04\x02\x00\x3c\x00\x02ab").await.unwrap();
        // A PUBLISH of 200 bytes with a one-letter topic, whose payload looks like a series of DISCONNECTs.
        client.write_all(&[b"\x30\xc8\x01\x00\x01t".as_slice(), &[0xE0, 0x00].repeat(40)].concat()).await.unwrap();
        poll_fn(|cx| framed.poll_ready(cx, true)).await;
        framed.read(usize::MAX).unwrap();
        assert!(matches!(framed.decode(), Ok(Some(Packet::Connect(_)))));
        assert!(matches!(framed.decode(), Err(DecodeError::PacketTooLarge { .. })));
        assert!(framed.skip_oversized().unwrap().is_some());
        client.write_all(&[0xE0, 0x00].repeat(58)).await.unwrap();
        drop(client);
        assert_eq!(framed.find_disconnect(&mut 0), None);
    }
}
