//! Waits until there is something to do for a connection.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use futures_util::future::OptionFuture;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, Sleep};

use super::{Connection, NEVER, Woken};

/// What [`Connection::wait`] polls in turn.
const SOURCES: u8 = 6;

impl Connection {
    pub(super) async fn wait(&mut self, mut timer: Pin<&mut Sleep>) -> Woken {
        let reading = self.may_read();
        if reading && self.framed.has_undecoded() {
            // Lets the other tasks of this thread run.
            tokio::task::yield_now().await;
            return Woken::Undecoded;
        }
        if self.may_query_retained() {
            return Woken::Stored;
        }
        let moving = reading || self.framed.is_writing();
        let keeps_up = self.keeps_up();
        let mut rare = {
            let inbox = self.inbox.as_ref().filter(|_| keeps_up && self.session.room() > 0);
            let events = self.events.as_mut().filter(|events| keeps_up && events.is_active());
            let is_rare = self.publishing.is_waiting() || inbox.is_some() || events.is_some();
            // Boxed: most connections wait for none of it, and need no memory for it.
            is_rare.then(|| {
                let publishing = self.publishing.ready(&self.shared.cluster);
                let inbox = OptionFuture::from(inbox.map(|inbox| inbox.changed()));
                let events = OptionFuture::from(events.map(|events| events.changed()));
                Box::pin(async move {
                    tokio::select! {
                        resume = publishing => Woken::Publishing(Box::new(resume)),
                        Some(()) = inbox => Woken::Stored,
                        Some(()) = events => Woken::Stored,
                    }
                })
            })
        };
        // Begins after the source that was ready last, so that none can keep the others from being handled.
        poll_fn(|task| {
            let first = self.next_source;
            loop {
                let woken = match self.next_source {
                    0 if moving => self.framed.poll_ready(task, reading).map(Woken::Transport),
                    1 => self.mailbox.poll_changed(task).map(|()| Woken::Mailbox),
                    2 => self.requests.poll_next(task).map(|response| Woken::Response(Box::new(response))),
                    3 => rare.as_mut().map_or(Poll::Pending, |rare| rare.as_mut().poll(task)),
                    4 => self.unacknowledged.poll_answer(&mut self.session, task).map(|()| Woken::Acknowledged),
                    5 if self.timer_at != NEVER => timer.as_mut().poll(task).map(|()| Woken::Timer),
                    _ => Poll::Pending,
                };
                self.next_source = (self.next_source + 1) % SOURCES;
                if woken.is_ready() || self.next_source == first {
                    return woken;
                }
            }
        })
        .await
    }

    /// Sets the timer to the next moment at which something is due. One that fires too early is set again.
    pub(super) fn set_timer(&mut self, timer: Pin<&mut Sleep>) {
        let due = [self.session.poll_timeout(), self.authorization.expires_at()];
        let at = due.into_iter().flatten().min().unwrap_or(NEVER);
        if at < self.timer_at {
            timer.reset(Instant::now() + at.since(boottime()));
            self.timer_at = at;
        }
    }
}
