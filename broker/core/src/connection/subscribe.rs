//! Handling of SUBSCRIBE and UNSUBSCRIBE. Both are committed to the roster, and acknowledged once every node has
//! applied them.

use std::time::Duration;

use bytestring::ByteString;
use rollcall_access::AccessRequest;
use rollcall_cluster::{ClusterError, MAX_SUBSCRIPTION_SLICE_BYTES, SubscribeOutcome, SubscriptionLimits};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::packet::{PacketId, QoS, Subscribe, SubscribeOptions};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{SubscribeRequest, UnsubscribeRequest};
use rollcall_proto::tenant::Tenant;
use rollcall_proto::topic::is_events_filter;
use rollcall_proto::topic::{SHARE_PREFIX, TopicFilter};
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{Subscription, SubscriptionOptions};
use rollcall_util::future::join_optional;
use tokio::time::{Instant, sleep};

use super::client::ClientState;
use super::deliver::{DeliveryState, InboxWait};
use super::denial::record_denial;
use super::events::{EVENT_QOS, EventCursor};
use super::group_delivery::has_group_queue;
use super::queue_filters::remove_ordinary_queue_filter;
use super::reauthorization::reauthorize;
use super::requests::{CommittedSubscribe, ConnectionResponse, PendingSubscribe};
use super::retained::{NewSubscription, plan_retained_scans, shards_to_scan};
use super::system::subscribe_system_topics;
use crate::memory::RequestReservation;

/// A SUBSCRIBE over a tenant's quota is answered this late. Each refusal takes a commit on all nodes, so a client that retries at
/// once would slow the other tenants down. The client's later packets wait too, so this is only about as long as a slow commit.
const QUOTA_REFUSAL_DELAY: Duration = Duration::from_millis(20);
/// A SUBSCRIBE or an UNSUBSCRIBE with more filters than this reserves its memory first.
const MAX_FILTERS_WITHOUT_RESERVATION: usize = 1_000;
/// What such a request needs for each filter, besides two copies of its text.
const MEMORY_BYTES_PER_FILTER: u64 = 256;

impl DeliveryState {
    pub(super) fn on_subscribed(&mut self, client: &mut ClientState, committed: Vec<CommittedSubscribe>) {
        for _ in committed.iter().flat_map(|subscribe| subscribe.pending.allowed_filters()) {
            client.authorization.proposed_subscriptions.pop_front();
        }
        committed.into_iter().for_each(|subscribe| self.committed_subscribes.push_back(subscribe));
        self.retained.reset_allowance();
        self.acknowledge_subscribes(client);
    }

    pub(super) fn may_acknowledge_subscribe(&self) -> bool {
        !self.committed_subscribes.is_empty()
            && !self.is_input_held_by_retained()
            && self.inbox_wait != Some(InboxWait::HoldsAll)
    }

    /// Sends SUBACKs up to the first one that retained messages must follow.
    pub(super) fn acknowledge_subscribes(&mut self, client: &mut ClientState) {
        while self.may_acknowledge_subscribe()
            && let Some(committed) = self.committed_subscribes.pop_front()
        {
            self.complete_subscribe(client, committed);
        }
    }

    /// Queues the retained scans of the SUBSCRIBEs that will get no SUBACK, because the connection has ended.
    pub(super) fn queue_unacknowledged_scans(&mut self) {
        while let Some(committed) = self.committed_subscribes.pop_front() {
            committed.retained_scans.into_iter().for_each(|scan| self.retained.push(scan));
        }
    }

