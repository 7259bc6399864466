//! Adds and removes the subscriptions of a session.
//!
//! Each filter becomes an event with the session's names on every node. So a request with many filters is proposed in
//! *slices*, one after the other, and the commands of other clients are applied in between.

use futures_util::future::join_all;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{Epoch, LogIndex, Seq};
use rollcall_schema::roster::{SubscribeCommand, Subscription, UnsubscribeCommand, roster_command, roster_outcome};
use rollcall_state::cost;
use rollcall_state::roster::RosterSession;
use rollcall_state::tenants::TenantQuotas;

use super::Sessions;
use super::commands::unexpected_outcome;
use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;
use crate::consensus::state_budget::{StateGrowth, StateReservation};
use crate::tenants::with_default_shares;

/// A slice ends once its filters have this much [work](cost::subscription_work_bytes). That is about 500 short ones.
pub const MAX_SUBSCRIPTION_SLICE_BYTES: u64 = 512 << 10;
/// The events of one SUBSCRIBE may have this size, which is 15,000 filters of a client with a token of 4 KiB.
const MAX_EVENT_BYTES_PER_REQUEST: u64 = 64 << 20;
/// Subscriptions that end with their connection may use the last of the state budget, up to this cost for a session.
const MAX_CONNECTION_SUBSCRIPTION_BYTES: u64 = 64 << 10;

/// The result of [`Sessions::subscribe`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscribeOutcome {
    /// Every node has applied the subscriptions. They take effect after the event numbered `seq`. `existed` has one
    /// element per filter: whether the session was subscribed to it already.
    Accepted { seq: Seq, existed: Vec<bool> },
    /// The session would exceed its [`SubscriptionLimits`], so nothing was changed.
    LimitExceeded,
}

/// Limits on the subscriptions of one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubscriptionLimits {
    /// The maximum number of topic filters. 0 means no limit.
    pub max_filters: u32,
    /// The maximum total memory cost of the subscriptions, as the roster computes it. 0 means no limit.
    pub max_bytes: u64,
    /// Whether the caller has authorized the filters by the rules for tenants. If not, those below `$tenant/` are refused
    /// once the cluster has tenants.
    pub is_checked_for_tenants: bool,
}

impl SubscriptionLimits {
    pub const UNLIMITED: Self = SubscriptionLimits { max_filters: 0, max_bytes: 0, is_checked_for_tenants: true };
}

/// The outcome of a request, with the log entry that all nodes must apply before the client learns it.
type CommittedOutcome = Result<(SubscribeOutcome, Option<LogIndex>), ClusterError>;

impl Sessions {
    /// Adds subscriptions to a session, and waits until every node that may route a publish has applied them.
    ///
    /// # Errors
    /// [`ClusterError::Superseded`] if the session is no longer owned at `epoch`; another [`ClusterError`] if a limit
    /// refuses them, or the cluster does not respond.
    pub async fn subscribe(
        &self,
        client_id: &ClientId,
        epoch: Epoch,
        subscriptions: Vec<Subscription>,
        limits: SubscriptionLimits,
    ) -> Result<SubscribeOutcome, ClusterError> {
        let mut results = self.subscribe_each(client_id, epoch, vec![subscriptions], limits).await;
        results.pop().unwrap_or(Err(ClusterError::UnexpectedOutcome))
    }

    /// Like [`Self::subscribe`] for several requests. They are accepted or refused separately and in order, but share
    /// the wait for the other nodes.
    pub async fn subscribe_each(
        &self,
        client_id: &ClientId,
        epoch: Epoch,
        requests: Vec<Vec<Subscription>>,
        limits: SubscriptionLimits,
    ) -> Vec<Result<SubscribeOutcome, ClusterError>> {
        let SubscriptionLimits { max_filters, max_bytes, is_checked_for_tenants } = limits;
        let tenant = self.replica.tenant_of(client_id);
        let max_tenant_bytes = tenant.and_then(|tenant| self.max_bytes_of_tenant(tenant, requests.iter().flatten()));
        let name_bytes = self.replica.roster().sessions().name_bytes_of(client_id);
        let work = requests.iter().flatten().map(|each| cost::subscription_work_bytes(name_bytes, &each.filter));
        let is_one_slice = work.sum::<u64>() <= MAX_SUBSCRIPTION_SLICE_BYTES;
        let commands = requests.into_iter().map(|subscriptions| SubscribeCommand {
            client_id: client_id.into(),
            epoch: epoch.0,
            subscriptions,
            max_filters,
            max_bytes,
            is_checked_for_tenants,
            max_tenant_bytes,
        });
        let mut results = Vec::new();
        if is_one_slice {
            results = join_all(commands.map(|command| self.subscribe_at_once(command))).await;
        } else {
            for command in commands {
                results.push(Box::pin(self.subscribe_in_slices(command, name_bytes)).await);
            }
        }
        let barrier = match results.iter().flatten().filter_map(|(_, index)| *index).max() {
            Some(index) => self.commands.wait_for_barrier(index).await,
            None => Ok(()),
        };
        let to_outcome = |result: CommittedOutcome| match result? {
            (outcome, Some(_)) => barrier.map(|()| outcome),
            (outcome, None) => Ok(outcome),
        };
        results.into_iter().map(to_outcome).collect()
    }

