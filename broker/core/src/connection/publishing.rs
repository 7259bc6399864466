//! Publishes that have not been routed yet, and those that are still to be acknowledged.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, MaybeDone, OptionFuture};
use rollcall_access::quota::Quota;
use rollcall_access::{Refusal, quota};
use rollcall_cluster::{Cluster, Retained, Turn, Unavailable};
use rollcall_config::Excess;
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
use crate::router::Routed;

/// Packets that may be deferred before no more are read.
const MOST_DEFERRED: usize = 256;
/// The same limit in bytes of messages.
const MAX_DEFERRED_BYTES: usize = 4 << 20;

/// One PUBLISH.
pub(super) struct Publication {
    pub token: Option<PublishToken>,
    pub packet_id: Option<PacketId>,
    pub message: Arc<Message>,
    /// A retained message has one once its shard has committed it.
    pub turn: Option<Turn>,
}

/// What the client has sent after a retained message that its shard has not committed yet. Such a message is matched
/// only after that, and nothing may overtake it: neither another publish, nor a SUBSCRIBE, nor the end of the
/// connection.
pub(super) enum Deferred {
    Publish(Publication, Commit),
    Packet(Box<Packet>),
    EndOfStream(EndOfStream),
    /// A publish or a SUBSCRIBE about which the operator's server is asked.
    Question(Pin<Box<MaybeDone<BoxFuture<'static, Answered>>>>),
}

impl Deferred {
    /// Bytes that count towards [`MAX_DEFERRED_BYTES`].
    fn weight(&self) -> usize {
        match self {
            Deferred::Publish(publication, _) => publication.message.weight(),
            Deferred::Packet(packet) => encoded_len(packet, Version::V5).unwrap_or_default(),
            Deferred::EndOfStream(_) | Deferred::Question(_) => 0,
        }
    }
}

/// Whether the operator's server allows it.
pub(super) enum Answered {
    Publish(Publication, Result<bool, Refusal>),
    /// For each filter; `None` if the server has not answered.
    Subscribe(SubscribeRequest, Option<Vec<bool>>),
}

/// What has to be stored before a publish is routed.
pub(super) enum Commit {
    /// The message is not retained, and only waits for those before it.
    NotNeeded,
    /// The message was not submitted, as this node has no route lease, or a node that would store it has an almost full
    /// disk. A node that was stopped or cut off must not let what it has read replace what the same client has
    /// published elsewhere since. Once it has a lease, it knows whether it still has the session.
    NotSubmitted,
    Submitted(Retained),
    /// The listener's dialect is still handling the message. The channel closes when it is done.
    Dialect(oneshot::Receiver<()>),
}

/// What a publish costs its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Charge {
    Nothing,
    /// Nothing is read from the client for a while.
    Pause,
    /// The client is to be disconnected.
    Disconnect,
}

/// What [`Publishing::ready`] has waited for.
pub(super) enum Resume {
    Held,
    Reading,
    /// The first deferred item can be handled. A retained message that was committed comes with its [`Turn`].
    Deferred(Result<Option<Turn>, Unavailable>),
}

/// A publish that cannot be routed yet.
struct HeldPublish {
    publication: Publication,
    routable: Pin<Box<dyn Future<Output = ()> + Send>>,
}

pub(super) struct Publishing {
    deferred: LazyQueue<Deferred>,
    deferred_bytes: usize,
    held: Option<Box<HeldPublish>>,
    /// The client's own.
    quota: Option<Box<Quota>>,
    /// The client has published faster than it may.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Publishing {
    pub(super) fn new(quota: Option<Quota>) -> Self {
        Publishing {
            deferred: LazyQueue::default(),
            deferred_bytes: 0,
            held: None,
            quota: quota.map(Box::new),
            pause: None,
        }
    }

