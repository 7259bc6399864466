//! The queues of a client's publishes: those that cannot be routed yet, and those that await their acknowledgement.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::{BoxFuture, MaybeDone, OptionFuture};
use rollcall_access::Refusal;
use rollcall_cluster::{ClusterError, OrderingPermit, RetainFuture};
use rollcall_cluster::{RateLimiter, TenantRates};
use rollcall_proto::message::Message;
use rollcall_proto::packet::PacketId;
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{PublishToken, Session, SubscribeRequest};
use rollcall_proto::tenant::Tenant;
use rollcall_schema::shard::{DelayDetails, InboxTarget};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio::time::{Sleep, sleep};

use super::lazy_queue::LazyQueue;
use crate::memory::MemoryGovernor;
use crate::router::RoutedPublish;

/// Further input waits in the backlog when this many items are deferred.
const MAX_DEFERRED_PACKETS: usize = 256;
/// Further input waits in the backlog when the deferred items take this many bytes.
const MAX_DEFERRED_BYTES: usize = 4 << 20;

/// A PUBLISH received from the client, on its way to the router.
pub(super) struct InboundPublish {
    pub token: Option<PublishToken>,
    pub packet_id: Option<PacketId>,
    pub message: Arc<Message>,
    /// Set for a retained message once its shard has committed it.
    pub retained: Option<Box<RetainedCommit>>,
    /// Set if the message is to be stored until it is due. It has its real topic then.
    pub delay: Option<Box<DelayDetails>>,
}

/// What the commit of a retained message leaves for its routing.
pub(super) struct RetainedCommit {
    pub ordering_permit: Option<OrderingPermit>,
    /// The inboxes that got the message in the same commit.
    pub copied: Vec<InboxTarget>,
}

/// Client input that waits for a commit, a dialect or the authorizer, or behind other input that does.
///
/// A retained message, for example, is routed only after its shard has committed it. No later publish may overtake it.
pub(super) enum DeferredInput {
    Publish(InboundPublish, CommitState),
    /// A publish or SUBSCRIBE that awaits the external authorizer's decision.
    Authorization(Pin<Box<MaybeDone<BoxFuture<'static, AuthorizerResponse>>>>),
}

impl DeferredInput {
    /// Returns the bytes that count towards [`MAX_DEFERRED_BYTES`].
    fn memory_bytes(&self) -> usize {
        match self {
            DeferredInput::Publish(publish, _) => publish.message.memory_bytes(),
            DeferredInput::Authorization(_) => 0,
        }
    }
}

/// A publish or SUBSCRIBE together with the external authorizer's decision on it.
pub(super) enum AuthorizerResponse {
    Publish(InboundPublish, Result<bool, Refusal>),
    /// The decision for each filter, or `None` if the authorizer failed.
    Subscribe(SubscribeRequest, Option<Vec<bool>>),
}

/// What a deferred publish waits for before it can be routed.
pub(super) enum CommitState {
    /// The message is not retained, and waits only for the input before it.
    NotNeeded,
    /// The retained message is not submitted yet. The future completes when that should be tried again.
    NotSubmitted(BoxFuture<'static, ()>),
    /// The retained message is being committed by its shard, or has been refused. The shard may copy it to these inboxes.
    Submitted(RetainFuture, Vec<InboxTarget>),
    /// The listener's dialect is still handling the message. The channel closes when it is done.
    Dialect(oneshot::Receiver<()>),
}

/// What became unblocked in [`PublishQueue::wait_until_unblocked`].
pub(super) enum Unblocked {
    /// The publish that the router has held back can be offered again.
    BlockedPublish,
    /// The rate limit pause is over.
    PauseElapsed,
    /// The publish that has waited for its tenant's rates is charged to them.
    TenantTurn,
    /// The first deferred item can be handled. A retained message comes with its commit.
    Deferred(Result<Option<Box<RetainedCommit>>, ClusterError>),
}

/// A publish that has to wait.
struct BlockedPublish {
    publish: InboundPublish,
    /// Completes when the publish should be retried.
    routable: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// The state of a client's rate limits.
#[derive(Default)]
struct RateLimits {
    tenant_limiter: RateLimiter,
    /// Set while input is paused because a rate limit was exceeded.
    pause: Option<Pin<Box<Sleep>>>,
    /// The publish that waits for its turn at its tenant's rates. It is newer than the blocked and deferred ones.
    throttled: Option<BlockedPublish>,
}

/// Keeps a client's input in order while one of its publishes has to wait, also for a rate limit.
#[derive(Default)]
pub(super) struct PublishQueue {
    deferred: LazyQueue<DeferredInput>,
    deferred_bytes: usize,
    blocked: Option<Box<BlockedPublish>>,
    /// Allocated once any rate limit concerns the client.
    rates: Option<Box<RateLimits>>,
}

impl PublishQueue {
    /// Returns whether no input is blocked, deferred or throttled.
    pub(super) fn is_idle(&self) -> bool {
        self.blocked.is_none() && self.deferred.is_empty() && !self.has_throttled()
    }

