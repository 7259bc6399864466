//! Warnings about single clients anywhere in the cluster: those that lose messages or soon will, and those that share a client id.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rollcall_api::warnings::WarningKind;
use rollcall_core::accounting::SHARED_CLIENT_ID_TAKEOVERS;
use rollcall_core::accounting::drop_cause::DropCause;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::monitoring::problems::{ProblemCause, QueueLag};
use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant;
use rollcall_state::roster::Roster;
use rollcall_telemetry::sketch::{Measure, Ranking};
use rollcall_util::text::escape_controls;
use serde::{Deserialize, Serialize};

use super::NodeReport;
use super::warning::{ClusterWarning, MAX_WARNINGS_PER_KIND};
use crate::sessions::problems::describe_lag;
use crate::top::is_client;

/// The number of clients that each node reports for each kind.
const MAX_CLIENTS_PER_NODE: usize = 50;

/// The clients with the most problems on one node in the last minute.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeClientProblems {
    drops: Ranking,
    /// The latest cause of drops, by client id.
    causes: BTreeMap<String, DropCause>,
    takeovers: Ranking,
    /// The fullest queue first.
    lagging: Vec<(String, QueueLag)>,
}

impl NodeClientProblems {
    pub fn local(monitoring: &NodeMonitoring) -> Self {
        let accounting = &monitoring.accounting;
        let drops = accounting.drops.needing_attention.top(Measure::Events, MAX_CLIENTS_PER_NODE);
        let causes = drops.items.iter().filter_map(|(client_id, _)| {
            let records = accounting.drops.records_of(ClientId::from_validated(client_id)).into_iter();
            let latest = records.filter(|record| record.cause.needs_attention()).max_by_key(|record| record.last_at_ms);
            Some((client_id.clone(), latest?.cause))
        });
        let causes = causes.collect();
        let takeovers = accounting.takeovers.top(Measure::Events, MAX_CLIENTS_PER_NODE);
        let problems = monitoring.problems.load();
        let lagging = problems.clients.iter().filter_map(|problem| match problem.cause {
            ProblemCause::Lagging(lag) => Some((problem.client_id.clone(), lag)),
            ProblemCause::Unmatched { .. } | ProblemCause::Denied { .. } | ProblemCause::Throttled(_) => None,
        });
        NodeClientProblems { drops, causes, takeovers, lagging: lagging.take(MAX_CLIENTS_PER_NODE).collect() }
    }
}

/// Returns the warnings about the clients with the most drops and takeovers in the last minute, and with the fullest queues.
/// `names_clients_after_users` is set if any listener has `client_id_from_username`.
pub(super) fn collect_client_warnings(
    roster: &Roster,
    reports: &[NodeReport],
    names_clients_after_users: bool,
) -> Vec<ClusterWarning> {
    let drops = Ranking::merge(reports.iter().map(|report| &report.clients.drops));
    let takeovers = Ranking::merge(reports.iter().map(|report| &report.clients.takeovers));
    let dropping = drops.items.into_iter().filter(|(client_id, _)| is_client(roster, client_id));
    let dropping = dropping.take(MAX_WARNINGS_PER_KIND).map(|(client_id, count)| {
        let cause = reports.iter().find_map(|report| report.clients.causes.get(&client_id).copied());
        dropping_warning(client_id, count, cause)
    });
    let shared = takeovers.items.into_iter().filter(|(_, count)| *count >= SHARED_CLIENT_ID_TAKEOVERS);
    let shared = shared.take(MAX_WARNINGS_PER_KIND).map(|(client_id, count)| {
        let is_username = names_clients_after_users && has_username_as_id(roster, &client_id);
        shared_id_warning(client_id, count, is_username)
    });
    let mut warnings: Vec<ClusterWarning> = dropping.chain(shared).collect();
    let mut lagging: Vec<_> = reports.iter().flat_map(|report| &report.clients.lagging).collect();
    // A client that already loses messages has the more severe warning.
    lagging.retain(|(client_id, _)| warnings.iter().all(|warning| warning.clientid.as_ref() != Some(client_id)));
    lagging.sort_by_key(|(_, lag)| Reverse(lag.used_percent));
    warnings.extend(
        lagging.into_iter().take(MAX_WARNINGS_PER_KIND).map(|(client_id, lag)| lagging_warning(client_id, *lag)),
    );
    warnings
}

fn has_username_as_id(roster: &Roster, client_id: &str) -> bool {
    let own_id = tenant::split(client_id).map_or(client_id, |(_, own_id)| own_id);
    roster
        .sessions()
        .get(ClientId::from_validated(client_id))
        .is_some_and(|session| session.peer.username() == Some(own_id))
}

fn lagging_warning(client_id: &str, lag: QueueLag) -> ClusterWarning {
    let text = format!(
        "the client \"{}\" {}. Beyond inbox.max_messages or inbox.max_bytes, messages are dropped",
        escape_controls(client_id),
        describe_lag(lag)
    );
    ClusterWarning { clientid: Some(client_id.to_owned()), ..ClusterWarning::new(WarningKind::ClientLagging, text) }
}

fn dropping_warning(client_id: String, count: u64, cause: Option<DropCause>) -> ClusterWarning {
    let messages = if count == 1 { "message" } else { "messages" };
    let mut text = format!("the client \"{}\" lost {count} {messages} in the last minute", escape_controls(&client_id));
    if let Some(cause) = cause {
        text += &format!(". {}", cause.description().trim_end_matches('.'));
    }
    if let Some(setting) = cause.and_then(DropCause::setting) {
        text += &format!(". Setting: {setting}");
    }
    ClusterWarning { clientid: Some(client_id), ..ClusterWarning::new(WarningKind::ClientDropping, text) }
}

fn shared_id_warning(client_id: String, count: u64, is_username: bool) -> ClusterWarning {
    let cause = if is_username {
        "With client_id_from_username, all clients of this user get that id, and disconnect each other: give each its own user"
    } else {
        "Several clients probably share it, and disconnect each other: give each its own"
    };
    let text = format!(
        "the client id \"{}\" was taken over {count} times in the last minute. {cause}",
        escape_controls(&client_id)
    );
    ClusterWarning { clientid: Some(client_id), ..ClusterWarning::new(WarningKind::ClientIdShared, text) }
}
