//! Notices when a client gives up its CONNECT, so that no work is done for it and it displaces nobody (P11).
//!
//! Between the CONNECT and the CONNACK, input is read but not handled. A stream that ends meanwhile was abandoned, unless
//! it has packets with a lasting effect: their client never meant to wait for the CONNACK.

use rollcall_access::NameProof;
use rollcall_cluster::ConnectAttempt;
use rollcall_proto::packet::Packet;
use rollcall_proto::session::ConnectRequest;
use rollcall_util::clock::boottime;

use super::framed::FramedTransport;

/// Reading stops before the CONNACK when this many bytes follow the CONNECT.
const MAX_READ_AHEAD_BYTES: usize = 64 << 10;
/// A CONNECT above this size counts among its connection's buffers. One with a token is smaller.
const MAX_UNCOUNTED_CONNECT_BYTES: u64 = 16 << 10;
/// A CONNECT is kept as it has arrived, and its user properties take up to three times as much when they are decoded.
const MEMORY_BYTES_PER_CONNECT_BYTE: u64 = 4;

/// A valid CONNECT that has no CONNACK yet.
pub(super) struct PendingConnect {
    pub attempt: ConnectAttempt,
    /// The memory that a large CONNECT takes, or 0.
    pub size_bytes: usize,
    /// Whether its authentication is expensive.
    has_password: bool,
    /// Whether subscriptions outlive the connection.
    is_persistent: bool,
    has_stream_ended: bool,
    /// Whether the claim has begun. From then on it must run to its end, so that a granted session is released.
    pub is_claiming: bool,
    /// Set once the client is admitted.
    pub name_proof: NameProof,
    /// Whether the admitted client's username was taken on trust.
    pub is_name_only_trusted: bool,
}

impl PendingConnect {
    /// Starts to watch the client of a CONNECT that has just been read.
    pub(super) fn new(request: &ConnectRequest, framed: &FramedTransport) -> Self {
        // The CONNECT may have waited in the socket, for example while this process was paused.
        let received_at = boottime() - framed.time_since_last_data();
        let received_bytes = framed.uncounted_traffic().received.bytes;
        let counted_bytes = if received_bytes > MAX_UNCOUNTED_CONNECT_BYTES { received_bytes } else { 0 };
        PendingConnect {
            attempt: ConnectAttempt::new(received_at),
            size_bytes: (MEMORY_BYTES_PER_CONNECT_BYTE * counted_bytes) as usize,
            has_password: request.password.is_some(),
            is_persistent: request.session_expiry_secs > 0,
            has_stream_ended: false,
            is_claiming: false,
            name_proof: NameProof::default(),
            is_name_only_trusted: false,
        }
    }

    pub(super) fn may_read_ahead(&self, framed: &FramedTransport) -> bool {
        !self.has_stream_ended && framed.buffered_input_bytes() < MAX_READ_AHEAD_BYTES
    }

    /// Reads what has arrived behind the CONNECT, to see whether the stream ends.
    pub(super) fn read_ahead(&mut self, framed: &mut FramedTransport) {
        while self.may_read_ahead(framed) {
            let buffered_before = framed.buffered_input_bytes();
            if framed.read(MAX_READ_AHEAD_BYTES).is_err() {
                self.on_stream_ended(framed);
            } else if framed.buffered_input_bytes() == buffered_before {
                break;
            }
        }
    }

    /// Returns whether no more work is to be done for this CONNECT.
    pub(super) fn is_over(&self) -> bool {
        self.attempt.is_expired() || (self.has_password && self.attempt.is_abandoned())
    }

    /// The transport reports the end again, so it is handled in its order if the session comes online.
    fn on_stream_ended(&mut self, framed: &FramedTransport) {
        self.has_stream_ended = true;
        let has_lasting_effect = |packet: Packet| {
            matches!(packet, Packet::Publish(_))
                || (self.is_persistent && matches!(packet, Packet::Subscribe(_) | Packet::Unsubscribe(_)))
        };
        if !framed.peek_packets().any(has_lasting_effect) {
            self.attempt.abandon();
        }
    }
}
