//! The task on every node that renews its leases with the roster leader, reports its progress and learns the barrier.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};
use rollcall_schema::node::{FollowerReport, LeaderUpdate};
use rollcall_util::clock::boottime;
use rollcall_util::watch::{WatchExt as _, WatchReceiverExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::link_health::LinkHealth;
use crate::node::clock::next_tick_at;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_health::DiskHealth;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;

/// The delay before reconnecting to the leader.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How many requests the stream to the leader buffers.
const REQUEST_BUFFER_SIZE: usize = 64;
/// How often the leases are renewed per route lease, so that several requests can be lost before it expires.
const RENEWALS_PER_LEASE: u32 = 4;

/// Renews this node's leases with whichever node leads the roster.
pub(crate) struct LeaseRenewer {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub peers: PeerConnections,
    pub leases: Arc<NodeLeases>,
    pub links: Arc<LinkHealth>,
    pub disk_health: watch::Receiver<DiskHealth>,
    /// The highest barrier that any leader has announced.
    pub barrier: watch::Sender<LogIndex>,
}

/// Granted leases that are not valid yet: when each was requested, and the index that must be applied first.
type PendingGrants = VecDeque<(BootTime, LogIndex)>;

impl LeaseRenewer {
    pub(crate) async fn run(self) {
        loop {
            match self.leader_service.leader() {
                Some(leader) if leader == self.replica.node_id() => self.renew_as_leader().await,
                Some(leader) => self.renew_as_follower(leader).await,
                None => {}
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Returns the time of the next renewal. It falls on a tick of the heartbeats, so both share a wakeup and a write.
    fn next_renewal_at(&self) -> Instant {
        next_tick_at(self.config.route_lease / RENEWALS_PER_LEASE)
    }

    fn advance_barrier(&self, index: LogIndex) {
        self.barrier.send_if_modified(|last| {
            let higher = index > *last;
            *last = index.max(*last);
            higher
        });
    }

    /// Renews the leases through the local [`LeaderService`] for as long as this node leads.
    async fn renew_as_leader(&self) {
        let mut renewal = pin!(sleep(Duration::ZERO));
        let mut epoch = self.replica.epoch();
        let mut applied = self.replica.applied();
        let mut barrier = self.leader_service.barrier();
        let me = self.replica.node_id();
        let mut pending = PendingGrants::new();
        while self.leader_service.leader() == Some(me) {
            tokio::select! {
                () = &mut renewal => {
                    renewal.as_mut().reset(self.next_renewal_at());
                    let requested_at = boottime();
                    let request = self.build_request(true);
                    if self.wants_lease()
                        && let Ok(Ok(index)) = timeout(self.config.route_lease, self.leader_service.grant_lease(&request)).await
                    {
                        pending.push_back((requested_at, index));
                    }
                }
                Ok(()) = epoch.changed() => renewal.as_mut().reset(Instant::now()),
                closed = applied.changed() => if closed.is_err() { return },
                closed = barrier.changed() => if closed.is_err() { return },
            }
            let index = applied.get_and_update();
            self.activate_grants(&mut pending, index);
            self.leader_service.report_applied(&self.build_request(false));
            self.advance_barrier(barrier.get_and_update());
        }
    }

    /// Renews the leases over a gRPC stream for as long as `leader` leads and responds.
    async fn renew_as_follower(&self, leader: NodeId) {
        let Some(address) = self.leader_service.address_of(leader) else { return };
        let Ok(mut client) = self.peers.client(leader, &address) else { return };
        let (sender, requests) = mpsc::channel(REQUEST_BUFFER_SIZE);
        let opening = client.follow(ReceiverStream::new(requests));
        let mut responses = match timeout(self.config.rpc_timeout, opening).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return tracing::debug!(%status, %address, "failed to open lease stream to leader"),
            Err(_) => return,
        };
        let mut renewal = pin!(sleep(Duration::ZERO));
        let mut epoch = self.replica.epoch();
        let mut applied = self.replica.applied();
        let mut reported = LogIndex(0);
        let mut pending = PendingGrants::new();
        let mut last_response_at = boottime();
        while self.leader_service.leader() == Some(leader) {
            let response = tokio::select! {
                () = &mut renewal => {
                    renewal.as_mut().reset(self.next_renewal_at());
                    if boottime() > last_response_at + self.config.route_lease {
                        return tracing::debug!(%address, "lease stream to leader timed out");
                    }
                    if sender.try_send(self.build_request(self.wants_lease())).is_err() { return }
                    None
                }
                Ok(()) = epoch.changed() => {
                    renewal.as_mut().reset(Instant::now());
                    None
                }
                closed = applied.changed() => {
                    if closed.is_err() { return }
                    None
                }
                response = responses.next() => match response {
                    Some(Ok(response)) => Some(response),
                    Some(Err(_)) | None => return,
                },
            };
            if let Some(response) = response {
                last_response_at = boottime();
                self.handle_response(response, &mut pending);
            }
            let index = applied.get_and_update();
            self.activate_grants(&mut pending, index);
            // Report progress only after routing changes, because nobody waits for other entries. A change that is
            // still being applied is reported when it is complete.
            let routes = self.replica.route_index().min(index);
            if routes > reported && sender.try_send(self.build_request(false)).is_ok() {
                reported = routes;
            }
        }
    }

    /// Returns false if only this node's disk is stalled. It then lets its lease expire, so that its clients move to
    /// nodes that can store their messages.
    fn wants_lease(&self) -> bool {
        let disk = self.disk_health.get();
        !(disk.is_stalled && disk.is_unhealthy)
    }

    /// Builds a progress report for the leader, which also requests a lease if `wants_lease` is set.
    fn build_request(&self, wants_lease: bool) -> FollowerReport {
        FollowerReport {
            node: self.replica.node_id().0,
            node_epoch: self.replica.epoch().get().0,
            applied_index: self.replica.applied().get().0,
            lease_request_id: wants_lease.then(|| boottime().as_nanos()),
            links: wants_lease.then(|| self.links.own_report()),
            slow_disk: self.disk_health.get().is_slow,
            // The vote must be read after the time from which the lease runs.
            follower: wants_lease.then(|| self.leader_service.follower_vote(GroupId::ROSTER)).flatten(),
            // These must be read after the applied index.
            retained_indexes: self.replica.retained_progress.own_indexes(),
        }
    }

    fn handle_response(&self, response: LeaderUpdate, pending: &mut PendingGrants) {
        self.replica.retained_progress.record_announcement(LogIndex(response.barrier), response.retained);
        self.advance_barrier(LogIndex(response.barrier));
        if let Some(grant) = &response.grant {
            pending.push_back((BootTime::from_nanos(grant.lease_request_id), grant.index()));
        }
    }

    /// Makes the pending grants valid whose index has been applied.
    fn activate_grants(&self, pending: &mut PendingGrants, applied: LogIndex) {
        while let Some((requested_at, index)) = pending.front().copied() {
            // The node would otherwise route by a roster that lacks subscriptions which have been acknowledged.
            if index > applied {
                return;
            }
            pending.pop_front();
            // A node that is not up has no connections, and must not get a lease.
            if self.replica.is_up() {
                self.leases.renew(requested_at);
            }
        }
    }
}
