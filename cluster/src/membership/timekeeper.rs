//! What the roster's leader does for the time: where all nodes were stopped, the log's goes on from what a majority of the
//! voters has counted; and dates are those of the clock in their middle.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::roster::{Expire, command};
use tokio::time::timeout;

use crate::consensus::calendar::Calendar;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::Proposals;
use crate::consensus::reach::Reach;
use crate::node::away::{Away, TOLERANCE, by_majority, middle};
use crate::replica::Replica;

pub(crate) struct Timekeeper {
    pub replica: Arc<Replica>,
    /// The roster's.
    pub group: Arc<RaftGroup>,
    pub proposals: Proposals,
    pub reach: Reach,
    pub away: Arc<Away>,
    pub calendar: Arc<Calendar>,
}

impl Timekeeper {
    /// As the roster's leader.
    pub(crate) async fn look(&self) {
        let me = self.replica.me();
        let clock = self.replica.clock();
        let voters = self.group.voters();
        let others: Vec<_> = voters.iter().filter_map(|voter| self.reach.clocks_of(*voter)).collect();
        let walls = others.iter().map(|clocks| clocks.wall).chain([0]);
        self.calendar.follow(middle(walls.collect()));
        let own = voters.contains(&me).then(|| self.away.now().max(clock.now()));
        let counted = others.iter().map(|clocks| clocks.log_time()).chain(own);
        let Some(time) = by_majority(voters.len(), counted.collect()) else { return };
        if time <= clock.now().after(TOLERANCE) {
            return;
        }
        tracing::info!(seconds = time.since(clock.now()) / 1_000, "the cluster was away for so long");
        clock.set(time);
        // Any entry takes it along.
        if let Err(error) = self.proposals.ask(command::Kind::Expire(Expire::default())).await {
            tracing::debug!(%error, "the time has to wait");
        }
    }
}

/// Waits until the log's time includes the time for which the cluster was stopped. `started_at` is this node's own count at its
/// start. Its clock may be wrong, so that the log never gets there: hence `max_wait`.
pub(crate) async fn wait_for_downtime(replica: &Replica, started_at: LogTime, max_wait: Duration) {
    let mut applied = replica.applied();
    let counted = applied.wait_for(|_| replica.roster().time().after(TOLERANCE) >= started_at);
    drop(timeout(max_wait, counted).await);
}
