//! A queue that allocates only while it has items, for per-connection state that is rarely used.

use std::collections::VecDeque;

/// A double-ended queue that takes the space of one pointer while it is empty.
#[derive(Debug)]
#[allow(clippy::box_collection)]
pub(super) struct LazyQueue<T>(Option<Box<VecDeque<T>>>);

impl<T> Default for LazyQueue<T> {
    fn default() -> Self {
        LazyQueue(None)
    }
}

impl<T> LazyQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |items| items.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether the next push reallocates.
    pub(super) fn is_at_capacity(&self) -> bool {
        self.0.as_ref().is_some_and(|items| items.len() == items.capacity())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flat_map(|items| items.iter())
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().flat_map(|items| items.iter_mut())
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.0.as_ref()?.front()
    }

    pub(super) fn front_mut(&mut self) -> Option<&mut T> {
        self.0.as_mut()?.front_mut()
    }

    pub(super) fn back(&self) -> Option<&T> {
        self.0.as_ref()?.back()
    }

    pub(super) fn push_back(&mut self, item: T) {
        self.0.get_or_insert_default().push_back(item);
    }

    pub(super) fn push_front(&mut self, item: T) {
        self.0.get_or_insert_default().push_front(item);
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        let item = self.0.as_mut()?.pop_front();
        self.0.take_if(|items| items.is_empty());
        item
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&T) -> bool) {
        if let Some(items) = &mut self.0 {
            items.retain(keep);
        }
        self.0.take_if(|items| items.is_empty());
    }
}

impl<T> From<VecDeque<T>> for LazyQueue<T> {
    fn from(items: VecDeque<T>) -> Self {
        LazyQueue((!items.is_empty()).then(|| Box::new(items)))
    }
}

impl<T> IntoIterator for LazyQueue<T> {
    type Item = T;
    type IntoIter = std::collections::vec_deque::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.map(|items| *items).unwrap_or_default().into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_keeps_order_and_frees_memory_when_empty() {
        let mut queue = LazyQueue::default();
        assert_eq!((queue.len(), queue.pop_front(), queue.front()), (0, None, None));
        queue.push_back(2);
        queue.push_back(3);
        queue.push_front(1);
        queue.retain(|number| *number != 2);
        assert_eq!((queue.len(), queue.front_mut().copied()), (2, Some(1)));
        assert!(queue.iter().copied().eq([1, 3]) && queue.back() == Some(&3));
        assert_eq!((queue.pop_front(), queue.pop_front()), (Some(1), Some(3)));
        assert!(queue.is_empty() && queue.0.is_none());
        assert_eq!(size_of::<LazyQueue<u64>>(), 8);
        queue.push_back(5);
        assert!(queue.into_iter().eq([5]));
    }
}
