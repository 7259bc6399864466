//! The client's byte stream, cut into MQTT packets in both directions.

use std::io;
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use rollcall_proto::codec::{self, DecodeError, Decoder, EncodeError, OversizedPublish};
use rollcall_proto::message::{Message, OutgoingPublish};
use rollcall_proto::packet::{Packet, Version};
use rollcall_telemetry::traffic::{ConnectionTraffic, TRAFFIC_RECEIVED, TRAFFIC_SENT};

use super::recorder::PacketRecorder;
use super::traffic::UncountedTraffic;
use crate::listener::transport::{TransportReady, Transport, free_if_empty};

/// Bytes of the first read. Most CONNECTs are shorter, and when all clients connect at once, each of them takes this
/// much memory.
const INITIAL_READ_BYTES: u32 = 512;
/// Bytes of a read after a quiet time; reads grow while they fill their buffer.
const MIN_READ_BYTES: u32 = 4 << 10;
const MAX_READ_BYTES: u32 = 64 << 10;
/// Most bytes that are reserved at once for messages that are about to be written.
const MAX_WRITE_RESERVE_BYTES: usize = 64 << 10;
/// Bytes of a payload that takes a while to send even to a client that keeps up, such as the picture of a camera.
const LARGE_PAYLOAD_BYTES: usize = 64 << 10;
/// So many more bytes may wait after such a payload. Otherwise the messages at QoS 0 that follow it would be dropped.
const LARGE_PAYLOAD_ALLOWANCE_BYTES: usize = 4 << 20;
const MAX_UNSENT_REPLY_BYTES: usize = 1 << 20;
/// Reads that may be needed to find a DISCONNECT among the last packets.
const MAX_FINAL_READS: usize = 64;

/// How the client has ended its stream without a DISCONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndOfStream {
    /// It is closed, or broke.
    Closed,
    /// The client has closed it in the way that its transport has for that, such as a WebSocket's close frame.
    GracefulClose,
}

/// How the client takes what is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteState {
    Normal,
    /// More waits to be sent than should.
    Congested,
    /// Nothing arrives any more. What the client sent before that still counts.
    Broken,
}

