//! What a connection has asked the cluster, and the responses.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_access::{Proof, Refusal};
use rollcall_cluster::{Claimed, RetainedMessages, Subscribed, Unavailable};
use rollcall_proto::packet::PacketId;
use rollcall_proto::session::{ConnectRequest, SubscribeRequest};
use tokio::time::Instant;

use super::retained::RetainedQuery;

pub(super) enum Response {
    /// A CONNECT has waited for this node to become ready.
    Held(Box<ConnectRequest>),
    Authenticated(Box<ConnectRequest>, Result<Proof, Refusal>),
    /// The operator's server has said whether the client may have its will.
    WillJudged(Box<ConnectRequest>, Result<bool, Refusal>),
    /// The same for the first delivery that waits.
    DeliveryJudged(Result<bool, Refusal>),
    Claimed(Result<Claimed, Unavailable>),
    Subscribed(Box<Subscribing>, Result<Subscribed, Unavailable>),
    /// A resumed session has lost subscriptions that it may no longer have.
    Withdrawn(Result<Vec<bool>, Unavailable>),
    Unsubscribed(PacketId, Vec<ByteString>, Result<Vec<bool>, Unavailable>),
    /// Acknowledgements of the client are in its inbox's shard.
    Recorded(Vec<PacketId>, Result<(), Unavailable>),
    /// The shard knows that a QoS 2 publish is complete.
    Completed(PacketId, Result<(), Unavailable>),
    Retained(Box<RetainedQuery>, Result<RetainedMessages, Unavailable>),
    /// A page of retained messages is in the inbox.
    Enqueued,
    /// What a gateway has asked for is done: topic and payload of the reply.
    Replied(Box<(String, Bytes)>),
}

/// A SUBSCRIBE that the roster has been asked for.
pub(super) struct Subscribing {
    pub request: SubscribeRequest,
    /// For each filter, whether the client may have it. The roster is not asked for the others.
    pub allowed: Vec<bool>,
    pub asked_at: Instant,
    /// For the messages that are retained for these filters.
    pub queries: Vec<RetainedQuery>,
}

type Request = Pin<Box<dyn Future<Output = Response> + Send>>;

/// PendingRequests without a response yet. Most of the time there are none, and take no memory.
#[derive(Default)]
pub(super) struct PendingRequests(Option<FuturesUnordered<Request>>);

impl PendingRequests {
    pub(super) fn push(&mut self, request: impl Future<Output = Response> + Send + 'static) {
        self.0.get_or_insert_default().push(Box::pin(request));
    }

    /// The next response; `None` when nothing is asked.
    pub(super) async fn next(&mut self) -> Option<Response> {
        self.0.as_mut()?.next().await
    }

    /// As [`Self::next`], but pending when nothing is asked.
    pub(super) fn poll_next(&mut self, task: &mut Context<'_>) -> Poll<Response> {
        match self.0.as_mut().map(|requests| requests.poll_next_unpin(task)) {
            Some(Poll::Ready(Some(answer))) => Poll::Ready(answer),
            _ => Poll::Pending,
        }
    }

    pub(super) fn trim(&mut self) {
        self.0.take_if(|requests| requests.is_empty());
    }
}
