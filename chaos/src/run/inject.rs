//! Executes a fault schedule. It injects one fault at a time, which a slowdown may accompany, and waits for the cluster
//! to recover before the next.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use parking_lot::Mutex;
use rollcall_harness::node::Signal;
use tokio::sync::watch;

use crate::cluster::{ChaosCluster, DiskCondition, ZONE_COUNT};
use crate::history::{DrainRecord, FaultSpan, RunRecorder, RunTime};
use crate::load::LoadContext;
use crate::net::LinkCondition;
use crate::run::schedule::{CriticalMoment, FaultKind, FaultSchedule, PlannedFault, SlowResource, Slowdown};
use crate::run::{disk_faults, link_faults};

/// How long it may take until probes succeed on every node again: longer than any rejoin on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a fault waits for its moment. The clients of a run may never cause it.
const MOMENT_TIMEOUT: Duration = Duration::from_millis(700);
/// The same for a change of the shards, whose last steps follow an election.
const SHARD_CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
const SLOW_LINK: LinkCondition = LinkCondition { delay: Duration::from_millis(120), ..LinkCondition::GOOD };
const DISTANT_LINK: LinkCondition = LinkCondition { delay: Duration::from_millis(125), ..LinkCondition::GOOD };
const LOSSY_LINK: LinkCondition = LinkCondition { loss: 0.05, ..LinkCondition::GOOD };
/// How long a flapping link is in one state.
const FLAP_INTERVAL: Duration = Duration::from_millis(300);

/// Injects faults into a cluster, and records them in the history.
pub struct ChaosInjector {
    pub(super) recorder: Arc<RunRecorder>,
    storm_count: Arc<watch::Sender<u64>>,
    status: Arc<Mutex<String>>,
    pub(super) clients: LoadContext,
    /// How many events each node keeps, if it deletes older ones.
    pub(super) max_stored_events: Option<u64>,
}

impl ChaosInjector {
    pub fn new(clients: LoadContext, storm_count: Arc<watch::Sender<u64>>, max_stored_events: Option<u64>) -> Self {
        Self {
            recorder: Arc::clone(&clients.recorder),
            storm_count,
            status: Arc::new(Mutex::new("no fault".into())),
            clients,
            max_stored_events,
        }
    }

    /// Returns the shared description of the current fault, for progress lines.
    pub fn status(&self) -> Arc<Mutex<String>> {
        Arc::clone(&self.status)
    }

    /// Injects faults from `schedule` until `duration` has passed.
    ///
    /// # Errors
    /// Fails if a node exits unexpectedly or with an error, or the cluster does not recover.
    pub async fn inject(
        &self,
        cluster: &mut ChaosCluster,
        mut schedule: FaultSchedule,
        duration: Duration,
    ) -> anyhow::Result<()> {
        self.wait_for_recovery(cluster, self.recorder.now()).await?;
        let injection_started_at = self.recorder.now();
        while let Some(next) = schedule.next() {
            tokio::time::sleep(next.pause_before).await;
            let elapsed = self.recorder.now() - injection_started_at;
            // Kills of all nodes come first, so that a slow run is extended instead of skipping them.
            let mut planned = match schedule.due_kill_of_all(elapsed) {
                Some(kill_of_all) => kill_of_all,
                None if elapsed >= duration => return Ok(()),
                None => next,
            };
            for node in 0..cluster.size() {
                cluster.ensure_running(node)?;
            }
            let slowed_at = self.recorder.now();
            if let Some(slowdown) = &planned.slowdown {
                self.set_status(format!("{slowdown:?}"));
                begin_slowdown(cluster, slowdown)?;
            }
            self.aim(&mut planned).await;
            let started_at = self.recorder.now();
            let nodes = select_targets(cluster, &planned).await?;
            self.set_status(format!("{} {nodes:?} for {:.1} s", planned.fault.name(), planned.duration.as_secs_f32()));
            self.apply_fault(cluster, &planned, &nodes).await?;
            if let Some(slowdown) = &planned.slowdown {
                end_slowdown(cluster, slowdown)?;
            }
            let healed_at = self.recorder.now();
            self.set_status(format!("recovering from {}", planned.fault.name()));
            self.wait_for_recovery(cluster, healed_at)
                .await
                .with_context(|| format!("no recovery from {}", planned.fault.name()))?;
            let cut_peer = nodes.first().and_then(|target| link_faults::cut_peer(&planned, *target));
            let span = FaultSpan {
                fault: planned.fault,
                nodes,
                cut_peer,
                started_at,
                healed_at,
                recovered_at: self.recorder.now(),
            };
            let slow_span = planned.slowdown.map(|Slowdown { resource, nodes, .. }| FaultSpan {
                fault: resource.fault_kind(),
                nodes,
                cut_peer: None,
                started_at: slowed_at,
                ..span
            });
            self.recorder.update(|history| history.spans.extend(slow_span.into_iter().chain([span])));
            "no fault".clone_into(&mut self.status.lock());
        }
        Err(anyhow!("no selected fault fits into a run this short"))
    }

