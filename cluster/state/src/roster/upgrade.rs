//! Decides when an upgrade is finalized. Until then the feature level stays, so that the former version can return.
//!
//! The state is kept in registry entries, which older versions replicate and hash without interpreting them:
//!
//! - Each upgraded node has an [`UpgradeReport`], which it renews in each of its epochs. An epoch without one may have
//!   been that of an older version, so a rollback shows in the roster even if no upgraded node has witnessed it.
//! - One entry holds the finalized level. Writing it ends the wait, and the leader then raises the level that far.

use bytes::Bytes;
use rollcall_schema::ids::{LogTime, NodeId};
use rollcall_schema::roster::{NodeRecord, SetRegistryEntry};
use serde::{Deserialize, Serialize};

use super::level::MIN_LEVEL;
use super::nodes::NodeTable;
use super::registry::Registry;

/// The registry section with the [`UpgradeReport`] of each node name.
const REPORTS_SECTION: &str = "upgraded-nodes";
pub(crate) const FEATURES_SECTION: &str = "features";
/// The entry of [`FEATURES_SECTION`] that holds the finalized level, in decimal.
const FINALIZED_LEVEL_ENTRY: &str = "finalized-level";

/// A node's record that it runs a version which supports a higher level than the cluster's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct UpgradeReport {
    node: u64,
    epoch: u64,
    /// The highest level that the version supports.
    level: u32,
    /// The log time since which all epochs of the node had this version.
    since_ms: u64,
    /// The node's `cluster.finalize_after`. `None` for never.
    finalize_after_ms: Option<u64>,
}

/// What the cluster waits for before it raises its level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingUpgrade {
    /// The level to which the cluster will rise.
    pub level: u32,
    /// Whether the wait is over, so that the level rises once all members respond.
    pub is_finalized: bool,
    /// When the wait ends. `None` while nodes are outdated, if one is set to wait for ever, or if the wait is over.
    pub finalizes_at: Option<LogTime>,
    /// The names of the nodes whose last version does not support a higher level than the cluster's.
    pub outdated_nodes: Vec<String>,
    /// The names of the nodes that are not running.
    pub offline_nodes: Vec<String>,
}

/// Returns the command that allows the cluster to rise to `level`.
pub fn finalize_command(level: u32) -> SetRegistryEntry {
    set_entry_command(FEATURES_SECTION, FINALIZED_LEVEL_ENTRY, level.to_string().into())
}

fn set_entry_command(section: &str, name: &str, value: Bytes) -> SetRegistryEntry {
    SetRegistryEntry { section: section.into(), name: name.into(), value: Some(value), ..SetRegistryEntry::default() }
}

/// Finalizes `level` within a log entry that older versions cannot apply.
pub(super) fn finalize_level(registry: &mut Registry, level: u32) {
    if stored_finalized_level(registry) < level {
        registry.set(FEATURES_SECTION, FINALIZED_LEVEL_ENTRY, Some(level.to_string().into()));
    }
}

fn stored_finalized_level(registry: &Registry) -> u32 {
    let stored = registry.get(FEATURES_SECTION, FINALIZED_LEVEL_ENTRY);
    stored.and_then(|value| str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
}

/// The parts of the roster that decide how far an upgrade has come.
#[derive(Debug, Clone, Copy)]
pub struct UpgradeProgress<'a> {
    pub(super) level: u32,
    pub(super) time: LogTime,
    pub(super) nodes: &'a NodeTable,
    pub(super) registry: &'a Registry,
}

impl UpgradeProgress<'_> {
    /// Returns the level up to which the cluster may rise without a wait.
    pub fn finalized_level(&self) -> u32 {
        stored_finalized_level(self.registry).max(MIN_LEVEL)
    }

    /// Returns the level up to which a leader that supports `supported` may raise the cluster at `now`, provided that all
    /// members confirm their support.
    pub fn permitted_level(&self, supported: u32, now: LogTime) -> u32 {
        let due = self.pending(supported).filter(|pending| pending.finalizes_at.is_some_and(|at| at <= now));
        due.map_or(0, |pending| pending.level).max(self.finalized_level()).min(supported)
    }

    /// Returns what keeps the cluster below the level `supported`, or `None` if it has reached it.
    pub fn pending(&self, supported: u32) -> Option<PendingUpgrade> {
        if self.level >= supported {
            return None;
        }
        let is_finalized = self.finalized_level() >= supported;
        let mut reports = Vec::new();
        let mut outdated_nodes = Vec::new();
        let mut offline_nodes = Vec::new();
        for node in self.nodes.iter().filter(|node| !node.leaving) {
            if !self.nodes.is_current(node.id(), node.epoch()) {
                offline_nodes.push(node.name.clone());
            }
            match self.upgrade_report(node).filter(|report| report.epoch == node.epoch && report.level > self.level) {
                Some(report) => reports.push(report),
                // Nodes no longer report then.
                None if is_finalized => {}
                None => outdated_nodes.push(node.name.clone()),
            }
        }
        outdated_nodes.sort();
        offline_nodes.sort();
        Some(PendingUpgrade {
            level: reports.iter().map(|report| report.level).fold(supported, u32::min),
            is_finalized,
            finalizes_at: end_of_wait(&reports).filter(|_| !is_finalized && outdated_nodes.is_empty()),
            outdated_nodes,
            offline_nodes,
        })
    }

    /// Returns the command by which a node that is up reports that it supports the level `supported`. `None` if its report
    /// is current, or no upgrade waits for it.
    pub fn report_command(
        &self,
        node: NodeId,
        supported: u32,
        finalize_after_ms: Option<u64>,
        now: LogTime,
    ) -> Option<SetRegistryEntry> {
        if self.level.max(self.finalized_level()) >= supported {
            return None;
        }
        let node = self.nodes.get(node)?;
        let previous = self.upgrade_report(node);
        let uninterrupted = previous.filter(|report| report.level == supported && report.epoch + 1 >= node.epoch);
        let since_ms = uninterrupted.map_or(now.max(self.time).0, |report| report.since_ms);
        let report = UpgradeReport { node: node.id, epoch: node.epoch, level: supported, since_ms, finalize_after_ms };
        if previous == Some(report) {
            return None;
        }
        let value = serde_json::to_vec(&report).ok()?;
        Some(set_entry_command(REPORTS_SECTION, &node.name, value.into()))
    }

    /// Returns the node's last report. That of a former node with the same name does not count.
    fn upgrade_report(&self, node: &NodeRecord) -> Option<UpgradeReport> {
        let stored = self.registry.get(REPORTS_SECTION, &node.name)?;
        serde_json::from_slice(stored).ok().filter(|report: &UpgradeReport| report.node == node.id)
    }
}

/// Returns the time of the last upgrade plus the longest wait of any node, so that it does not depend on which one leads.
fn end_of_wait(reports: &[UpgradeReport]) -> Option<LogTime> {
    let last_upgrade = LogTime(reports.iter().map(|report| report.since_ms).max()?);
    let wait_ms = reports.iter().try_fold(0, |longest: u64, report| Some(longest.max(report.finalize_after_ms?)))?;
    Some(last_upgrade.after(wait_ms))
}
