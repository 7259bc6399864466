//! Publishes that have not been routed yet, and those that are still to be acknowledged.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, MaybeDone, OptionFuture};
use rollcall_access::quota::RateQuota;
use rollcall_access::{Refusal, quota};
use rollcall_cluster::{Cluster, RetainFuture, OrderingPermit, ClusterError};
use rollcall_config::RateLimitAction;
use rollcall_proto::codec::encoded_len;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Packet, PacketId, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{PublishToken, Session, SubscribeRequest};
use rollcall_util::clock::boottime;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use super::framed::EndOfStream;
use super::lazy_queue::LazyQueue;
use crate::router::RoutedPublish;

/// Packets that may be deferred before no more are read.
const MAX_DEFERRED_PACKETS: usize = 256;
/// The same limit in bytes of messages.
const MAX_DEFERRED_BYTES: usize = 4 << 20;

/// One PUBLISH.
pub(super) struct InboundPublish {
    pub token: Option<PublishToken>,
    pub packet_id: Option<PacketId>,
    pub message: Arc<Message>,
    /// A retained message has one once its shard has committed it.
    pub ordering_permit: Option<OrderingPermit>,
}

/// What the client has sent after a retained message that its shard has not committed yet. Such a message is matched
/// only after that, and nothing may overtake it: neither another publish, nor a SUBSCRIBE, nor the end of the
/// connection.
pub(super) enum DeferredInput {
    Publish(InboundPublish, CommitState),
    Packet(Box<Packet>),
    EndOfStream(EndOfStream),
    /// A publish or a SUBSCRIBE about which the operator's server is asked.
    Authorization(Pin<Box<MaybeDone<BoxFuture<'static, AuthorizerResponse>>>>),
}

impl DeferredInput {
    /// Bytes that count towards [`MAX_DEFERRED_BYTES`].
    fn weight(&self) -> usize {
        match self {
            DeferredInput::Publish(publish, _) => publish.message.weight(),
            DeferredInput::Packet(packet) => encoded_len(packet, Version::V5).unwrap_or_default(),
            DeferredInput::EndOfStream(_) | DeferredInput::Authorization(_) => 0,
        }
    }
}

/// Whether the operator's server allows it.
pub(super) enum AuthorizerResponse {
    Publish(InboundPublish, Result<bool, Refusal>),
    /// For each filter; `None` if the server has not answered.
    Subscribe(SubscribeRequest, Option<Vec<bool>>),
}

/// What has to be stored before a publish is routed.
pub(super) enum CommitState {
    /// The message is not retained, and only waits for those before it.
    NotNeeded,
    /// The message was not submitted, as this node has no route lease, or a node that would store it has an almost full
    /// disk. A node that was stopped or cut off must not let what it has read replace what the same client has
    /// published elsewhere since. Once it has a lease, it knows whether it still has the session.
    NotSubmitted,
    Submitted(RetainFuture),
    /// The listener's dialect is still handling the message. The channel closes when it is done.
    Dialect(oneshot::Receiver<()>),
}

/// What a publish costs its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QuotaAction {
    Continue,
    /// Nothing is read from the client for a while.
    Pause,
    /// The client is to be disconnected.
    Disconnect,
}

/// What [`PublishQueue::ready`] has waited for.
pub(super) enum Unblocked {
    BlockedPublish,
    PauseElapsed,
    /// The first deferred item can be handled. A retained message that was committed comes with its [`OrderingPermit`].
    Deferred(Result<Option<OrderingPermit>, ClusterError>),
}

/// A publish that cannot be routed yet.
struct BlockedPublish {
    publish: InboundPublish,
    routable: Pin<Box<dyn Future<Output = ()> + Send>>,
}

pub(super) struct PublishQueue {
    deferred: LazyQueue<DeferredInput>,
    deferred_bytes: usize,
    blocked: Option<Box<BlockedPublish>>,
    /// The client's own.
    quota: Option<Box<RateQuota>>,
    /// The client has published faster than it may.
    rate_limit_pause: Option<Pin<Box<Sleep>>>,
}

impl PublishQueue {
    pub(super) fn new(quota: Option<RateQuota>) -> Self {
        PublishQueue {
            deferred: LazyQueue::default(),
            deferred_bytes: 0,
            blocked: None,
            quota: quota.map(Box::new),
            rate_limit_pause: None,
        }
    }

