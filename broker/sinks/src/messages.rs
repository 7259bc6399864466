//! The persistent session in which messages wait for a sink: `$sink/NAME`, one of the cluster's own.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, InboxReader, Most, Unavailable};
use rollcall_core::router::Router;
use rollcall_core::router::mailbox::MailboxLimits;
use rollcall_core::router::own_session::OwnSession;
use rollcall_proto::ids::{Epoch, GroupId};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::roster::{Claim, Subscription, SubscriptionOptions};

use super::bridge::mapping::Mapping;
use super::definition::{Kind, Sink};

/// Never expires [MQTT 5.0 §3.1.2.11.2].
const FOR_EVER: u32 = u32::MAX;
/// Retained messages that are read at once.
const PAGE: Most = Most { messages: 1_000, bytes: 1 << 20 };

type Subscriptions = BTreeMap<String, SubscriptionOptions>;

/// The client id of the session for a sink.
pub fn session_of(sink: &str) -> String {
    format!("$sink/{sink}")
}

fn wanted(sink: &Sink) -> Subscriptions {
    let filters = if sink.r#type == Kind::Bridge {
        Mapping::new(&sink.topics).unwrap_or_default().outgoing.filters()
    } else {
        sink.messages.iter().map(|filter| (filter.clone(), QoS::AtLeastOnce)).collect()
    };
    let no_local = sink.r#type == Kind::Bridge;
    let options = |qos| SubscriptionOptions { qos: qos as u32, no_local, ..SubscriptionOptions::default() };
    filters.into_iter().map(|(filter, qos)| (filter, options(qos))).collect()
}

fn present(cluster: &Cluster, name: &str) -> Subscriptions {
    let roster = cluster.roster();
    let all = roster.session(&session_of(name)).into_iter().flat_map(|session| session.subscriptions.iter());
    all.map(|(filter, options)| (filter.to_string(), *options)).collect()
}

/// Whether the session has the subscriptions of the sink, and no others.
pub fn is_subscribed(cluster: &Cluster, name: &str, sink: &Sink) -> bool {
    present(cluster, name) == wanted(sink)
}

/// Claims the session, and makes its subscriptions those of the sink.
///
/// # Errors
/// [`Unavailable`]
pub async fn open(
    cluster: &Cluster,
    router: &Arc<Router>,
    limits: MailboxLimits,
    name: &str,
    sink: &Sink,
) -> Result<(OwnSession, Box<InboxReader>), Unavailable> {
    let claim = Claim { client_id: session_of(name), session_expiry: FOR_EVER, ..Claim::default() };
    let (session, reader) = OwnSession::claim(cluster, router, limits, claim).await?;
    let reader = reader.ok_or(Unavailable::NotUp)?;
    let wanted = wanted(sink);
    let present = present(cluster, name);
    let missing = wanted.iter().filter(|(filter, options)| present.get(*filter) != Some(options));
    let missing = missing.map(|(filter, options)| Subscription { filter: filter.clone(), options: Some(*options) });
    let missing: Vec<_> = missing.collect();
    // First, so that nothing falls between an old filter and the one that replaces it.
    if !missing.is_empty() {
        session.subscribe(missing).await?;
    }
    let too_many: Vec<String> = present.keys().filter(|filter| !wanted.contains_key(*filter)).cloned().collect();
    if !too_many.is_empty() {
        cluster.unsubscribe(&session.client_id, session.epoch, too_many).await?;
    }
    // The other end of a bridge also gets what was retained before there was a bridge.
    for filter in wanted.keys().filter(|filter| sink.r#type == Kind::Bridge && !present.contains_key(*filter)) {
        let select = |message: Arc<Message>| (*message.publisher != session.client_id).then_some(message);
        queue_retained(cluster, &InboxAddress::of(&session, &reader), filter, select).await?;
    }
    Ok((session, reader))
}

/// Identifies the inbox of a sink.
pub struct InboxAddress {
    pub client_id: String,
    shard: GroupId,
    incarnation: Epoch,
}

impl InboxAddress {
    pub fn of(session: &OwnSession, reader: &InboxReader) -> Self {
        InboxAddress { client_id: session.client_id.clone(), shard: reader.shard(), incarnation: reader.incarnation() }
    }
}

/// Puts the retained messages that match `filter` into an inbox. `select` may skip or replace each of them.
///
/// # Errors
/// [`Unavailable`]
pub async fn queue_retained(
    cluster: &Cluster,
    inbox: &InboxAddress,
    filter: &str,
    select: impl Fn(Arc<Message>) -> Option<Arc<Message>>,
) -> Result<(), Unavailable> {
    for shard in cluster.all_shards() {
        let mark = cluster.retained_mark(shard).await?;
        let mut after = None;
        loop {
            let page = cluster.retained(shard, filter, after.as_deref(), PAGE, mark).await?;
            let mut queued = Vec::new();
            for message in page.messages.into_iter().filter_map(&select) {
                let delivery = Delivery::unasked(message.clone(), message.qos);
                queued.push(cluster.enqueue_for(
                    inbox.shard,
                    &inbox.client_id,
                    inbox.incarnation,
                    &delivery,
                    Some(mark),
                ));
            }
            try_join_all(queued).await?;
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(())
}
