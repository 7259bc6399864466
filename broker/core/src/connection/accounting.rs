//! What a connection has counted, but not yet added to the figures of its node and its client.
//!
//! A client that does not keep up with a flood drops nearly every message, so drops are charged in batches.

use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_proto::session::DropReason;
use rollcall_state::roster::presence::PresenceGroupCandidate;
use rollcall_telemetry::presence_groups::PresenceGroupMembership;

use super::ListenerContext;
use super::traffic::UncountedTraffic;
use crate::accounting::drop_cause::{DropCause, QueueLimit};
use crate::monitoring::NodeMonitoring;

#[derive(Default)]
pub(super) struct ConnectionAccounting {
    /// The counters of the client's presence groups. Looked up at its first message while any group exists.
    presence_groups: Option<Arc<PresenceGroupMembership>>,
    /// The session's queue length as last added to the node's gauge.
    reported_queue_len: u32,
    uncharged_drops: Option<UnchargedDrops>,
    /// Whether the publish rate of its presence groups must be looked up again.
    pub is_group_rate_outdated: bool,
}

/// Consecutive drops with the same cause. It is small enough for the padding of its owner.
#[derive(Clone, Copy)]
struct UnchargedDrops {
    cause: DropCause,
    count: u8,
}

impl ConnectionAccounting {
    pub(super) fn add_drop(&mut self, monitoring: &NodeMonitoring, client_id: &ClientId, cause: DropCause) {
        match &mut self.uncharged_drops {
            Some(uncharged) if uncharged.cause == cause && uncharged.count < u8::MAX => uncharged.count += 1,
            Some(_) | None => {
                self.charge_drops(monitoring, client_id);
                self.uncharged_drops = Some(UnchargedDrops { cause, count: 1 });
            }
        }
    }

    pub(super) fn charge_drops(&mut self, monitoring: &NodeMonitoring, client_id: &ClientId) {
        if let Some(UnchargedDrops { cause, count }) = self.uncharged_drops {
            self.uncharged_drops = None;
            monitoring.accounting.drops.charge(client_id, cause, count.into());
        }
    }

    /// Records the length of the session's queue. Returns by how much it has changed, if it has.
    pub(super) fn update_queue_len(&mut self, queued: u32) -> Option<f64> {
        let reported = self.reported_queue_len;
        self.reported_queue_len = queued;
        if queued == reported { None } else { Some(f64::from(queued) - f64::from(reported)) }
    }

    /// Adds the uncounted messages to the client's presence groups. It takes a lock only if those may have changed.
    #[inline(never)]
    pub(super) fn count_for_presence_groups(
        &mut self,
        listener: &ListenerContext,
        client: PresenceGroupCandidate<'_>,
        traffic: &UncountedTraffic,
    ) {
        let received = traffic.received.message_count();
        let sent = traffic.sent.message_count();
        if received == 0 && sent == 0 {
            return;
        }
        let metrics = &listener.monitoring.presence_groups;
        self.presence_groups.take_if(|membership| !metrics.meters.is_current(membership));
        let membership =
            self.presence_groups.get_or_insert_with(|| metrics.membership(&listener.cluster.roster(), client));
        membership.add_messages(received, sent);
    }

    /// Has the presence groups looked up again at the next message.
    pub(super) fn forget_presence_groups(&mut self) {
        self.presence_groups = None;
        self.is_group_rate_outdated = true;
    }
}

/// `has_max_messages` tells which limit a full queue has reached.
pub(super) fn cause_of_session_drop(reason: DropReason, has_max_messages: bool) -> DropCause {
    match reason {
        DropReason::Congested => DropCause::ClientSlow,
        DropReason::QueueFull if has_max_messages => DropCause::QueueFull(QueueLimit::Messages),
        DropReason::QueueFull => DropCause::QueueFull(QueueLimit::Bytes),
        DropReason::Offline => DropCause::Offline,
        DropReason::Expired => DropCause::Expired,
        DropReason::TooLarge => DropCause::TooLargeToReceive,
        DropReason::OutsideTenant => DropCause::ReceiveForbidden,
    }
}