    /// Whether everything that was published has been routed, and nothing waits for it.
    pub(super) fn is_idle(&self) -> bool {
        self.held.is_none() && self.deferred.is_empty()
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether no more may be read from the client now.
    pub(super) fn blocks_reading(&self) -> bool {
        self.held.is_some() || self.pause.is_some() || (self.has_deferred() && self.is_full())
    }

    /// Whether nothing more is deferred: there is too much already, the client has said that it leaves, or a question
    /// is open.
    fn is_full(&self) -> bool {
        let is_last = |item: &Deferred| match item {
            Deferred::Publish(..) => false,
            Deferred::Packet(packet) => matches!(**packet, Packet::Disconnect(_)),
            Deferred::EndOfStream(_) | Deferred::Question(_) => true,
        };
        self.deferred.len() >= MOST_DEFERRED
            || self.deferred_bytes >= MAX_DEFERRED_BYTES
            || self.deferred.back().is_some_and(is_last)
    }

    /// Whether [`Self::ready`] has anything to wait for.
    pub(super) fn is_waiting(&self) -> bool {
        self.pause.is_some() || !self.is_idle()
    }

    /// Waits until something can go on; for ever while nothing waits. May be dropped and called again.
    pub(super) async fn ready(&mut self, cluster: &Cluster) -> Resume {
        let is_held = self.held.is_some();
        let held = OptionFuture::from(self.held.as_mut().map(|held| held.routable.as_mut()));
        let pause = OptionFuture::from(self.pause.as_mut().map(|pause| pause.as_mut()));
        let deferred = first_ready(self.deferred.front_mut(), cluster);
        tokio::select! {
            Some(()) = held => Resume::Held,
            Some(()) = pause => Resume::Reading,
            result = deferred, if !is_held => Resume::Deferred(result),
            else => pending().await,
        }
    }

    /// Charges a message to the client's own quota and to those that it shares with others.
    pub(super) fn charge(&mut self, message: &Message, shared: &quota::Shared, excess: Excess) -> Charge {
        if self.quota.is_none() && shared.is_unlimited() {
            return Charge::Nothing;
        }
        let now = boottime();
        let own = self.quota.as_mut().map_or(0, |quota| quota.publish(message, now));
        if own > 0 && excess == Excess::Disconnect {
            return Charge::Disconnect;
        }
        let wait = own.max(shared.publish(message, now));
        if wait == 0 {
            return Charge::Nothing;
        }
        self.pause = Some(Box::pin(sleep(Duration::from_millis(wait))));
        Charge::Pause
    }

    pub(super) fn end_pause(&mut self) {
        self.pause = None;
    }

    /// Keeps a publish until it can be routed.
    pub(super) fn hold(&mut self, publication: Publication, routable: impl Future<Output = ()> + Send + 'static) {
        self.held = Some(Box::new(HeldPublish { publication, routable: Box::pin(routable) }));
    }

    pub(super) fn take_held(&mut self) -> Option<Publication> {
        self.held.take().map(|held| held.publication)
    }

    /// Whether a retained message must not be submitted before another that was not submitted yet.
    pub(super) fn has_unsubmitted(&self) -> bool {
        self.deferred.iter().any(|item| matches!(item, Deferred::Publish(_, Commit::NotSubmitted)))
    }

    /// Puts an item after all others. Returns whether reading has to stop.
    pub(super) fn defer(&mut self, item: Deferred) -> bool {
        self.deferred_bytes += item.weight();
        self.deferred.push_back(item);
        self.is_full()
    }

    pub(super) fn take_first(&mut self) -> Option<Deferred> {
        self.deferred.pop_front().inspect(|item| self.deferred_bytes -= item.weight())
    }

    pub(super) fn put_first(&mut self, item: Deferred) {
        self.deferred_bytes += item.weight();
        self.deferred.push_front(item);
    }

    /// The first item, if it is a publish that only waited for those before it.
    pub(super) fn take_routable(&mut self) -> Option<Publication> {
        let is_routable = matches!(self.deferred.front()?, Deferred::Publish(_, Commit::NotNeeded));
        if self.held.is_some() || !is_routable {
            return None;
        }
        match self.take_first()? {
            Deferred::Publish(publication, _) => Some(publication),
            Deferred::Packet(_) | Deferred::EndOfStream(_) | Deferred::Question(_) => None,
        }
    }

    /// The DISCONNECT that the client has sent, whatever still waits before it.
    pub(super) fn take_disconnect(&mut self) -> Option<Packet> {
        let is_disconnect =
            matches!(self.deferred.back()?, Deferred::Packet(packet) if matches!(**packet, Packet::Disconnect(_)));
        if !is_disconnect {
            return None;
        }
        match self.deferred.pop_back().inspect(|item| self.deferred_bytes -= item.weight())? {
            Deferred::Packet(packet) => Some(*packet),
            Deferred::Publish(..) | Deferred::EndOfStream(_) | Deferred::Question(_) => None,
        }
    }

    pub(super) fn drop_deferred(&mut self) {
        self.deferred = LazyQueue::default();
        self.deferred_bytes = 0;
    }
}

/// Waits until an item can be handled: a retained message until it was committed, or can be submitted.
async fn first_ready(first: Option<&mut Deferred>, cluster: &Cluster) -> Result<Option<Turn>, Unavailable> {
    match first {
        Some(Deferred::Publish(_, Commit::Submitted(answer))) => answer.await.map(|answer| answer.turn),
        Some(Deferred::Publish(publication, Commit::NotSubmitted)) => {
            cluster.room_for(&publication.message).await;
            cluster.leases().route().await;
            Ok(None)
        }
        Some(Deferred::Publish(_, Commit::NotNeeded) | Deferred::Packet(_) | Deferred::EndOfStream(_)) => Ok(None),
        Some(Deferred::Publish(_, Commit::Dialect(handled))) => {
            let _ = handled.await;
            Ok(None)
        }
        Some(Deferred::Question(question)) => {
            question.await;
            Ok(None)
        }
        None => pending().await,
    }
}

/// Publishes of QoS 1 and 2 that were routed, and that other nodes or shards have still to take. In order.
#[derive(Default)]
pub(super) struct Unacknowledged(VecDeque<(PublishToken, Routed)>);

impl Unacknowledged {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, token: PublishToken, routed: Routed) {
        self.0.push_back((token, routed));
    }

    /// Answers all publishes that everybody has taken by now, so that their acknowledgements leave together. Pending
    /// where there are none.
    pub(super) fn poll_answer(&mut self, session: &mut Session, task: &mut Context<'_>) -> Poll<()> {
        let mut answered = Poll::Pending;
        while let Some((token, routed)) = self.0.front_mut() {
            let Poll::Ready(result) = routed.poll_received(task) else { break };
            let code = match result {
                Ok(()) => code_for(routed),
                Err(error) => {
                    tracing::debug!(%error, client_id = %session.client_id(), "a publish was not taken");
                    code_for_error(&error)
                }
            };
            session.published(*token, code);
            self.0.pop_front();
            answered = Poll::Ready(());
        }
        answered
    }

    /// The publisher has gone. The last ones first: what nobody waits for may be dropped, but never without what
    /// follows it.
    pub(super) fn detach(self) {
        self.0.into_iter().rev().for_each(|(_, routed)| routed.detach());
    }
}

/// Sent to publishers of QoS 1 and 2 only.
pub(super) fn code_for(routed: &Routed) -> ReasonCode {
    if routed.matched { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers }
}

pub(super) fn code_for_error(error: &Unavailable) -> ReasonCode {
    match error {
        Unavailable::NoRoom | Unavailable::TooManyRetained => ReasonCode::QuotaExceeded,
        _ => ReasonCode::UnspecifiedError,
    }
}
