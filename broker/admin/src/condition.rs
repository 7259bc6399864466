//! How things are, in one sentence. The live page, `rollcall ctl` and `rollcall top` show this one, and make none of their
//! own.

use rollcall_cluster::{NodeFailure, NotReady};
use serde::Serialize;
use utoipa::ToSchema;

use super::warnings::{About, Warning};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
// The schema `State` is that of a firmware upgrade.
#[schema(as = ConditionState)]
pub enum State {
    /// Clients are served, and nothing needs attention.
    Serving,
    /// Clients are served, but something needs attention.
    Impaired,
    /// The node that answers serves no clients, or accepts no new ones.
    NotServing,
}

/// How things are, as the node that answers sees it.
#[derive(Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Condition {
    state: State,
    /// One sentence for people, without a full stop. Its wording may change.
    text: String,
    /// Since when, in milliseconds since 1970; null if that is not known.
    since: Option<u64>,
    /// The path of a runbook that this node serves, if there is one for it.
    runbook: Option<&'static str>,
}

impl Condition {
    /// `warnings`: the worst first.
    pub fn new(readiness: Result<(), NotReady>, warnings: &[Warning]) -> Self {
        let worst = warnings.first();
        // A node with a bad disk also loses its majority, but that is only the effect.
        let has_own_cause = matches!(readiness, Err(NotReady::DiskStalled | NotReady::Failed(_)));
        if (has_own_cause || worst.is_none_or(|worst| worst.about != About::NoMajority))
            && let Some((text, runbook)) = readiness.err().and_then(not_ready)
        {
            return Condition { state: State::NotServing, text: text.into(), since: None, runbook: Some(runbook) };
        }
        let Some(worst) = worst else {
            return Condition { state: State::Serving, text: "Serving".into(), since: None, runbook: None };
        };
        let same = warnings.iter().filter(|warning| warning.about == worst.about);
        let state = if worst.about == About::NoMajority { State::NotServing } else { State::Impaired };
        let text = sentence(worst.about, same.clone().count());
        Condition { state, text, since: same.filter_map(|warning| warning.since).min(), runbook: worst.runbook }
    }
}

/// Why the node serves nobody, and the runbook. `None` if a warning says it better.
fn not_ready(why: NotReady) -> Option<(&'static str, &'static str)> {
    match why {
        NotReady::Failed(NodeFailure::Disk(_)) => {
            Some(("The disk of this node has failed: it serves no clients", "/docs/runbooks#rollcalldiskfailed"))
        }
        NotReady::Failed(_) => Some(("This node has failed, and is about to exit", "/docs/runbooks#rollcallnotready")),
        NotReady::DiskStalled => {
            Some(("The disk of this node hangs: it accepts no new clients", "/docs/runbooks#rollcalldiskstalled"))
        }
        NotReady::Joining => {
            Some(("This node is not up in the cluster yet: it serves no clients", "/docs/runbooks#rollcallnotready"))
        }
        NotReady::Behind => {
            Some(("This node is catching up: it serves no clients yet", "/docs/runbooks#rollcallnotready"))
        }
        NotReady::Draining => {
            Some(("This node is draining: its clients go to other nodes", "/docs/runbooks#rollcallnotready"))
        }
        NotReady::Fenced => Some((NO_MAJORITY, "/docs/runbooks#rollcallfenced")),
    }
}

const NO_MAJORITY: &str = "No majority: nobody can connect to this node";

fn sentence(about: About, count: usize) -> String {
    match (about, count) {
        (About::NoMajority, _) => NO_MAJORITY.into(),
        (About::ShardWithoutMajority, _) => "Too many nodes are down: some clients cannot connect".into(),
        (About::NodeSilent, 1) => "One node is down, nothing is lost".into(),
        (About::NodeSilent, count) => format!("{count} nodes are down, nothing is lost"),
        (About::LinkStalled, _) => "Serving, but messages do not reach another node".into(),
        (About::DiskSlow, _) => "Serving, but the disk of a node is very slow".into(),
        (About::DataDamaged, _) => "Serving, but a file of this node is damaged".into(),
        (About::ZoneAtRisk, _) => "Serving, but the loss of one zone would stop clients".into(),
        (About::DiskLow, _) => "Serving, but the disk of this node is almost full".into(),
        (About::CertificateExpired, _) => "Serving, but a certificate has expired".into(),
        (About::SinkFailing, 1) => "Serving, but a sink accepts nothing".into(),
        (About::SinkFailing, count) => format!("Serving, but {count} sinks accept nothing"),
        (About::AccessFile, _) => "A file of users or permissions is not in force".into(),
        (About::OpenListener, _) => "Serving, and open to everybody".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(about: About, since: u64) -> Warning {
        Warning { about, since: Some(since), text: String::new(), runbook: None }
    }

    #[test]
    fn the_worst_comes_first_and_counts_its_like() {
        let told = |readiness, warnings: &[Warning]| {
            let condition = Condition::new(readiness, warnings);
            (condition.state, condition.text, condition.since)
        };
        assert_eq!(told(Ok(()), &[]), (State::Serving, "Serving".into(), None));
        let down = [warning(About::NodeSilent, 7), warning(About::NodeSilent, 5), warning(About::OpenListener, 1)];
        let text = "2 nodes are down, nothing is lost";
        assert_eq!(told(Ok(()), &down), (State::Impaired, text.into(), Some(5)));
        let alone = [warning(About::NoMajority, 9)];
        for readiness in [Ok(()), Err(NotReady::Fenced), Err(NotReady::Behind)] {
            assert_eq!(told(readiness, &alone), (State::NotServing, NO_MAJORITY.into(), Some(9)));
        }
        assert_eq!(told(Err(NotReady::Draining), &down).0, State::NotServing);
    }
}
