//! Paged scans of the retained messages that are sent to new subscriptions.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::join_all;
use rollcall_cluster::{
    Cluster, ClusterError, EarlyReadIndexes, HELD_READER_POLL_INTERVAL, ReachedLimit, ReadLimit, RetainedMessagePage,
    RetainedReadPoint, RetainedWatermarks,
};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::{Delivery, SubscriptionIds};
use rollcall_proto::packet::{Packet, QoS, SubscribeOptions};
use rollcall_proto::session::Session;
use rollcall_proto::tenant::{self, TENANT_PREFIX};
use rollcall_proto::topic::is_events_filter;
use rollcall_proto::topic::{self, TopicFilter, TopicName};
use rollcall_schema::ids::{Epoch, GroupId};
use rollcall_schema::roster::TenantQuota;
use rollcall_state::shard_map::ShardRange;
use tokio::time::sleep;

use super::lazy_queue::LazyQueue;
use crate::accounting::drop_cause::DropCause;
use crate::router::Router;

/// The maximum number of messages in a page.
const MAX_PAGE_MESSAGES: u64 = 256;
/// A page fills at most this fraction (1/n) of an inbox, so that it fits beside the messages that are in flight.
const PAGES_PER_INBOX: u64 = 4;
/// When more scans than this are waiting, duplicates are removed.
const SCAN_DEDUPLICATION_THRESHOLD: usize = 1_024;
/// Later input waits for this many retained messages of the SUBSCRIBEs before it.
const MAX_MESSAGES_BEFORE_INPUT: u16 = 1_000;
/// The delay before a failed request is retried.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The delay before a page is read again whose first message did not fit into its tenant's queues.
const FULL_TENANT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A scan of one shard's retained messages for one subscription.
#[derive(Debug, Clone)]
pub(super) struct RetainedScan {
    pub filter: ByteString,
    pub qos: QoS,
    pub subscription_id: Option<u32>,
    pub range: ShardRange,
    /// The shard's position at the SUBACK, or at the first page if the shard did not respond then. Messages retained
    /// after it reach the subscriber as live messages.
    pub read_point: Option<RetainedReadPoint>,
    /// The last topic of the previous page.
    pub after_topic: Option<String>,
}

/// A subscription that has just been created or replaced, and may get retained messages.
pub(super) struct NewSubscription {
    pub filter: ByteString,
    pub options: SubscribeOptions,
    pub subscription_id: Option<u32>,
}

/// Returns the shards that these subscriptions need to scan if they are new.
pub(super) fn shards_to_scan<'a>(
    cluster: &Cluster,
    subscriptions: impl Iterator<Item = &'a (ByteString, SubscribeOptions)>,
) -> BTreeSet<GroupId> {
    let scanned =
        subscriptions.filter(|(filter, options)| !is_events_filter(filter) && needs_scan(filter, *options, false));
    scanned.flat_map(|(filter, _)| cluster.retained().ranges_for(filter)).map(|range| range.shard).collect()
}

/// Returns the scans that the new subscriptions of each request need.
///
/// Call this only once every node knows the subscriptions.
pub(super) async fn plan_retained_scans(
    cluster: &Cluster,
    requests: Vec<Vec<(NewSubscription, bool)>>,
    early_indexes: &EarlyReadIndexes,
) -> Vec<Vec<RetainedScan>> {
    let shards: BTreeSet<GroupId> =
        requests.iter().flat_map(|request| list_scans(cluster, request)).map(|scan| scan.range.shard).collect();
    let read_points =
        join_all(shards.into_iter().map(async |shard| {
            (shard, cluster.retained().read_point_for_subscription(shard, early_indexes).await.ok())
        }))
        .await;
    let read_points: BTreeMap<GroupId, Option<RetainedReadPoint>> = read_points.into_iter().collect();
    let mut planned = Vec::with_capacity(requests.len());
    for request in &requests {
        let mut scans = RetainedScanQueue::default();
        for mut scan in list_scans(cluster, request) {
            scan.read_point = read_points.get(&scan.range.shard).copied().flatten();
            // Most filters match no retained message, and each scan would cost the connection a request and a turn.
            let may_match = match scan.read_point {
                Some(at) => cluster.retained().may_have_retained(scan.range, &scan.filter, at).await,
                None => true,
            };
            if may_match {
                scans.push(scan);
            }
        }
        planned.push(scans.waiting.into_iter().collect());
    }
    planned
}

