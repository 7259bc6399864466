//! Wrappers for request and response bodies, which time out slow uploads and report when the connection is idle.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

use crate::http::idle::IdleTracker;

/// How far a request body may fall behind [`MIN_BODY_BYTES_PER_SECOND`]. This is also the longest allowed pause.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BODY_BYTES_PER_SECOND: f64 = 256.0;

/// A request body that fails if it arrives too slowly. Only the time that the server spends waiting for the client
/// counts.
pub struct RequestBody<B> {
    inner: B,
    /// The connection's idle tracker. `None` if another server manages the connection.
    tracker: Option<Arc<IdleTracker>>,
    started_at: Instant,
    /// How long the server will wait for the next frame.
    allowance: Duration,
    /// Set while the server is waiting for the next frame.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<B> RequestBody<B> {
    pub fn new(inner: B, tracker: Option<Arc<IdleTracker>>) -> Self {
        RequestBody { inner, tracker, started_at: Instant::now(), allowance: BODY_TIMEOUT, deadline: None }
    }

    fn set_idle_since(&self, since: Option<Instant>) {
        if let Some(tracker) = &self.tracker {
            tracker.set_idle_since(since);
        }
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for RequestBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(task) else {
            if self.deadline.is_none() {
                // Count from the start of the request, so that a trickle of bytes cannot protect the connection from
                // eviction.
                self.set_idle_since(Some(self.started_at));
            }
            let allowance = self.allowance;
            ready!(self.deadline.get_or_insert_with(|| Box::pin(sleep(allowance))).as_mut().poll(task));
            return Poll::Ready(Some(Err(
                io::Error::new(io::ErrorKind::TimedOut, "the body arrives too slowly").into()
            )));
        };
        if let Some(deadline) = self.deadline.take() {
            self.allowance = deadline.deadline().saturating_duration_since(Instant::now());
            self.set_idle_since(None);
        }
        let bytes = frame.iter().flatten().filter_map(Frame::data_ref).map(Bytes::len).sum::<usize>();
        let earned = Duration::from_secs_f64(bytes as f64 / MIN_BODY_BYTES_PER_SECOND);
        self.allowance = BODY_TIMEOUT.min(self.allowance + earned);
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// A response body that marks the connection as idle once it has been handed over completely.
pub struct ResponseBody {
    pub inner: axum::body::Body,
    pub tracker: Option<Arc<IdleTracker>>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.inner).poll_frame(task)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let Some(tracker) = &self.tracker {
            tracker.set_idle_since(Some(Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};

    use super::*;

    /// Reads a body of 100 frames of this size, which arrive one per second.
    async fn read_slow_body(part_bytes: usize) -> Result<Bytes, axum::Error> {
        let parts = stream::iter(0..100).then(move |_| async move {
            sleep(Duration::from_secs(1)).await;
            Ok::<_, io::Error>(vec![0; part_bytes])
        });
        let body = RequestBody::new(axum::body::Body::from_stream(parts), None);
        axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_upload_succeeds_and_trickle_times_out() {
        assert_eq!(read_slow_body(300).await.expect("upload must not time out").len(), 30_000);
        let started_at = Instant::now();
        assert!(read_slow_body(1).await.is_err());
        assert!(started_at.elapsed() < 2 * BODY_TIMEOUT);
    }
}
