//! The session's handling of SUBSCRIBE and UNSUBSCRIBE, and their acknowledgements.

use std::iter::empty;

use bytestring::ByteString;

use super::{ITEM_OVERHEAD_BYTES, MALFORMED_FILTER_REASON, RequestKind, SubscriptionRequest, TOO_MANY_FILTERS_REASON};
use crate::packet::{Packet, PacketId, SubAck, Subscribe, Unsubscribe, Version};
use crate::reason::ReasonCode;
use crate::session::{Session, SessionAction, SessionStage, SubscribeRequest, UnsubscribeRequest};
use crate::topic::{
    QUEUE_PREFIX, SHARE_PREFIX, SpecialTopic, TopicError, TopicFilter, is_event_topic, validate_filter,
};

impl Session {
    pub(in crate::session) fn on_subscribe(&mut self, subscribe: Subscribe) {
        let Subscribe { packet_id, mut filters, properties } = subscribe;
        for (filter, options) in &mut filters {
            if self.expand_queue_filter(filter) && options.no_local {
                // [MQTT-3.8.3-4]
                return self.fail_protocol(ReasonCode::ProtocolError, "a shared subscription cannot be No Local");
            }
        }
        let filter_lengths = filters.iter().map(|(filter, _)| filter.len());
        let property_lengths = properties.user.iter().map(|(name, value)| name.len() + value.len());
        let size_bytes = request_bytes(filter_lengths.chain(property_lengths));
        let checked = filters.iter().map(|(filter, _)| Ok(self.filter_rejection_code(&TopicFilter::parse(filter)?)));
        let Ok(decided) = checked.collect::<Result<Vec<_>, TopicError>>() else {
            return self.fail_protocol(ReasonCode::MalformedPacket, MALFORMED_FILTER_REASON);
        };
        let mut each = decided.iter();
        filters.retain(|_| each.next().is_some_and(Option::is_none));
        for (filter, options) in &mut filters {
            // Downgrade the QoS instead of refusing the subscription [MQTT-3.2.2-10].
            options.qos = options.qos.min(self.config.max_qos);
            if self.is_bridge {
                // A shared subscription cannot be No Local [MQTT-3.8.3-4].
                options.no_local = !filter.starts_with(SHARE_PREFIX);
                options.retain_as_published = true;
            }
            self.map_filter(filter);
        }
        let kind = RequestKind::Subscribe;
        let request = SubscriptionRequest {
            packet_id,
            kind,
            size_bytes,
            filter_count: filters.len(),
            reasons: decided,
            quota_reason: None,
        };
        self.requests.push(request, filters.iter().map(|(filter, _)| filter.clone()));
        if filters.is_empty() {
            self.flush_request_acks();
        } else {
            let subscription_id = properties.subscription_id;
            let request = SubscribeRequest { packet_id, filters, subscription_id, user_properties: properties.user };
            self.actions.push_back(SessionAction::Subscribe(Box::new(request)));
        }
    }

