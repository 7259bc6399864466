//! Notices when a client gives up its CONNECT, so that no work is done for it and it displaces nobody (P11).
//!
//! Between the CONNECT and the CONNACK, input is read but not handled. A stream that ends meanwhile was abandoned, unless
//! it has packets with a lasting effect: their client never meant to wait for the CONNACK.

use rollcall_cluster::ConnectAttempt;
use rollcall_proto::packet::Packet;
use rollcall_proto::session::ConnectRequest;
use rollcall_util::clock::boottime;

use super::Connection;
use super::requests::PendingRequests;

/// Reading stops before the CONNACK when this many bytes follow the CONNECT.
const MAX_READ_AHEAD_BYTES: usize = 64 << 10;

/// A valid CONNECT that has no CONNACK yet.
pub(super) struct PendingConnect {
    pub attempt: ConnectAttempt,
    /// Whether its authentication is expensive.
    has_password: bool,
    /// Whether subscriptions outlive the connection.
    is_persistent: bool,
    pub has_stream_ended: bool,
    /// Whether the claim has begun. From then on it must run to its end, so that a granted session is released.
    pub is_claiming: bool,
}

impl Connection {
    /// Starts to watch the client of a CONNECT that has just been read.
    pub(super) fn begin_attempt(&mut self, request: &ConnectRequest) {
        let Some(state) = &mut self.connect_state else { return };
        // The CONNECT may have waited in the socket, for example while this process was paused.
        let received_at = boottime() - self.framed.time_since_last_data();
        state.pending = Some(PendingConnect {
            attempt: ConnectAttempt::new(received_at),
            has_password: request.password.is_some(),
            is_persistent: request.session_expiry_secs > 0,
            has_stream_ended: false,
            is_claiming: false,
        });
    }

    pub(super) fn pending_connect(&self) -> Option<&PendingConnect> {
        self.connect_state.as_ref()?.pending.as_ref()
    }

    pub(super) fn pending_connect_mut(&mut self) -> Option<&mut PendingConnect> {
        self.connect_state.as_mut()?.pending.as_mut()
    }

    /// Returns whether the transport is read only to see whether the stream ends.
    pub(super) fn may_read_ahead(&self) -> bool {
        self.session.is_claiming()
            && self.framed.buffered_input_bytes() < MAX_READ_AHEAD_BYTES
            && self.pending_connect().is_some_and(|pending| !pending.has_stream_ended)
    }

    /// Reads what has arrived behind the CONNECT, and closes the session if the client has given up. Returns whether the
    /// attempt goes on.
    pub(super) fn continue_attempt(&mut self) -> bool {
        while self.may_read_ahead() {
            let buffered_before = self.framed.buffered_input_bytes();
            if self.framed.read().is_err() {
                self.on_stream_ended_before_connack();
            } else if self.framed.buffered_input_bytes() == buffered_before {
                break;
            }
        }
        let is_over = |pending: &PendingConnect| {
            pending.attempt.is_expired() || (pending.has_password && pending.attempt.is_abandoned())
        };
        if self.pending_connect().is_some_and(is_over) {
            self.session.handle_closed();
        }
        !self.session.is_closed()
    }

    /// The transport reports the end again, so it is handled in its order if the session comes online.
    fn on_stream_ended_before_connack(&mut self) {
        let Some(pending) = self.connect_state.as_mut().and_then(|state| state.pending.as_mut()) else { return };
        pending.has_stream_ended = true;
        let has_lasting_effect = |packet: Packet| {
            matches!(packet, Packet::Publish(_))
                || (pending.is_persistent && matches!(packet, Packet::Subscribe(_) | Packet::Unsubscribe(_)))
        };
        if !self.framed.peek_packets().any(has_lasting_effect) {
            pending.attempt.abandon();
        }
    }

    /// Stops the work for a CONNECT whose connection is closing, such as its wait for a password hash.
    pub(super) fn cancel_attempt(&mut self) {
        let Some(pending) = self.pending_connect() else { return };
        pending.attempt.abandon();
        if !pending.is_claiming {
            self.requests = PendingRequests::default();
        }
    }
}
