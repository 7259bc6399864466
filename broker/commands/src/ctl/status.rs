//! The commands that show the cluster's status, nodes, health, audit trail, activity and metrics, and that wait until
//! it is ready.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rollcall_api::cluster::{ClusterStatusView, ClusterWarningView, RaftGroupStatusView, ServingState};
use rollcall_api::events::DisconnectReasonList;
use rollcall_api::nodes::NodeStatus;
use rollcall_api::projections::{AuditEntrySummary, AuditPageSummary, RawHealth};
use rollcall_api::stats::{ClusterTotals, NodeLoadHistory, NodeLoadHistoryList, NodeMemory};
use rollcall_api::warnings::WarningKind;
use serde_json::{Value, json};

use super::client::{AdminClient, append_fields, query_suffix};
use super::error::CtlError;
use super::stats::{cluster_totals, format_rate, missing_nodes_warning};
use super::upgrade::describe_pending_upgrade;
use crate::terminal::{TextTable, columns, format_bytes, format_labeled, format_time, format_value, print_items};

/// The interval between two readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl AdminClient<'_> {
    pub(super) fn show_status(&self) -> Result<(), CtlError> {
        let mut response = self.get_cluster_status("cluster")?;
        // The status is shown without the totals if the node cannot collect them now.
        let stats_response = self.get("stats");
        append_fields(&mut response, json!({ "stats": stats_response.as_ref().ok() }));
        let stats = stats_response.and_then(|json| self.parse::<ClusterTotals>(&json));
        self.print(&response, |cluster| print_status(cluster, stats.as_ref().ok()))?;
        let warning = match &stats {
            Ok(stats) => missing_nodes_warning(&stats.missing_nodes),
            Err(error) => Some(format!("warning: some totals are not shown: {error}")),
        };
        warning.inspect(|warning| eprintln!("{warning}"));
        Ok(())
    }

    /// Prints each disconnect reason with its cause and its remedy.
    pub(super) fn show_reason_reference(&self) -> Result<(), CtlError> {
        self.show("reasons", |list: DisconnectReasonList| {
            for item in list.items {
                let any_detail = if item.with_detail { ", with a detail" } else { "" };
                let detail = item.detail.map(|start| format!(": {start}")).unwrap_or_default();
                println!("{}{any_detail}{detail}", item.reason);
                println!("  cause: {}\n  remedy: {}", item.cause.replace('`', ""), item.remedy.replace('`', ""));
            }
        })
    }

    pub(super) fn show_audit(&self, search: Option<&str>, last: u16) -> Result<(), CtlError> {
        self.show(&format!("audit?limit={last}{}", query_suffix(&[("search", search)])), |page: AuditPageSummary| {
            print_items(&page.items, &columns!(AuditEntrySummary: time, user, role, action, status, address, node));
            for node in &page.missing {
                eprintln!("{} does not respond: its audit entries are missing", format_value(node));
            }
        })
    }

    /// Fetches the cluster's status, and warns if it lacks the problems of some nodes.
    fn get_cluster_status(&self, path: &str) -> Result<Value, CtlError> {
        let missing_nodes = |json: &Value| self.parse(json).map(|cluster: ClusterStatusView| cluster.missing_nodes);
        let mut response = self.get(path)?;
        // The node waits only briefly for the others, so a busy one gets a second chance.
        if !missing_nodes(&response)?.is_empty() {
            response = self.get(path)?;
        }
        let missing = missing_nodes(&response)?;
        if !missing.is_empty() {
            eprintln!("warning: the health is incomplete: no report from {}", format_value(&missing));
        }
        Ok(response)
    }

    pub(super) fn show_health(&self) -> Result<(), CtlError> {
        let alive = self.get("/healthz")?;
        let response = match self.get_cluster_status(CLUSTER_PATH) {
            // Probes run this command without a token, which only this request needs.
            Err(error @ CtlError::Unauthorized { has_token: false, .. }) => {
                eprintln!("warning: the health of the cluster is unknown, and only this node is checked: {error}");
                Value::Null
            }
            other => other?,
        };
        let cluster = self.parse(&response)?;
        // Print the health before checking readiness, because it explains why the node is not ready.
        if !self.json {
            print_health(&cluster);
        }
        let ready = self.get("/readyz")?;
        let has_printed_condition = condition_summary(&cluster).is_some();
        let RawHealth { health, warnings } = self.parse(&response)?;
        let responses = json!({ "healthz": alive, "readyz": ready, "condition": health, "warnings": warnings });
        self.print_json_or(&responses, || {
            if !has_printed_condition {
                println!("the node is alive and ready");
            }
        });
        Ok(())
    }

    /// Lists the nodes. The state of an unresponsive node is marked, because it may be out of date.
    pub(super) fn list_nodes(&self) -> Result<(), CtlError> {
        if self.json {
            return self.print_list::<Value>("nodes", "", &[]);
        }
        let mut table =
            TextTable::new(&["name", "status", "leaving", "online", "mqtt_address", "http_address", "version"]);
        let nodes = self.get_nodes()?;
        for node in &nodes.items {
            let silence = node.silent_since.map(|since| format!(", silent since {}", format_time(since)));
            let is_current = !nodes.stale && silence.is_none();
            table.push_row(vec![
                format_value(&node.name),
                format_value(&node.state) + &silence.unwrap_or_default(),
                node.leaving.to_string(),
                if is_current { node.connections.to_string() } else { "unknown".to_owned() },
                format_value(&node.mqtt_address),
                format_value(&node.http_address),
                format_value(&node.version),
            ]);
        }
        print!("{table}");
        Ok(())
    }

    /// Warns if the node has no majority. It uses standard error, so that the command's own output stays clean.
    pub(super) fn warn_if_no_majority(&self) {
        // If this request fails, so does the command itself, which reports the error.
        if let Some(warning) = self.get_as(CLUSTER_PATH).ok().as_ref().and_then(no_majority_warning) {
            eprintln!("{warning}\n");
        }
    }

    pub(super) fn show_metrics(&self, prefix: &str) -> Result<(), CtlError> {
        let text = self.get_text("/metrics")?;
        let has_prefix =
            |line: &&str| line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ").starts_with(prefix);
        let lines: Vec<&str> = text.lines().filter(has_prefix).collect();
        lines.iter().for_each(|line| println!("{line}"));
        // Not an error, because some metrics only exist while there is a sink or a group.
        if lines.is_empty() {
            let names = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
            let similar: Vec<&str> = names.filter(|name| name.contains(prefix)).collect();
            let hint =
                if similar.is_empty() { String::new() } else { format!("; did you mean {}?", similar.join(", ")) };
            eprintln!("no metric begins with {prefix}{hint}");
        }
        Ok(())
    }

    pub(super) fn show_activity(&self) -> Result<(), CtlError> {
        self.show(RECENT_ACTIVITY_PATH, |list: NodeLoadHistoryList| {
            let columns = ["node", "online", "messages_in", "messages_out", "cpu", "memory"];
            let mut table = TextTable::new(&columns);
            list.items.iter().for_each(|node| table.push_row(activity_row(node)));
            print!("{table}");
            for node in list.items.iter().filter(|node| !node.has_responded) {
                eprintln!("warning: no response from {}", format_value(&node.node));
            }
        })
    }

    /// Waits until `nodes` nodes are up, the queried node serves clients, its Raft groups have leaders, and all groups
    /// have `replicas` voters that have caught up.
    pub(super) fn wait_until_ready(&self, nodes: usize, replicas: usize, timeout: Duration) -> Result<(), CtlError> {
        let started_at = Instant::now();
        loop {
            match self.not_ready_reason(nodes, replicas) {
                Ok(None) => break,
                Ok(Some(reason)) if started_at.elapsed() >= timeout => return Err(CtlError::ClusterNotReady(reason)),
                Err(error @ (CtlError::Unauthorized { .. } | CtlError::Io { .. })) => return Err(error),
                Err(error) if started_at.elapsed() >= timeout => return Err(error),
                Ok(Some(_)) | Err(_) => sleep(POLL_INTERVAL),
            }
        }
        if !self.json {
            println!("the cluster is ready");
        }
        Ok(())
    }

    /// Returns why the cluster is not ready, or `None` if it is.
    fn not_ready_reason(&self, min_nodes: usize, replicas: usize) -> Result<Option<String>, CtlError> {
        let nodes = self.get_nodes()?.items;
        let cluster: ClusterStatusView = self.get_as("cluster")?;
        if let Some(reason) = no_majority_warning(&cluster) {
            return Ok(Some(reason));
        }
        let up = nodes.iter().filter(|node| node.state == NodeStatus::Up && node.silent_since.is_none()).count();
        if up < min_nodes {
            return Ok(Some(format!("{up} of {min_nodes} nodes are up")));
        }
        if let Some(warning) =
            cluster.warnings.iter().find(|warning| warning.about == WarningKind::ShardWithoutMajority)
        {
            return Ok(Some(format_value(&warning.text)));
        }
        if let Some(group) = cluster.groups.iter().find(|group| group.held && group.leader.is_none()) {
            return Ok(Some(format!("{} has no leader", format_value(&group.group))));
        }
        // A shard that is still forming may have no replica on this node yet.
        if cluster.health.state == ServingState::NotServing {
            return Ok(Some(format_value(&cluster.health.text)));
        }
        if replicas == 1 {
            return Ok(None);
        }
        // A node that lost its disk still counts as a replica until it has left the cluster.
        if let Some(node) = nodes.iter().find(|node| node.leaving) {
            return Ok(Some(format!("{} is leaving the cluster", format_value(&node.name))));
        }
        let under_replicated = cluster.groups.iter().find(|group| group.caught_up.len() < replicas);
        Ok(under_replicated.map(|group| {
            let count = group.caught_up.len();
            format!("{} has {count} of {replicas} replicas that have caught up", format_value(&group.group))
        }))
    }
}

