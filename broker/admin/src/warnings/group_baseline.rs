//! Detects that a large part of a presence group is offline, by the same rule as the alert `RollcallGroupOffline`.

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_api::warnings::WarningKind;
use rollcall_cluster::Cluster;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::node_query::is_responding;
use rollcall_util::text::escape_controls;

use super::history::SampleHistory;
use super::warning::ClusterWarning;
use crate::presence::PresenceQueries;
use crate::presence::groups::{GroupSizes, count_dropped_out};
use crate::problem::Problem;

/// An outage takes at least this fraction of the usually online clients offline, and at least this many.
pub(super) const MIN_OFFLINE_FRACTION: f64 = 0.4;
pub(super) const MIN_OFFLINE_CLIENTS: f64 = 10.0;
/// After this many minutes of an outage, no samples are added, so that it does not become the baseline.
pub(super) const FREEZE_AFTER_MINUTES: u32 = 5;
/// Clients with shorter connections than this are taken for devices that sleep.
pub(super) const MIN_CONNECTION_MINUTES: f64 = 60.0;
pub(super) const BASELINE_MINUTES: usize = 24 * 60;

/// One minute of a group.
#[derive(Clone, Copy)]
struct GroupSample {
    online: u32,
    disconnects: u32,
}

#[derive(Default)]
struct GroupBaseline {
    samples: SampleHistory<GroupSample, BASELINE_MINUTES>,
    /// This node's count of the group's disconnects at the last sample.
    local_disconnects: u64,
    outage_minutes: u32,
}

impl GroupBaseline {
    fn add(&mut self, sample: GroupSample) {
        if self.outage_minutes <= FREEZE_AFTER_MINUTES {
            self.samples.push(sample);
        }
    }

    fn mean_online(&self) -> f64 {
        let count = self.samples.newest_first().len() as f64;
        self.samples.newest_first().map(|sample| f64::from(sample.online)).sum::<f64>() / count
    }

    fn median(&self, value: fn(&GroupSample) -> u32) -> f64 {
        let mut values: Vec<u32> = self.samples.newest_first().map(value).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied().map_or(0.0, f64::from)
    }

    /// Returns how many of the usually online clients are offline, if that is an outage.
    fn missing_clients(&self, online: u64, offline: u64) -> Option<f64> {
        let mean = self.mean_online();
        let size = (online + offline) as f64;
        let is_mostly_online = 2.0 * mean > size;
        let stays_connected = 2.0 * self.median(|sample| sample.online) > mean
            && self.median(|sample| sample.disconnects) * MIN_CONNECTION_MINUTES <= mean;
        shortfall(mean.min(size), online).filter(|_| is_mostly_online || stays_connected)
    }
}

/// Returns how far `online` is below `expected`, if that reaches both thresholds.
fn shortfall(expected: f64, online: u64) -> Option<f64> {
    Some(expected - online as f64)
        .filter(|missing| *missing >= MIN_OFFLINE_CLIENTS.max(MIN_OFFLINE_FRACTION * expected))
}

/// The last day of each presence group, by name.
#[derive(Default)]
pub(super) struct GroupBaselines(BTreeMap<Arc<str>, GroupBaseline>);

impl GroupBaselines {
    /// Adds a sample of each group, and returns the current warnings. Call it once a minute.
    pub async fn observe(
        &mut self,
        cluster: &Cluster,
        monitoring: &NodeMonitoring,
        presence: &PresenceQueries,
    ) -> Result<Vec<ClusterWarning>, Problem> {
        let mut warnings = Vec::new();
        if !cluster.status().has_current_roster() {
            return Ok(warnings);
        }
        let roster = cluster.roster().clone();
        let node_count = roster.nodes().iter().filter(|node| is_responding(cluster, node)).count() as u64;
        let groups: BTreeMap<_, _> =
            roster.presence().group_connections().map(|(group, online)| (group.name.clone(), online)).collect();
        self.0.retain(|name, _| groups.contains_key(name));
        for (name, online) in groups {
            let baseline = self.0.entry(name.clone()).or_default();
            let local_disconnects = monitoring.presence_groups.meters.disconnect_count(&name);
            // An estimate, because a node counts only its own share.
            let disconnects = local_disconnects.saturating_sub(baseline.local_disconnects) * node_count;
            baseline.local_disconnects = local_disconnects;
            baseline.add(GroupSample { online: online as u32, disconnects: disconnects as u32 });
            let mut missing = None;
            // Counting the offline members scans the presence history, so it is done only when it matters.
            if shortfall(baseline.mean_online(), online).is_some() {
                let offline = GroupSizes::current(presence).await?.offline_count(&name, online);
                missing = offline.and_then(|offline| baseline.missing_clients(online, offline));
            }
            if let Some(count) = missing {
                let unexpected = count.min(count_dropped_out(presence, name.clone()).await? as f64);
                missing = shortfall(unexpected + online as f64, online);
            }
            baseline.outage_minutes = if missing.is_some() { baseline.outage_minutes + 1 } else { 0 };
            warnings.extend(missing.map(|missing| outage_warning(&name, missing)));
        }
        Ok(warnings)
    }
}

fn outage_warning(group: &str, missing: f64) -> ClusterWarning {
    let group = escape_controls(group);
    let text = format!(
        "the presence group {group} has {missing:.0} fewer clients online than usual: rollcall ctl presence --group {group} --offline"
    );
    ClusterWarning::new(WarningKind::GroupOffline, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn baseline(sample_at: fn(u32) -> GroupSample) -> GroupBaseline {
        let mut baseline = GroupBaseline::default();
        (0..120).for_each(|minute| baseline.add(sample_at(minute)));
        baseline
    }

    #[test]
    fn outage_is_detected_however_many_devices_are_gone_for_good() {
        let steady = baseline(|_| GroupSample { online: 100, disconnects: 0 });
        assert_eq!(steady.missing_clients(20, 80), Some(80.0));
        assert_eq!(steady.missing_clients(20, 5_000), Some(80.0));
        assert_eq!(steady.missing_clients(67, 5_000), None);
        assert_eq!(steady.missing_clients(20, 0), None, "the group was narrowed");
    }

    #[test]
    fn sleeping_devices_are_no_outage() {
        let in_turn = baseline(|_| GroupSample { online: 300, disconnects: 300 });
        assert_eq!(in_turn.missing_clients(50, 950), None);
        let together =
            baseline(|minute| GroupSample { online: if minute % 10 == 0 { 1_000 } else { 0 }, disconnects: 0 });
        assert_eq!(together.missing_clients(0, 1_000), None);
    }

    #[test]
    fn long_outage_does_not_become_the_baseline() {
        let mut steady = baseline(|_| GroupSample { online: 100, disconnects: 0 });
        for minute in 0..3_000 {
            steady.outage_minutes = minute;
            steady.add(GroupSample { online: 0, disconnects: 0 });
        }
        assert!(steady.missing_clients(0, 100).is_some_and(|missing| missing > 90.0));
    }
}
