//! What every node asks of the leader all the time: leases up to date, the barrier.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::{LogIndex, NodeEpoch, NodeId};
use rollcall_proto::schema::node::{FollowUp, LeaderSays};
use rollcall_proto::time::BootTime;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::Leases;
use crate::consensus::reach::Reach;
use crate::node::clock::boottime;
use crate::node::config::Config;
use crate::node::disk_health::DiskHealth;
use crate::replica::Replica;
use crate::transport::peers::Peers;

/// Before a leader that could not be reached is tried again.
const RETRY: Duration = Duration::from_millis(50);
/// Messages that may wait in the stream to the leader.
const AHEAD: usize = 64;
/// Leases asked for per route lease: several may be lost before it runs out.
const ASKS_PER_LEASE: u32 = 4;

pub(crate) struct Follower {
    pub config: Arc<Config>,
    pub replica: Arc<Replica>,
    pub leader_service: Arc<LeaderService>,
    pub peers: Peers,
    pub leases: Arc<Leases>,
    pub reach: Reach,
    pub disk_health: watch::Receiver<DiskHealth>,
    /// The highest barrier any leader announced.
    pub barrier: watch::Sender<LogIndex>,
}

/// Leases that were granted but do not count yet: when asked, and the index that must be applied first.
type Waiting = VecDeque<(BootTime, LogIndex)>;

impl Follower {
    pub(crate) async fn run(self) {
        loop {
            match self.leader_service.leader() {
                Some(leader) if leader == self.replica.me() => self.follow_self().await,
                Some(leader) => self.follow(leader).await,
                None => {}
            }
            sleep(RETRY).await;
        }
    }

    fn ask_interval(&self) -> tokio::time::Interval {
        let mut ticks = interval(self.config.route_lease / ASKS_PER_LEASE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    }

    fn announce(&self, index: LogIndex) {
        self.barrier.send_if_modified(|last| {
            let higher = index > *last;
            *last = index.max(*last);
            higher
        });
    }

    /// As long as this node leads.
    async fn follow_self(&self) {
        let mut ticks = self.ask_interval();
        let mut epoch = self.replica.epoch();
        let mut applied = self.replica.applied();
        let mut barrier = self.leader_service.barrier();
        let me = self.replica.me();
        let mut waiting = Waiting::new();
        while self.leader_service.leader() == Some(me) {
            tokio::select! {
                _ = ticks.tick() => {
                    let asked = boottime();
                    let request = self.follow_up(true);
                    if self.wants_lease()
                        && let Ok(Ok(index)) = timeout(self.config.route_lease, self.leader_service.ask(&request)).await
                    {
                        waiting.push_back((asked, index));
                    }
                }
                Ok(()) = epoch.changed() => ticks.reset_immediately(),
                closed = applied.changed() => if closed.is_err() { return },
                closed = barrier.changed() => if closed.is_err() { return },
            }
            let index = *applied.borrow_and_update();
            self.count(&mut waiting, index);
            self.leader_service.report(me, index);
            self.announce(*barrier.borrow_and_update());
        }
    }

    /// As long as that node leads and can be reached.
    async fn follow(&self, leader: NodeId) {
        let Some(address) = self.leader_service.address_of(leader) else { return };
        let Ok(mut client) = self.peers.client(&address) else { return };
        let (up, ups) = mpsc::channel(AHEAD);
        let opening = client.follow(ReceiverStream::new(ups));
        let mut says = match timeout(self.config.rpc_timeout, opening).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return tracing::debug!(%status, %address, "the leader cannot be followed"),
            Err(_) => return,
        };
        let mut ticks = self.ask_interval();
        let mut epoch = self.replica.epoch();
        let mut applied = self.replica.applied();
        let mut reported = LogIndex(0);
        let mut waiting = Waiting::new();
        let mut heard = boottime();
        while self.leader_service.leader() == Some(leader) {
            let said = tokio::select! {
                _ = ticks.tick() => {
                    if boottime() > heard + self.config.route_lease {
                        return tracing::debug!(%address, "the leader is silent");
                    }
                    if up.try_send(self.follow_up(self.wants_lease())).is_err() { return }
                    None
                }
                Ok(()) = epoch.changed() => {
                    ticks.reset_immediately();
                    None
                }
                closed = applied.changed() => {
                    if closed.is_err() { return }
                    None
                }
                said = says.next() => match said {
                    Some(Ok(said)) => Some(said),
                    Some(Err(_)) | None => return,
                },
            };
            if let Some(said) = said {
                heard = boottime();
                self.listen(&said, &mut waiting);
            }
            let index = *applied.borrow_and_update();
            self.count(&mut waiting, index);
            // Only changed routes have anyone waiting for our progress. A change that is not applied to its end yet
            // is reported when it is.
            let routes = self.replica.route_index().min(index);
            if routes > reported && up.try_send(self.follow_up(false)).is_ok() {
                reported = routes;
            }
        }
    }

    /// A node whose disk alone hangs lets its lease end, so that its clients go to nodes that can store their messages.
    fn wants_lease(&self) -> bool {
        let disk = self.disk_health.borrow();
        !(disk.is_stalled && disk.is_sick)
    }

    fn follow_up(&self, ask: bool) -> FollowUp {
        FollowUp {
            node: self.replica.me().0,
            node_epoch: self.replica.epoch().borrow().0,
            applied: self.replica.applied().borrow().0,
            ask: ask.then(|| boottime().as_nanos()),
            apart: if ask { self.apart().into_iter().map(|node| node.0).collect() } else { Vec::new() },
            slow_disk: self.disk_health.borrow().is_slow,
        }
    }

    fn apart(&self) -> Vec<NodeId> {
        self.reach.apart(self.config.route_lease)
    }

    fn listen(&self, said: &LeaderSays, waiting: &mut Waiting) {
        self.announce(LogIndex(said.barrier));
        if let Some(grant) = &said.grant {
            waiting.push_back((BootTime::from_nanos(grant.ask), grant.index()));
        }
    }

    fn count(&self, waiting: &mut Waiting, applied: LogIndex) {
        while let Some((asked, index)) = waiting.front().copied() {
            if index > applied {
                return;
            }
            waiting.pop_front();
            // A node that is not up has nothing to keep.
            if *self.replica.epoch().borrow() != NodeEpoch(0) {
                self.leases.granted(asked);
            }
        }
    }
}
