//! What a connection keeps once its client has published: its batch, its rate limits, and the figures of the current turn.
//!
//! The costs that need not be paid for each message are paid at the first publish of a turn, and at its end.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Cache};
use rollcall_access::quota::{RateQuota, SharedQuotas};
use rollcall_config::{RateLimitAction, RateLimits};
use rollcall_proto::message::Message;
use rollcall_proto::session::PublishToken;
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

use super::client::ClientState;
use crate::accounting::publish_log::{MAX_TOPICS_PER_CLASS, PublishOutcome, RateLimit};
use crate::router::PublishBatch;

/// A longer pause is taken in parts, so that it ends when an operator changes the limit.
const MAX_PAUSE_PART: Duration = Duration::from_secs(1);

/// The limits on publishing through one listener. A reload replaces them for the connected clients too.
pub struct PublishRates {
    /// Those of the node and the listener, which all clients draw from.
    pub shared: SharedQuotas,
    /// Those that apply to each client separately.
    pub per_client: RateLimits,
    /// What to do with a client that exceeds `per_client`.
    pub action: RateLimitAction,
}

/// The token buckets of one client.
#[derive(Default)]
struct ClientQuotas {
    of_listener: Option<RateQuota>,
    /// With the rate that it was made for.
    of_groups: Option<(u64, RateQuota)>,
}

pub(super) struct ActivePublisher {
    /// The messages that were routed in this turn.
    pub batch: PublishBatch,
    rates: Arc<PublishRates>,
    /// Notices a reload with a single read of memory.
    current_rates: Cache<Arc<ArcSwap<PublishRates>>, Arc<PublishRates>>,
    /// Absent for most clients.
    quotas: Option<Box<ClientQuotas>>,
    /// The generation of the presence groups in which the client's rate was looked up.
    groups_generation: u64,
    /// The limit that pauses the client, and until when.
    pause: Option<(RateLimit, BootTime)>,
    turn: TurnTally,
    /// A publish whose time until the acknowledgement is measured, and when it arrived.
    timed_publish: Option<(PublishToken, BootTime)>,
}

#[derive(Default)]
struct TurnTally {
    has_begun: bool,
    /// How many messages were logged: those that got through, and those that were lost.
    logged: [u8; 2],
    unmatched: u32,
}

impl ActivePublisher {
    #[cold]
    pub(super) fn new(client: &ClientState) -> Box<Self> {
        let mut publisher = Box::new(ActivePublisher {
            batch: PublishBatch::default(),
            rates: client.listener.publish_rates.load_full(),
            current_rates: Cache::new(client.listener.publish_rates.clone()),
            quotas: None,
            groups_generation: 0,
            pause: None,
            turn: TurnTally::default(),
            timed_publish: None,
        });
        publisher.reset_listener_quota();
        publisher
    }

    /// Call this for each publish as it arrives.
    #[inline]
    pub(super) fn on_arrival(&mut self, client: &mut ClientState, token: Option<PublishToken>) {
        if !self.turn.has_begun {
            self.turn.has_begun = true;
            self.adopt_changed_rates(client);
            if self.timed_publish.is_none() {
                let timer = &client.listener.monitoring.ack_timer;
                self.timed_publish = token.zip(client.mailbox.last_input_at()).filter(|(_, at)| timer.try_start(*at));
            }
        }
    }

    #[inline]
    fn adopt_changed_rates(&mut self, client: &mut ClientState) {
        if !Arc::ptr_eq(self.current_rates.load(), &self.rates) {
            self.adopt_reloaded_rates();
        }
        // Read the generation first, so that a concurrent change causes another lookup.
        let generation = client.listener.monitoring.presence_groups.meters.generation();
        if std::mem::take(&mut client.accounting.is_group_rate_outdated) || generation != self.groups_generation {
            self.groups_generation = generation;
            self.adopt_group_rate(client);
        }
    }

    #[cold]
    fn adopt_reloaded_rates(&mut self) {
        let previous = std::mem::replace(&mut self.rates, self.current_rates.load().clone());
        // Each reload fills the shared buckets. A client's own debt stays unless its limits have changed.
        self.pause.take_if(|(limit, _)| *limit == RateLimit::Shared);
        if previous.per_client != self.rates.per_client {
            self.pause.take_if(|(limit, _)| *limit == RateLimit::Client);
            self.reset_listener_quota();
        }
    }

    fn reset_listener_quota(&mut self) {
        let quota = RateQuota::new(&self.rates.per_client);
        if quota.is_some() || self.quotas.is_some() {
            self.quotas.get_or_insert_default().of_listener = quota;
        }
    }

