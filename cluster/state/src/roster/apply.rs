//! Applies a log entry: checks its batch, and passes each command to the part of the roster that it changes.

use rollcall_proto::topic::EVENT_TOPIC_ROOTS;
use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{
    DeadlineExceeded, InitCluster, LifecycleEvent, RosterBatch, RosterCommand, roster_command, roster_outcome,
};

use super::clock::RosterClock;
use super::effects::{ProposingNode, RosterEffects, conflict, done, stale, unknown_command, wrap_outcome};
use super::event::refused_event;
use super::registry_commands::report_rejected_certificate;
use super::{Roster, legacy};
use crate::batch_history::{BatchHistory as _, BatchPosition};

impl Roster {
    /// Applies one log entry, and returns its outcomes and side effects.
    ///
    /// `time` is the log time that the leader stamped on the entry. The roster's own time never decreases.
    ///
    /// A batch from an ended node epoch is stale. A repeated batch changes nothing, and returns the same outcomes
    /// for as long as its node may wait for them.
    pub fn apply(&mut self, time: LogTime, batch: &RosterBatch) -> RosterEffects {
        let previous = self.clock;
        self.clock = RosterClock::new(previous.time.max(time), batch.wall_time_ms);
        self.presence.detect_outage(previous, self.clock, batch, &self.nodes);
        let mut effects = RosterEffects::default();
        if batch.node_epoch == 0 {
            self.apply_batch_without_epoch(batch, &mut effects);
            return effects;
        }
        // This fences a node that was declared down: whatever it still has in flight changes nothing.
        let Some(node) =
            self.nodes.get(batch.node()).filter(|_| self.nodes.is_current(batch.node(), batch.node_epoch()))
        else {
            effects.outcomes = batch.commands.iter().map(|_| wrap_outcome(stale())).collect();
            return effects;
        };
        match node.position_of(batch.number, batch.in_flight_before) {
            BatchPosition::Next => {}
            BatchPosition::Repeated => {
                effects.outcomes = node.outcomes_of(batch.number).unwrap_or_default().to_vec();
                return effects;
            }
            BatchPosition::Early => return RosterEffects { is_early: true, ..effects },
        }
        let proposer = ProposingNode {
            node: batch.node(),
            epoch: batch.node_epoch(),
            address: node.mqtt_address.clone(),
            name: node.name.clone(),
        };
        self.apply_commands(&proposer, batch, &mut effects);
        self.nodes.record_batch(batch, &effects.outcomes);
        effects
    }

    fn apply_commands(&mut self, proposer: &ProposingNode, batch: &RosterBatch, effects: &mut RosterEffects) {
        if batch.commands.len() > 1 {
            self.sessions.entries().prefetch(batch.commands.iter().filter_map(session_client_id));
        }
        // Most commands emit one event.
        effects.events.reserve(batch.commands.len());
        effects.outcomes.reserve_exact(batch.commands.len());
        // After its deadline, the proposer has reported a failure to its clients. The log time is the same on all nodes, so
        // they agree on whether the batch is late.
        let is_late = batch.deadline_ms != 0 && self.clock.time > LogTime(batch.deadline_ms);
        if !is_late {
            let proposed_at = batch.proposed_at_ms.map_or(self.clock.time, LogTime);
            self.nodes.mark_alive(proposer.node, proposed_at, self.clock, self.level());
        }
        for command in &batch.commands {
            let first_event = effects.events.len();
            let first_route_change = effects.route_changes.len();
            // An earlier command of this batch may have ended the proposer's epoch.
            let kind = if !self.nodes.is_current(proposer.node, proposer.epoch) {
                stale()
            } else if is_late && !ignores_deadline(command) {
                roster_outcome::Kind::DeadlineExceeded(DeadlineExceeded {})
            } else if let Some(outcome) = self.apply_legacy_command(proposer, command, effects) {
                outcome
            } else {
                self.apply_command(proposer, command, effects)
            };
            self.number_events(&mut effects.events[first_event..]);
            self.group_queues().update_members(command, first_route_change, effects);
            effects.outcomes.push(wrap_outcome(kind));
        }
    }

    /// Stamps new events with their sequence numbers and the current time. No other code numbers events.
    fn number_events(&mut self, events: &mut [LifecycleEvent]) {
        for event in events {
            self.seq = self.seq.next();
            event.seq = self.seq.0;
            event.time_ms = self.clock.wall_time_ms;
            event.has_unique_id = self.has_unique_ids();
            legacy::reduce_event(event, self.level());
        }
    }

    /// Applies a batch from a node that has no epoch yet. It can only initialize or recover the cluster, or bring the
    /// node up. None of these emits an event or changes a route.
    fn apply_batch_without_epoch(&mut self, batch: &RosterBatch, effects: &mut RosterEffects) {
        use roster_command::Kind;
        for command in &batch.commands {
            let kind = match &command.kind {
                Some(Kind::InitCluster(init)) => self.init_cluster(init, effects),
                Some(Kind::NodeUp(up)) => self.nodes.bring_up(batch.node(), up, self.clock, self.level(), effects),
                Some(Kind::Recovered(recovered)) => self.apply_cluster_recovered(recovered, effects),
                Some(_) | None => stale(),
            };
            effects.outcomes.push(wrap_outcome(kind));
        }
    }

