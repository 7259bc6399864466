//! Queries for the retained messages that new subscriptions are sent, page by page.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::join_all;
use rollcall_cluster::{Cluster, RetainedReadPoint, ReadLimit, RetainedWatermarks, RetainedMessagePage, ClusterError};
use rollcall_proto::ids::{Epoch, GroupId};
use rollcall_proto::message::{Delivery, SubscriptionIds};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::topic::TopicFilter;
use tokio::time::sleep;

use super::lazy_queue::LazyQueue;

/// Most messages on a page.
const MAX_PAGE_MESSAGES: u64 = 256;
/// A page fills at most a quarter of an inbox, so that no waiting message has to give way to retained ones.
const PAGES_PER_INBOX: u64 = 4;
/// With more waiting queries, repeated ones are dropped.
const MAX_REPEATED_QUERIES: usize = 1_024;
/// Pause before a failed query is repeated.
const QUERY_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reads the retained messages of one shard for one subscription.
#[derive(Debug, Clone)]
pub(super) struct RetainedScan {
    pub filter: ByteString,
    pub qos: QoS,
    pub subscription_id: Option<u32>,
    pub shard: GroupId,
    /// The moment of the SUBACK, or of the first page if the shard did not answer then. Messages that are retained later reach
    /// the subscriber anyway.
    pub mark: Option<RetainedReadPoint>,
    /// The last topic that was read.
    pub after_topic: Option<String>,
}

/// A subscription that may be sent retained messages.
pub(super) struct NewSubscription {
    pub filter: ByteString,
    pub options: SubscribeOptions,
    pub subscription_id: Option<u32>,
}

/// The queries that new subscriptions need; each comes with whether there was one to the same filter before
/// [MQTT-3.3.1-9], [MQTT-3.3.1-10], [MQTT-3.3.1-11]. To be called once every node knows the subscriptions.
pub(super) async fn plan_retained_scans(
    cluster: &Cluster,
    subscriptions: Vec<(NewSubscription, bool)>,
) -> Vec<RetainedScan> {
    let mut queries = Vec::new();
    for (NewSubscription { filter, options, subscription_id }, existed) in subscriptions {
        let is_wanted = options.retain_handling.sends_retained(existed);
        let Some(parsed) = TopicFilter::parse(&filter).ok().filter(|parsed| is_wanted && parsed.group.is_none()) else {
            continue;
        };
        let shards = if parsed.has_wildcard() { cluster.all_shards() } else { vec![cluster.shard_of(&filter)] };
        queries.extend(shards.into_iter().map(|shard| RetainedScan {
            filter: filter.clone(),
            qos: options.qos,
            subscription_id,
            shard,
            mark: None,
            after_topic: None,
        }));
    }
    let shards: BTreeSet<GroupId> = queries.iter().map(|query| query.shard).collect();
    let marks = join_all(shards.into_iter().map(async |shard| (shard, cluster.retained_read_point(shard).await.ok()))).await;
    let marks: BTreeMap<GroupId, Option<RetainedReadPoint>> = marks.into_iter().collect();
    queries.iter_mut().for_each(|query| query.mark = marks.get(&query.shard).copied().flatten());
    queries
}

impl RetainedScan {
    /// Marks it as finished by an empty filter, which no subscription has.
    fn finish(&mut self) {
        self.filter = ByteString::new();
    }

    fn is_finished(&self) -> bool {
        self.filter.is_empty()
    }

    /// # Errors
    /// [`ClusterError`], after a pause: the caller may try again at once.
    pub(super) async fn read_page(&mut self, cluster: &Cluster) -> Result<RetainedMessagePage, ClusterError> {
        let mark = match self.mark {
            Some(mark) => mark,
            // Without a mark, nobody could tell that a message was replaced while it was read.
            None => match cluster.retained_read_point(self.shard).await {
                Ok(mark) => *self.mark.insert(mark),
                Err(error) => {
                    sleep(QUERY_RETRY_DELAY).await;
                    return Err(error);
                }
            },
        };
        let inbox = &cluster.config().inbox_limits;
        let limit = ReadLimit {
            messages: (inbox.max_messages / PAGES_PER_INBOX).clamp(1, MAX_PAGE_MESSAGES) as usize,
            bytes: (inbox.max_bytes / PAGES_PER_INBOX) as usize,
        };
        cluster.read_retained_page(self.shard, &self.filter, self.after_topic.as_deref(), limit, mark).await
    }