    /// Sends one SUBACK, and starts the retained scans and the event and `$SYS` subscriptions.
    fn complete_subscribe(&mut self, client: &mut ClientState, committed: CommittedSubscribe) {
        let CommittedSubscribe { pending: PendingSubscribe { request, allowed, started_at }, result, retained_scans } =
            committed;
        retained_scans.into_iter().for_each(|scan| self.retained.push(scan));
        client.listener.meters.subscribe_seconds.record(started_at.elapsed());
        let SubscribeRequest { packet_id, filters, subscription_id, .. } = request;
        for (filter, _) in &filters {
            remove_ordinary_queue_filter(client, filter);
            let prefixes = &client.listener.monitoring.accounting.unused_prefixes;
            prefixes.record_subscription(&client.listener.access.listener, client.session.client_id(), filter);
        }
        // Also after an error, because the subscriptions may have been applied anyway.
        if filters.iter().any(|(filter, _)| has_group_queue(client, filter)) {
            self.sync_group_memberships(client);
        }
        let refuse_all = |code| {
            allowed.iter().map(|allowed| if *allowed { code } else { ReasonCode::NotAuthorized }).collect::<Vec<_>>()
        };
        let since = match result {
            Ok(SubscribeOutcome::Accepted { seq, .. }) => seq,
            Ok(SubscribeOutcome::LimitExceeded) => {
                log_limit_reached(client.session.client_id(), client.listener.subscription_limits);
                return client.session.acknowledge_subscribe(packet_id, &refuse_all(ReasonCode::QuotaExceeded));
            }
            Err(ClusterError::Refused(limit)) => {
                let reason = client.report_refusal(client.session.tenant().map(Tenant::name), limit);
                return client.session.refuse_subscribe_over_quota(
                    packet_id,
                    &refuse_all(ReasonCode::QuotaExceeded),
                    reason,
                );
            }
            Err(error) => {
                tracing::debug!(%error, "failed to subscribe");
                return client.session.acknowledge_subscribe(packet_id, &refuse_all(ReasonCode::UnspecifiedError));
            }
        };
        let mut reasons = Vec::with_capacity(filters.len());
        for ((filter, options), allowed) in filters.iter().zip(&allowed) {
            if !allowed {
                reasons.push(ReasonCode::NotAuthorized);
            } else if is_events_filter(filter) {
                let qos = options.qos.min(EVENT_QOS);
                let events = EventCursor::get_or_insert(&mut self.events, client.listener.cluster.events());
                events.subscribe(filter, qos, subscription_id, since);
                reasons.push(granted_reason_code(qos));
            } else {
                subscribe_system_topics(client, self, filter, *options, subscription_id, since);
                reasons.push(granted_reason_code(options.qos));
            }
        }
        client.session.acknowledge_subscribe(packet_id, &reasons);
        // A revocation did not see these subscriptions if it came while the external authorizer was asked.
        if allowed_filters(client, &filters)
            .iter()
            .zip(&allowed)
            .any(|(is_allowed, was_allowed)| *was_allowed && !is_allowed)
        {
            reauthorize(client, self);
        }
    }

    pub(super) fn on_unsubscribed(
        &mut self,
        client: &mut ClientState,
        packet_id: PacketId,
        filters: &[ByteString],
        result: Result<Vec<bool>, ClusterError>,
    ) {
        if self.groups.is_some() && filters.iter().any(|filter| filter.starts_with(SHARE_PREFIX)) {
            self.sync_group_memberships(client);
        }
        let reasons: Vec<ReasonCode> = match result {
            Ok(existed) => {
                if let Some(events) = &mut self.events {
                    filters.iter().for_each(|filter| events.unsubscribe(filter));
                }
                self.retained.cancel(filters);
                self.inbox.iter_mut().for_each(|inbox| inbox.progress.forget_awaited_message());
                let reason = |existed| if existed { ReasonCode::Success } else { ReasonCode::NoSubscriptionExisted };
                existed.into_iter().map(reason).collect()
            }
            Err(_) => vec![ReasonCode::UnspecifiedError; filters.len()],
        };
        client.session.acknowledge_unsubscribe(packet_id, &reasons);
    }
}

/// Restores a resumed session's subscriptions to events. Those at QoS 0 continue after `last_event`. For the others, the
/// inbox has the position.
pub(super) fn resume_events(client: &ClientState, deliveries: &mut DeliveryState, last_event: Seq) {
    let feed = client.listener.cluster.events();
    let roster = client.listener.cluster.roster();
    let Some(session) = roster.sessions().get(client.session.client_id()) else { return };
    for (filter, options) in session.subscriptions.iter().filter(|(filter, _)| is_events_filter(filter)) {
        let qos = QoS::from_bits(options.qos as u8).unwrap_or_default();
        let id = (options.subscription_id > 0).then_some(options.subscription_id);
        let since = if qos == QoS::AtMostOnce { last_event } else { Seq(options.events_after_seq) };
        EventCursor::get_or_insert(&mut deliveries.events, feed).restore(filter, qos, id, since);
    }
}

/// Returns whether a SUBSCRIBE is known to be submitted to the roster. One whose filters are all refused is answered at once.
pub(super) fn needs_commit(client: &ClientState, subscribe: &Subscribe) -> bool {
    let is_accepted = |(filter, options): &(ByteString, SubscribeOptions)| {
        let Ok(own) = TopicFilter::parse(filter) else { return false };
        let full = client.session.tenant().map(|tenant| tenant.full_filter(own));
        client.authorization.may_subscribe(full.as_deref().unwrap_or(filter), options.qos)
    };
    !client.authorization.has_external_authorizer() && subscribe.filters.iter().any(is_accepted)
}