    /// Returns what the subscriptions of a tenant may cost after these. Its default share includes the cost of its groups.
    fn max_bytes_of_tenant<'a>(&self, tenant: &str, added: impl Iterator<Item = &'a Subscription>) -> Option<u64> {
        let budget_bytes = self.state_budget.current_use().budget_bytes;
        let roster = self.replica.roster();
        let stored = TenantQuotas::of(roster.registry(), tenant);
        stored.max_subscription_bytes.or_else(|| {
            let groups = roster.shared_groups();
            let group_bytes =
                groups.cost_bytes_of_tenant(tenant) + groups.max_growth_bytes(added.map(|each| &*each.filter));
            let share = with_default_shares(stored, &self.config, budget_bytes).max_subscription_bytes?;
            Some(share.saturating_sub(group_bytes))
        })
    }

    async fn subscribe_at_once(&self, command: SubscribeCommand) -> CommittedOutcome {
        // The local roster may lag, so the log decides about the limits of the session and its tenant.
        let added_bytes = self.replica.roster().sessions().check_subscribe(&command).unwrap_or_default();
        let _reservation = self.reserve_subscriptions(&command, added_bytes)?;
        self.propose_subscribe(command).await
    }

    async fn subscribe_in_slices(&self, mut command: SubscribeCommand, name_bytes: u64) -> CommittedOutcome {
        // The request is checked as a whole first, so that it is refused before any of it is in the log.
        let checked = self.replica.roster().sessions().check_subscribe(&command);
        let added_bytes = match checked {
            Ok(added_bytes) => added_bytes,
            Err(refusal) => return to_subscribe_outcome(refusal).map(|outcome| (outcome, None)),
        };
        let event_bytes = command.subscriptions.iter().map(|each| cost::event_bytes(name_bytes, &each.filter));
        if event_bytes.sum::<u64>() > MAX_EVENT_BYTES_PER_REQUEST {
            return Err(ReachedLimit::PacketEvents.into());
        }
        let mut reservation = self.reserve_subscriptions(&command, added_bytes)?;
        let subscriptions = std::mem::take(&mut command.subscriptions);
        let mut all_existed = Vec::with_capacity(subscriptions.len());
        let mut first_seq = None;
        let mut last_index = None;
        let mut rest = subscriptions.as_slice();
        while let Some(slice) = take_slice(&mut rest, |each| cost::subscription_work_bytes(name_bytes, &each.filter)) {
            let result = self.propose_subscribe(SubscribeCommand { subscriptions: slice.to_vec(), ..command.clone() });
            match result.await {
                Ok((SubscribeOutcome::Accepted { seq, existed }, index)) => {
                    let added = slice.iter().zip(&existed).filter(|(_, existed)| !**existed);
                    reservation.release(added.map(|(each, _)| cost::subscription_cost_bytes(&each.filter)).sum());
                    all_existed.extend(existed);
                    first_seq.get_or_insert(seq);
                    last_index = index;
                }
                // Other clients of the tenant have used up its quota meanwhile, or the cluster has not responded.
                failed => {
                    let added = subscriptions.iter().zip(all_existed).filter(|(_, existed)| !existed);
                    let added = added.map(|(subscription, _)| subscription.filter.clone()).collect();
                    self.unsubscribe(command.client_id(), command.epoch(), added).await?;
                    return failed;
                }
            }
        }
        Ok((SubscribeOutcome::Accepted { seq: first_seq.unwrap_or_default(), existed: all_existed }, last_index))
    }

    /// Reserves the cost of a command's new subscriptions, and that of the groups that they create.
    fn reserve_subscriptions(
        &self,
        command: &SubscribeCommand,
        added_bytes: u64,
    ) -> Result<StateReservation<'_>, ReachedLimit> {
        let filters = command.subscriptions.iter().map(|each| &*each.filter);
        let bytes = added_bytes + self.replica.roster().shared_groups().max_growth_bytes(filters);
        let stays_small = |session: &RosterSession| {
            !session.durable && session.subscriptions.cost_bytes() + bytes <= MAX_CONNECTION_SUBSCRIPTION_BYTES
        };
        let is_small = self.replica.roster().sessions().get(command.client_id()).is_some_and(stays_small);
        self.state_budget.reserve(if is_small { StateGrowth::Connection } else { StateGrowth::Session }, bytes, None)
    }

    async fn propose_subscribe(&self, command: SubscribeCommand) -> CommittedOutcome {
        let response = self.commands.proposals.propose(roster_command::Kind::Subscribe(command)).await?;
        let outcome = to_subscribe_outcome(response.outcome)?;
        let index = (outcome != SubscribeOutcome::LimitExceeded).then_some(response.index);
        Ok((outcome, index))
    }

    /// Removes subscriptions from a session, and waits until no node matches them any more. Returns for each filter
    /// whether the session was subscribed to it.
    ///
    /// # Errors
    /// [`ClusterError::Superseded`] if the session is no longer owned at `epoch`; another [`ClusterError`] if the
    /// cluster does not respond.
    pub async fn unsubscribe(
        &self,
        client_id: &ClientId,
        epoch: Epoch,
        filters: Vec<String>,
    ) -> Result<Vec<bool>, ClusterError> {
        let mut existed = Vec::with_capacity(filters.len());
        let mut last_index = LogIndex(0);
        let mut rest = filters.as_slice();
        while let Some(slice) = self.take_unsubscribe_slice(client_id, &mut rest) {
            let command = UnsubscribeCommand { client_id: client_id.into(), epoch: epoch.0, filters: slice.to_vec() };
            let response = self.commands.proposals.propose(roster_command::Kind::Unsubscribe(command)).await?;
            match response.outcome {
                roster_outcome::Kind::Unsubscribed(unsubscribed) => existed.extend(unsubscribed.existed),
                roster_outcome::Kind::Stale(_) => return Err(ClusterError::Superseded),
                other => return Err(unexpected_outcome(&other)),
            }
            last_index = response.index;
        }
        self.commands.wait_for_barrier(last_index).await?;
        Ok(existed)
    }

    /// Only a filter that the session has causes an event with its names. The others are proposed too, because the local
    /// roster may lag.
    fn take_unsubscribe_slice<'a>(&self, client_id: &ClientId, rest: &mut &'a [String]) -> Option<&'a [String]> {
        let roster = self.replica.roster();
        let name_bytes = roster.sessions().name_bytes_of(client_id);
        let session = roster.sessions().get(client_id);
        take_slice(rest, |filter| {
            let exists = session.is_some_and(|session| session.subscriptions.get(filter.as_str()).is_some());
            cost::subscription_work_bytes(if exists { name_bytes } else { 0 }, filter)
        })
    }
}