/// Returns whether a subscription gets retained messages [MQTT-3.3.1-9], [MQTT-3.3.1-10], [MQTT-3.3.1-11].
fn needs_scan(filter: &str, options: SubscribeOptions, existed: bool) -> bool {
    options.retain_handling.sends_retained(existed)
        && TopicFilter::parse(filter).is_ok_and(|parsed| parsed.group.is_none())
}

/// Returns a scan for each subscription and each shard that it covers. The flag says whether a subscription to the same
/// filter already existed. The scans are made one at a time, because a request can have tens of thousands for each shard.
fn list_scans<'a>(
    cluster: &'a Cluster,
    subscriptions: &'a [(NewSubscription, bool)],
) -> Box<dyn Iterator<Item = RetainedScan> + Send + 'a> {
    let scanned = subscriptions.iter().filter(|(new, existed)| needs_scan(&new.filter, new.options, *existed));
    Box::new(scanned.flat_map(|(new, _)| {
        cluster.retained().ranges_for(&new.filter).into_iter().map(|range| RetainedScan {
            filter: new.filter.clone(),
            qos: new.options.qos,
            subscription_id: new.subscription_id,
            range,
            read_point: None,
            after_topic: None,
        })
    }))
}

/// Waits until the node has room to copy a page into an inbox of `shard`. Until then, its payloads are shared.
pub(super) async fn wait_to_enqueue(cluster: &Cluster, shard: GroupId, page: &RetainedMessagePage) {
    let Some(largest_bytes) = page.messages.iter().map(|message| message.content_len()).max() else { return };
    loop {
        cluster.shards().wait_for_capacity(shard).await;
        if !cluster.memory().holds_back(|| largest_bytes) {
            return;
        }
        sleep(HELD_READER_POLL_INTERVAL).await;
    }
}

/// Shortens a page to the messages that fit into the queues of the client's tenant.
///
/// # Errors
/// If none does. That is returned after a delay, so the caller may retry immediately.
pub(super) async fn fit_to_tenant(
    cluster: &Cluster,
    client_id: &str,
    shard: GroupId,
    page: &mut RetainedMessagePage,
) -> Result<(), ClusterError> {
    let storage = &cluster.tenants().storage;
    let mut count = 0;
    for message in &page.messages {
        let fits = match message.qos {
            QoS::AtMostOnce => true,
            _ if count == 0 => storage.wait_to_reserve_copy(message, client_id, shard).await,
            // Another reading would forget the earlier messages, which are not submitted yet.
            _ => storage.reserve_copy(message, client_id, shard).is_ok(),
        };
        if !fits {
            break;
        }
        count += 1;
    }
    if shorten_page(page, count) {
        return Ok(());
    }
    sleep(FULL_TENANT_RETRY_DELAY).await;
    Err(ClusterError::Refused(ReachedLimit::Tenant(TenantQuota::QueuedBytes)))
}

/// Leaves all but the first `count` messages to the next page. Returns `false` instead if the page would make no progress.
pub(super) fn shorten_page(page: &mut RetainedMessagePage, count: usize) -> bool {
    if count < page.messages.len() {
        page.messages.truncate(count);
        let Some(last) = page.messages.last() else { return false };
        page.next = Some(last.topic.to_string());
    }
    true
}

impl RetainedScan {
    /// Marks the scan as finished by clearing its filter. No subscription has an empty filter.
    fn finish(&mut self) {
        self.filter = ByteString::new();
    }

    fn is_finished(&self) -> bool {
        self.filter.is_empty()
    }

    /// Reads the next page from the shard.
    ///
    /// # Errors
    /// Returns an error if the shard is unavailable. It is returned after a delay, so the caller may retry immediately.
    pub(super) async fn read_page(&mut self, cluster: &Cluster) -> Result<RetainedMessagePage, ClusterError> {
        let read_point = match self.read_point {
            Some(read_point) => read_point,
            // The read point is needed to detect messages that are replaced during the scan.
            None => match cluster.retained().retained_read_point(self.range.shard).await {
                Ok(read_point) => *self.read_point.insert(read_point),
                Err(error) => {
                    sleep(READ_RETRY_DELAY).await;
                    return Err(error);
                }
            },
        };
        let inbox = &cluster.config().inbox_limits;
        let limit = ReadLimit {
            messages: (inbox.max_messages / PAGES_PER_INBOX).clamp(1, MAX_PAGE_MESSAGES) as usize,
            bytes: cluster.memory().read_ahead_bytes().min((inbox.max_bytes / PAGES_PER_INBOX) as usize),
        };
        let after = self.after_topic.as_deref();
        let mut page =
            cluster.retained().read_retained_page(self.range, &self.filter, after, limit, read_point).await?;
        // The shards do not know that the level after `$tenant/NAME/` is a first level.
        if self.filter.starts_with(TENANT_PREFIX) && cluster.has_tenants() {
            page.messages.retain(|message| tenant::matches(&self.filter, &message.topic));
        }
        Ok(page)
    }