    /// Waits for the fault's moment, and makes the node of that moment its first target.
    async fn aim(&self, planned: &mut PlannedFault) {
        let Some(moment) = planned.moment else { return };
        let max_wait = match moment {
            CriticalMoment::ShardChange | CriticalMoment::BeforeSplit | CriticalMoment::Receipts => {
                SHARD_CHANGE_TIMEOUT
            }
            CriticalMoment::Acknowledgement | CriticalMoment::Takeover => MOMENT_TIMEOUT,
        };
        let Ok(node) = tokio::time::timeout(max_wait, self.recorder.wait_for_moment(moment)).await else {
            return;
        };
        if let Some(position) = planned.node_order.iter().position(|other| *other == node) {
            planned.node_order.swap(0, position);
        }
    }

    /// Prints `status` and makes it the description of the current fault.
    pub(super) fn set_status(&self, status: String) {
        eprintln!("chaos: {:6.1} s  {status}", self.recorder.now().as_secs_f32());
        *self.status.lock() = status;
    }

    /// Waits until all nodes are ready, and a probe that started after `healed_at` has succeeded on each of them.
    pub(super) async fn wait_for_recovery(&self, cluster: &mut ChaosCluster, healed_at: RunTime) -> anyhow::Result<()> {
        cluster.wait_until_all_ready().await?;
        loop {
            let behind = self.recorder.read(|history| {
                let recent = || history.probes.iter().rev().take_while(|probe| probe.ended_at >= healed_at);
                let served = |node: &usize| {
                    recent().any(|probe| probe.node == *node && probe.succeeded && probe.started_at >= healed_at)
                };
                (0..cluster.size()).find(|node| !served(node))
            });
            let Some(node) = behind else { return Ok(()) };
            if self.recorder.now() > healed_at + RECOVERY_TIMEOUT {
                bail!("no client succeeds at node-{node} within {RECOVERY_TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Injects one fault into `nodes`, and heals it after its duration.
    async fn apply_fault(
        &self,
        cluster: &mut ChaosCluster,
        planned: &PlannedFault,
        nodes: &[usize],
    ) -> anyhow::Result<()> {
        match planned.fault {
            FaultKind::Kill | FaultKind::KillAll | FaultKind::ZoneLoss | FaultKind::MajorityLoss => {
                // The loss of the majority affects all nodes, but the minority keeps running.
                let is_majority = planned.fault == FaultKind::MajorityLoss;
                let nodes = if is_majority { &nodes[..=nodes.len() / 2] } else { nodes };
                cluster.kill(nodes).await?;
                tokio::time::sleep(planned.duration).await;
                nodes.iter().try_for_each(|&node| cluster.spawn(node))
            }
            FaultKind::Drain => {
                for &node in nodes {
                    self.drain(cluster, node).await?;
                }
                tokio::time::sleep(planned.duration).await;
                nodes.iter().try_for_each(|&node| cluster.spawn(node))
            }
            FaultKind::Pause | FaultKind::LongPause => {
                nodes.iter().try_for_each(|&node| cluster.signal(node, Signal::STOP))?;
                tokio::time::sleep(planned.duration).await;
                nodes.iter().try_for_each(|&node| cluster.signal(node, Signal::CONT))
            }
            FaultKind::Partition
            | FaultKind::PartitionLeader
            | FaultKind::OneWay
            | FaultKind::CutPair
            | FaultKind::Flap
            | FaultKind::Slow
            | FaultKind::Distance
            | FaultKind::Lossy => {
                break_network(cluster, planned, nodes).await?;
                cluster.heal_network()
            }
            FaultKind::Firewall
            | FaultKind::LargePackets
            | FaultKind::NoNewConnections
            | FaultKind::ThinLine
            | FaultKind::CutFromLeader => link_faults::inject(cluster, planned, nodes[0], &self.clients).await,
            FaultKind::SlowDisk | FaultKind::HangingDisk => {
                disk_faults::delay_syncs(cluster, planned, nodes[0], &self.recorder).await
            }
            FaultKind::SyncError => disk_faults::fail_syncs(cluster, planned, nodes[0], &self.recorder).await,
            FaultKind::FlippedBit | FaultKind::TruncatedLog => {
                disk_faults::damage_file(cluster, planned, nodes[0]).await
            }
            FaultKind::RolledBack => disk_faults::roll_back(cluster, planned, nodes[0]).await,
            FaultKind::ClockJump => self.inject_clock_jumps(cluster, planned, nodes[0]).await,
            FaultKind::RollingRestart => self.restart_all_nodes(cluster, planned).await,
            FaultKind::Join => self.join_and_remove(cluster, planned).await,
            FaultKind::Replace => self.replace_with_empty_disk(cluster, nodes[0], planned.duration).await,
            FaultKind::Storm => {
                self.storm_count.send_modify(|storms| *storms += 1);
                tokio::time::sleep(planned.duration).await;
                Ok(())
            }
            FaultKind::DiskFull => {
                for &node in nodes {
                    disk_faults::fail_writes(cluster, planned, node).await?;
                }
                Ok(())
            }
        }
    }

    async fn drain(&self, cluster: &mut ChaosCluster, node: usize) -> anyhow::Result<()> {
        let started_at = self.recorder.now();
        cluster.drain(node).await?;
        let drained = DrainRecord { node, started_at, exited_at: self.recorder.now() };
        self.recorder.update(|history| history.drains.push(drained));
        Ok(())
    }

    async fn restart_all_nodes(&self, cluster: &mut ChaosCluster, planned: &PlannedFault) -> anyhow::Result<()> {
        for &node in &planned.node_order {
            self.drain(cluster, node).await?;
            cluster.spawn(node)?;
            cluster.wait_until_all_ready().await?;
            tokio::time::sleep(planned.duration).await;
        }
        Ok(())
    }
}

fn begin_slowdown(cluster: &ChaosCluster, slowdown: &Slowdown) -> anyhow::Result<()> {
    let delay = slowdown.delay;
    slowdown.nodes.iter().try_for_each(|&node| match slowdown.resource {
        SlowResource::Disk => cluster.set_disk(node, DiskCondition::Slow(delay)),
        SlowResource::Links => cluster.set_all_links_of(node, LinkCondition { delay, ..LinkCondition::GOOD }),
    })
}

fn end_slowdown(cluster: &ChaosCluster, slowdown: &Slowdown) -> anyhow::Result<()> {
    slowdown.nodes.iter().try_for_each(|&node| match slowdown.resource {
        SlowResource::Disk => cluster.set_disk(node, DiskCondition::Healthy),
        SlowResource::Links => cluster.set_all_links_of(node, LinkCondition::GOOD),
    })
}

/// Returns the nodes into which a fault is injected.
async fn select_targets(cluster: &ChaosCluster, planned: &PlannedFault) -> anyhow::Result<Vec<usize>> {
    Ok(match planned.fault {
        FaultKind::Kill | FaultKind::Pause | FaultKind::LongPause | FaultKind::DiskFull | FaultKind::Drain => {
            planned.node_order[..planned.target_count].to_vec()
        }
        FaultKind::Partition
        | FaultKind::OneWay
        | FaultKind::Flap
        | FaultKind::Slow
        | FaultKind::Replace
        | FaultKind::ClockJump => {
            vec![planned.node_order[0]]
        }
        FaultKind::SlowDisk
        | FaultKind::HangingDisk
        | FaultKind::SyncError
        | FaultKind::FlippedBit
        | FaultKind::TruncatedLog
        | FaultKind::RolledBack => vec![planned.node_order[0]],
        FaultKind::ZoneLoss => planned
            .node_order
            .iter()
            .copied()
            .filter(|node| node % ZONE_COUNT == planned.node_order[0] % ZONE_COUNT)
            .collect(),
        FaultKind::Join => vec![cluster.spare_node_index()],
        FaultKind::CutPair => planned.node_order[..2].to_vec(),
        FaultKind::PartitionLeader => vec![leader_or_first_node(cluster).await?],
        FaultKind::Firewall
        | FaultKind::LargePackets
        | FaultKind::NoNewConnections
        | FaultKind::ThinLine
        | FaultKind::CutFromLeader => vec![link_faults::select_leader(cluster, planned).await?],
        FaultKind::KillAll
        | FaultKind::MajorityLoss
        | FaultKind::Lossy
        | FaultKind::Distance
        | FaultKind::RollingRestart
        | FaultKind::Storm => planned.node_order.clone(),
    })
}

pub(super) async fn leader_or_first_node(cluster: &ChaosCluster) -> anyhow::Result<usize> {
    // During an election there is no leader, and any node may become the next one.
    Ok(cluster.leader().await?.unwrap_or(0))
}

/// Applies a network fault and waits for its duration. The caller heals the network.
async fn break_network(cluster: &ChaosCluster, planned: &PlannedFault, nodes: &[usize]) -> anyhow::Result<()> {
    let target = nodes[0];
    let set_links = |condition| nodes.iter().try_for_each(|node| cluster.set_all_links_of(*node, condition));
    match planned.fault {
        FaultKind::OneWay => {
            for other in (0..cluster.size()).filter(|other| *other != target) {
                let (from, to) = if planned.alternate { (target, other) } else { (other, target) };
                cluster.set_link(from, to, LinkCondition::CUT)?;
            }
        }
        FaultKind::CutPair => {
            cluster.set_link(target, nodes[1], LinkCondition::CUT)?;
            cluster.set_link(nodes[1], target, LinkCondition::CUT)?;
        }
        FaultKind::Slow => set_links(SLOW_LINK)?,
        FaultKind::Lossy => set_links(LOSSY_LINK)?,
        FaultKind::Distance => set_links(DISTANT_LINK)?,
        FaultKind::Flap => {
            let until = tokio::time::Instant::now() + planned.duration;
            while tokio::time::Instant::now() < until {
                set_links(LinkCondition::CUT)?;
                tokio::time::sleep(FLAP_INTERVAL).await;
                set_links(LinkCondition::GOOD)?;
                tokio::time::sleep(FLAP_INTERVAL).await;
            }
            return Ok(());
        }
        FaultKind::Partition | FaultKind::PartitionLeader => set_links(LinkCondition::CUT)?,
        other => bail!("{} is not a fault of the network", other.name()),
    }
    tokio::time::sleep(planned.duration).await;
    Ok(())
}