    pub(in crate::session) fn on_unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let Unsubscribe { packet_id, mut filters, .. } = unsubscribe;
        for filter in &mut filters {
            self.expand_queue_filter(filter);
        }
        if filters.iter().any(|filter| validate_filter(filter).is_err()) {
            return self.fail_protocol(ReasonCode::MalformedPacket, MALFORMED_FILTER_REASON);
        }
        filters.iter_mut().for_each(|filter| self.map_filter(filter));
        let reasons = vec![None; filters.len()];
        let size_bytes = request_bytes(filters.iter().map(|filter| filter.len()));
        let kind = RequestKind::Unsubscribe;
        let request = SubscriptionRequest { packet_id, kind, size_bytes, filter_count: 0, reasons, quota_reason: None };
        self.requests.push(request, empty());
        self.actions.push_back(SessionAction::Unsubscribe(Box::new(UnsubscribeRequest { packet_id, filters })));
    }

    fn is_queue_filter(&self, filter: &str) -> bool {
        self.config.queue_subscriptions && filter.starts_with(QUEUE_PREFIX)
    }

    /// Replaces `$queue/FILTER` by the shared subscription that it stands for. Returns whether it did.
    fn expand_queue_filter(&self, filter: &mut ByteString) -> bool {
        let is_queue_filter = self.is_queue_filter(filter);
        if is_queue_filter {
            *filter = [SHARE_PREFIX, filter].concat().into();
        }
        is_queue_filter
    }

    /// Returns whether a filter cannot end the connection. One with `$queue/` is only checked once it is expanded.
    fn can_pipeline_filter(&self, filter: &str) -> bool {
        validate_filter(filter).is_ok() && !self.is_queue_filter(filter)
    }

    /// Gives a valid filter of a tenant's client its full name.
    fn map_filter(&self, filter: &mut ByteString) {
        if let Some(tenant) = self.tenant()
            && let Ok(own) = TopicFilter::parse(filter)
        {
            *filter = tenant.full_filter(own).into();
        }
    }

    /// A SUBSCRIBE can join those that the caller has not polled yet.
    pub(in crate::session) fn can_pipeline_subscribe(&self, subscribe: &Subscribe) -> bool {
        matches!(self.actions.back(), Some(SessionAction::Subscribe(_)))
            && self.requests.is_run_of(RequestKind::Subscribe, subscribe.packet_id)
            && subscribe.filters.iter().all(|(filter, _)| self.can_pipeline_filter(filter))
    }

    pub(in crate::session) fn can_pipeline_unsubscribe(&self, unsubscribe: &Unsubscribe) -> bool {
        self.requests.is_run_of(RequestKind::Unsubscribe, unsubscribe.packet_id)
            && unsubscribe.filters.iter().all(|filter| self.can_pipeline_filter(filter))
    }

    /// Removes the next action if it is a SUBSCRIBE, so that the caller can handle consecutive ones together.
    pub fn poll_subscribe(&mut self) -> Option<Box<SubscribeRequest>> {
        match self.actions.pop_front()? {
            SessionAction::Subscribe(request) => Some(request),
            other => {
                self.actions.push_front(other);
                None
            }
        }
    }

    /// Sends the SUBACK, in response to [`SessionAction::Subscribe`]. `reasons` has one code per filter, in order.
    /// Missing ones become 0x80.
    pub fn acknowledge_subscribe(&mut self, packet_id: PacketId, reasons: &[ReasonCode]) {
        self.complete_request(packet_id, RequestKind::Subscribe, reasons);
    }

    /// Like [`Self::acknowledge_subscribe`], with the reason string for the filters that have Quota Exceeded.
    pub fn refuse_subscribe_over_quota(&mut self, packet_id: PacketId, reasons: &[ReasonCode], reason: ByteString) {
        if let Some(request) = self.requests.find_pending(packet_id, RequestKind::Subscribe) {
            request.quota_reason = Some(reason);
        }
        self.acknowledge_subscribe(packet_id, reasons);
    }

    /// Sends the UNSUBACK, in response to [`SessionAction::Unsubscribe`]. `reasons` has one code per filter, in order.
    /// Missing ones become 0x80.
    pub fn acknowledge_unsubscribe(&mut self, packet_id: PacketId, reasons: &[ReasonCode]) {
        // An UNSUBACK of MQTT 3 has no reason codes, so it would report a failure as a success.
        if self.version() != Version::V5 && reasons.contains(&ReasonCode::UnspecifiedError) {
            return self.disconnect_after_failure("a subscription could not be stored or authorized");
        }
        self.complete_request(packet_id, RequestKind::Unsubscribe, reasons);
    }

    fn complete_request(&mut self, packet_id: PacketId, kind: RequestKind, reasons: &[ReasonCode]) {
        if self.stage == SessionStage::Online
            && let Some(request) = self.requests.find_pending(packet_id, kind)
        {
            let mut reasons = reasons.iter().copied();
            for decided in request.reasons.iter_mut().filter(|decided| decided.is_none()) {
                *decided = Some(reasons.next().unwrap_or(ReasonCode::UnspecifiedError));
            }
            self.flush_request_acks();
        }
    }

    /// Acknowledges the requests at the front of the queue that have all their reason codes.
    fn flush_request_acks(&mut self) {
        while let Some((request, released)) = self.requests.pop_decided() {
            let SubscriptionRequest { packet_id, kind, reasons: decided, quota_reason, .. } = request;
            let reasons: Vec<ReasonCode> = decided.into_iter().flatten().collect();
            let refused = reasons.iter().copied().find(|code| *code == ReasonCode::QuotaExceeded);
            let properties = refused
                .and_then(|code| {
                    self.quota_reason_properties(code, quota_reason.as_deref().unwrap_or(TOO_MANY_FILTERS_REASON))
                })
                .unwrap_or_default();
            let ack = Box::new(SubAck { packet_id, reasons, properties });
            self.send(match kind {
                RequestKind::Subscribe => Packet::SubAck(ack),
                RequestKind::Unsubscribe => Packet::UnsubAck(ack),
            });
            if self.is_online() {
                self.actions.extend(released.into_iter().map(SessionAction::Deliver));
            }
        }
        self.send_queued(self.last_packet_at());
    }

    /// Returns the error code for a filter that the listener's rules reject.
    fn filter_rejection_code(&self, parsed: &TopicFilter<'_>) -> Option<ReasonCode> {
        let TopicFilter { group, filter } = parsed;
        if self.tenant().is_some()
            && matches!(SpecialTopic::of(filter), Some(SpecialTopic::System | SpecialTopic::BridgeState))
        {
            return Some(ReasonCode::NotAuthorized);
        }
        if filter.split('/').count() > self.config.max_topic_levels {
            return Some(ReasonCode::TopicFilterInvalid);
        }
        if group.is_some() && !self.config.shared_subscriptions_available {
            return Some(ReasonCode::SharedSubscriptionsNotSupported);
        }
        // Events cannot be shared, because each subscriber reads the event log itself.
        (group.is_some() && is_event_topic(filter)).then_some(ReasonCode::TopicFilterInvalid)
    }
}

/// Returns the memory that a request takes, given the lengths of its filters and properties.
fn request_bytes(lengths: impl Iterator<Item = usize>) -> usize {
    lengths.map(|length| length + ITEM_OVERHEAD_BYTES).sum()
}