    /// Whether everything that was published has been routed, and nothing waits for it.
    pub(super) fn is_idle(&self) -> bool {
        self.blocked.is_none() && self.deferred.is_empty()
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether no more may be read from the client now.
    pub(super) fn blocks_reading(&self) -> bool {
        self.blocked.is_some() || self.rate_limit_pause.is_some() || (self.has_deferred() && self.is_full())
    }

    /// Whether nothing more is deferred: there is too much already, the client has said that it leaves, or a question
    /// is open.
    fn is_full(&self) -> bool {
        let is_last = |item: &DeferredInput| match item {
            DeferredInput::Publish(..) => false,
            DeferredInput::Packet(packet) => matches!(**packet, Packet::Disconnect(_)),
            DeferredInput::EndOfStream(_) | DeferredInput::Authorization(_) => true,
        };
        self.deferred.len() >= MAX_DEFERRED_PACKETS
            || self.deferred_bytes >= MAX_DEFERRED_BYTES
            || self.deferred.back().is_some_and(is_last)
    }

    /// Whether [`Self::ready`] has anything to wait for.
    pub(super) fn is_waiting(&self) -> bool {
        self.rate_limit_pause.is_some() || !self.is_idle()
    }

    /// Waits until something can go on; for ever while nothing waits. May be dropped and called again.
    pub(super) async fn ready(&mut self, cluster: &Cluster) -> Unblocked {
        let is_blocked = self.blocked.is_some();
        let blocked = OptionFuture::from(self.blocked.as_mut().map(|blocked| blocked.routable.as_mut()));
        let pause = OptionFuture::from(self.rate_limit_pause.as_mut().map(|pause| pause.as_mut()));
        let deferred = wait_until_ready(self.deferred.front_mut(), cluster);
        tokio::select! {
            Some(()) = blocked => Unblocked::BlockedPublish,
            Some(()) = pause => Unblocked::PauseElapsed,
            result = deferred, if !is_blocked => Unblocked::Deferred(result),
            else => pending().await,
        }
    }

    /// Charges a message to the client's own quota and to those that it shares with others.
    pub(super) fn charge_quotas(&mut self, message: &Message, shared: &quota::SharedQuotas, excess: RateLimitAction) -> QuotaAction {
        if self.quota.is_none() && shared.is_unlimited() {
            return QuotaAction::Continue;
        }
        let now = boottime();
        let client_wait_ms = self.quota.as_mut().map_or(0, |quota| quota.charge_publish(message, now));
        if client_wait_ms > 0 && excess == RateLimitAction::Disconnect {
            return QuotaAction::Disconnect;
        }
        let wait_ms = client_wait_ms.max(shared.charge_publish(message, now));
        if wait_ms == 0 {
            return QuotaAction::Continue;
        }
        self.rate_limit_pause = Some(Box::pin(sleep(Duration::from_millis(wait_ms))));
        QuotaAction::Pause
    }

    pub(super) fn end_pause(&mut self) {
        self.rate_limit_pause = None;
    }

    /// Keeps a publish until it can be routed.
    pub(super) fn block(&mut self, publish: InboundPublish, routable: impl Future<Output = ()> + Send + 'static) {
        self.blocked = Some(Box::new(BlockedPublish { publish, routable: Box::pin(routable) }));
    }

    pub(super) fn take_blocked(&mut self) -> Option<InboundPublish> {
        self.blocked.take().map(|blocked| blocked.publish)
    }

    /// Whether a retained message must not be submitted before another that was not submitted yet.
    pub(super) fn has_unsubmitted(&self) -> bool {
        self.deferred.iter().any(|item| matches!(item, DeferredInput::Publish(_, CommitState::NotSubmitted)))
    }

    /// Puts an item after all others. Returns whether reading has to stop.
    pub(super) fn defer(&mut self, item: DeferredInput) -> bool {
        self.deferred_bytes += item.weight();
        self.deferred.push_back(item);
        self.is_full()
    }

    pub(super) fn pop_front(&mut self) -> Option<DeferredInput> {
        self.deferred.pop_front().inspect(|item| self.deferred_bytes -= item.weight())
    }

    pub(super) fn push_front(&mut self, item: DeferredInput) {
        self.deferred_bytes += item.weight();
        self.deferred.push_front(item);
    }

    /// The first item, if it is a publish that only waited for those before it.
    pub(super) fn take_routable(&mut self) -> Option<InboundPublish> {
        let is_routable = matches!(self.deferred.front()?, DeferredInput::Publish(_, CommitState::NotNeeded));
        if self.blocked.is_some() || !is_routable {
            return None;
        }
        match self.pop_front()? {
            DeferredInput::Publish(publish, _) => Some(publish),
            DeferredInput::Packet(_) | DeferredInput::EndOfStream(_) | DeferredInput::Authorization(_) => None,
        }
    }

    /// The DISCONNECT that the client has sent, whatever still waits before it.
    pub(super) fn take_disconnect(&mut self) -> Option<Packet> {
        let is_disconnect =
            matches!(self.deferred.back()?, DeferredInput::Packet(packet) if matches!(**packet, Packet::Disconnect(_)));
        if !is_disconnect {
            return None;
        }
        match self.deferred.pop_back().inspect(|item| self.deferred_bytes -= item.weight())? {
            DeferredInput::Packet(packet) => Some(*packet),
            DeferredInput::Publish(..) | DeferredInput::EndOfStream(_) | DeferredInput::Authorization(_) => None,
        }
    }

    pub(super) fn drop_deferred(&mut self) {
        self.deferred = LazyQueue::default();
        self.deferred_bytes = 0;
    }
}

/// Waits until an item can be handled: a retained message until it was committed, or can be submitted.
async fn wait_until_ready(first: Option<&mut DeferredInput>, cluster: &Cluster) -> Result<Option<OrderingPermit>, ClusterError> {
    match first {
        Some(DeferredInput::Publish(_, CommitState::Submitted(response))) => response.await.map(|response| response.ordering_permit),
        Some(DeferredInput::Publish(publish, CommitState::NotSubmitted)) => {
            cluster.wait_for_disk_space_to_retain(&publish.message).await;
            cluster.leases().wait_for_route_lease().await;
            Ok(None)
        }
        Some(DeferredInput::Publish(_, CommitState::NotNeeded) | DeferredInput::Packet(_) | DeferredInput::EndOfStream(_)) => Ok(None),
        Some(DeferredInput::Publish(_, CommitState::Dialect(handled))) => {
            let _ = handled.await;
            Ok(None)
        }
        Some(DeferredInput::Authorization(authorizing)) => {
            authorizing.await;
            Ok(None)
        }
        None => pending().await,
    }
}

/// Publishes of QoS 1 and 2 that were routed, and that other nodes or shards have still to take. In order.
#[derive(Default)]
pub(super) struct PendingAcks(VecDeque<(PublishToken, RoutedPublish)>);

impl PendingAcks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, token: PublishToken, routed: RoutedPublish) {
        self.0.push_back((token, routed));
    }

    /// Answers all publishes that everybody has taken by now, so that their acknowledgements leave together. Pending
    /// where there are none.
    pub(super) fn poll_acknowledge(&mut self, session: &mut Session, cx: &mut Context<'_>) -> Poll<()> {
        let mut progress = Poll::Pending;
        while let Some((token, routed)) = self.0.front_mut() {
            let Poll::Ready(result) = routed.poll_confirmed(cx) else { break };
            let code = match result {
                Ok(()) => ack_reason_code(routed),
                Err(error) => {
                    tracing::debug!(%error, client_id = %session.client_id(), "a publish was not taken");
                    error_reason_code(&error)
                }
            };
            session.acknowledge_publish(*token, code);
            self.0.pop_front();
            progress = Poll::Ready(());
        }
        progress
    }

    /// The publisher has gone. The last ones first: what nobody waits for may be dropped, but never without what
    /// follows it.
    pub(super) fn detach(self) {
        self.0.into_iter().rev().for_each(|(_, routed)| routed.detach());
    }
}

/// Sent to publishers of QoS 1 and 2 only.
pub(super) fn ack_reason_code(routed: &RoutedPublish) -> ReasonCode {
    if routed.matched { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers }
}

pub(super) fn error_reason_code(error: &ClusterError) -> ReasonCode {
    match error {
        ClusterError::DiskFull | ClusterError::TooManyRetained => ReasonCode::QuotaExceeded,
        _ => ReasonCode::UnspecifiedError,
    }
}
