//! The bytes that wait for a client's socket. Large payloads are referred to, so all their receivers share one copy.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::{Buf as _, Bytes, BytesMut};

use super::free_if_empty;

/// A queue of bytes, some of which are shared with other connections.
#[derive(Default)]
pub struct OutputBuffer {
    /// The bytes up to the end of the last shared payload, if there is one. Boxed, because most connections have none.
    front: Option<Box<OutputChunks>>,
    back: BytesMut,
}

#[derive(Default)]
struct OutputChunks {
    /// None of these is empty.
    chunks: VecDeque<Bytes>,
    len: usize,
}

impl OutputBuffer {
    pub fn len(&self) -> usize {
        self.front.as_ref().map_or(0, |front| front.len) + self.back.len()
    }

    pub fn is_empty(&self) -> bool {
        self.front.is_none() && self.back.is_empty()
    }

    /// Returns the end of the queue, to which packets are appended.
    pub fn back_mut(&mut self) -> &mut BytesMut {
        &mut self.back
    }

    /// Appends bytes without copying them.
    pub fn push_shared(&mut self, payload: Bytes) {
        for chunk in [self.back.split().freeze(), payload].into_iter().filter(|chunk| !chunk.is_empty()) {
            let front = self.front.get_or_insert_default();
            front.len += chunk.len();
            front.chunks.push_back(chunk);
        }
    }

    /// Returns all bytes, unless some are shared.
    pub fn as_contiguous(&self) -> Option<&[u8]> {
        self.front.is_none().then_some(&self.back)
    }

    /// Iterates over all bytes, in slices that are not empty.
    pub fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        let front = self.front.iter().flat_map(|front| &front.chunks).map(|chunk| &chunk[..]);
        front.chain(Some(&self.back[..]).filter(|back| !back.is_empty()))
    }

    /// Returns the first bytes as one slice: all if none are shared, and otherwise up to `max_bytes`.
    pub fn join_first(&self, max_bytes: usize) -> Cow<'_, [u8]> {
        if let Some(bytes) = self.as_contiguous().or_else(|| self.chunks().next()?.get(..max_bytes)) {
            return Cow::Borrowed(bytes);
        }
        let mut joined = Vec::with_capacity(max_bytes);
        for chunk in self.chunks() {
            joined.extend_from_slice(&chunk[..chunk.len().min(max_bytes - joined.len())]);
            if joined.len() == max_bytes {
                break;
            }
        }
        Cow::Owned(joined)
    }

    /// Removes the first `count` bytes.
    pub fn advance(&mut self, mut count: usize) {
        if let Some(front) = &mut self.front {
            front.len = front.len.saturating_sub(count);
            while let Some(first) = front.chunks.front_mut() {
                if count < first.len() {
                    return first.advance(count);
                }
                count -= first.len();
                front.chunks.pop_front();
            }
            self.front = None;
        }
        self.back.advance(count);
    }

    /// Moves the copied bytes to a new allocation, because the old one also has those that were sent.
    pub fn free_sent_bytes(&mut self) {
        self.back = BytesMut::from(&self.back[..]);
    }

    /// Frees the memory of an empty queue.
    pub fn trim(&mut self) {
        free_if_empty(&mut self.back);
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn copied_and_shared_bytes_leave_in_order() {
        let mut random = StdRng::seed_from_u64(1);
        let mut output = OutputBuffer::default();
        let mut expected = Vec::new();
        for _ in 0..5_000 {
            let bytes: Vec<u8> = (0..random.random_range(0..12)).map(|_| random.random()).collect();
            expected.extend_from_slice(&bytes);
            if random.random() {
                output.push_shared(bytes.into());
            } else {
                output.back_mut().extend_from_slice(&bytes);
            }
            let sent = random.random_range(0..=expected.len());
            output.advance(sent);
            expected.drain(..sent);
            assert_eq!(output.chunks().collect::<Vec<_>>().concat(), expected);
            assert_eq!((output.len(), output.is_empty()), (expected.len(), expected.is_empty()));
            let first = output.join_first(8);
            assert!(expected.starts_with(&first) && first.len() >= expected.len().min(8));
        }
    }
}