    /// Converts a page into deliveries for this subscription [MQTT-3.3.1-8], and returns the scan for the next page, if
    /// any. Messages that were replaced since the SUBACK are omitted, because they would arrive after the newer ones.
    pub(super) fn into_deliveries(
        self,
        page: RetainedMessagePage,
        watermarks: &RetainedWatermarks,
    ) -> (Vec<Delivery>, Option<RetainedScan>) {
        let qos = self.qos;
        let ids = SubscriptionIds::from(self.subscription_id.as_slice());
        let is_current = |topic: &TopicName| {
            self.read_point.is_some_and(|read_point| !watermarks.has_newer_than(topic, read_point.index.0))
        };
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
                tracker: None,
            })
            .collect();
        (deliveries, page.next.map(|topic| RetainedScan { after_topic: Some(topic), ..self }))
    }
}

/// The retained scans of one connection, which are read one page at a time.
#[derive(Debug, Default)]
pub(super) struct RetainedScanQueue {
    waiting: LazyQueue<RetainedScan>,
    /// The scan whose page is being read or delivered. Once the page is read, it holds the continuation.
    current: Option<Box<RetainedScan>>,
    /// For how many more messages the client's later input waits.
    allowance: u16,
}

/// Identifies the inbox of a persistent session whose client has disconnected.
pub(super) struct OfflineSession<'a> {
    pub client_id: &'a ClientId,
    pub shard: GroupId,
    pub incarnation: Epoch,
}

impl RetainedScanQueue {
    pub(super) fn push(&mut self, scan: RetainedScan) {
        if self.waiting.len() >= SCAN_DEDUPLICATION_THRESHOLD && self.waiting.is_at_capacity() {
            self.remove_duplicates();
        }
        self.waiting.push_back(scan);
    }

    /// Returns the memory of the waiting scans. Their queue may be half empty.
    pub(super) fn size_bytes(&self) -> usize {
        2 * self.waiting.len() * size_of::<RetainedScan>()
    }

    /// Keeps only the newest scan for each filter and shard. Otherwise a client that resubscribes faster than it reads
    /// could grow the queue without limit.
    fn remove_duplicates(&mut self) {
        let mut seen = BTreeSet::new();
        let mut kept = VecDeque::new();
        for scan in std::mem::take(&mut self.waiting).into_iter().rev() {
            if seen.insert((scan.filter.clone(), scan.range.shard)) {
                kept.push_front(scan);
            }
        }
        // Double the capacity, so that the cost of this function is amortized over as many pushes as there are scans.
        kept.reserve(kept.len());
        self.waiting = kept.into();
    }

    /// Returns whether the client's later input must wait, so that it neither changes a retained message that is still to
    /// be read, nor is answered before it.
    pub(super) fn holds_input(&self) -> bool {
        self.allowance > 0 && (self.current.is_some() || !self.waiting.is_empty())
    }

    /// Returns whether a packet of the client could replace a message that a waiting scan will read, or cancel that scan.
    pub(super) fn is_changed_by(&self, packet: &Packet, session: &Session) -> bool {
        // The packet still has the client's own names.
        let mut filters = self.waiting.iter().map(|scan| session.own_name(&scan.filter));
        if let Packet::Publish(publish) = packet {
            // An empty topic stands for an alias, which only the session can resolve.
            return publish.retain
                && filters.any(|filter| publish.topic.is_empty() || topic::matches(filter, &publish.topic));
        }
        matches!(packet, Packet::Unsubscribe(unsubscribe) if filters.any(|filter| unsubscribe.filters.iter().any(|other| other == filter)))
    }

