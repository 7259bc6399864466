//! The `Claim` command: session takeover, and creating or resuming a session.

use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant;
use rollcall_schema::ids::{Epoch, LogTime, NodeId};
use rollcall_schema::roster::{Claim, ClaimGranted, Reason, Release, SessionOccupied, TakeoverKind, roster_outcome};

use super::Roster;
use super::effects::{ProposingNode, RosterEffects};
use super::event::{connected_event, refused_claim_event};
use super::session::{ConnectionEnd, ReplacedConnection, RosterSession, SessionOwner};
use super::tenants::quota_reached;
use crate::tenants::describe_refusal;

impl Roster {
    /// Makes a connection the owner of a session, unless a limit refuses it or the previous owner must be closed first.
    pub(super) fn claim(
        &mut self,
        proposer: &ProposingNode,
        claim: &Claim,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        if self.has_connect_after(claim, self.latest_arrival(claim)) {
            // It gets no event, which consumers would take for the end of the newer connection.
            return roster_outcome::Kind::Refused(Reason::Takeovered.into());
        }
        // This comes before the takeover, so that a connection is never closed for a claim that is then refused.
        if let Some(reason) = self.admission().check(proposer.node, claim) {
            let names_limit = reason == Reason::TooManyConnection && self.level() >= super::level::NAMED_LIMITS;
            let limit = names_limit.then(|| self.admission().describe_reached_limit(proposer.node, claim)).flatten();
            return refuse_claim(proposer, claim, reason, limit.unwrap_or_default(), effects);
        }
        if let Some(quota) = self.admission().reached_tenant_quota(claim) {
            let detail = describe_refusal(tenant::name_in(&claim.client_id).unwrap_or_default(), quota);
            effects.events.push(refused_claim_event(proposer, claim, Reason::TooManyConnection, detail));
            return quota_reached(quota);
        }
        // The previous connection's node must first report how it ended: its client may already have sent a DISCONNECT
        // that discards the will.
        if self.unreported_connections(claim).next().is_some() {
            return roster_outcome::Kind::Occupied(SessionOccupied {});
        }
        self.grant_claim(proposer, claim, effects)
    }

    /// Creates or resumes the session of an admitted claim.
    ///
    /// The previous connection, if any, ends in the same step, so its disconnected event precedes the new connected
    /// event.
    pub(super) fn grant_claim(
        &mut self,
        proposer: &ProposingNode,
        claim: &Claim,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        self.evict_device_session(proposer, claim, effects);
        let old = self.sessions.entry(claim.client_id()).cloned();
        let before = old.as_ref().map(|old| &old.value);
        // Shards fence connections by epoch, so the new one must be above all that this client id has ever had: also
        // those of removed sessions, and those that were lost in a recovery.
        let epoch = before.map_or(self.sessions.max_removed_epoch(), |old| old.epoch).max(self.base_epoch()).next();
        let ending =
            before.map_or(ConnectionEnd::new(Reason::Takeovered), |old| reported_ending(claim, claim.client_id(), old));
        // A session with expiry 0 ends with its connection, even in a takeover. An expired one has ended even if the leader
        // has not removed it yet.
        let survives = |old: &&RosterSession| {
            ending.session_expiry_secs_for(old) > 0 && !self.has_session_expired(old, self.clock.time)
        };
        let resumed = before.filter(|_| !claim.clean_start).filter(survives);
        if let Some(old) = &old {
            self.end_connection(proposer, old, &ending, effects);
            let will = old.value.will.as_ref().filter(|_| !ending.discard_will);
            self.wills.supersede(
                claim.client_id(),
                (old.value.epoch, will),
                resumed.is_some(),
                self.clock.time,
                effects,
            );
            if resumed.is_none() {
                self.end_session(old, effects);
            }
        }

        let owner = SessionOwner { node: proposer.node, node_epoch: proposer.epoch, connection: claim.connection };
        let mut session = RosterSession::from_claim(claim, owner, epoch, self.clock.wall_time_ms, resumed);
        session.connect_received_at = LogTime(claim.received_at_ms).min(self.latest_arrival(claim));
        let settled = resumed.filter(|old| old.is_inbox_settled || ending.is_inbox_settled);
        let granted = ClaimGranted {
            epoch: epoch.0,
            session_present: resumed.is_some(),
            incarnation: session.incarnation.0,
            durable: session.durable,
            settled_epoch: settled.map_or(0, |old| old.epoch.0),
        };
        // The live routes were removed with the previous connection, because they name their owner.
        if let Some(old) = old.as_ref().filter(|_| !session.subscriptions.is_empty()) {
            effects.route_changes.extend(session.live_route_additions(old.key.clone(), owner));
        }
        // Consumers see the `client.offline` of an overdue absence, then the connected event, then `client.online`.
        let mut settled = self.settled_events(proposer, effects);
        let is_newly_online = settled.begin_connection(claim.client_id(), &mut session);
        settled.effects.events.push(connected_event(proposer, claim, &session));
        if is_newly_online {
            settled.announce_online(claim.client_id(), &session);
        }
        self.sessions.insert(claim.client_id(), session);
        self.nodes.count_connection(proposer.node);
        roster_outcome::Kind::Granted(granted)
    }

