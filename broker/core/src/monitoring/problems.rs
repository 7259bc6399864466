//! Finds the clients that fall behind, are throttled, or whose messages reach nobody.
//!
//! A background task scans the connections and inboxes, so that nothing is spent on this for each message.

mod lag;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::Cluster;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::tenant::Tenant;
use rollcall_proto::time::BootTime;
use rollcall_state::roster::Roster;
use rollcall_telemetry::sketch::shorten_key;
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::NodeMonitoring;
use crate::accounting::publish_log::{LoggedTopic, PublishLog, PublishOutcome, RateLimit};
use crate::router::Router;
pub use lag::QueueLag;
use lag::{LagDetector, QueueReading};

const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a scan is at least this many times its duration, which bounds its share of a core.
const PAUSE_FACTOR: u32 = 200;
/// A scan keeps this many clients from each of its sources.
const MAX_CLIENTS: usize = 100;

/// A client that needs attention. Nodes exchange these as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientProblem {
    pub client_id: String,
    pub cause: ProblemCause,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCause {
    Lagging(QueueLag),
    /// None of its recent messages got through, and the last one had no subscriber.
    Unmatched {
        topic: String,
    },
    /// None of its recent messages got through, and the last one was denied.
    Denied {
        topic: String,
    },
    Throttled(RateLimit),
}

/// The result of one scan.
#[derive(Default)]
pub struct ProblemScan {
    /// Those that fall behind come first, the fullest queue first.
    pub clients: Vec<ClientProblem>,
    /// The messages that wait for clients in this node's connections, and in the shards that it leads.
    pub queued: u64,
}

/// Keeps `monitoring.problems` up to date. Never returns.
pub(crate) async fn run_problem_scans(cluster: Cluster, router: Arc<Router>, monitoring: Arc<NodeMonitoring>) {
    let mut lag = LagDetector::default();
    let mut pause = MIN_SCAN_INTERVAL;
    loop {
        sleep(pause).await;
        let started_at = Instant::now();
        let cluster = cluster.clone();
        let router = router.clone();
        let monitoring = monitoring.clone();
        let scanning = spawn_blocking(move || {
            monitoring.problems.store(Arc::new(scan(&cluster, &router, &monitoring, &mut lag)));
            lag
        });
        lag = scanning.await.unwrap_or_default();
        pause = MIN_SCAN_INTERVAL.max(started_at.elapsed() * PAUSE_FACTOR);
    }
}

fn scan(cluster: &Cluster, router: &Router, monitoring: &NodeMonitoring, lag: &mut LagDetector) -> ProblemScan {
    // Scan a clone, which is cheap because it shares its data, so that no lock is held for long.
    let roster = cluster.roster().clone();
    let now = boottime();
    let mut readings = Vec::new();
    let mut publishers = Vec::new();
    for (client_id, connection) in notable_connections(cluster, router, &roster, now) {
        if connection.backlog > 0 {
            readings.push(QueueReading::of_connection(client_id, connection.backlog, connection.used_percent));
        }
        publishers.extend(connection.cause.map(|cause| (client_id.to_string(), cause)));
    }
    publishers.sort_by(|one, other| one.0.cmp(&other.0));
    keep_first_of_each_tenant(&mut publishers, |(client_id, _)| client_id);
    let mut departed = monitoring.accounting.departed_publishers.with_all_lost(now);
    // A later connection has a log of its own, unless it has not published yet.
    departed.retain(|(client_id, _)| {
        let client_id = ClientId::from_validated(client_id);
        match router.mailbox_of(client_id) {
            Some(mailbox) => mailbox.read_publish_log(|_| ()).is_none(),
            None => roster.sessions().get(client_id).is_none_or(|session| session.owner.is_none()),
        }
    });
    keep_first_of_each_tenant(&mut departed, |(client_id, _)| client_id);
    publishers.extend(departed.into_iter().map(|(client_id, logged)| (client_id, cause_of_loss(&logged))));
    let (lagging, queued) = lag.detect(cluster, &roster, readings, now);
    let causes = lagging.into_iter().map(|(client_id, lag)| (client_id, ProblemCause::Lagging(lag))).chain(publishers);
    let clients = causes.map(|(client_id, cause)| ClientProblem { client_id: shorten_key(&client_id).into(), cause });
    ProblemScan { clients: clients.collect(), queued }
}

/// Cuts a list to [`MAX_CLIENTS`]. The tenants and the platform take turns, so that the clients of one cannot hide all others.
fn keep_first_of_each_tenant<T>(items: &mut Vec<T>, client_id_of: impl Fn(&T) -> &String) {
    if items.len() <= MAX_CLIENTS {
        return;
    }
    let mut counts: BTreeMap<Option<Tenant>, usize> = BTreeMap::new();
    let with_turn = |item: T| {
        let count = counts.entry(Tenant::of(client_id_of(&item))).or_default();
        *count += 1;
        (*count, item)
    };
    let mut by_turn: Vec<_> = items.drain(..).map(with_turn).collect();
    by_turn.sort_by_key(|(turn, _)| *turn);
    items.extend(by_turn.into_iter().take(MAX_CLIENTS).map(|(_, item)| item));
}

/// A connection that has waiting messages, or a problem with its publishes.
struct NotableConnection {
    backlog: u64,
    used_percent: u8,
    cause: Option<ProblemCause>,
}

fn notable_connections<'a>(
    cluster: &Cluster,
    router: &Router,
    roster: &'a Roster,
    now: BootTime,
) -> Vec<(&'a ClientId, NotableConnection)> {
    let mut by_number = HashMap::new();
    router.for_each_mailbox(|number, mailbox| {
        let backlog = mailbox.backlog();
        let cause = mailbox.read_publish_log(|log| cause_in(log, now)).flatten();
        if backlog > 0 || cause.is_some() {
            by_number
                .insert(number, NotableConnection { backlog, used_percent: mailbox.session_queue_percent(), cause });
        }
    });
    if by_number.is_empty() {
        return Vec::new();
    }
    let named = roster.sessions().iter_with_ids().filter_map(|(client_id, session)| {
        let owner = session.owner.filter(|owner| owner.node == cluster.node_id() && !session.is_internal())?;
        Some((ClientId::from_validated(client_id), by_number.remove(&owner.connection)?))
    });
    named.collect()
}

fn cause_in(log: &PublishLog, now: BootTime) -> Option<ProblemCause> {
    log.throttled_by(now).map(ProblemCause::Throttled).or_else(|| log.newest_if_all_lost(now).map(cause_of_loss))
}

fn cause_of_loss(LoggedTopic { topic, outcome, .. }: &LoggedTopic) -> ProblemCause {
    let topic = topic.clone();
    if *outcome == PublishOutcome::Denied { ProblemCause::Denied { topic } } else { ProblemCause::Unmatched { topic } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_of_one_tenant_do_not_hide_the_others() {
        let others = ["$tenant/globex/pump".to_owned(), "pump".to_owned()];
        let mut clients: Vec<_> =
            (0..500).map(|number| format!("$tenant/acme/{number}")).chain(others.clone()).collect();
        keep_first_of_each_tenant(&mut clients, |client_id| client_id);
        assert_eq!(clients.len(), MAX_CLIENTS);
        assert!(others.iter().all(|other| clients.contains(other)));
    }
}