    /// Makes input wait for the scans that are pushed next, unless earlier ones have stopped holding it.
    pub(super) fn reset_allowance(&mut self) {
        if self.current.is_none() && self.waiting.is_empty() {
            self.allowance = MAX_MESSAGES_BEFORE_INPUT;
        }
    }

    pub(super) fn use_allowance(&mut self, message_count: usize) {
        self.allowance = usize::from(self.allowance).saturating_sub(message_count) as u16;
    }

    /// Lets input pass the scans, because they wait for the client or for an unavailable shard.
    pub(super) fn release_input(&mut self) {
        self.allowance = 0;
    }

    /// Returns whether [`Self::next`] would return a scan.
    pub(super) fn has_next(&self) -> bool {
        self.current.is_none() && !self.waiting.is_empty()
    }

    /// Starts the next scan. Returns `None` if there is none, or if a page is in progress.
    pub(super) fn next(&mut self) -> Option<RetainedScan> {
        if self.current.is_some() {
            return None;
        }
        let scan = self.waiting.pop_front()?;
        self.current = Some(Box::new(scan.clone()));
        Some(scan)
    }

    /// Stores `rest`, the continuation of the scan whose page has been read. Nothing more is read until
    /// [`Self::on_page_delivered`].
    pub(super) fn on_page_read(&mut self, rest: Option<RetainedScan>) {
        let Some(current) = self.current.as_mut().filter(|current| !current.is_finished()) else { return };
        match rest {
            Some(rest) => **current = rest,
            None => current.finish(),
        }
    }

    /// Ends the current page, which was delivered or failed. An unfinished scan goes back to the front of the queue.
    pub(super) fn on_page_delivered(&mut self) {
        if let Some(rest) = self.current.take().filter(|current| !current.is_finished()) {
            self.waiting.push_front(*rest);
        }
    }

    /// Cancels the scans for filters that the client has unsubscribed from.
    pub(super) fn cancel(&mut self, filters: &[ByteString]) {
        let filters: HashSet<&str> = filters.iter().map(|filter| &**filter).collect();
        self.waiting.retain(|scan| !filters.contains(&*scan.filter));
        if let Some(current) = self.current.as_mut().filter(|current| filters.contains(&*current.filter)) {
            current.finish();
        }
    }

    /// Returns whether the current scan was cancelled while its page was being read.
    pub(super) fn is_current_cancelled(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.is_finished())
    }

    /// Finishes all scans after the connection has closed, and stores their QoS 1 and 2 messages in the session's
    /// inbox.
    pub(super) async fn finish_offline(self, cluster: &Cluster, router: &Router, session: OfflineSession<'_>) {
        let scans = self.current.map(|scan| *scan).into_iter().chain(self.waiting);
        let mut scans: VecDeque<RetainedScan> =
            scans.filter(|scan| scan.qos > QoS::AtMostOnce && !scan.is_finished()).collect();
        let mut last_response = None;
        while let Some(mut scan) = scans.pop_front() {
            let page = match scan.read_page(cluster).await {
                Ok(page) => page,
                Err(error) => {
                    tracing::debug!(%error, shard = scan.range.shard.0, "failed to read retained messages, retrying");
                    scans.push_front(scan);
                    continue;
                }
            };
            cluster.shards().wait_for_capacity(session.shard).await;
            let read_point = scan.read_point;
            let (deliveries, rest) = scan.into_deliveries(page, cluster.retained().watermarks());
            let OfflineSession { client_id, shard, incarnation } = session;
            // No page waits for the commit of the previous one, because the shard's queue outlasts an outage and this task does not.
            for delivery in deliveries.iter().filter(|delivery| delivery.qos > QoS::AtMostOnce) {
                if !cluster.tenants().storage.wait_to_reserve_copy(&delivery.message, client_id, shard).await {
                    router.count_drop(client_id, DropCause::TenantQuota);
                    continue;
                }
                last_response =
                    Some(cluster.inboxes().enqueue_for_session(shard, client_id, incarnation, delivery, read_point));
            }
            if let Some(rest) = rest {
                scans.push_front(rest);
            }
        }
        // A drain waits for this connection, but not for the shard's queue. The shard applies the commands in order.
        if let Some(response) = last_response
            && let Err(error) = response.await
        {
            tracing::debug!(%error, "failed to enqueue retained messages for offline session");
        }
    }
}
