//! A compact copy of what consecutive events say about presence.
//!
//! Writing a page of the database costs far more than changing a row in it, so a large fleet is only cheap to index in
//! batches of many events. A batch takes about a quarter of the memory of the events themselves.

use rollcall_proto::schema::roster::{LifecycleEvent, lifecycle_event};
use rollcall_state::roster::presence::GroupCandidate;

/// A batch counts as full at this size, which is about half a million connects.
const MAX_BATCH_BYTES: usize = 64 << 20;
/// The length to which the username of a refused connection is cut. Anyone can send a very long one.
const MAX_REFUSED_USERNAME_BYTES: usize = 256;

/// Consecutive events that are indexed in one transaction.
#[derive(Default)]
pub struct EventBatch {
    pub(crate) changes: Vec<ClientChange>,
    /// The texts of all changes, concatenated.
    text: String,
    /// `None` while the batch is empty.
    pub(crate) extent: Option<BatchExtent>,
}

/// The sequence numbers and times of all events in a batch, including those that are not about presence.
#[derive(Clone, Copy)]
pub(crate) struct BatchExtent {
    pub first_seq: u64,
    pub last_seq: u64,
    pub last_ms: u64,
    pub min_ms: u64,
    pub max_ms: u64,
    /// How far any event's time is behind that of an earlier one in the batch.
    pub max_backward_step_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Connected,
    Disconnected,
    Refused,
}

/// One connect, disconnect or refusal. [`EventBatch::texts`] returns its texts.
pub(crate) struct ClientChange {
    pub seq: u64,
    pub time_ms: u64,
    pub kind: ChangeKind,
    pub reason: u8,
    pub registered: bool,
    pub device: bool,
    has_username: bool,
    /// Where each of its texts begins in the batch's text, and where the last one ends. The client id comes
    /// first, and then the fields of [`ChangeTexts`].
    text_offsets: [u32; 6],
}

/// The texts of a [`ClientChange`], apart from its client id.
#[derive(Clone, Copy)]
pub(crate) struct ChangeTexts<'a> {
    pub username: Option<&'a str>,
    pub peername: &'a str,
    pub node_name: &'a str,
    /// For a refusal: the registered client or device that the username names, or else empty.
    pub registered_name: &'a str,
}

impl EventBatch {
    /// Adds the event that follows the last one in the batch.
    pub fn push(&mut self, event: &LifecycleEvent) {
        self.extend_to(event);
        if GroupCandidate::of_event(event).is_none() {
            return;
        }
        let (kind, reason, registered, device, registered_name) = match &event.body {
            Some(lifecycle_event::Body::Connected(body)) => {
                (ChangeKind::Connected, 0, body.registered, body.device, "")
            }
            Some(lifecycle_event::Body::Disconnected(body)) => {
                let kind = if event.epoch == 0 { ChangeKind::Refused } else { ChangeKind::Disconnected };
                (kind, body.reason as u8, body.registered, body.device, body.registered_name.as_str())
            }
            Some(_) | None => return,
        };
        let mut username = event.username();
        if kind == ChangeKind::Refused {
            username = &username[..username.floor_char_boundary(MAX_REFUSED_USERNAME_BYTES)];
        }
        let texts = [&event.client_id, username, &event.peername, &event.node_name, registered_name];
        let mut text_offsets = [self.text.len() as u32; 6];
        for (text, end) in texts.into_iter().zip(&mut text_offsets[1..]) {
            self.text.push_str(text);
            *end = self.text.len() as u32;
        }
        let LifecycleEvent { seq, time_ms, .. } = *event;
        let has_username = event.username.is_some();
        self.changes.push(ClientChange { seq, time_ms, kind, reason, registered, device, has_username, text_offsets });
    }

    pub fn is_empty(&self) -> bool {
        self.extent.is_none()
    }

    /// Returns whether the batch has reached its memory limit, and must be written before more events are added.
    pub fn is_full(&self) -> bool {
        self.text.len() + self.changes.len() * size_of::<ClientChange>() >= MAX_BATCH_BYTES
    }

    pub(crate) fn client_id(&self, change: &ClientChange) -> &str {
        self.text_at(change, 0)
    }

    pub(crate) fn texts(&self, change: &ClientChange) -> ChangeTexts<'_> {
        ChangeTexts {
            username: change.has_username.then(|| self.text_at(change, 1)),
            peername: self.text_at(change, 2),
            node_name: self.text_at(change, 3),
            registered_name: self.text_at(change, 4),
        }
    }

    fn text_at(&self, change: &ClientChange, position: usize) -> &str {
        &self.text[change.text_offsets[position] as usize..change.text_offsets[position + 1] as usize]
    }

    fn extend_to(&mut self, event: &LifecycleEvent) {
        let LifecycleEvent { seq, time_ms, .. } = *event;
        let extent = self.extent.get_or_insert(BatchExtent {
            first_seq: seq,
            last_seq: seq,
            last_ms: time_ms,
            min_ms: time_ms,
            max_ms: time_ms,
            max_backward_step_ms: 0,
        });
        extent.last_seq = seq;
        extent.last_ms = time_ms;
        extent.min_ms = extent.min_ms.min(time_ms);
        extent.max_ms = extent.max_ms.max(time_ms);
        extent.max_backward_step_ms = extent.max_backward_step_ms.max(extent.max_ms - time_ms);
    }
}

impl<'a> FromIterator<&'a LifecycleEvent> for EventBatch {
    fn from_iter<I: IntoIterator<Item = &'a LifecycleEvent>>(events: I) -> Self {
        let mut batch = EventBatch::default();
        events.into_iter().for_each(|event| batch.push(event));
        batch
    }
}