    #[cold]
    fn adopt_group_rate(&mut self, client: &ClientState) {
        let publish_rate = {
            let roster = client.listener.cluster.roster();
            let groups = roster.presence_group_members().groups_of(client.presence_group_candidate());
            groups.filter_map(|group| group.entry.publish_rate).min()
        };
        let previous = self.quotas.as_ref().and_then(|quotas| quotas.of_groups.as_ref()).map(|(rate, _)| *rate);
        if publish_rate != previous {
            self.pause.take_if(|(limit, _)| *limit == RateLimit::PresenceGroup);
            let limits = RateLimits { connect_rate: None, publish_rate, publish_byte_rate: None };
            self.quotas.get_or_insert_default().of_groups = publish_rate.zip(RateQuota::new(&limits));
        }
    }

    /// Charges a message to the client's own rate limits and to the shared ones. Returns `false` if the client must be
    /// disconnected. Otherwise [`Self::next_pause`] says for how long its further input must wait.
    ///
    /// Its own limits do not pause a client that `has_left`, whose remaining input is bounded. The shared ones do, because
    /// other clients would have to wait instead.
    #[inline]
    pub(super) fn charge(&mut self, message: &Message, has_left: bool) -> bool {
        if self.quotas.is_none() && self.rates.shared.is_unlimited() {
            return true;
        }
        let now = boottime();
        let mut own_pause = (RateLimit::Client, 0);
        if let Some(ClientQuotas { of_listener, of_groups }) = self.quotas.as_deref_mut() {
            let client_ms = of_listener.as_mut().map_or(0, |quota| quota.charge_publish(message, now));
            if client_ms > 0 && self.rates.action == RateLimitAction::Disconnect {
                return false;
            }
            let group_ms = of_groups.as_mut().map_or(0, |(_, quota)| quota.charge_publish(message, now));
            own_pause = if group_ms > client_ms {
                (RateLimit::PresenceGroup, group_ms)
            } else {
                (RateLimit::Client, client_ms)
            };
        }
        let shared_ms = self.rates.shared.charge_publish(message, now);
        let (limit, wait_ms) =
            if has_left || shared_ms > own_pause.1 { (RateLimit::Shared, shared_ms) } else { own_pause };
        if wait_ms > 0 {
            self.pause = Some((limit, now + Duration::from_millis(wait_ms)));
        }
        true
    }

    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns the limit that still pauses the client, and how long to wait before asking again.
    pub(super) fn next_pause(&mut self, client: &mut ClientState) -> Option<(RateLimit, Duration)> {
        self.pause?;
        self.adopt_changed_rates(client);
        let now = boottime();
        self.pause.take_if(|(_, until)| *until <= now);
        self.pause.map(|(limit, until)| (limit, until.since(now).min(MAX_PAUSE_PART)))
    }

    /// Notes what became of a message. Of a flood, only the first topics of each turn are logged.
    #[inline]
    pub(super) fn record(&mut self, client: &ClientState, topic: &str, outcome: PublishOutcome) {
        self.turn.unmatched += u32::from(outcome == PublishOutcome::Unmatched);
        let logged = &mut self.turn.logged[usize::from(outcome.is_lost())];
        if usize::from(*logged) < MAX_TOPICS_PER_CLASS {
            *logged += 1;
            log_publish(client, topic, outcome);
        }
    }

    /// Passes the routed messages to their subscribers, and adds the figures of the turn to those of the node.
    pub(super) fn end_turn(&mut self, client: &ClientState) {
        client.listener.router.flush(&mut self.batch);
        let monitoring = &client.listener.monitoring;
        let unmatched = u64::from(std::mem::take(&mut self.turn).unmatched);
        if unmatched > 0 {
            monitoring.accounting.unmatched.add(client.session.client_id(), unmatched, 0);
            client.mailbox.update_publish_log(|log| log.unmatched += unmatched);
        }
        if let Some((_, arrived_at)) = self.timed_publish.take_if(|(token, _)| client.session.has_answered(*token)) {
            monitoring.ack_timer.record(boottime().since(arrived_at));
        }
    }
}

/// Adds a topic to the client's log.
#[inline]
pub(super) fn log_publish(client: &ClientState, topic: &str, outcome: PublishOutcome) {
    let at = client.mailbox.last_input_at().unwrap_or_else(boottime);
    client.mailbox.update_publish_log(|log| log.record(topic, outcome, at));
}