    fn has_throttled(&self) -> bool {
        self.rates.as_ref().is_some_and(|rates| rates.throttled.is_some())
    }

    /// Returns the publish if the rates of its tenant let it pass now. Otherwise it is kept, and input is paused.
    pub(super) fn throttle(
        &mut self,
        publish: InboundPublish,
        rates: &Arc<TenantRates>,
        tenant: &Tenant,
    ) -> Option<InboundPublish> {
        let limits = self.rates.get_or_insert_default();
        if rates.try_admit(&mut limits.tenant_limiter, tenant, &publish.message) {
            return Some(publish);
        }
        let routable = rates.wait_for_turn(tenant, &publish.message);
        limits.throttled = Some(BlockedPublish { publish, routable });
        None
    }

    /// Returns the publish that [`Self::throttle`] has kept.
    pub(super) fn take_throttled(&mut self) -> Option<InboundPublish> {
        self.rates.as_mut()?.throttled.take().map(|throttled| throttled.publish)
    }

    /// Returns the number of blocked, deferred and throttled items.
    pub(super) fn len(&self) -> usize {
        usize::from(self.blocked.is_some()) + self.deferred.len() + usize::from(self.has_throttled())
    }

    /// Returns the size of the messages that wait.
    #[inline]
    pub(super) fn size_bytes(&self) -> usize {
        let throttled = self.rates.as_ref().and_then(|rates| rates.throttled.as_ref());
        let bytes_of = |waiting: Option<&BlockedPublish>| waiting.map_or(0, |each| each.publish.message.memory_bytes());
        self.deferred_bytes + bytes_of(self.blocked.as_deref()) + bytes_of(throttled)
    }

    /// Returns whether the queue can take no further input for now.
    pub(super) fn blocks_input(&self, memory: &MemoryGovernor) -> bool {
        self.blocked.is_some() || (!self.deferred.is_empty() && self.is_full(memory))
    }

    pub(super) fn is_rate_limited(&self) -> bool {
        self.rates.as_ref().is_some_and(|rates| rates.pause.is_some() || rates.throttled.is_some())
    }

    /// Returns whether no more input may be deferred: a limit is reached, or the last item is an authorizer request.
    fn is_full(&self, memory: &MemoryGovernor) -> bool {
        self.deferred.len() >= MAX_DEFERRED_PACKETS
            || self.deferred_bytes >= MAX_DEFERRED_BYTES.min(memory.max_waiting_input_bytes())
            || matches!(self.deferred.back(), Some(DeferredInput::Authorization(_)))
    }

    /// Returns whether [`Self::wait_until_unblocked`] has anything to wait for.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_rate_limited() || !self.is_idle()
    }

