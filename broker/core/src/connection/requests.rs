//! A connection's asynchronous requests to the cluster and to authenticators, which its task polls between packets.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use rollcall_access::{LoginError, Proof, Refusal, VerifiedLogin};
use rollcall_cluster::{ClaimOutcome, ClusterError, InboxReader, RetainedMessagePage, SubscribeOutcome};
use rollcall_proto::packet::PacketId;
use rollcall_proto::session::{ConnectRequest, SubscribeRequest};
use rollcall_schema::ids::Seq;
use tokio::time::Instant;

use super::authorization::EnhancedAuthentication;
use super::group_exactly_once::TakeOutcome;
use super::retained::RetainedScan;

/// The result of an asynchronous request of a connection.
pub(super) enum ConnectionResponse {
    /// A CONNECT has finished waiting for this node to become ready.
    ReadinessWaitEnded(Box<ConnectRequest>),
    Authenticated(Box<ConnectRequest>, Result<VerifiedLogin, LoginError>),
    /// The token of an enhanced authentication has been verified.
    TokenVerified(Box<EnhancedAuthentication>, Result<Box<Proof>, LoginError>),
    /// The external authorizer has decided on the client's will.
    WillAuthorized(Box<ConnectRequest>, Result<bool, Refusal>),
    /// The external authorizer has decided on the first pending delivery.
    DeliveryAuthorized(Result<bool, Refusal>),
    Claimed(Result<ClaimOutcome, ClusterError>),
    /// The inbox that the CONNACK has not waited for, and the last event before that CONNACK.
    InboxOpened(Result<Box<InboxReader>, ClusterError>, Seq),
    /// That inbox is not open yet. The future still waits for it, and the connection is closed at the deadline.
    InboxOverdue(ResponseFuture, Instant),
    /// The results of consecutive SUBSCRIBEs.
    Subscribed(Vec<CommittedSubscribe>),
    /// The subscriptions that the client is no longer authorized for were removed.
    SubscriptionsRevoked(Result<Vec<bool>, ClusterError>),
    Unsubscribed(PacketId, Vec<ByteString>, Result<Vec<bool>, ClusterError>),
    /// The client's acknowledgements were committed to its inbox.
    AcksCommitted(Result<(), ClusterError>),
    /// The PUBREL of a QoS 2 publish was committed, so its PUBCOMP can be sent.
    PubRelCommitted(PacketId, Result<(), ClusterError>),
    /// A QoS 2 message was to be removed from its group's queue for this client.
    GroupMessageTaken(PacketId, Result<TakeOutcome, ClusterError>),
    RetainedPage(Box<RetainedScan>, Result<RetainedMessagePage, ClusterError>),
    /// A page of retained messages was stored in the inbox.
    RetainedEnqueued,
    /// The subscriptions for a gateway's request have taken effect. Contains the topic and payload of the reply.
    GatewayReply(Box<(String, Bytes)>),
}

/// A SUBSCRIBE that has been submitted to the roster.
pub(super) struct PendingSubscribe {
    pub request: SubscribeRequest,
    /// Whether each filter is authorized. Only authorized filters are submitted.
    pub allowed: Vec<bool>,
    pub started_at: Instant,
}

/// A SUBSCRIBE that the roster has decided.
pub(super) struct CommittedSubscribe {
    pub pending: PendingSubscribe,
    pub result: Result<SubscribeOutcome, ClusterError>,
    /// The scans for the retained messages that match its filters.
    pub retained_scans: Vec<RetainedScan>,
}

pub(super) type ResponseFuture = Pin<Box<dyn Future<Output = ConnectionResponse> + Send>>;

/// The requests in flight. Takes no heap memory when there are none, which is most of the time.
#[derive(Default)]
pub(super) struct PendingRequests(Option<FuturesUnordered<ResponseFuture>>);

impl PendingRequests {
    pub(super) fn push(&mut self, request: impl Future<Output = ConnectionResponse> + Send + 'static) {
        self.0.get_or_insert_default().push(Box::pin(request));
    }

    /// Waits for the next response. Returns `None` if no request is in flight.
    pub(super) async fn next(&mut self) -> Option<ConnectionResponse> {
        self.0.as_mut()?.next().await
    }

    /// Polls for the next response. Returns `Pending` if no request is in flight.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionResponse> {
        match self.0.as_mut().map(|requests| requests.poll_next_unpin(cx)) {
            Some(Poll::Ready(Some(response))) => Poll::Ready(response),
            _ => Poll::Pending,
        }
    }

    /// Returns a response if one is ready. The caller must poll again before it waits.
    pub(super) fn try_next(&mut self) -> Option<ConnectionResponse> {
        self.next().now_or_never()?
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, FuturesUnordered::len)
    }

    /// Frees the set if it is empty.
    pub(super) fn trim(&mut self) {
        self.0.take_if(|requests| requests.is_empty());
    }
}
