//! Checks the event log and the Raft groups after the `mass` command has killed its clients. It does no I/O.

use std::collections::{BTreeMap, HashMap};

use anyhow::Context as _;
use serde_json::Value;

/// The fields of a lifecycle event that these checks use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventSummary {
    pub seq: u64,
    pub disconnected: bool,
    pub client: String,
    pub reason: String,
    pub node: String,
}

impl EventSummary {
    /// Parses an event of the HTTP API.
    ///
    /// # Errors
    /// Fails if it has no `seq`.
    pub fn from_json(event: &Value) -> anyhow::Result<Self> {
        let text = |field: &str| event[field].as_str().unwrap_or_default().to_owned();
        let seq = event["seq"].as_u64().with_context(|| format!("no seq in {event}"))?;
        let disconnected = event["event"] == "client.disconnected";
        Ok(Self { seq, disconnected, client: text("clientid"), reason: text("reason"), node: text("node") })
    }
}

/// Checks that `events` is gap-free, and that each of the `count` clients with `prefix` has exactly one disconnect
/// event, with `reason` and from one of the `reporters`. Returns the violations.
pub fn check_disconnect_events(
    events: &[EventSummary],
    prefix: &str,
    count: u32,
    reason: &str,
    reporters: &[String],
) -> Vec<String> {
    let mut violations = Vec::new();
    if let Some(gap) = events.windows(2).find(|pair| pair[1].seq != pair[0].seq + 1) {
        violations.push(format!("event {} follows event {}", gap[1].seq, gap[0].seq));
    }
    let mut times: HashMap<&str, u32> = HashMap::new();
    let mut mismatches = 0;
    let mut example = None;
    for disconnect in events.iter().filter(|event| event.disconnected && event.client.starts_with(prefix)) {
        *times.entry(&disconnect.client).or_default() += 1;
        if disconnect.reason != reason || !reporters.contains(&disconnect.node) {
            mismatches += 1;
            example.get_or_insert(disconnect);
        }
    }
    if let Some(example) = example {
        violations.push(format!("{mismatches} disconnects are not {reason} from one of {reporters:?}: {example:?}"));
    }
    let twice = times.values().filter(|times| **times > 1).count();
    if times.len() != count as usize || twice > 0 {
        violations.push(format!("{} of {count} disconnects are in the log, {twice} more than once", times.len()));
    }
    violations
}

/// The leader and term of each Raft group.
pub type GroupLeaders = BTreeMap<String, (Option<String>, u64)>;

/// Extracts the leaders and terms from the response to `GET /api/v1/cluster`.
pub fn parse_group_leaders(view: &Value) -> GroupLeaders {
    let leader_and_term = |group: &Value| {
        let leader = group["leader"].as_str().map(str::to_owned);
        (group["group"].as_str().unwrap_or_default().to_owned(), (leader, group["term"].as_u64().unwrap_or_default()))
    };
    view["groups"].as_array().into_iter().flatten().map(leader_and_term).collect()
}

/// How a crash affected the leadership of the Raft groups.
#[derive(Debug, PartialEq, Eq)]
pub struct ElectionSummary {
    /// The number of groups that the dead node led.
    pub orphaned: usize,
    /// Descriptions of the other groups whose term has changed.
    pub unnecessary: Vec<String>,
}

/// Compares the groups before and after the crash of the node named `dead`.
pub fn summarize_elections(before: &GroupLeaders, now: &GroupLeaders, dead: &str) -> ElectionSummary {
    let mut summary = ElectionSummary { orphaned: 0, unnecessary: Vec::new() };
    for (group, (leader, term)) in before {
        if leader.as_deref() == Some(dead) {
            summary.orphaned += 1;
        } else if now.get(group).map(|(_, now)| now) != Some(term) {
            summary.unnecessary.push(format!("{group}, led by {leader:?} in term {term}, is now {:?}", now.get(group)));
        }
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disconnect(seq: u64, client: &str, reason: &str) -> EventSummary {
        EventSummary { seq, disconnected: true, client: client.into(), reason: reason.into(), node: "n".into() }
    }

    fn violation_count(events: &[EventSummary]) -> usize {
        check_disconnect_events(events, "c", 2, "gone", &["n".to_owned()]).len()
    }

    #[test]
    fn each_disconnect_logged_once_in_order_passes() {
        assert_eq!(
            violation_count(&[disconnect(4, "c0", "gone"), disconnect(5, "x", "normal"), disconnect(6, "c1", "gone")]),
            0
        );
    }

    #[test]
    fn gap_missing_duplicate_or_wrong_disconnect_is_a_violation() {
        assert_eq!(violation_count(&[disconnect(4, "c0", "gone"), disconnect(6, "c1", "gone")]), 1);
        assert_eq!(violation_count(&[disconnect(4, "c0", "gone")]), 1);
        assert_eq!(
            violation_count(&[disconnect(4, "c0", "gone"), disconnect(5, "c1", "gone"), disconnect(6, "c1", "gone")]),
            1
        );
        assert_eq!(violation_count(&[disconnect(4, "c0", "gone"), disconnect(5, "c1", "normal")]), 1);
        let elsewhere = EventSummary { node: "m".into(), ..disconnect(5, "c1", "gone") };
        assert_eq!(violation_count(&[disconnect(4, "c0", "gone"), elsewhere]), 1);
    }

    #[test]
    fn only_groups_led_by_the_dead_node_may_elect() {
        let group = |leader: &str, term| (Some(leader.to_owned()), term);
        let before: GroupLeaders = [("roster".to_owned(), group("a", 1)), ("shard-1".to_owned(), group("b", 1))].into();
        let mut now = before.clone();
        now.insert("shard-1".into(), group("a", 2));
        assert_eq!(summarize_elections(&before, &now, "b"), ElectionSummary { orphaned: 1, unnecessary: Vec::new() });
        now.insert("roster".into(), group("c", 2));
        assert_eq!(summarize_elections(&before, &now, "b").unnecessary.len(), 1);
    }
}