    /// Waits until something becomes unblocked, or forever if nothing is blocked. Cancel safe.
    pub(super) async fn wait_until_unblocked(&mut self) -> Unblocked {
        let is_blocked = self.blocked.is_some();
        let blocked = OptionFuture::from(self.blocked.as_mut().map(|blocked| blocked.routable.as_mut()));
        let (pause, throttled) =
            self.rates.as_deref_mut().map(|rates| (&mut rates.pause, &mut rates.throttled)).unzip();
        let pause = OptionFuture::from(pause.and_then(Option::as_mut));
        let turn = OptionFuture::from(throttled.and_then(Option::as_mut).map(|throttled| throttled.routable.as_mut()));
        let deferred = wait_for_first_deferred(self.deferred.front_mut());
        tokio::select! {
            Some(()) = blocked => Unblocked::BlockedPublish,
            Some(()) = pause => Unblocked::PauseElapsed,
            Some(()) = turn => Unblocked::TenantTurn,
            result = deferred, if !is_blocked => Unblocked::Deferred(result),
            else => pending().await,
        }
    }

    /// Like [`Self::pause`], but never shortens a pause, and does nothing for zero.
    #[inline]
    pub(super) fn pause_for_at_least(&mut self, duration: Duration) {
        let is_longer = || {
            self.rates
                .as_ref()
                .and_then(|rates| rates.pause.as_ref())
                .is_none_or(|pause| pause.deadline() < Instant::now() + duration)
        };
        if !duration.is_zero() && is_longer() {
            self.pause(duration);
        }
    }

    pub(super) fn pause(&mut self, duration: Duration) {
        self.rates.get_or_insert_default().pause = Some(Box::pin(sleep(duration)));
    }

    pub(super) fn end_pause(&mut self) {
        if let Some(rates) = &mut self.rates {
            rates.pause = None;
        }
    }

    /// Blocks the queue on a publish until `routable` completes.
    pub(super) fn block(&mut self, publish: InboundPublish, routable: impl Future<Output = ()> + Send + 'static) {
        self.blocked = Some(Box::new(BlockedPublish { publish, routable: Box::pin(routable) }));
    }

    pub(super) fn take_blocked(&mut self) -> Option<InboundPublish> {
        self.blocked.take().map(|blocked| blocked.publish)
    }

    /// Returns whether a deferred retained message is not submitted yet. Later ones must not be submitted before it.
    pub(super) fn has_unsubmitted(&self) -> bool {
        self.deferred.iter().any(|item| matches!(item, DeferredInput::Publish(_, CommitState::NotSubmitted(_))))
    }

    /// Passes the retained messages that are not submitted yet to `try_submit` in order, until one has to wait again.
    /// Its second argument is the size of the deferred items before the message.
    pub(super) fn retry_unsubmitted(&mut self, mut try_submit: impl FnMut(&Arc<Message>, usize) -> CommitState) {
        let mut bytes_ahead = 0;
        for item in self.deferred.iter_mut() {
            if let DeferredInput::Publish(publish, commit @ CommitState::NotSubmitted(_)) = item {
                *commit = try_submit(&publish.message, bytes_ahead);
                if matches!(commit, CommitState::NotSubmitted(_)) {
                    return;
                }
            }
            bytes_ahead += item.memory_bytes();
        }
    }

    /// Appends an item to the deferred input.
    pub(super) fn defer(&mut self, item: DeferredInput) {
        self.deferred_bytes += item.memory_bytes();
        self.deferred.push_back(item);
    }

    pub(super) fn pop_front(&mut self) -> Option<DeferredInput> {
        self.deferred.pop_front().inspect(|item| self.deferred_bytes -= item.memory_bytes())
    }

    pub(super) fn push_front(&mut self, item: DeferredInput) {
        self.deferred_bytes += item.memory_bytes();
        self.deferred.push_front(item);
    }

    /// Removes the first deferred item if it is a publish that has nothing more to wait for.
    pub(super) fn take_routable(&mut self) -> Option<InboundPublish> {
        let is_routable = matches!(self.deferred.front()?, DeferredInput::Publish(_, CommitState::NotNeeded));
        if self.blocked.is_some() || !is_routable {
            return None;
        }
        match self.pop_front()? {
            DeferredInput::Publish(publish, _) => Some(publish),
            DeferredInput::Authorization(_) => None,
        }
    }