    fn apply_command(
        &mut self,
        proposer: &ProposingNode,
        command: &RosterCommand,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        use roster_command::Kind;
        let Some(kind) = &command.kind else { return unknown_command() };
        match kind {
            Kind::Claim(claim) => self.claim(proposer, claim, effects),
            Kind::Release(release) => self.release(proposer, release, effects),
            Kind::Kick(kick) => self.kick(proposer, kick, effects),
            Kind::Expire(expire) => self.expire(expire, effects),
            Kind::Overflowed(overflowed) => self.apply_inbox_overflowed(proposer, overflowed, effects),
            Kind::Reap(reap) => self.reap(proposer, reap, effects),
            Kind::Subscribe(subscribe) => self
                .check_tenant_filters(subscribe)
                .unwrap_or_else(|| self.sessions.subscribe(proposer, subscribe, self.seq, &EVENT_TOPIC_ROOTS, effects)),
            Kind::Unsubscribe(unsubscribe) => self.sessions.unsubscribe(proposer, unsubscribe, effects),
            Kind::ConnectionRefused(refused) => {
                effects.events.push(refused_event(proposer, refused));
                done()
            }

            Kind::FireWills(fire) => self.wills.fire_due(fire, self.clock.time, effects),
            Kind::MatchWills(committed) => self.wills.publish_committed(committed, self.clock.time, effects),
            Kind::DeliveredWills(delivered) => self.wills.mark_delivered(delivered),
            Kind::DropWills(published) => self.wills.drop_published(published),
            Kind::RevokeWills(revoke) => {
                for id in &revoke.wills {
                    self.wills.revoke(id);
                    self.sessions.revoke_will(id.client_id(), id.epoch());
                }
                done()
            }

            Kind::PlaceShards(place) => self.shards.place(place, &self.nodes, effects),
            Kind::RecordShardBalance(record) => self.shards.record_balance(record),
            Kind::ResizeShards(resize) => self.shards.resize(resize),
            Kind::SplitShard(split) => {
                let outcome = self.shards.split(split, effects);
                if effects.shard_map_changed {
                    self.group_queues().update_shards(effects);
                }
                outcome
            }

            Kind::NodeUp(_) => conflict("a node that is up cannot come up"),
            Kind::NodeDraining(_) => self.nodes.drain(proposer.node, self.clock),
            Kind::NodeStopped(_) => self.nodes.stop(proposer.node, self.clock),
            Kind::NodeDown(down) => self.nodes.declare_down(down, self.clock, effects),
            Kind::NodeLeaving(leaving) => self.nodes.mark_leaving(leaving.node()),
            Kind::NodeRemoved(removed) => {
                self.nodes.remove(removed.node(), self.shards.has_replica_on(removed.node()), effects)
            }
            Kind::SetZone(set) => self.nodes.set_zone(proposer.node, &set.zone),
            Kind::ReportExpiryLimit(report) => self.nodes.set_session_expiry_limit(proposer.node, report.max_secs),
            Kind::ReportAlive(config) => self.nodes.set_presence_config(proposer.node, *config),

            Kind::SetRegistryEntry(entry) => self.set_registry_entry(proposer, entry, effects),
            Kind::RegistryTransaction(transaction) => self.apply_registry_transaction(proposer, transaction, effects),
            Kind::CertificateRejected(rejected) => report_rejected_certificate(proposer, rejected, effects),

            Kind::SetPresence(settings) => self.presence.set_settings(settings, &self.nodes, self.clock),
            Kind::ExpirePresence(expire) => self.presence.advance_cutoff(expire, self.clock),
            Kind::SettlePresence(settle) => self.settled_events(proposer, effects).settle(settle),
            Kind::ErasePresence(erase) => self.settled_events(proposer, effects).erase(erase),

            Kind::InitCluster(init) => self.init_cluster(init, effects),
            Kind::RaiseLevel(raise) => self.raise_level(raise, effects),
            Kind::Recovered(_) => conflict("a cluster that is at work is not recovered"),
            Kind::SetLimits(limits) => {
                self.limits = *limits;
                done()
            }
        }
    }

    /// Sets the cluster id, limits and shards. Only the first such command takes effect.
    fn init_cluster(&mut self, init: &InitCluster, effects: &mut RosterEffects) -> roster_outcome::Kind {
        if self.cluster_id == 0 {
            self.cluster_id = init.cluster_id;
            self.limits = init.limits.unwrap_or_default();
            self.shards.init(init, effects);
        }
        done()
    }
}

/// Returns the client id that a command refers to, for the frequent commands whose sessions are worth prefetching.
fn session_client_id(command: &RosterCommand) -> Option<&str> {
    match command.kind.as_ref()? {
        roster_command::Kind::Claim(claim) => Some(&claim.client_id),
        roster_command::Kind::Release(release) => Some(&release.client_id),
        roster_command::Kind::Subscribe(subscribe) => Some(&subscribe.client_id),
        roster_command::Kind::Unsubscribe(unsubscribe) => Some(&unsubscribe.client_id),
        _ => None,
    }
}

/// Returns whether a command applies even after the batch's deadline. That is safe if it only gives up what its own
/// connection or node holds.
fn ignores_deadline(command: &RosterCommand) -> bool {
    matches!(command.kind, Some(roster_command::Kind::Release(_) | roster_command::Kind::NodeStopped(_)))
}
