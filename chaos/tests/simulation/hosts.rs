//! What the simulated machines run, and what the fault injector sees of them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rollcall::server::ServerOptions;
use rollcall_chaos::cluster::{DiskCondition, NodeExit, NodeHosts};
use rollcall_chaos::net::LinkCondition;
use rollcall_config::{ConfigSources, EffectiveConfig};
use rollcall_harness::node::{NodeSpec, Signal};
use rollcall_simulator::network::NETWORK;
use rollcall_simulator::{clock, disk, machines};

use crate::plan::SeedPlan;
use crate::tools::OfflineTool;

/// How often a kill is a power cut, and not only the end of the process.
const POWER_CUT_PROBABILITY: f64 = 0.7;

/// The settings that override each node's initial ones.
static CHANGED_SETTINGS: Mutex<BTreeMap<usize, Vec<String>>> = Mutex::new(BTreeMap::new());
/// What the next start of a node runs instead of the node.
static SELECTED_TOOLS: Mutex<BTreeMap<usize, OfflineTool>> = Mutex::new(BTreeMap::new());
static MAX_SNAPSHOT_THRESHOLD_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// Changes a key in a node's configuration, from its next start.
pub fn configure(node: usize, key: &str, value: impl fmt::Display) {
    CHANGED_SETTINGS.lock().entry(node).or_default().push(format!("{key}={value}"));
}

/// Lowers the plan's `cluster.snapshot_threshold` to at most `bytes`, from each node's next start.
pub fn limit_snapshot_threshold(bytes: u64) {
    MAX_SNAPSHOT_THRESHOLD_BYTES.store(bytes, Ordering::Relaxed);
}

/// Makes a node's next process run `tool` on its data directory.
pub fn select_tool(node: usize, tool: OfflineTool) {
    SELECTED_TOOLS.lock().insert(node, tool);
}

#[derive(Clone)]
pub struct SimulatedHosts {
    pub plan: Arc<SeedPlan>,
    pub specs: Vec<NodeSpec>,
}

impl NodeHosts for SimulatedHosts {
    fn spawn(&mut self, node: usize) -> anyhow::Result<()> {
        let plan = self.plan.clone();
        let mut settings = self.specs[node].settings.clone();
        settings.extend(CHANGED_SETTINGS.lock().get(&node).into_iter().flatten().cloned());
        let tool = SELECTED_TOOLS.lock().remove(&node);
        disk::set_size(node, plan.disk_size());
        machines::spawn(node, self.specs[node].data_dir.clone(), move |process| async move {
            let sources = ConfigSources { set: settings, ..ConfigSources::default() };
            let mut effective = EffectiveConfig::load(&sources)?;
            if let Some(tool) = tool {
                return tool.run(&effective.config).await;
            }
            plan.shrink_limits(&mut effective.config);
            let threshold = &mut effective.config.cluster.snapshot_threshold;
            *threshold = MAX_SNAPSHOT_THRESHOLD_BYTES.load(Ordering::Relaxed).min(*threshold);
            let access = crate::access::plugins(plan.has_slow_authorizer());
            process.serve(effective, ServerOptions { sources, access, ..ServerOptions::default() }).await
        })
    }

    fn signal(&mut self, node: usize, signal: Signal) -> anyhow::Result<()> {
        let is_power_cut = signal == Signal::KILL && rand::random_bool(POWER_CUT_PROBABILITY);
        if is_power_cut { machines::cut_power(node) } else { machines::signal(node, signal) }
    }

    fn poll_exit(&mut self, node: usize) -> anyhow::Result<Option<NodeExit>> {
        Ok(machines::exit_of(node))
    }

    fn set_link(&self, from: usize, to: usize, condition: LinkCondition) -> anyhow::Result<()> {
        NETWORK.lock().set_link(from, to, condition);
        Ok(())
    }

    fn set_disk(&self, node: usize, condition: DiskCondition) -> anyhow::Result<()> {
        // If all syncs fail, a node that ignores the log's error still exits for that of another file.
        let fails_only_log = condition == DiskCondition::FailingSyncs && rand::random();
        disk::set_condition(node, if fails_only_log { DiskCondition::FailingNextLogSync } else { condition });
        Ok(())
    }

    fn set_clock_offset(&self, node: usize, seconds: i64) -> anyhow::Result<()> {
        clock::set_wall_clock_offset(node, seconds);
        Ok(())
    }
}
