//! A connection's part in keeping the node within `node.max_memory`.

use std::time::Duration;

use rollcall_cluster::MemoryPressure;

use super::Connection;

/// Buffers and reads below this size are neither reported nor held back.
const MIN_REPORTED_BYTES: usize = 4 << 10;
/// While the memory is exhausted, a connection is closed as soon as its buffers grow beyond this.
const MAX_BYTES_WHEN_EXHAUSTED: usize = 96 << 10;
/// How long a client waits before it asks again whether it may send the rest of a large packet.
const ADMISSION_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Limits `session.write_buffer` while the clients' buffers must not grow.
const REDUCED_WRITE_BUFFER_BYTES: usize = 16 << 10;
/// Raises `session.write_buffer` while memory is plentiful. It is what Linux would hold for a socket without
/// `TCP_NOTSENT_LOWAT`, so that a subscriber who pauses during a burst loses nothing by that option.
const MAX_BURST_BYTES: usize = 4 << 20;

impl Connection {
    /// Reports the size of the buffers that outlast this turn, and closes the connection if the node cannot afford them.
    #[inline]
    pub(super) fn report_buffers(&mut self) {
        let bytes = self.framed.buffered_bytes()
            + self.count_unread_input()
            + self.client.session.input_bytes()
            + self.client.session.queued_bytes()
            + self.pending_connect().map_or(0, |pending| pending.size_bytes)
            + self.backlog.size_bytes()
            + self.deliveries.retained.size_bytes()
            + self.publishes.queue.size_bytes();
        if bytes < MIN_REPORTED_BYTES {
            return self.withdraw_buffer_report();
        }
        self.has_reported_buffers = true;
        let governor = &self.client.listener.memory;
        let has_grown = governor.record_buffers(self.client.connection_number, bytes as u64);
        if has_grown && bytes > MAX_BYTES_WHEN_EXHAUSTED && governor.must_close_largest() {
            self.close_for_memory();
        }
    }

    /// Returns how much input the kernel holds because the client is not read, and keeps that small if memory is short.
    #[inline]
    fn count_unread_input(&mut self) -> usize {
        let is_held = self.backlog.is_full() || self.is_input_paced();
        // Between two reads into a full backlog, the client is still held.
        if is_held || (self.framed.counts_unread_input() && !self.backlog.is_empty()) {
            return self.framed.count_unread_input(self.client.listener.memory.spare_bytes());
        }
        self.framed.forget_unread_input();
        0
    }

    /// Returns whether the packet that is arriving may be read further, and pauses the client if not.
    pub(super) fn admit_input(&mut self) -> bool {
        let listener = &self.client.listener;
        let is_admitted = !self.has_much_input_at(MemoryPressure::High)
            || listener
                .memory
                .admit_packet(self.client.connection_number, self.framed.incomplete_packet_bytes() as u64)
            // The will of a client that has left must not wait.
            || self.framed.has_peer_closed();
        if !is_admitted && !self.publishes.queue.is_rate_limited() {
            listener.meters.held_memory.increment(1);
            self.publishes.queue.pause(ADMISSION_RETRY_INTERVAL);
        }
        is_admitted
    }

    pub(super) fn withdraw_buffer_report(&mut self) {
        if std::mem::take(&mut self.has_reported_buffers) {
            self.client.listener.memory.record_buffers(self.client.connection_number, 0);
        }
    }

    /// Closes the connection without waiting for the client to read its output.
    #[cold]
    pub(super) fn close_for_memory(&mut self) {
        if self.client.session.is_closed() {
            return;
        }
        self.client.listener.meters.memory_disconnects.increment(1);
        let client_id = self.client.session.client_id();
        tracing::info!(%client_id, queued = self.client.session.queued(), "closing connection to free its buffers (node.max_memory)");
        if !self.framed.is_flushed() {
            self.framed.mark_write_failed();
        }
        if self.client.session.is_online() {
            self.client.session.disconnect_over_limit("its buffers do not fit into node.max_memory");
        } else {
            self.client.session.handle_closed();
        }
    }

    /// Returns how much may wait for the socket before the client counts as congested.
    pub(super) fn max_unsent_bytes(&self) -> usize {
        let listener = &self.client.listener;
        let budget = &listener.memory.budget;
        if self.has_reported_buffers && budget.limits_client_buffers() {
            return listener.write_buffer_bytes.min(REDUCED_WRITE_BUFFER_BYTES);
        }
        listener.write_buffer_bytes + listener.memory.spare_bytes().min(MAX_BURST_BYTES)
    }

    /// Pauses the client after a read of `bytes`, if it sends much while memory is short.
    pub(super) fn pace_input(&mut self, bytes: usize) {
        if self.has_much_input_at(MemoryPressure::Critical) && !self.publishes.queue.is_rate_limited() {
            self.client.listener.meters.held_memory.increment(1);
            self.publishes.queue.pause(self.client.listener.memory.pause_after_input(bytes));
        }
    }

    /// Returns whether reading must wait for the end of a pause. With enough memory it would go on, into the backlog.
    pub(super) fn is_input_paced(&self) -> bool {
        self.publishes.queue.is_rate_limited() && self.has_much_input_at(MemoryPressure::High)
    }

    fn has_much_input_at(&self, min_pressure: MemoryPressure) -> bool {
        self.framed.buffered_input_bytes() >= MIN_REPORTED_BYTES
            && self.client.listener.memory.budget.pressure() >= min_pressure
    }
}
