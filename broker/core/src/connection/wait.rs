//! Waits for the next event on a connection, polling all its wake sources fairly.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, Sleep};

use super::{Connection, LongWorkState, TIMER_UNSET, WakeReason};

/// The number of wake sources that [`Connection::wait_for_wakeup`] polls in round-robin order.
const WAKE_SOURCE_COUNT: u8 = 6;

impl Connection {
    /// Waits until the connection has work to do, and returns what it is.
    pub(super) async fn wait_for_wakeup(&mut self, mut timer: Option<Pin<&mut Sleep>>) -> WakeReason {
        if std::mem::replace(&mut self.long_work, LongWorkState::None) == LongWorkState::Pending {
            self.client.listener.cluster.long_work().wait_for_turn().await;
            self.long_work = LongWorkState::Admitted;
        }
        let reading = self.may_read() || self.may_read_ahead();
        if self.has_ready_input() {
            // Yield, so that a client that floods cannot starve the other tasks on this thread.
            tokio::task::yield_now().await;
            return WakeReason::PendingInput;
        }
        if self.deliveries.may_scan_retained(&self.client, &self.framed)
            || self.deliveries.may_send_group_messages(&self.client, &self.framed)
        {
            return WakeReason::StoredMessages;
        }
        let is_caught_up = self.deliveries.is_caught_up(&self.client, &self.framed);
        let mut rare_sources = {
            let has_window = || self.client.session.available_window() > 0;
            let inbox = self.deliveries.inbox.as_ref().filter(|_| is_caught_up && has_window());
            let may_send_events = is_caught_up && self.deliveries.inbox_wait.is_none();
            let events = self.deliveries.events.as_mut().filter(|events| may_send_events && events.is_active());
            // Boxed, so that the majority of connections, which wait for none of these, reserve no memory for them.
            if self.publishes.queue.is_waiting() || events.is_some() {
                let publishing = self.publishes.queue.wait_until_unblocked();
                let inbox = OptionFuture::from(inbox.map(|inbox| inbox.changed()));
                let events = OptionFuture::from(events.map(|events| events.changed(has_window())));
                let waiting = async move {
                    tokio::select! {
                        unblocked = publishing => WakeReason::PublishUnblocked(Box::new(unblocked)),
                        Some(()) = inbox => WakeReason::StoredMessages,
                        Some(()) = events => WakeReason::StoredMessages,
                    }
                };
                Some(waiting.boxed())
            } else {
                // An idle persistent session waits only for its inbox, which takes a fraction of that memory.
                inbox.map(|inbox| inbox.changed().map(|()| WakeReason::StoredMessages).boxed())
            }
        };
        // Start after the source that was ready last, so that no source can starve the others.
        poll_fn(|cx| {
            if self.connect_state.as_mut().is_some_and(|state| state.handshake_permit.poll_evicted(cx).is_ready()) {
                return Poll::Ready(WakeReason::Evicted);
            }
            let first = self.next_wake_source;
            loop {
                let wake_reason = match self.next_wake_source {
                    0 if reading || self.framed.is_writing() => {
                        self.framed.poll_ready(cx, reading).map(WakeReason::Transport)
                    }
                    1 => self.client.mailbox.poll_changed(cx).map(|()| WakeReason::Mailbox),
                    2 => self.client.requests.poll_next(cx).map(|response| WakeReason::Response(Box::new(response))),
                    3 => rare_sources.as_mut().map_or(Poll::Pending, |rare_sources| rare_sources.as_mut().poll(cx)),
                    4 => self
                        .publishes
                        .pending_acks
                        .poll_acknowledge(&mut self.client.session, cx)
                        .map(|()| WakeReason::PublishesAcknowledged),
                    5 => timer
                        .as_mut()
                        .map_or(Poll::Pending, |timer| timer.as_mut().poll(cx).map(|()| WakeReason::Timer)),
                    _ => Poll::Pending,
                };
                self.next_wake_source = (self.next_wake_source + 1) % WAKE_SOURCE_COUNT;
                if wake_reason.is_ready() || self.next_wake_source == first {
                    return wake_reason;
                }
            }
        })
        .await
    }

    /// Returns the timer if it is armed.
    pub(super) fn if_armed<T>(&self, timer: T) -> Option<T> {
        (self.timer_deadline != TIMER_UNSET).then_some(timer)
    }

    /// Arms the timer for the earliest deadline. It is only ever moved earlier: a timer that fires too early is armed
    /// again.
    pub(super) fn set_timer(&mut self, timer: Pin<&mut Sleep>) {
        let ack_deadline = self.deliveries.groups.as_ref().and_then(|groups| groups.ack_deadline());
        let deadlines = [
            self.client.session.poll_timeout(),
            self.client.authorization.expires_at(),
            self.backlog.next_deadline(),
            ack_deadline,
        ];
        let deadline = deadlines.into_iter().flatten().min().unwrap_or(TIMER_UNSET);
        if deadline < self.timer_deadline {
            timer.reset(Instant::now() + deadline.since(boottime()));
            self.timer_deadline = deadline;
        }
    }
}
