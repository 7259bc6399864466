//! Passes a client's input to its session, so that it takes effect and is answered in the order sent (P17).
//!
//! A run of publishes, of SUBSCRIBEs or of UNSUBSCRIBEs is handled without waiting. Any other item waits in the
//! [backlog](super::backlog) until all before it are finished, and so does any item while the client is held back.
//! Reading goes on meanwhile, because acknowledgements of the server's messages never wait, and a PINGREQ or the end of
//! the stream not for long.

use std::time::Duration;

use rollcall_proto::codec::{DecodeError, OversizedPublish};
use rollcall_proto::packet::{Packet, QoS};
use rollcall_proto::session::SessionClose;
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

use super::backlog::{ClientInput, STALL_CHECK_INTERVAL};
use super::deliver::InboxWait;
use super::framed::EndOfStream;
use super::subscribe::needs_commit;
use super::{Connection, LongWorkState};
use crate::accounting::drop_cause::DropCause;

/// The maximum number of packets handled in one turn. Output is flushed between turns, so a flood of input cannot delay
/// responses indefinitely.
const MAX_PACKETS_PER_TURN: usize = 256;
/// A turn also ends after this time, which is checked whenever this many packets have been handled.
const MAX_TURN_TIME: Duration = Duration::from_millis(5);
const PACKETS_PER_TIME_CHECK: usize = 16;
/// A PINGRESP overtakes earlier answers after this fraction (1/N) of the keep alive. Some clients give up after half.
const PING_WAIT_DIVISOR: u32 = 3;
/// How long a PINGREQ waits instead if the client has no keep alive.
const MAX_PING_WAIT_WITHOUT_KEEP_ALIVE: Duration = Duration::from_secs(5);
/// How long the end of the stream waits for rate limits, and for the confirmation of publishes that have been routed.
const MAX_CLOSE_WAIT: Duration = Duration::from_secs(2);
/// How long the input before the end of the stream may stand still until it is discarded. It outlasts a failover.
const MAX_STALL: Duration = Duration::from_secs(5);
/// The same while an almost full disk holds publishes back, which does not pass in seconds.
const MAX_STALL_ON_LOW_DISK: Duration = Duration::from_secs(2);

impl Connection {
    /// Reads once from the transport.
    pub(super) fn read_input(&mut self) {
        if !self.admit_input() {
            return;
        }
        let buffered_before = self.framed.buffered_input_bytes();
        match self.framed.read(self.client.listener.memory.max_waiting_input_bytes()) {
            Err(end) => self.on_end_of_stream(end),
            Ok(()) if self.framed.has_undecoded() => {
                self.pace_input(self.framed.buffered_input_bytes() - buffered_before)
            }
            Ok(()) => self.client.session.record_progress(self.framed.take_received_bytes(), boottime()),
        }
    }

    /// Restarts the keep alive if input is waiting in the socket. After a pause of this node, the timer may come first.
    pub(super) fn credit_unread_input(&mut self, now: BootTime) {
        if self.service_period.is_some() && self.may_read() && self.framed.has_unread() {
            self.client.session.record_packet(now);
        }
    }

    pub(super) fn on_end_of_stream(&mut self, end: EndOfStream) {
        self.hold_back(ClientInput::EndOfStream(end), boottime());
    }

    /// Returns whether [`Self::handle_input`] has something to do.
    pub(super) fn has_ready_input(&self) -> bool {
        self.deliveries.may_acknowledge_subscribe()
            || self.may_pop_backlog()
            || (self.framed.has_undecoded() && self.may_read())
    }