/// The request for the cluster's status without the state hashes, which are expensive to compute.
pub(crate) const CLUSTER_PATH: &str = "cluster?hash=false";

fn print_status(cluster: ClusterStatusView, stats: Option<&ClusterTotals>) {
    print_health(&cluster);
    let mut identity = vec![
        ("Cluster", format_value(&cluster.name)),
        ("Cluster ID", format_value(&cluster.cluster_id)),
        ("Node", format_value(&cluster.node)),
        ("Feature level", cluster.level.to_string()),
        ("Latest event", cluster.seq.to_string()),
        ("Log time", format_time(cluster.time)),
    ];
    identity.extend(cluster.upgrade.as_ref().map(|upgrade| ("Upgrade", describe_pending_upgrade(upgrade))));
    let mut totals = cluster_totals(stats, &cluster);
    totals.extend(cluster.health.tolerated_failures.map(|count| ("Tolerated failures", count.to_string())));
    print!("\n{}\n{}", format_labeled(&totals), format_labeled(&identity));
    if !cluster.stale {
        print_groups(cluster.groups);
    }
    if let Some(stats) = stats {
        print_memory(&stats.memory);
    }
}

/// Formats a warning as one line.
fn warning_line(warning: &ClusterWarningView) -> String {
    let since = warning.since.map(|since| format!(" since {}", format_time(since))).unwrap_or_default();
    format!("WARNING{since}: {}", format_value(&warning.text))
}

