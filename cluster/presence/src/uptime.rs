//! The uptime of a presence group, and how many of its members were online over time.

use rollcall_state::roster::presence::PresenceGroup;

use crate::error::Result;
use crate::fleet::{FleetScan, ScanSource};
use crate::{PresenceView, RegisteredClients, TimeRange};

/// Selects what is computed for a group.
#[derive(Clone, Copy, Debug)]
pub struct UptimeRequest {
    /// It must not begin before the oldest known time.
    pub range: TimeRange,
    /// The maximum number of points of the curve.
    pub points: usize,
    /// Whether the result lists the members.
    pub lists_members: bool,
}

/// How much the members of a group were online within a range of time.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupUptime {
    /// The number of members that were known by the end of the range.
    pub clients: u64,
    /// The mean of their uptimes, from 0 to 1. `None` if there are no members, or the range is empty.
    pub uptime: Option<f64>,
    /// The length of one step of the curve. The last may be shorter.
    pub step_ms: u64,
    /// The mean number of online members in each step.
    pub curve: Vec<f64>,
    /// Sorted by client id. Empty unless they were requested.
    pub members: Vec<MemberUptime>,
}

/// How much one member was online within the range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberUptime {
    pub client_id: String,
    pub online_ms: u64,
    pub disconnects: u64,
}

/// Sums the online time of many connections per step, in constant time per connection.
struct OnlineCurve {
    range: TimeRange,
    step_ms: u64,
    /// Per step: the connects minus the disconnects in it.
    count_changes: Vec<i64>,
    /// Per step: what those changes add to its online time, from when they happen to its end.
    partial_ms: Vec<i64>,
}

impl OnlineCurve {
    fn new(range: TimeRange, points: usize) -> Self {
        let step_ms = range.duration_ms().div_ceil(points.max(1) as u64).max(1);
        let steps = range.duration_ms().div_ceil(step_ms) as usize;
        OnlineCurve { range, step_ms, count_changes: vec![0; steps], partial_ms: vec![0; steps] }
    }

    /// Adds a connection, and returns its online time within the range.
    fn add(&mut self, start_ms: u64, end_ms: u64) -> u64 {
        let online = self.range.clip(start_ms, end_ms);
        if online.duration_ms() > 0 {
            self.add_change(online.since_ms, 1);
            self.add_change(online.until_ms, -1);
        }
        online.duration_ms()
    }

    fn add_change(&mut self, at_ms: u64, change: i64) {
        let step = ((at_ms - self.range.since_ms) / self.step_ms) as usize;
        if step < self.count_changes.len() {
            self.count_changes[step] += change;
            self.partial_ms[step] += change * (self.step_range(step).until_ms - at_ms) as i64;
        }
    }

    fn step_range(&self, step: usize) -> TimeRange {
        let start_ms = self.range.since_ms + step as u64 * self.step_ms;
        self.range.clip(start_ms, start_ms + self.step_ms)
    }

    fn into_means(self) -> Vec<f64> {
        let mut online_at_start = 0;
        let mut means = Vec::with_capacity(self.count_changes.len());
        for (step, (change, partial_ms)) in self.count_changes.iter().zip(&self.partial_ms).enumerate() {
            means.push(online_at_start as f64 + *partial_ms as f64 / self.step_range(step).duration_ms() as f64);
            online_at_start += change;
        }
        means
    }
}

impl PresenceView {
    /// Computes the uptime of a group's current members. It reads all clients and intervals up to the end of the range.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn group_uptime(
        &self,
        group: &PresenceGroup,
        request: UptimeRequest,
        registered: &dyn RegisteredClients,
    ) -> Result<GroupUptime> {
        let range = request.range;
        let mut curve = OnlineCurve::new(range, request.points);
        let mut members = Vec::new();
        // By client number: the position in `members`.
        let mut positions: Vec<Option<u32>> = vec![None; self.meta.client_number_count as usize];
        let at_ms = (range.until_ms < self.meta.max_event_ms).then_some(range.until_ms);
        self.scan_fleet(FleetScan { at_ms, registered: Some(registered), ..FleetScan::default() }, &mut |scanned| {
            if !self.roster.is_group_member(group, scanned.client) {
                return;
            }
            let client_id = if request.lists_members { scanned.client.client_id } else { "" };
            let mut member = MemberUptime { client_id: client_id.to_owned(), ..MemberUptime::default() };
            if let ScanSource::Connected { row, .. } = scanned.source {
                if let Some(position) = positions.get_mut(row.status.number as usize) {
                    *position = Some(members.len() as u32);
                }
                if row.status.online {
                    member.online_ms = curve.add(row.status.since_ms, u64::MAX);
                }
            }
            members.push(member);
        })?;

        self.intervals.scan(
            |times| times.max_ms >= range.since_ms && times.min_ms <= range.until_ms,
            |span| {
                let Some(Some(position)) = positions.get(span.client_number as usize) else { return };
                let member = &mut members[*position as usize];
                member.online_ms += curve.add(span.start_ms, span.end_ms);
                member.disconnects += u64::from((range.since_ms..=range.until_ms).contains(&span.end_ms));
            },
        )?;

        let clients = members.len() as u64;
        let online_ms: f64 = members.iter().map(|member| member.online_ms as f64).sum();
        let possible_ms = clients as f64 * range.duration_ms() as f64;
        let uptime = (possible_ms > 0.0).then(|| (online_ms / possible_ms).min(1.0));
        if request.lists_members {
            members.sort_by(|a, b| a.client_id.cmp(&b.client_id));
        } else {
            members = Vec::new();
        }
        Ok(GroupUptime { clients, uptime, step_ms: curve.step_ms, curve: curve.into_means(), members })
    }
}
