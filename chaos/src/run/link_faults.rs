//! Injects the faults that break only a part of a leader's links.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::cluster::ChaosCluster;
use crate::load::{LoadContext, bystander};
use crate::net::{CallFilter, LinkCondition};
use crate::run::schedule::{FaultKind, PlannedFault};

const MAX_PACKET_BYTES: usize = 1_400;
/// 2 Mbit/s.
const THIN_LINE_BYTES_PER_SECOND: u64 = 250_000;
const LARGE_MESSAGE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the leader of the roster or of a shard. During an election, any node may become the next one.
pub(super) async fn select_leader(cluster: &ChaosCluster, planned: &PlannedFault) -> anyhow::Result<usize> {
    let mut leaders = cluster.leaders(planned.node_order[0]).await?;
    let roster_leader = leaders.remove("roster").filter(|_| planned.hits_roster_leader);
    let shard_leader = planned.node_order.iter().copied().find(|node| leaders.values().any(|leader| leader == node));
    Ok(roster_leader.or(shard_leader).unwrap_or(planned.node_order[0]))
}

/// Returns the node at the other end, if the fault affects only one link of `target`.
pub(super) fn cut_peer(planned: &PlannedFault, target: usize) -> Option<usize> {
    let first_other = planned.node_order.iter().copied().find(|node| *node != target);
    first_other.filter(|_| planned.fault == FaultKind::CutFromLeader)
}

/// Breaks the links of `target` for the fault's duration, and heals them.
pub(super) async fn inject(
    cluster: &ChaosCluster,
    planned: &PlannedFault,
    target: usize,
    clients: &LoadContext,
) -> anyhow::Result<()> {
    let good = LinkCondition::GOOD;
    let firewall = LinkCondition { dropped_calls: CallFilter::All, ..good };
    let [incoming, outgoing] = match planned.fault {
        FaultKind::Firewall if planned.alternate => [good, firewall],
        FaultKind::Firewall => [firewall, good],
        FaultKind::LargePackets if planned.alternate => {
            [good, LinkCondition { max_packet_bytes: MAX_PACKET_BYTES, ..good }]
        }
        FaultKind::LargePackets => [LinkCondition { max_packet_bytes: MAX_PACKET_BYTES, ..good }; 2],
        FaultKind::NoNewConnections => [LinkCondition { dropped_calls: CallFilter::New, ..good }, good],
        FaultKind::ThinLine => [LinkCondition { bytes_per_second: Some(THIN_LINE_BYTES_PER_SECOND), ..good }; 2],
        FaultKind::CutFromLeader => [LinkCondition::CUT; 2],
        other => anyhow::bail!("{} is not a fault of a leader's links", other.name()),
    };
    let others: Vec<usize> = planned.node_order.iter().copied().filter(|node| *node != target).collect();
    let only_peer = cut_peer(planned, target);
    for &other in others.iter().filter(|other| only_peer.is_none_or(|peer| peer == **other)) {
        cluster.set_link(other, target, incoming)?;
        cluster.set_link(target, other, outgoing)?;
    }
    let storing = async {
        // The connection limit may refuse the client at first.
        while planned.fault == FaultKind::ThinLine && bystander::store_large_message(clients, others[0]).await.is_err()
        {
            sleep(LARGE_MESSAGE_RETRY_INTERVAL).await;
        }
    };
    let (stored, ()) = tokio::join!(timeout(planned.duration, storing), sleep(planned.duration));
    if stored.is_err() {
        clients
            .recorder
            .record_finding(format!("P14: a large message was not stored while node-{target} had a thin line"));
    }
    cluster.heal_network()
}
