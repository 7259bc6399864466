//! Reads Tokio's watch channels without handing out their lock.
//!
//! `borrow()` returns a read guard, which in `Report { epoch: *epoch.borrow(), vote: vote() }` lasts for the whole expression.
//! A waiting sender blocks new readers. So if `vote()` reads the channel too, a send between the two reads deadlocks both threads.

#![expect(clippy::disallowed_methods, reason = "this is the replacement")]

use tokio::sync::watch::{Receiver, Sender};

/// Reads the value of a watch channel from either end.
pub trait WatchExt<T> {
    /// Calls `read` while the value is locked. It must not use the channel.
    fn with<R>(&self, read: impl FnOnce(&T) -> R) -> R;

    /// Returns a copy of the value.
    fn get(&self) -> T
    where
        T: Clone,
    {
        self.with(T::clone)
    }
}

impl<T> WatchExt<T> for Sender<T> {
    fn with<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.borrow())
    }
}

impl<T> WatchExt<T> for Receiver<T> {
    fn with<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.borrow())
    }
}

/// Reads the value of a watch channel for a receiver that then waits for the next one.
pub trait WatchReceiverExt<T> {
    /// Returns a copy of the value, and marks it as seen.
    fn get_and_update(&mut self) -> T;
}

impl<T: Clone> WatchReceiverExt<T> for Receiver<T> {
    fn get_and_update(&mut self) -> T {
        self.borrow_and_update().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_is_unlocked_for_the_rest_of_the_expression() {
        let (sender, mut receiver) = tokio::sync::watch::channel(1);
        let values = [sender.get(), receiver.get(), receiver.get_and_update(), sender.send_replace(2), receiver.get()];
        assert_eq!(values, [1, 1, 1, 1, 2]);
    }

    #[test]
    fn only_get_and_update_marks_the_value_as_seen() {
        let (sender, mut receiver) = tokio::sync::watch::channel(1);
        sender.send_replace(2);
        assert_eq!((receiver.get(), receiver.has_changed().unwrap()), (2, true));
        assert_eq!((receiver.get_and_update(), receiver.has_changed().unwrap()), (2, false));
    }
}