    /// Passes waiting and buffered input to the session for as long as it accepts it.
    pub(super) fn handle_input(&mut self) -> Option<Box<SessionClose>> {
        if self.deliveries.may_acknowledge_subscribe() {
            self.deliveries.acknowledge_subscribes(&mut self.client);
            if let Some(close) = self.handle_actions() {
                return Some(close);
            }
        }
        if !self.framed.has_undecoded() && self.backlog.is_empty() {
            return None;
        }
        let now = boottime();
        if self.framed.has_undecoded() {
            self.client.session.record_progress(self.framed.take_received_bytes(), now);
            self.client.mailbox.set_last_input_at(now);
        }
        let mut has_queued_subscribes = false;
        for count in 1..=MAX_PACKETS_PER_TURN {
            if count % PACKETS_PER_TIME_CHECK == 0 && boottime().since(now) >= MAX_TURN_TIME {
                self.long_work = LongWorkState::Pending;
                break;
            }
            let input = if self.may_pop_backlog() {
                self.backlog.pop()
            } else if self.framed.has_long_packet() && self.long_work != LongWorkState::Admitted && self.may_read() {
                // It waits before it is decoded, because the packets of many clients can be complete at the same moment.
                self.long_work = LongWorkState::Pending;
                break;
            } else {
                self.decode_input(now)
            };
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
                && !self.client.authorization.has_external_authorizer();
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
        // Decoding consumes the bytes that identify another protocol.
        let wrong_protocol = self.framed.detect_wrong_protocol();
        let input = match self.framed.decode() {
            Ok(packet) => {
                let packet = packet?;
                if !self.framed.recorder.is_off() {
                    self.record_received(&packet);
                }
                ClientInput::Packet(packet)
            }
            Err(error) => {
                if let Some(failure) = wrong_protocol {
                    self.client.listener.handshake_failures.report(failure, self.client.peername, &error);
                }
                self.skip_or_reject(error)?
            }
        };
        if (input.is_acknowledgement() && !self.waits_for_inbox(&input))
            || (self.backlog.is_empty() && self.may_pass(&input))
        {
            return Some(input);
        }
        self.client.session.record_packet(now);
        self.hold_back(input, now);
        None
    }

    /// Skips an oversized PUBLISH if `listeners.NAME.oversize_action` is `drop`. Any other decode error ends the input.
    fn skip_or_reject(&mut self, error: DecodeError) -> Option<ClientInput> {
        let is_dropped = matches!(error, DecodeError::PacketTooLarge { .. })
            && self.client.listener.drops_oversized
            && self.client.session.is_online();
        match if is_dropped { self.framed.skip_oversized() } else { Err(error) } {
            Ok(oversized) => oversized.map(ClientInput::Oversized),
            Err(error) => Some(ClientInput::Malformed(Box::new(error))),
        }
    }

    fn hold_back(&mut self, input: ClientInput, now: BootTime) {
        let max_ping_wait =
            || self.keep_alive().map_or(MAX_PING_WAIT_WITHOUT_KEEP_ALIVE, |keep_alive| keep_alive / PING_WAIT_DIVISOR);
        let max_wait = if input.is_last() { Some(MAX_CLOSE_WAIT) } else { input.is_ping().then(max_ping_wait) };
        let was_stopped = self.backlog.awaits_stall_check();
        self.backlog.push(input, max_wait, self.client.listener.memory.max_waiting_input_bytes(), now);
        // Behind a full backlog, only the socket shows the end. Asking it costs a system call, so not for every packet.
        if self.backlog.has_end() || (!was_stopped && self.backlog.is_full() && self.framed.has_peer_closed()) {
            self.backlog.record_end(now);
        }
    }

    fn keep_alive(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.client.session.keep_alive_secs().into()))
            .filter(|keep_alive| !keep_alive.is_zero())
    }

    fn may_pop_backlog(&self) -> bool {
        // An acknowledgement is in the backlog only if it has waited for the inbox.
        let is_released_ack = |input: &ClientInput| input.is_acknowledgement() && !self.waits_for_inbox(input);
        self.backlog.front().is_some_and(|input| self.may_pass(input) || is_released_ack(input))
    }

    /// Returns whether the next item can be passed to the session now. Backpressure applies only to items that cause work.
    #[inline]
    fn may_pass(&self, input: &ClientInput) -> bool {
        (self.accepts_input() || input.is_last() || input.is_ping())
            && self.may_handle(input)
            && !self.waits_for_inbox(input)
    }

    #[inline]
    fn waits_for_inbox(&self, input: &ClientInput) -> bool {
        match self.deliveries.inbox_wait {
            None => false,
            Some(InboxWait::HoldsAll) => match input {
                ClientInput::Packet(Packet::Subscribe(subscribe)) => !needs_commit(&self.client, subscribe),
                // It has no answer, and the client would not send it again if the connection ended during the wait.
                ClientInput::Packet(Packet::Publish(publish)) => publish.qos > QoS::AtMostOnce,
                _ => true,
            },
            Some(InboxWait::Abandoned) => {
                // The inbox has the packet ids by which a repetition is recognized.
                input.is_inbound_qos2()
                    || matches!(input, ClientInput::Packet(packet) if self.deliveries.retained.is_changed_by(packet, &self.client.session))
            }
        }
    }

    /// Returns whether the next item would not overtake an earlier one.
    #[inline]
    fn may_handle(&self, input: &ClientInput) -> bool {
        if self.deliveries.is_input_held_by_retained() {
            return false;
        }
        if matches!(input, ClientInput::Packet(packet) if self.client.session.can_pipeline(packet)) {
            return true;
        }
        let is_overdue =
            input.is_last() && self.backlog.is_close_overdue() && !self.client.session.has_pending_requests();
        self.publishes.queue.is_idle() && (is_overdue || self.client.session.has_answered_all())
    }

    /// Delivers the messages that the client has published to itself, so that they precede the next answer.
    fn deliver_own_messages(&mut self) -> Option<Box<SessionClose>> {
        if !self.publishes.has_published() {
            return None;
        }
        self.publishes.flush_batch(&self.client);
        self.process_mailbox()
    }

    #[inline]
    fn pass_to_session(&mut self, input: ClientInput, now: BootTime) {
        match input {
            // It is for a message of an earlier connection, which is sent again when the inbox is open.
            input if self.deliveries.inbox_wait.is_some() && input.is_acknowledgement() => {}
            ClientInput::Packet(packet) => self.client.session.handle_packet(packet, now),
            ClientInput::Oversized(OversizedPublish { qos, packet_id, .. }) => {
                self.client.count_drop(DropCause::TooLargeToPublish);
                self.client.session.handle_oversized(qos, packet_id, now);
            }
            ClientInput::Malformed(error) => {
                tracing::debug!(%error, "received malformed packet");
                self.client.session.handle_decode_error(&error, self.framed.version());
            }
            ClientInput::EndOfStream(EndOfStream::SocketClosed) => self.client.session.handle_closed(),
            ClientInput::EndOfStream(EndOfStream::GracefulClose) => self.client.session.handle_graceful_close(),
        }
    }

    pub(super) fn answer_overdue_pings(&mut self, now: BootTime) {
        for _ in 0..self.backlog.expire(now) {
            self.client.session.handle_packet(Packet::PingReq, self.client.session.last_packet_at());
        }
    }

    /// Ends the connection of a client that has left while its input stands still, so that its will is not held up.
    pub(super) fn check_stalled_input(&mut self, now: BootTime) {
        let Some(stalled_for) = self.backlog.poll_stall(now) else { return };
        if !self.backlog.has_end() && !self.framed.has_peer_closed() {
            // Pings are not read now, so only TCP can find out whether the client is dead.
            if let Some(keep_alive) = self.keep_alive().filter(|_| stalled_for == STALL_CHECK_INTERVAL) {
                self.framed.enable_tcp_keepalive(keep_alive * 3 / 2);
            }
            return;
        }
        self.backlog.record_end(now);
        if stalled_for >= MAX_STALL && self.deliveries.is_input_held_by_retained() {
            // The retained messages may wait for an unavailable shard. Their scans go on after the connection has ended.
            self.deliveries.retained.release_input();
            return self.backlog.record_progress();
        }
        // A rate limit and a subscription end by themselves.
        let will_advance = self.may_pop_backlog()
            || (self.publishes.queue.is_idle()
                && (self.publishes.queue.is_rate_limited() || self.client.session.has_pending_requests()));
        let is_disk_low = self.client.listener.cluster.shards().is_any_low_on_disk();
        let max_stall = if is_disk_low { MAX_STALL_ON_LOW_DISK } else { MAX_STALL };
        if will_advance || stalled_for < max_stall {
            return;
        }
        self.publishes.discard_publish_queue(&mut self.client);
        let end = self.skip_to_end().unwrap_or(ClientInput::EndOfStream(EndOfStream::SocketClosed));
        self.pass_to_session(end, now);
    }

    /// Discards and counts the input that has not reached the session. Returns the last item of the stream if it is in the
    /// backlog, or a DISCONNECT if one has arrived.
    pub(super) fn skip_to_end(&mut self) -> Option<ClientInput> {
        let mut publishes = self.backlog.publish_count();
        let end =
            self.backlog.take_end().or_else(|| self.framed.find_disconnect(&mut publishes).map(ClientInput::Packet));
        self.client.count_discarded_publishes(publishes);
        end
    }

    /// Returns whether no backpressure applies to the client.
    fn accepts_input(&self) -> bool {
        !self.publishes.queue.blocks_input(&self.client.listener.memory)
            && !self.publishes.queue.is_rate_limited()
            && self.client.session.accepts_packets()
            && !self.framed.has_too_many_unsent_replies()
    }

    /// Returns whether input is read and decoded. That goes on while the client is held back, until the backlog is full.
    pub(super) fn may_read(&self) -> bool {
        (self.client.session.is_online() || self.client.session.accepts_packets())
            && !self.framed.has_too_many_unsent_replies()
            && !self.backlog.is_full()
            && !self.is_input_paced()
    }

    /// Pauses the keep alive while the client's input is not read because the broker makes it wait.
    pub(super) fn update_keep_alive(&mut self) {
        match (self.backlog.is_full() || self.is_input_paced(), self.client.session.is_keep_alive_paused()) {
            (true, false) => self.client.session.pause_keep_alive(boottime()),
            (false, true) => self.client.session.resume_keep_alive(boottime()),
            (true, true) | (false, false) => {}
        }
    }
}