    /// Discards the blocked, deferred and throttled items.
    pub(super) fn clear(&mut self) {
        self.take_throttled();
        self.blocked = None;
        self.deferred = LazyQueue::default();
        self.deferred_bytes = 0;
    }
}

/// Waits until the first deferred item can be handled, or forever if there is none. For a retained message that is when
/// it has been committed, or can be submitted.
async fn wait_for_first_deferred(
    first: Option<&mut DeferredInput>,
) -> Result<Option<Box<RetainedCommit>>, ClusterError> {
    match first {
        Some(DeferredInput::Publish(_, CommitState::Submitted(response, targets))) => {
            let response = response.await?;
            let copied = if response.has_copies() { std::mem::take(targets) } else { Vec::new() };
            Ok(Some(Box::new(RetainedCommit { ordering_permit: response.ordering_permit, copied })))
        }
        Some(DeferredInput::Publish(_, CommitState::NotSubmitted(retry))) => {
            retry.await;
            Ok(None)
        }
        Some(DeferredInput::Publish(_, CommitState::NotNeeded)) => Ok(None),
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

/// Routed QoS 1 and 2 publishes that other nodes or shards have not confirmed yet, in arrival order.
#[derive(Default)]
#[allow(clippy::box_collection, reason = "it keeps the task of an idle connection small")]
pub(super) struct PendingAcks(Option<Box<VecDeque<(PublishToken, RoutedPublish)>>>);

impl PendingAcks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|queue| queue.is_empty())
    }

    pub(super) fn push(&mut self, token: PublishToken, routed: RoutedPublish) {
        self.0.get_or_insert_default().push_back((token, routed));
    }

    /// Acknowledges all confirmed publishes at the front of the queue, so that the acknowledgements are written
    /// together. Returns `Pending` if there are none.
    pub(super) fn poll_acknowledge(&mut self, session: &mut Session, cx: &mut Context<'_>) -> Poll<()> {
        let Some(queue) = &mut self.0 else { return Poll::Pending };
        let mut progress = Poll::Pending;
        while let Some((token, routed)) = queue.front_mut() {
            let Poll::Ready(result) = routed.poll_confirmed(cx) else { break };
            match result {
                Ok(()) => session.acknowledge_publish(*token, ack_reason_code(routed)),
                Err(error) => {
                    tracing::debug!(%error, "failed to store publish");
                    session.refuse_publish(*token, error_reason_code(&error), describe_publish_error(&error));
                }
            }
            queue.pop_front();
            progress = Poll::Ready(());
        }
        progress
    }

    /// Stops waiting for confirmations, because the publisher has disconnected.
    ///
    /// This goes from newest to oldest: a publish that nobody waits for may be dropped, but only together with all that
    /// follow it.
    pub(super) fn detach(self) {
        self.0.into_iter().flat_map(|queue| *queue).rev().for_each(|(_, routed)| routed.detach());
    }
}

/// Returns the reason code for the PUBACK or PUBREC of a routed publish.
pub(super) fn ack_reason_code(routed: &RoutedPublish) -> ReasonCode {
    if routed.matched { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers }
}

/// Returns the reason code for the PUBACK or PUBREC of a publish that the cluster could not store.
pub(super) fn error_reason_code(error: &ClusterError) -> ReasonCode {
    if matches!(error, ClusterError::Refused(_)) { ReasonCode::QuotaExceeded } else { ReasonCode::UnspecifiedError }
}

/// Says why the cluster has not stored a publish, for the client's reason string or its disconnect event.
pub(super) fn describe_publish_error(error: &ClusterError) -> ByteString {
    match error {
        ClusterError::Refused(limit) => limit.to_string().into(),
        _ => "the cluster could not store a publish".into(),
    }
}
