//! The commands that show the cluster's status, nodes, health, audit trail, activity and metrics, and that wait until
//! it is ready.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use super::stats::{cluster_totals, format_rate, missing_nodes_warning};
use super::upgrade::describe_pending_upgrade;
use crate::terminal::{TextTable, format_bytes, format_field, format_labeled, format_value, print_json_table};

/// The interval between two readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl AdminClient<'_> {
    pub(super) fn show_status(&self) -> Result<(), CtlError> {
        let mut cluster = self.get_cluster_status("cluster")?;
        // The status is shown without the totals if the node is too old to have them, or cannot collect them now.
        let stats = self.get("stats");
        cluster["stats"] = stats.as_ref().cloned().unwrap_or_default();
        self.print(&cluster, |cluster| {
            print_health(cluster);
            let identity = [
                ("Cluster", "name"),
                ("Cluster ID", "cluster_id"),
                ("Node", "node"),
                ("Feature level", "level"),
                ("Latest event", "seq"),
                ("Log time", "time"),
            ];
            let mut identity = identity.map(|(label, name)| (label, format_field(name, &cluster[name]))).to_vec();
            identity.extend(describe_pending_upgrade(&cluster["upgrade"]).map(|pending| ("Upgrade", pending)));
            let mut totals = cluster_totals(&cluster["stats"], cluster);
            totals.extend(
                cluster["health"]["tolerated_failures"].as_u64().map(|count| ("Tolerated failures", count.to_string())),
            );
            print!("\n{}\n{}", format_labeled(&totals), format_labeled(&identity));
            if cluster["stale"] != true {
                print_groups(&cluster["groups"]);
            }
            print_memory(&cluster["stats"]["memory"]);
        });
        let warning = match &stats {
            Ok(stats) => missing_nodes_warning(stats),
            Err(error) => Some(format!("warning: some totals are not shown: {error}")),
        };
        warning.inspect(|warning| eprintln!("{warning}"));
        Ok(())
    }

    /// Prints each disconnect reason with its cause and its remedy.
    pub(super) fn show_reason_reference(&self) -> Result<(), CtlError> {
        self.show("reasons", |list| {
            for explanation in list["items"].as_array().into_iter().flatten() {
                let text = |name: &str| explanation[name].as_str().unwrap_or_default().replace('`', "");
                let any_detail = if explanation["with_detail"] == true { ", with a detail" } else { "" };
                let detail = explanation["detail"]
                    .as_str()
                    .map_or_else(|| any_detail.to_owned(), |start| format!("{any_detail}: {start}"));
                println!("{}{detail}\n  cause: {}\n  remedy: {}", text("reason"), text("why"), text("remedy"));
            }
        })
    }

    pub(super) fn show_audit(&self, search: Option<&str>, last: u16) -> Result<(), CtlError> {
        self.show(&format!("audit?limit={last}{}", query_suffix(&[("search", search)])), |list| {
            print_json_table(&list["items"], &["time", "user", "role", "what", "status", "address", "node"]);
            for node in list["missing"].as_array().into_iter().flatten() {
                eprintln!("{} does not respond: its audit entries are missing", format_value(node));
            }
        })
    }

    /// Fetches the cluster's status, and warns if it lacks the problems of some nodes.
    fn get_cluster_status(&self, path: &str) -> Result<Value, CtlError> {
        let is_incomplete = |cluster: &Value| cluster["missing_nodes"].get(0).is_some();
        let mut cluster = self.get(path)?;
        // The node waits only briefly for the others, so a busy one gets a second chance.
        if is_incomplete(&cluster) {
            cluster = self.get(path)?;
        }
        if is_incomplete(&cluster) {
            eprintln!("warning: the health is incomplete: no report from {}", format_value(&cluster["missing_nodes"]));
        }
        Ok(cluster)
    }

    pub(super) fn show_health(&self) -> Result<(), CtlError> {
        let alive = self.get("/healthz")?;
        let mut cluster = match self.get_cluster_status(CLUSTER_PATH) {
            // Probes run this command without a token, which only this request needs.
            Err(error @ CtlError::Unauthorized { has_token: false, .. }) => {
                eprintln!("warning: the health of the cluster is unknown, and only this node is checked: {error}");
                Value::Null
            }
            other => other?,
        };
        // Print the health before checking readiness, because it explains why the node is not ready.
        if !self.json {
            print_health(&cluster);
        }
        let ready = self.get("/readyz")?;
        let has_printed_condition = condition_summary(&cluster).is_some();
        let condition = cluster["health"].take();
        let warnings = cluster["warnings"].take();
        let responses = json!({ "healthz": alive, "readyz": ready, "condition": condition, "warnings": warnings });
        self.print(&responses, |_| {
            if !has_printed_condition {
                println!("the node is alive and ready");
            }
        });
        Ok(())
    }

    /// Lists the nodes. The state of an unresponsive node is marked, because it may be out of date.
    pub(super) fn list_nodes(&self) -> Result<(), CtlError> {
        if self.json {
            return self.print_list("nodes", "", &[]);
        }
        let columns = ["name", "state", "leaving", "online", "mqtt_address", "http_address", "version"];
        let mut table = TextTable::new(&columns);
        let mut nodes = self.get("nodes")?;
        let is_stale = nodes["stale"] == true;
        for node in nodes["items"].as_array_mut().into_iter().flatten() {
            if !node["silent_since"].is_null() {
                let since = format_field("since", &node["silent_since"]);
                node["state"] = format!("{}, silent since {since}", format_value(&node["state"])).into();
            }
            let is_current = !is_stale && node["silent_since"].is_null();
            node["online"] = if is_current { node["connections"].clone() } else { "unknown".into() };
            table.push_json(node);
        }
        print!("{table}");
        Ok(())
    }

    /// Warns if the node has no majority. It uses standard error, so that the command's own output stays clean.
    pub(super) fn warn_if_no_majority(&self) {
        // If this request fails, so does the command itself, which reports the error.
        if let Some(warning) = self.get(CLUSTER_PATH).ok().as_ref().and_then(no_majority_warning) {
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
        self.show(RECENT_ACTIVITY_PATH, |list| {
            let columns = ["node", "online", "messages_in", "messages_out", "cpu", "memory"];
            let mut table = TextTable::new(&columns);
            list["items"].as_array().into_iter().flatten().for_each(|node| table.push_row(activity_row(node)));
            print!("{table}");
            for node in list["items"].as_array().into_iter().flatten().filter(|node| node["answers"] == false) {
                eprintln!("warning: no response from {}", format_value(&node["node"]));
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
        let nodes = self.get("nodes")?;
        let cluster = self.get("cluster")?;
        if let Some(reason) = no_majority_warning(&cluster) {
            return Ok(Some(reason));
        }
        let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let up = items(&nodes["items"])
            .iter()
            .filter(|node| node["state"] == "up" && node["silent_since"].is_null())
            .count();
        if up < min_nodes {
            return Ok(Some(format!("{up} of {min_nodes} nodes are up")));
        }
        if let Some(warning) = warnings(&cluster).find(|warning| warning["about"] == "shard_without_majority") {
            return Ok(Some(format_value(&warning["text"])));
        }
        let groups = items(&cluster["groups"]);
        let leaderless = groups.iter().find(|group| group["held"] == true && group["leader"].is_null());
        if let Some(group) = leaderless {
            return Ok(Some(format!("{} has no leader", format_value(&group["group"]))));
        }
        // A shard that is still forming may have no replica on this node yet.
        if cluster["health"]["state"] == "not_serving" {
            return Ok(Some(format_value(&cluster["health"]["text"])));
        }
        if replicas == 1 {
            return Ok(None);
        }
        // A node that lost its disk still counts as a replica until it has left the cluster.
        if let Some(node) = items(&nodes["items"]).iter().find(|node| node["leaving"] == true) {
            return Ok(Some(format!("{} is leaving the cluster", format_value(&node["name"]))));
        }
        // Older versions do not say which voters have caught up.
        let count = |group: &Value| items(group.get("caught_up").unwrap_or(&group["voters"])).len();
        let under_replicated = groups.iter().find(|group| count(group) < replicas);
        Ok(under_replicated.map(|group| {
            format!("{} has {} of {replicas} replicas that have caught up", format_value(&group["group"]), count(group))
        }))
    }
}

/// The request for the cluster's status without the state hashes, which are expensive to compute.
pub(crate) const CLUSTER_PATH: &str = "cluster?hash=false";

fn warnings(cluster: &Value) -> impl Iterator<Item = &Value> {
    cluster["warnings"].as_array().into_iter().flatten()
}

/// Formats a warning as one line.
fn warning_line(warning: &Value) -> String {
    let since = match &warning["since"] {
        Value::Null => String::new(),
        since => format!(" since {}", format_field("since", since)),
    };
    format!("WARNING{since}: {}", format_value(&warning["text"]))
}

/// Returns the one-sentence health summary and the name of its state. `None` for nodes of earlier versions, which have
/// no summary.
pub(crate) fn condition_summary(cluster: &Value) -> Option<(String, &str)> {
    let Value::String(text) = &cluster["health"]["text"] else { return None };
    let since = match &cluster["health"]["since"] {
        Value::Null => String::new(),
        since => format!(", since {}", format_field("since", since)),
    };
    Some((format!("{text}{since}"), cluster["health"]["state"].as_str().unwrap_or_default()))
}

/// Prints the health summary and all warnings.
fn print_health(cluster: &Value) {
    if let Some((text, _)) = condition_summary(cluster) {
        println!("{text}");
    }
    warnings(cluster).for_each(|warning| println!("\n{}", warning_line(warning)));
}

/// Prints the node's replicas, and only names the other groups, which would seem to have no leader.
fn print_groups(groups: &Value) {
    let groups = groups.as_array().into_iter().flatten().cloned();
    let (remote, local): (Vec<Value>, Vec<Value>) = groups.partition(|group| group["held"] == false);
    print_json_table(&Value::Array(local), &["group", "leader", "term", "applied", "state_hash"]);
    if !remote.is_empty() {
        let names: Value = remote.iter().map(|group| group["group"].clone()).collect();
        println!("on other nodes: {} (see `rollcall ctl shards`)", format_value(&names));
    }
}

/// Prints what each node uses its memory for. Older nodes do not report that.
fn print_memory(nodes: &Value) {
    let columns = ["node", "limit", "used", "stored_messages", "sessions", "client_buffers", "route_cache", "other"];
    let mut table = TextTable::new(&columns);
    for node in nodes.as_array().into_iter().flatten() {
        let cell = |column: &str| node[column].as_u64().map_or_else(|| format_value(&node[column]), format_bytes);
        table.push_row(columns.map(cell).to_vec());
    }
    if !table.is_empty() {
        print!("\nMemory\n{table}");
    }
}

/// Returns the warning that the queried node has no majority, if there is one.
fn no_majority_warning(cluster: &Value) -> Option<String> {
    warnings(cluster).find(|warning| warning["about"] == "no_majority").map(warning_line)
}

/// The request for each node's last three activity samples. [`rate_per_second`] and [`activity_row`] take one item of
/// its response.
pub(crate) const RECENT_ACTIVITY_PATH: &str = "activity?last=3";

/// Returns a counter's average increase per second, between the first and the last sample.
pub(crate) fn rate_per_second(node: &Value, counter: &str) -> Option<f64> {
    let first_and_last = |name: &str| {
        let list = node[name].as_array()?;
        Some((list.first()?.as_u64()?, list.last()?.as_u64()?))
    };
    let (from, to) = first_and_last(counter)?;
    let (first_at_ms, last_at_ms) = first_and_last("at")?;
    (last_at_ms > first_at_ms && to >= from).then(|| (to - from) as f64 * 1_000.0 / (last_at_ms - first_at_ms) as f64)
}

/// Returns a node's table cells: name, connections, messages received and sent per second, CPU and memory.
pub(crate) fn activity_row(node: &Value) -> Vec<String> {
    let last = |name: &str| node[name].as_array().and_then(|list| list.last()?.as_u64());
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    vec![
        format_value(&node["node"]),
        or_dash(last("connections").map(|count| count.to_string())),
        or_dash(rate_per_second(node, "messages_received").map(format_rate)),
        or_dash(rate_per_second(node, "messages_sent").map(format_rate)),
        or_dash(rate_per_second(node, "cpu").map(|used| format!("{:.0} %", used / 10.0))),
        or_dash(last("memory").map(|bytes| format!("{} MiB", bytes >> 20))),
    ]
}