/// Handles a SUBSCRIBE and those that directly follow it.
pub(super) fn handle_subscribe(client: &mut ClientState, first: SubscribeRequest) {
    let mut requests = vec![PendingSubscribe::new(allowed_filters(client, &first.filters), first)];
    while let Some(request) = client.session.poll_subscribe() {
        requests.push(PendingSubscribe::new(allowed_filters(client, &request.filters), *request));
    }
    subscribe_allowed(client, requests);
}

/// Submits the authorized filters of SUBSCRIBEs to the roster.
pub(super) fn subscribe_allowed(client: &mut ClientState, mut requests: Vec<PendingSubscribe>) {
    let filters = requests.iter().flat_map(|pending| pending.request.filters.iter().zip(&pending.allowed));
    if let Some(((filter, options), _)) = filters.filter(|(_, is_allowed)| !**is_allowed).last() {
        record_denial(client, AccessRequest::Subscribe { filter, qos: options.qos });
    }
    for PendingSubscribe { request, allowed, .. } in requests.extract_if(.., |pending| !pending.allowed.contains(&true))
    {
        client.session.acknowledge_subscribe(request.packet_id, &vec![ReasonCode::NotAuthorized; allowed.len()]);
    }
    let filters = requests.iter().flat_map(|pending| &pending.request.filters).map(|(filter, _)| filter);
    let Ok(reservation) = reserve_memory_or_close(client, filters) else { return };
    requests.retain(|pending| charge_events_or_refuse(client, pending));
    if requests.is_empty() {
        return;
    }
    for (filter, options) in requests.iter().flat_map(PendingSubscribe::allowed_filters) {
        client.authorization.proposed_subscriptions.push_back((filter.clone(), options.qos));
    }
    let cluster = client.listener.cluster.clone();
    let client_id = client.session.client_id().clone();
    let epoch = client.epoch;
    let limits = client.subscription_limits();
    client.requests.push(async move {
        let _reservation = reservation;
        let subscriptions = requests.iter().map(PendingSubscribe::roster_subscriptions).collect();
        let subscribing = cluster.sessions().subscribe_each(&client_id, epoch, subscriptions, limits);
        let filters = requests.iter().flat_map(PendingSubscribe::allowed_filters);
        let shards = shards_to_scan(&cluster, filters);
        let (results, early_indexes) = join_optional(subscribing, cluster.retained().early_read_indexes(shards)).await;
        if results.iter().any(|result| matches!(result, Err(ClusterError::Refused(_)))) {
            sleep(QUOTA_REFUSAL_DELAY).await;
        }
        let early_indexes = early_indexes.unwrap_or_default();
        let created = requests.iter().zip(&results).map(|(pending, result)| match result {
            Ok(SubscribeOutcome::Accepted { existed, .. }) => pending.accepted_subscriptions(existed).collect(),
            Ok(SubscribeOutcome::LimitExceeded) | Err(_) => Vec::new(),
        });
        let scans = plan_retained_scans(&cluster, created.collect(), &early_indexes).await;
        let committed = requests.into_iter().zip(results).zip(scans);
        let committed =
            committed.map(|((pending, result), retained_scans)| CommittedSubscribe { pending, result, retained_scans });
        ConnectionResponse::Subscribed(committed.collect())
    });
}

/// The node has no memory for a request, and is closing its connection.
struct ClosedForMemory;

/// Reserves the memory for a request with many filters. Without room, the connection ends: clients try again after that,
/// but hardly ever after a SUBACK with an error.
fn reserve_memory_or_close<'a>(
    client: &mut ClientState,
    filters: impl Iterator<Item = &'a ByteString> + Clone,
) -> Result<Option<RequestReservation>, ClosedForMemory> {
    let filter_count = filters.clone().count();
    if filter_count <= MAX_FILTERS_WITHOUT_RESERVATION {
        return Ok(None);
    }
    let filter_bytes: u64 = filters.map(|filter| MEMORY_BYTES_PER_FILTER + 2 * filter.len() as u64).sum();
    let tenant = client.session.tenant().map(Tenant::name);
    let mut reservation = client.listener.memory.large_requests.begin_request(tenant);
    if reservation.try_grow_to(filter_bytes + MAX_SUBSCRIPTION_SLICE_BYTES) {
        return Ok(Some(reservation));
    }
    client.listener.meters.memory_disconnects.increment(1);
    let client_id = client.session.client_id();
    tracing::info!(%client_id, filter_count, "closing connection: no memory for its filters (node.max_memory)");
    client.session.disconnect_over_limit("its filters do not fit into node.max_memory at the moment");
    Err(ClosedForMemory)
}

