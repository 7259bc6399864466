//! Passes a client's input to its session, so that it takes effect and is answered in the order sent (P17).
//!
//! A run of publishes, of SUBSCRIBEs or of UNSUBSCRIBEs is handled without waiting. Any other item waits in the
//! [backlog](super::backlog) until all before it are finished. Reading goes on meanwhile, because acknowledgements of
//! the server's messages never wait, and a PINGREQ not for long.

use std::time::Duration;

use rollcall_proto::codec::{DecodeError, OversizedPublish};
use rollcall_proto::packet::Packet;
use rollcall_proto::session::SessionClose;
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

use super::Connection;
use super::backlog::ClientInput;
use super::framed::EndOfStream;
use crate::accounting::drop_cause::DropCause;

/// The maximum number of packets handled in one turn. Output is flushed between turns, so a flood of input cannot delay
/// responses indefinitely.
const MAX_PACKETS_PER_TURN: usize = 256;
/// A PINGRESP overtakes earlier answers after this fraction (1/N) of the keep alive. Some clients give up after half.
const PING_WAIT_DIVISOR: u32 = 3;
/// How long the end of the stream waits for the confirmation of publishes that have been routed.
const MAX_CLOSE_WAIT: Duration = Duration::from_secs(2);

impl Connection {
    /// Reads once from the transport.
    pub(super) fn read_input(&mut self) {
        match self.framed.read() {
            Err(end) => self.on_end_of_stream(end),
            Ok(()) if self.framed.has_undecoded() => {}
            Ok(()) => self.session.record_progress(self.framed.take_received_bytes(), boottime()),
        }
    }

    pub(super) fn on_end_of_stream(&mut self, end: EndOfStream) {
        self.hold_back(ClientInput::EndOfStream(end), boottime());
    }

    /// Returns whether [`Self::handle_input`] has something to do.
    pub(super) fn has_ready_input(&self) -> bool {
        self.may_acknowledge_subscribe() || self.may_pop_backlog() || (self.framed.has_undecoded() && self.may_read())
    }

    /// Passes waiting and buffered input to the session for as long as it accepts it.
    pub(super) fn handle_input(&mut self) -> Option<Box<SessionClose>> {
        if self.may_acknowledge_subscribe() {
            self.acknowledge_subscribes();
            if let Some(close) = self.handle_actions() {
                return Some(close);
            }
        }
        if !self.framed.has_undecoded() && self.backlog.is_empty() {
            return None;
        }
        let now = boottime();
        if self.framed.has_undecoded() {
            self.listener.cluster.config().fleet_load.record_input(self.session.last_packet_at(), now);
            self.session.record_progress(self.framed.take_received_bytes(), now);
            self.mailbox.set_last_input_at(now);
        }
        let mut has_queued_subscribes = false;
        for _ in 0..MAX_PACKETS_PER_TURN {
            let input = if self.may_pop_backlog() { self.backlog.pop() } else { self.decode_input(now) };
            let Some(input) = input else {
                if self.framed.has_undecoded() && self.may_read() {
                    continue;
                }
                break;
            };
            if !has_queued_subscribes
                && !input.is_part_of_message_flow()
                && let Some(close) = self.deliver_own_messages()
            {
                return Some(close);
            }
            // The actions of consecutive SUBSCRIBEs stay queued, and are then submitted together.
            has_queued_subscribes = matches!(input, ClientInput::Packet(Packet::Subscribe(_)))
                && !self.authorization.has_external_authorizer();
            self.pass_to_session(input, now);
            if !has_queued_subscribes && let Some(close) = self.handle_actions() {
                return Some(close);
            }
        }
        if has_queued_subscribes { self.handle_actions() } else { None }
    }

    /// Decodes one item, and returns it unless it has to wait.
    #[inline]
    fn decode_input(&mut self, now: BootTime) -> Option<ClientInput> {
        if !self.framed.has_undecoded() || !self.may_read() {
            return None;
        }
        let input = match self.framed.decode() {
            Ok(packet) => {
                let packet = packet?;
                if !self.framed.recorder.is_off() {
                    self.record_received(&packet);
                }
                ClientInput::Packet(packet)
            }
            Err(error) => self.skip_or_reject(error)?,
        };
        if input.is_acknowledgement() || (self.backlog.is_empty() && self.may_handle(&input)) {
            return Some(input);
        }
        self.session.record_packet(now);
        self.hold_back(input, now);
        None
    }