    /// The messages of one page as this subscription gets them [MQTT-3.3.1-8], and the query for the next page.
    /// Messages that were replaced since the SUBACK are left out: they would come after the newer ones.
    pub(super) fn into_deliveries(self, page: RetainedMessagePage, newest: &RetainedWatermarks) -> (Vec<Delivery>, Option<RetainedScan>) {
        let qos = self.qos;
        let ids = SubscriptionIds::from(self.subscription_id.as_slice());
        let is_current = |topic: &str| self.mark.is_some_and(|mark| !newest.has_newer_than(topic, mark.index.0));
        let deliveries = page
            .messages
            .into_iter()
            .filter(|message| is_current(&message.topic))
            .map(|message| Delivery {
                qos: message.qos.min(qos),
                message,
                retain: true,
                dup: false,
                subscription_ids: ids.clone(),
                share: None,
            })
            .collect();
        (deliveries, page.next.map(|topic| RetainedScan { after_topic: Some(topic), ..self }))
    }
}

/// The queries of one connection. One page at a time is read.
#[derive(Debug, Default)]
pub(super) struct RetainedScanQueue {
    waiting: LazyQueue<RetainedScan>,
    /// The query whose page is being read or delivered, and then the one for its next page.
    current: Option<Box<RetainedScan>>,
}

/// The inbox of a session whose client has gone.
pub(super) struct OfflineSession<'a> {
    pub client_id: &'a str,
    pub shard: GroupId,
    pub incarnation: Epoch,
}

impl RetainedScanQueue {
    pub(super) fn push(&mut self, query: RetainedScan) {
        if self.waiting.len() >= MAX_REPEATED_QUERIES && self.waiting.is_at_capacity() {
            self.drop_repeated();
        }
        self.waiting.push_back(query);
    }

    /// Keeps only the newest query for each filter and shard. A client that subscribes again and again faster than it reads would
    /// otherwise add queries without limit.
    fn drop_repeated(&mut self) {
        let mut seen = BTreeSet::new();
        let mut kept = VecDeque::new();
        for query in std::mem::take(&mut self.waiting).into_iter().rev() {
            if seen.insert((query.filter.clone(), query.shard)) {
                kept.push_front(query);
            }
        }
        // As many can be added as are left, before this runs again.
        kept.reserve(kept.len());
        self.waiting = kept.into();
    }

    /// Whether [`Self::next`] has a page to read now.
    pub(super) fn has_next(&self) -> bool {
        self.current.is_none() && !self.waiting.is_empty()
    }

    /// The next page to read.
    pub(super) fn next(&mut self) -> Option<RetainedScan> {
        if self.current.is_some() {
            return None;
        }
        let query = self.waiting.pop_front()?;
        self.current = Some(Box::new(query.clone()));
        Some(query)
    }

    /// A page has been read, and `rest` is the query for the one after it. Nothing more is read until
    /// [`Self::on_page_delivered`].
    pub(super) fn on_page_read(&mut self, rest: Option<RetainedScan>) {
        let Some(current) = self.current.as_mut().filter(|current| !current.is_finished()) else { return };
        match rest {
            Some(rest) => **current = rest,
            None => current.finish(),
        }
    }

    /// The page has been delivered, or could not be read: its query continues before the others.
    pub(super) fn on_page_delivered(&mut self) {
        if let Some(rest) = self.current.take().filter(|current| !current.is_finished()) {
            self.waiting.push_front(*rest);
        }
    }

    /// The client has unsubscribed.
    pub(super) fn cancel(&mut self, filters: &[ByteString]) {
        let filters: HashSet<&str> = filters.iter().map(|filter| &**filter).collect();
        self.waiting.retain(|query| !filters.contains(&*query.filter));
        if let Some(current) = self.current.as_mut().filter(|current| filters.contains(&*current.filter)) {
            current.finish();
        }
    }

    /// Whether the client has unsubscribed while the current page was read.
    pub(super) fn is_current_cancelled(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.is_finished())
    }

    /// Reads everything that is left, after the connection has ended, and puts what is above QoS 0 into the session's
    /// inbox.
    pub(super) async fn finish_offline(self, cluster: &Cluster, session: OfflineSession<'_>) {
        let queries = self.current.map(|query| *query).into_iter().chain(self.waiting);
        let mut queries: VecDeque<RetainedScan> =
            queries.filter(|query| query.qos > QoS::AtMostOnce && !query.is_finished()).collect();
        while let Some(mut query) = queries.pop_front() {
            let page = match query.read_page(cluster).await {
                Ok(page) => page,
                Err(error) => {
                    tracing::debug!(%error, shard = query.shard.0, "retained messages cannot be read now");
                    queries.push_front(query);
                    continue;
                }
            };
            let mark = query.mark;
            let (deliveries, rest) = query.into_deliveries(page, cluster.retained_watermarks());
            for delivery in deliveries.iter().filter(|delivery| delivery.qos > QoS::AtMostOnce) {
                // Nobody waits for the answer any more.
                drop(cluster.enqueue_for(session.shard, session.client_id, session.incarnation, delivery, mark));
            }
            if let Some(rest) = rest {
                queries.push_front(rest);
            }
        }
    }
}
