//! The lock around replicated state, which many tasks read while entries are applied.
//!
//! A waiting writer blocks new readers. A thread that reads again while it holds a guard therefore deadlocks, but only if a log entry
//! is applied in between. Debug builds panic on every such read, so that tests find it without that race.

use std::cell::RefCell;
use std::ops::Deref;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

thread_local! {
    /// The addresses of the locks that this thread has read-locked. It stays empty in release builds.
    static READ_LOCKED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// A read-write lock that must not be read recursively.
#[derive(Default)]
pub(crate) struct StateLock<T>(RwLock<T>);

impl<T> StateLock<T> {
    pub(crate) fn new(state: T) -> Self {
        StateLock(RwLock::new(state))
    }

    pub(crate) fn read(&self) -> StateReadGuard<'_, T> {
        if cfg!(debug_assertions) {
            record_read(address_of(&self.0));
        }
        StateReadGuard(self.0.read())
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write()
    }
}

/// Read access to replicated state. Do not call plugins, or anything else that may read the same state, while it is held.
pub struct StateReadGuard<'a, T>(RwLockReadGuard<'a, T>);

impl<T> Deref for StateReadGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> Drop for StateReadGuard<'_, T> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            record_release(address_of(RwLockReadGuard::rwlock(&self.0)));
        }
    }
}

fn address_of<T>(lock: &RwLock<T>) -> usize {
    std::ptr::from_ref(lock).addr()
}

fn record_read(lock: usize) {
    READ_LOCKED.with_borrow_mut(|held| {
        assert!(!held.contains(&lock), "recursive read lock on replicated state, which deadlocks if a writer waits");
        held.push(lock);
    });
}

fn record_release(lock: usize) {
    READ_LOCKED.with_borrow_mut(|held| held.retain(|other| *other != lock));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "recursive read lock")]
    fn recursive_read_panics() {
        let lock = StateLock::new(1);
        let _both = (lock.read(), lock.read());
    }

    #[test]
    fn lock_can_be_read_beside_another_and_again_after_its_release() {
        let first = StateLock::new(1);
        let second = StateLock::new(2);
        for _ in 0..2 {
            assert_eq!(*first.read() + *second.read(), 3);
        }
    }
}
