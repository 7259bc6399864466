//! What a connection has asked the cluster, and the responses.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_access::{Proof, Refusal};
use rollcall_cluster::{ClaimOutcome, RetainedMessagePage, SubscribeOutcome, ClusterError};
use rollcall_proto::packet::PacketId;
use rollcall_proto::session::{ConnectRequest, SubscribeRequest};
use tokio::time::Instant;

use super::retained::RetainedScan;

pub(super) enum ConnectionResponse {
    /// A CONNECT has waited for this node to become ready.
    ReadinessWaitEnded(Box<ConnectRequest>),
    Authenticated(Box<ConnectRequest>, Result<Proof, Refusal>),
    /// The operator's server has said whether the client may have its will.
    WillAuthorized(Box<ConnectRequest>, Result<bool, Refusal>),
    /// The same for the first delivery that waits.
    DeliveryAuthorized(Result<bool, Refusal>),
    Claimed(Result<ClaimOutcome, ClusterError>),
    Subscribed(Box<PendingSubscribe>, Result<SubscribeOutcome, ClusterError>),
    /// A resumed session has lost subscriptions that it may no longer have.
    SubscriptionsRevoked(Result<Vec<bool>, ClusterError>),
    Unsubscribed(PacketId, Vec<ByteString>, Result<Vec<bool>, ClusterError>),
    /// Acknowledgements of the client are in its inbox's shard.
    AcksCommitted(Vec<PacketId>, Result<(), ClusterError>),
    /// The shard knows that a QoS 2 publish is complete.
    PubRelCommitted(PacketId, Result<(), ClusterError>),
    RetainedPage(Box<RetainedScan>, Result<RetainedMessagePage, ClusterError>),
    /// A page of retained messages is in the inbox.
    RetainedEnqueued,
    /// What a gateway has asked for is done: topic and payload of the reply.
    GatewayReply(Box<(String, Bytes)>),
}

/// A SUBSCRIBE that the roster has been asked for.
pub(super) struct PendingSubscribe {
    pub request: SubscribeRequest,
    /// For each filter, whether the client may have it. The roster is not asked for the others.
    pub allowed: Vec<bool>,
    pub started_at: Instant,
    /// For the messages that are retained for these filters.
    pub retained_queries: Vec<RetainedScan>,
}

type ResponseFuture = Pin<Box<dyn Future<Output = ConnectionResponse> + Send>>;

/// PendingRequests without a response yet. Most of the time there are none, and take no memory.
#[derive(Default)]
pub(super) struct PendingRequests(Option<FuturesUnordered<ResponseFuture>>);

impl PendingRequests {
    pub(super) fn push(&mut self, request: impl Future<Output = ConnectionResponse> + Send + 'static) {
        self.0.get_or_insert_default().push(Box::pin(request));
    }

    /// The next response; `None` when nothing is asked.
    pub(super) async fn next(&mut self) -> Option<ConnectionResponse> {
        self.0.as_mut()?.next().await
    }

    /// As [`Self::next`], but pending when nothing is asked.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionResponse> {
        match self.0.as_mut().map(|requests| requests.poll_next_unpin(cx)) {
            Some(Poll::Ready(Some(response))) => Poll::Ready(response),
            _ => Poll::Pending,
        }
    }

    pub(super) fn trim(&mut self) {
        self.0.take_if(|requests| requests.is_empty());
    }
}