/// Returns the one-sentence health summary. `None` if the cluster's status could not be fetched.
pub(crate) fn condition_summary(cluster: &ClusterStatusView) -> Option<String> {
    let health = &cluster.health;
    let since = health.since.map(|since| format!(", since {}", format_time(since))).unwrap_or_default();
    (!health.text.is_empty()).then(|| format!("{}{since}", health.text))
}

/// Prints the health summary and all warnings.
fn print_health(cluster: &ClusterStatusView) {
    if let Some(text) = condition_summary(cluster) {
        println!("{text}");
    }
    cluster.warnings.iter().for_each(|warning| println!("\n{}", warning_line(warning)));
}

/// Prints the node's replicas, and only names the other groups, which would seem to have no leader.
fn print_groups(groups: Vec<RaftGroupStatusView>) {
    let (local, remote): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| group.held);
    print_items(&local, &columns!(RaftGroupStatusView: group, leader, term, applied, state_hash));
    if !remote.is_empty() {
        let names: Vec<_> = remote.iter().map(|group| &group.group).collect();
        println!("on other nodes: {} (see `rollcall ctl shards`)", format_value(&names));
    }
}

/// Prints what each node uses its memory for.
fn print_memory(nodes: &[NodeMemory]) {
    let columns = columns!(NodeMemory:
        node,
        limit = |memory| format_bytes(memory.limit),
        used = |memory| format_bytes(memory.used),
        stored_messages = |memory| format_bytes(memory.stored_messages),
        sessions = |memory| format_bytes(memory.sessions),
        client_buffers = |memory| format_bytes(memory.client_buffers),
        route_cache = |memory| format_bytes(memory.route_cache),
        other = |memory| format_bytes(memory.other),
    );
    print!("\nMemory\n{}", TextTable::from_items(nodes, &columns));
}

/// Returns the warning that the queried node has no majority, if there is one.
fn no_majority_warning(cluster: &ClusterStatusView) -> Option<String> {
    cluster.warnings.iter().find(|warning| warning.about == WarningKind::NoMajority).map(warning_line)
}

/// The request for each node's last three activity samples.
pub(crate) const RECENT_ACTIVITY_PATH: &str = "activity?last=3";

/// Returns a counter's average increase per second, between the first and the last sample.
pub(crate) fn rate_per_second(counter: &[u64], times_ms: &[u64]) -> Option<f64> {
    let increase = |samples: &[u64]| samples.last()?.checked_sub(*samples.first()?);
    let elapsed_ms = increase(times_ms).filter(|elapsed_ms| *elapsed_ms > 0)?;
    Some(increase(counter)? as f64 * 1_000.0 / elapsed_ms as f64)
}

/// Returns a node's table cells: name, connections, messages received and sent per second, CPU and memory.
pub(crate) fn activity_row(node: &NodeLoadHistory) -> Vec<String> {
    vec![
        format_value(&node.node),
        format_value(&node.connections.last()),
        format_value(&rate_per_second(&node.messages_received, &node.at).map(format_rate)),
        format_value(&rate_per_second(&node.messages_sent, &node.at).map(format_rate)),
        format_value(&rate_per_second(&node.cpu, &node.at).map(|used| format!("{:.0} %", used / 10.0))),
        format_value(&node.memory.last().map(|bytes| format!("{} MiB", bytes >> 20))),
    ]
}