    /// Skips an oversized PUBLISH if `listeners.NAME.oversize_action` is `drop`. Any other decode error ends the input.
    fn skip_or_reject(&mut self, error: DecodeError) -> Option<ClientInput> {
        let is_dropped = matches!(error, DecodeError::PacketTooLarge { .. })
            && self.listener.drops_oversized
            && self.session.is_online();
        match if is_dropped { self.framed.skip_oversized() } else { Err(error) } {
            Ok(oversized) => oversized.map(ClientInput::Oversized),
            Err(error) => Some(ClientInput::Malformed(Box::new(error))),
        }
    }

    fn hold_back(&mut self, input: ClientInput, now: BootTime) {
        let keep_alive = Duration::from_secs(self.session.keep_alive_secs().into());
        let max_wait = if input.is_last() {
            Some(MAX_CLOSE_WAIT)
        } else {
            (input.is_ping() && !keep_alive.is_zero()).then(|| keep_alive / PING_WAIT_DIVISOR)
        };
        self.backlog.push(input, max_wait.map(|max_wait| now + max_wait));
    }

    fn may_pop_backlog(&self) -> bool {
        self.backlog.front().is_some_and(|input| (input.is_last() || self.accepts_input()) && self.may_handle(input))
    }

    /// Returns whether the next item would not overtake an earlier one.
    #[inline]
    fn may_handle(&self, input: &ClientInput) -> bool {
        if self.retained.holds_input() {
            return false;
        }
        if matches!(input, ClientInput::Packet(packet) if self.session.can_pipeline(packet)) {
            return true;
        }
        let is_overdue = input.is_last() && self.backlog.is_close_overdue() && !self.session.has_pending_requests();
        self.publish_queue.is_idle() && (is_overdue || self.session.has_answered_all())
    }

    /// Delivers the messages that the client has published to itself, so that they precede the next answer.
    fn deliver_own_messages(&mut self) -> Option<Box<SessionClose>> {
        self.batch.as_ref()?;
        self.flush_batch();
        self.process_mailbox()
    }

    #[inline]
    fn pass_to_session(&mut self, input: ClientInput, now: BootTime) {
        match input {
            ClientInput::Packet(packet) => self.session.handle_packet(packet, now),
            ClientInput::Oversized(OversizedPublish { qos, packet_id, .. }) => {
                self.count_drop(DropCause::TooLargeToPublish);
                self.session.handle_oversized(qos, packet_id, now);
            }
            ClientInput::Malformed(error) => {
                tracing::debug!(%error, "received malformed packet");
                self.session.handle_decode_error(&error, self.framed.version());
            }
            ClientInput::EndOfStream(EndOfStream::SocketClosed) => self.session.handle_closed(),
            ClientInput::EndOfStream(EndOfStream::GracefulClose) => self.session.handle_graceful_close(),
        }
    }

    pub(super) fn answer_overdue_pings(&mut self, now: BootTime) {
        for _ in 0..self.backlog.expire(now) {
            self.session.handle_packet(Packet::PingReq, self.session.last_packet_at());
        }
    }

    /// Returns whether no backpressure applies to the client.
    fn accepts_input(&self) -> bool {
        !self.publish_queue.blocks_reading()
            && self.session.accepts_packets()
            && !self.framed.has_too_many_unsent_replies()
    }

    pub(super) fn may_read(&self) -> bool {
        self.accepts_input() && !self.backlog.is_full()
    }

    /// Pauses the keep alive while the client's input is not read because the broker makes it wait.
    pub(super) fn update_keep_alive(&mut self) {
        match (self.publish_queue.blocks_reading() || self.backlog.is_full(), self.session.is_keep_alive_paused()) {
            (true, false) => self.session.pause_keep_alive(boottime()),
            (false, true) => self.session.resume_keep_alive(boottime()),
            (true, true) | (false, false) => {}
        }
    }
}
