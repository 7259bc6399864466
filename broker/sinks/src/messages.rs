//! The internal persistent session, `$sink/NAME`, that subscribes to a sink's topics and queues its messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, ClusterError, InboxReader, ReadLimit};
use rollcall_core::router::Router;
use rollcall_core::router::internal_session::InternalSession;
use rollcall_core::router::mailbox::MailboxLimits;
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, GroupId};
use rollcall_schema::roster::{Claim, Subscription, SubscriptionOptions};

use super::bridge::mapping::TopicMapping;
use super::definition::SinkKind;
use super::entry::SINKS_SECTION;
use super::sink::{Sink, SinkSettings};

/// What precedes the name of a sink in its client id.
pub(crate) const CLIENT_ID_PREFIX: &str = "$sink/";
/// The session expiry interval that means "never" [MQTT 5.0 §3.1.2.11.2].
const SESSION_NEVER_EXPIRES: u32 = u32::MAX;
/// The limit on the retained messages that are read at once.
const RETAINED_PAGE_LIMIT: ReadLimit = ReadLimit { messages: 1_000, bytes: 1 << 20 };

type SubscriptionsByFilter = BTreeMap<String, SubscriptionOptions>;

/// Returns the client id of a sink's session.
pub fn sink_client_id(sink: &str) -> ClientIdBuf {
    ClientIdBuf::from_validated(format!("{CLIENT_ID_PREFIX}{sink}"))
}

/// Returns the filters to which a sink subscribes in this cluster, each with its QoS.
pub(crate) fn subscribed_filters(sink: &Sink) -> Vec<(String, QoS)> {
    match &sink.settings {
        SinkSettings::Bridge(bridge) => {
            TopicMapping::new(&bridge.topics).unwrap_or_default().outgoing.filters().into_iter().collect()
        }
        SinkSettings::Webhook(_)
        | SinkSettings::Topic(_)
        | SinkSettings::File
        | SinkSettings::Pull(_)
        | SinkSettings::Kafka(_)
        | SinkSettings::Postgres(_)
        | SinkSettings::KafkaSource(_) => {
            sink.messages.iter().map(|filter| (filter.clone(), QoS::AtLeastOnce)).collect()
        }
    }
}

fn desired_subscriptions(sink: &Sink) -> SubscriptionsByFilter {
    let is_bridge = sink.kind() == SinkKind::Bridge;
    let options = |qos| {
        let may_queue = qos > QoS::AtMostOnce;
        SubscriptionOptions {
            qos: qos as u32,
            no_local: is_bridge,
            // A retained input or output is state, so its newest value must neither be lost nor overtaken.
            queues_qos0: may_queue && sink.republishes() && sink.retain,
            queues_retained_qos0: may_queue && (sink.has_rule() || is_bridge),
            ..SubscriptionOptions::default()
        }
    };
    subscribed_filters(sink).into_iter().map(|(filter, qos)| (filter, options(qos))).collect()
}

fn current_subscriptions(cluster: &Cluster, name: &str) -> SubscriptionsByFilter {
    let roster = cluster.roster();
    let all = roster.sessions().get(&sink_client_id(name)).into_iter().flat_map(|session| session.subscriptions.iter());
    all.map(|(filter, options)| (filter.to_string(), *options)).collect()
}

/// Returns whether the sink's session has exactly the subscriptions that its definition requires.
pub fn is_subscribed(cluster: &Cluster, name: &str, sink: &Sink) -> bool {
    current_subscriptions(cluster, name) == desired_subscriptions(sink)
}

/// Claims the sink's session, and updates its subscriptions to match the definition.
///
/// `stored` is the registry entry that the definition is from, or `None` if it is about to be stored.
///
/// # Errors
/// Fails with [`ClusterError::Superseded`] if the registry no longer has `stored`, and if the cluster is unavailable.
pub async fn open_session(
    cluster: &Cluster,
    router: &Arc<Router>,
    limits: MailboxLimits,
    name: &str,
    sink: &Sink,
    stored: Option<&Bytes>,
) -> Result<(InternalSession, Box<InboxReader>), ClusterError> {
    let claim = Claim {
        client_id: sink_client_id(name).to_string(),
        session_expiry_secs: SESSION_NEVER_EXPIRES,
        ..Claim::default()
    };
    let (session, reader) = InternalSession::claim(cluster, router, limits, claim).await?;
    let reader = reader.ok_or(ClusterError::NodeNotUp)?;
    let desired = desired_subscriptions(sink);
    let current = current_subscriptions(cluster, name);
    // The claim has brought the roster up to date. An outdated definition must not undo the subscriptions of a newer one.
    let latest = cluster.roster().registry().get(SINKS_SECTION, name).cloned();
    if stored.is_some() && latest.as_ref() != stored {
        // The sink was removed with its session, and this claim has made an empty one that nobody would end.
        if latest.is_none() && current.is_empty() {
            cluster.sessions().end_internal_session(&session.client_id).await?;
        }
        return Err(ClusterError::Superseded);
    }
    let missing = desired.iter().filter(|(filter, options)| current.get(*filter) != Some(options));
    let missing = missing.map(|(filter, options)| Subscription { filter: filter.clone(), options: Some(*options) });
    let missing: Vec<_> = missing.collect();
    // Subscribe before unsubscribing, so that no message is lost between an old filter and its replacement.
    if !missing.is_empty() {
        session.subscribe(missing).await?;
    }
    let obsolete: Vec<String> = current.keys().filter(|filter| !desired.contains_key(*filter)).cloned().collect();
    if !obsolete.is_empty() {
        cluster.sessions().unsubscribe(&session.client_id, session.epoch, obsolete).await?;
    }
    // A bridge also forwards the messages that were retained before it subscribed.
    for filter in desired.keys().filter(|filter| sink.kind() == SinkKind::Bridge && !current.contains_key(*filter)) {
        let select = |message: Arc<Message>| (message.publisher != session.client_id).then_some(message);
        queue_retained(cluster, &InboxAddress::new(&session, &reader), filter, select).await?;
    }
    Ok((session, reader))
}

/// Identifies the inbox of a sink.
pub struct InboxAddress {
    pub client_id: ClientIdBuf,
    shard: GroupId,
    incarnation: Epoch,
}

impl InboxAddress {
    pub fn new(session: &InternalSession, reader: &InboxReader) -> Self {
        InboxAddress { client_id: session.client_id.clone(), shard: reader.shard(), incarnation: reader.incarnation() }
    }
}

/// Puts the retained messages that match `filter` into an inbox. `select` may skip or replace each of them.
///
/// # Errors
/// Fails if a shard is unavailable.
pub async fn queue_retained(
    cluster: &Cluster,
    inbox: &InboxAddress,
    filter: &str,
    select: impl Fn(Arc<Message>) -> Option<Arc<Message>>,
) -> Result<(), ClusterError> {
    for range in cluster.retained().ranges_for(filter) {
        let read_point = cluster.retained().retained_read_point(range.shard).await?;
        let mut after = None;
        loop {
            let page = cluster
                .retained()
                .read_retained_page(range, filter, after.as_deref(), RETAINED_PAGE_LIMIT, read_point)
                .await?;
            let mut queued = Vec::new();
            for message in page.messages.into_iter().filter_map(&select) {
                let delivery = Delivery::unsolicited(message.clone(), message.qos);
                queued.push(cluster.inboxes().enqueue_for_session(
                    inbox.shard,
                    &inbox.client_id,
                    inbox.incarnation,
                    &delivery,
                    Some(read_point),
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