fn to_subscribe_outcome(outcome: roster_outcome::Kind) -> Result<SubscribeOutcome, ClusterError> {
    match outcome {
        roster_outcome::Kind::Subscribed(subscribed) => {
            Ok(SubscribeOutcome::Accepted { seq: Seq(subscribed.after_seq), existed: subscribed.existed })
        }
        roster_outcome::Kind::TooManySubscriptions(_) => Ok(SubscribeOutcome::LimitExceeded),
        roster_outcome::Kind::TenantQuotaReached(reached) => Err(ReachedLimit::Tenant(reached.quota()).into()),
        roster_outcome::Kind::Stale(_) => Err(ClusterError::Superseded),
        other => Err(unexpected_outcome(&other)),
    }
}

/// Removes the next slice from the start of a request's items. It has at least one, unless none is left.
fn take_slice<'a, T>(rest: &mut &'a [T], work_bytes_of: impl Fn(&T) -> u64) -> Option<&'a [T]> {
    let mut work_bytes = 0;
    let is_last = |item: &T| {
        work_bytes += work_bytes_of(item);
        work_bytes >= MAX_SUBSCRIPTION_SLICE_BYTES
    };
    let len = rest.split_inclusive(is_last).next()?.len();
    rest.split_off(..len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_have_all_filters_and_shrink_with_the_names() {
        let filters = vec!["alarm".to_owned(); 2_000];
        for (name_bytes, expected) in [(20, 500), (60_000, 9)] {
            let mut rest = filters.as_slice();
            let next_slice = || take_slice(&mut rest, |filter| cost::subscription_work_bytes(name_bytes, filter));
            let slices: Vec<_> = std::iter::from_fn(next_slice).collect();
            assert_eq!(slices[0].len(), expected);
            assert_eq!(slices.concat(), filters);
        }
    }
}