pub(super) struct FramedTransport {
    transport: Transport,
    decoder: Decoder,
    input: BytesMut,
    /// Bytes still to come of a packet that is too large and is skipped.
    bytes_to_skip: u32,
    has_received: bool,
    /// There may be whole packets in `input`.
    has_undecoded: bool,
    /// Bytes of the next read.
    next_read_bytes: u32,
    output: BytesMut,
    /// A large payload was written since `output` was last empty.
    has_large_payload: bool,
    /// Bytes of packets other than PUBLISH that were written since `output` was last empty.
    unsent_reply_bytes: u32,
    write_state: WriteState,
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
            has_undecoded: false,
            next_read_bytes: INITIAL_READ_BYTES,
            output: BytesMut::new(),
            has_large_payload: false,
            unsent_reply_bytes: 0,
            write_state: WriteState::Normal,
            uncounted: UncountedTraffic::default(),
            recorder: PacketRecorder::default(),
        }
    }

    /// Whether the client has ever sent anything.
    pub(super) fn has_received(&self) -> bool {
        self.has_received
    }

    /// Whether there may be whole packets that were read and not decoded yet.
    pub(super) fn has_undecoded(&self) -> bool {
        self.has_undecoded
    }

    /// Whether the client has sent anything, or ended its stream, that was not handled yet.
    pub(super) fn has_unread(&self) -> bool {
        self.has_undecoded || self.transport.has_unread()
    }

    /// Whether [`Self::poll_ready`] has to be called although nothing is to be read.
    pub(super) fn is_writing(&self) -> bool {
        !self.output.is_empty() || self.transport.needs_flush()
    }

    /// Whether everything that was written has been handed to the transport.
    pub(super) fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    pub(super) fn is_broken(&self) -> bool {
        self.write_state == WriteState::Broken
    }

    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>, reading: bool) -> Poll<TransportReady> {
        self.transport.poll_ready(cx, reading, &self.output)
    }

    /// Reads once, if there is anything to read.
    ///
    /// # Errors
    /// The stream has ended.
    pub(super) fn read(&mut self) -> Result<(), EndOfStream> {
        match self.transport.try_read(&mut self.input, self.next_read_bytes as usize) {
            Ok(0) if self.transport.is_closed_gracefully() => Err(EndOfStream::GracefulClose),
            Ok(0) => Err(EndOfStream::Closed),
            Ok(read) => {
                TRAFFIC_RECEIVED.add_bytes(read);
                self.uncounted.received.bytes += read as u64;
                let read = read as u32;
                self.next_read_bytes =
                    if read >= self.next_read_bytes { MAX_READ_BYTES } else { MIN_READ_BYTES.max(read.next_power_of_two()) };
                self.has_received = true;
                self.has_undecoded = true;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(_) => Err(EndOfStream::Closed),
        }
    }

    /// The next packet; `None` until all of it has been read.
    ///
    /// # Errors
    /// [`DecodeError`]
    pub(super) fn decode(&mut self) -> Result<Option<Packet>, DecodeError> {
        if self.bytes_to_skip > 0 && !self.skip() {
            self.has_undecoded = false;
            return Ok(None);
        }
        let before = self.input.len();
        let decoded = self.decoder.decode(&mut self.input);
        if before - self.input.len() > MAX_READ_BYTES as usize {
            // Otherwise a small message that follows would keep the buffer of this large packet alive.
            self.input = BytesMut::from(&self.input[..]);
        }
        match &decoded {
            Ok(Some(_)) => self.uncounted.received.packets += 1,
            Ok(None) => self.has_undecoded = false,
            Err(_) => {}
        }
        decoded
    }

    /// Skips the PUBLISH that could not be decoded for its size, and says what its first bytes do; `None` until these
    /// have been read.
    ///
    /// # Errors
    /// It is another packet than a PUBLISH, or is malformed too.
    pub(super) fn skip_oversized(&mut self) -> Result<Option<OversizedPublish>, DecodeError> {
        let oversized = self.decoder.peek_oversized(&self.input)?;
        match &oversized {
            Some(oversized) => self.bytes_to_skip = oversized.size as u32,
            None => self.has_undecoded = false,
        }
        Ok(oversized)
    }

    /// Whether all that is to be skipped has come.
    fn skip(&mut self) -> bool {
        let available = self.input.len().min(self.bytes_to_skip as usize);
        self.input.advance(available);
        self.bytes_to_skip -= available as u32;
        self.bytes_to_skip == 0
    }

    /// The protocol version, once a CONNECT has said it.
    pub(super) fn version(&self) -> Option<Version> {
        self.decoder.version()
    }

    /// The DISCONNECT that the client may have sent after packets that can no longer be handled; these are dropped.
    pub(super) fn find_disconnect(&mut self) -> Option<Packet> {
        for _ in 0..MAX_FINAL_READS {
            while let Some(packet) = self.decode().ok()? {
                if matches!(packet, Packet::Disconnect(_)) {
                    return Some(packet);
                }
            }
            if self.transport.try_read(&mut self.input, MAX_READ_BYTES as usize).ok()? == 0 {
                return None;
            }
        }
        None
    }

    /// # Errors
    /// [`EncodeError`]
    pub(super) fn write(&mut self, packet: &Packet, version: Version) -> Result<(), EncodeError> {
        self.uncounted.sent.packets += 1;
        if !self.recorder.is_off() {
            self.recorder.record_sent(packet);
        }
        let before = self.output.len();
        codec::encode(packet, version, &mut self.output)?;
        self.unsent_reply_bytes = self.unsent_reply_bytes.saturating_add((self.output.len() - before) as u32);
        Ok(())
    }

    /// Whether the client sends requests without reading the replies. Nothing more is read until it does.
    pub(super) fn has_too_many_unsent_replies(&self) -> bool {
        self.unsent_reply_bytes as usize > MAX_UNSENT_REPLY_BYTES && self.output.len() > MAX_UNSENT_REPLY_BYTES
    }

    /// # Errors
    /// [`EncodeError`]
    pub(super) fn write_publish(&mut self, outgoing: &OutgoingPublish, version: Version) -> Result<(), EncodeError> {
        self.uncounted.sent.packets += 1;
        self.uncounted.sent.add_message(&outgoing.delivery.message, outgoing.delivery.qos);
        if !self.recorder.is_off() {
            self.recorder.record_sent_publish(outgoing);
        }
        self.has_large_payload |= outgoing.delivery.message.content_len() >= LARGE_PAYLOAD_BYTES;
        codec::encode_publish(&outgoing.parts(), version, &mut self.output)
    }

    /// Makes room for messages of so many bytes.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.output.reserve(bytes.min(MAX_WRITE_RESERVE_BYTES));
    }

    /// Hands the transport as much as it takes. Returns `true` while more than `most_unsent` bytes wait to be sent, `false`
    /// once all of them have been, and `None` otherwise.
    pub(super) fn flush(&mut self, max_unsent_bytes: usize) -> Option<bool> {
        if self.is_broken() {
            self.output.clear();
        }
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
        }
        let is_congested = self.output.len() > max_unsent_bytes + if self.has_large_payload { LARGE_PAYLOAD_ALLOWANCE_BYTES } else { 0 };
        // Once congested, it stays so until everything is sent: otherwise the state would flicker.
        let has_recovered = self.write_state == WriteState::Congested && self.output.is_empty();
        if self.is_broken() || !(is_congested || has_recovered) {
            return None;
        }
        self.write_state = if is_congested { WriteState::Congested } else { WriteState::Normal };
        Some(is_congested)
    }

    /// Nothing that is written arrives any more. What the client sent before that can still be read, and then the
    /// stream's end.
    pub(super) fn mark_write_failed(&mut self) {
        self.write_state = WriteState::Broken;
        self.output.clear();
    }

    /// Counts a message that the client has published.
    pub(super) fn count_received(&mut self, message: &Message) {
        self.uncounted.received.add_message(message, message.qos);
    }

    /// Adds this connection's traffic to the node's counters, and to its `own`.
    pub(super) fn flush_traffic_counters(&mut self, connection_traffic: &ConnectionTraffic) {
        self.uncounted.flush(connection_traffic);
    }

    /// Gives up empty buffers: an idle connection has none.
    pub(super) fn trim(&mut self) {
        free_if_empty(&mut self.input);
        free_if_empty(&mut self.output);
    }

    /// The transport, and the bytes that were not sent yet.
    pub(super) fn into_parts(self) -> (Transport, BytesMut) {
        (self.transport, self.output)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn disconnect_bytes_inside_skipped_payload_are_ignored() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        let mut framed = FramedTransport::new(Transport::Tcp(socket), 64);
        client.write_all(b"\x10\x0e\x00\x04MQTT\x04\x02\x00\x3c\x00\x02ab").await.unwrap();
        // 200 bytes: a topic of one letter, and a payload of what would be DISCONNECTs.
        client.write_all(&[b"\x30\xc8\x01\x00\x01t".as_slice(), &[0xE0, 0x00].repeat(40)].concat()).await.unwrap();
        poll_fn(|cx| framed.poll_ready(cx, true)).await;
        framed.read().unwrap();
        assert!(matches!(framed.decode(), Ok(Some(Packet::Connect(_)))));
        assert!(matches!(framed.decode(), Err(DecodeError::PacketTooLarge { .. })));
        assert!(framed.skip_oversized().unwrap().is_some());
        client.write_all(&[0xE0, 0x00].repeat(58)).await.unwrap();
        drop(client);
        assert_eq!(framed.find_disconnect(), None);
    }
}