    /// Returns the latest time at which a claim's CONNECT can have arrived. The claim was made before its entry was stamped.
    fn latest_arrival(&self, claim: &Claim) -> LogTime {
        LogTime(self.clock.time.0.saturating_sub(claim.age_ms))
    }

    /// Returns whether a session that the claim would replace was granted to a CONNECT that arrived after `time`.
    ///
    /// A connection that was already closed for this claim does not count, or the client would be left with neither.
    pub fn has_connect_after(&self, claim: &Claim, time: LogTime) -> bool {
        self.sessions.replaced_by(claim).any(|entry| {
            entry.value.connect_received_at > time && reported_release(claim, &entry.key, entry.value.epoch).is_none()
        })
    }

    /// Returns the connections that must be closed, and added to `claim.replaced_connections`, before the claim can
    /// succeed on `node_id`.
    ///
    /// Returns none if the claim would be refused anyway.
    pub fn connections_to_take_over(&self, claim: &Claim, node_id: NodeId) -> Vec<ReplacedConnection> {
        if self.grants_claims_at_once() || self.admission().check(node_id, claim).is_some() {
            return Vec::new();
        }
        self.unreported_connections(claim).collect()
    }

    /// Returns the connections on running nodes that the claim would replace, and whose end it does not report.
    fn unreported_connections<'a>(&'a self, claim: &'a Claim) -> impl Iterator<Item = ReplacedConnection> + 'a {
        self.sessions.replaced_by(claim).filter_map(|entry| {
            let client_id = &entry.key;
            let epoch = entry.value.epoch;
            // An orphan needs no report: its node's epoch has ended, so no command of that node can take effect any more.
            let owner = entry.value.owner.filter(|owner| self.nodes.is_running(*owner))?;
            let is_reported = reported_release(claim, client_id, epoch).is_some();
            (!is_reported).then(|| ReplacedConnection { client_id: client_id.clone(), epoch, owner })
        })
    }

    /// Ends the connection and the session that the claiming device has under another client id, if any.
    fn evict_device_session(&mut self, proposer: &ProposingNode, claim: &Claim, effects: &mut RosterEffects) {
        let Some(session) = self.sessions.other_of_device(claim).cloned() else { return };
        let client_id = session.key.clone();
        let ending =
            ConnectionEnd { session_expiry_secs: Some(0), ..reported_ending(claim, &client_id, &session.value) };
        self.disconnect(proposer, session, &ending, effects);
        self.remove_session(&client_id, effects);
    }
}

pub(super) fn refuse_claim(
    proposer: &ProposingNode,
    claim: &Claim,
    reason: Reason,
    detail: String,
    effects: &mut RosterEffects,
) -> roster_outcome::Kind {
    effects.events.push(refused_claim_event(proposer, claim, reason, detail));
    roster_outcome::Kind::Refused(reason.into())
}

/// Returns the claim's report of how the connection with this client id and epoch ended.
fn reported_release<'a>(claim: &'a Claim, client_id: &ClientId, epoch: Epoch) -> Option<&'a Release> {
    claim.replaced_connections.iter().find(|release| release.client_id == client_id && release.epoch() == epoch)
}

/// Returns how a replaced connection ended: as the claim reports, or else by a takeover.
fn reported_ending<'a>(claim: &'a Claim, client_id: &ClientId, session: &RosterSession) -> ConnectionEnd<'a> {
    let release = reported_release(claim, client_id, session.epoch);
    let mut ending = release.map_or(ConnectionEnd::new(Reason::Takeovered), ConnectionEnd::from);
    if ending.is_stale_connection(session, &claim.peername) {
        ending.takeover = TakeoverKind::StaleConnection;
    }
    ending
}