/// Charges the events of a SUBSCRIBE to the client's tenant, if it has one. Returns `false` if it was refused instead.
fn charge_events_or_refuse(client: &mut ClientState, pending: &PendingSubscribe) -> bool {
    let Some(tenant) = client.session.tenant() else { return true };
    let mut filters = pending.allowed_filters().map(|(filter, _)| &**filter);
    let Err(limit) = client.listener.cluster.charge_subscribe(tenant, client.session.client_id(), &mut filters) else {
        return true;
    };
    let reason = client.report_refusal(Some(tenant.name()), limit);
    let codes = vec![ReasonCode::QuotaExceeded; pending.allowed.len()];
    client.session.refuse_subscribe_over_quota(pending.request.packet_id, &codes, reason);
    false
}

/// Returns for each filter whether the policies allow the client to subscribe to it.
fn allowed_filters(client: &ClientState, filters: &[(ByteString, SubscribeOptions)]) -> Vec<bool> {
    filters.iter().map(|(filter, options)| client.authorization.may_subscribe(filter, options.qos)).collect()
}

pub(super) fn handle_unsubscribe(client: &mut ClientState, request: UnsubscribeRequest) {
    let UnsubscribeRequest { packet_id, filters } = request;
    let Ok(reservation) = reserve_memory_or_close(client, filters.iter()) else { return };
    filters.iter().for_each(|filter| remove_ordinary_queue_filter(client, filter));
    let cluster = client.listener.cluster.clone();
    let client_id = client.session.client_id().clone();
    let epoch = client.epoch;
    client.requests.push(async move {
        let _reservation = reservation;
        let names = filters.iter().map(ToString::to_string).collect();
        let result = cluster.sessions().unsubscribe(&client_id, epoch, names).await;
        ConnectionResponse::Unsubscribed(packet_id, filters, result)
    });
}

impl PendingSubscribe {
    /// `allowed` has one entry per filter of the request.
    pub(super) fn new(allowed: Vec<bool>, request: SubscribeRequest) -> Self {
        PendingSubscribe { request, allowed, started_at: Instant::now() }
    }

    fn allowed_filters(&self) -> impl Iterator<Item = &(ByteString, SubscribeOptions)> {
        self.request.filters.iter().zip(&self.allowed).filter(|(_, allowed)| **allowed).map(|(filter, _)| filter)
    }

    fn roster_subscriptions(&self) -> Vec<Subscription> {
        let subscription_id = self.request.subscription_id;
        self.allowed_filters()
            .map(|(filter, options)| to_roster_subscription(filter, *options, subscription_id))
            .collect()
    }

    /// Returns the accepted subscriptions, except those to events, each with whether it already existed.
    fn accepted_subscriptions(&self, existed: &[bool]) -> impl Iterator<Item = (NewSubscription, bool)> {
        let subscription_id = self.request.subscription_id;
        let accepted = self.allowed_filters().zip(existed).filter(|((filter, _), _)| !is_events_filter(filter));
        accepted.map(move |((filter, options), existed)| {
            (NewSubscription { filter: filter.clone(), options: *options, subscription_id }, *existed)
        })
    }
}

pub(super) fn log_limit_reached(client_id: &ClientId, limits: SubscriptionLimits) {
    tracing::info!(
        client_id = client_id.as_str(),
        max_filters = limits.max_filters,
        max_filter_bytes = limits.max_bytes,
        "subscription limit reached; raise the listener's max_subscriptions or max_subscription_bytes"
    );
}

fn granted_reason_code(granted: QoS) -> ReasonCode {
    match granted {
        QoS::AtMostOnce => ReasonCode::Success,
        QoS::AtLeastOnce => ReasonCode::GrantedQoS1,
        QoS::ExactlyOnce => ReasonCode::GrantedQoS2,
    }
}

/// Converts a subscription to its form in the roster.
pub(super) fn to_roster_subscription(
    filter: &str,
    options: SubscribeOptions,
    subscription_id: Option<u32>,
) -> Subscription {
    Subscription {
        filter: filter.to_owned(),
        options: Some(SubscriptionOptions {
            qos: options.qos as u32,
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            retain_handling: options.retain_handling as u32,
            subscription_id: subscription_id.unwrap_or(0),
            ..SubscriptionOptions::default()
        }),
    }
}
