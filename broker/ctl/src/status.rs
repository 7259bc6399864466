//! The state of the cluster: nodes, health, warnings, activity, metrics; and waiting until it is ready.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rollcall_terminal::{Table, cell, field, print_fields, print_items};
use serde_json::{Value, json};

use super::error::Error;
use super::node::{Node, parameters};

/// Between two requests while waiting.
const POLL: Duration = Duration::from_millis(500);

impl Node<'_> {
    pub(super) fn status(&self) -> Result<(), Error> {
        self.show("cluster", |cluster| {
            print_health(cluster);
            println!();
            let is_shown = |name: &&String| !matches!(name.as_str(), "health" | "grafana_url");
            let fields = cluster.as_object().into_iter().flatten().filter(|(name, _)| is_shown(name));
            print_fields(&fields.map(|(name, value)| (name.clone(), value.clone())).collect());
            print_items(&cluster["groups"], &["group", "leader", "term", "applied", "state_hash"]);
        })
    }

    pub(super) fn reasons(&self) -> Result<(), Error> {
        self.show("reasons", |list| {
            for remedy in list["items"].as_array().into_iter().flatten() {
                let text = |name: &str| remedy[name].as_str().unwrap_or_default().replace('`', "");
                let detail = if remedy["with_detail"] == true { ", with a detail" } else { "" };
                println!("{}{detail}\n  why: {}\n  what to do: {}", text("reason"), text("why"), text("remedy"));
            }
        })
    }

    pub(super) fn audit(&self, search: Option<&str>, last: u16) -> Result<(), Error> {
        self.show(&format!("audit?limit={last}{}", parameters(&[("search", search)])), |list| {
            print_items(&list["items"], &["time", "user", "role", "what", "status", "address", "node"]);
            for node in list["missing"].as_array().into_iter().flatten() {
                eprintln!("{} does not answer: what was changed through it is missing", cell(node));
            }
        })
    }

    pub(super) fn health(&self) -> Result<(), Error> {
        let alive = self.get("/healthz")?;
        // Printed even if the node is not ready, because it says why. Only this needs a token.
        let cluster = self.get(CLUSTER);
        if let (Ok(cluster), false) = (&cluster, self.json) {
            print_health(cluster);
        }
        let ready = self.get("/readyz")?;
        let is_told = cluster.as_ref().is_ok_and(|cluster| condition(cluster).is_some());
        let mut cluster = cluster.unwrap_or_default();
        let condition = cluster["health"].take();
        let warnings = cluster["warnings"].take();
        let answers = json!({ "healthz": alive, "readyz": ready, "condition": condition, "warnings": warnings });
        self.print(&answers, |_| {
            if !is_told {
                println!("the node is alive and ready");
            }
        });
        Ok(())
    }

    /// Lists the nodes. The state of a node that does not answer is marked, because it may be out of date.
    pub(super) fn nodes(&self) -> Result<(), Error> {
        if self.json {
            return self.pages("nodes", "", &[]);
        }
        let columns = ["name", "state", "leaving", "connections", "mqtt_address", "http_address", "version"];
        let mut table = Table::new(&columns);
        for node in self.get("nodes")?["items"].as_array_mut().into_iter().flatten() {
            if !node["silent_since"].is_null() {
                let since = field("since", &node["silent_since"]);
                node["state"] = format!("{}, silent since {since}", cell(&node["state"])).into();
            }
            table.add(node);
        }
        print!("{table}");
        Ok(())
    }

    /// Warns on standard error, so that standard output has only what was asked for.
    pub(super) fn warn_without_majority(&self) {
        // If this request fails, so does the command itself, which reports the error.
        if let Some(warning) = self.get(CLUSTER).ok().as_ref().and_then(no_majority) {
            eprintln!("{warning}\n");
        }
    }

    pub(super) fn metrics(&self, prefix: &str) -> Result<(), Error> {
        let text = self.text("/metrics")?;
        let begins = |line: &&str| line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ").starts_with(prefix);
        text.lines().filter(begins).for_each(|line| println!("{line}"));
        Ok(())
    }

    pub(super) fn activity(&self) -> Result<(), Error> {
        self.show(RECENT_ACTIVITY, |list| {
            let columns = ["node", "connections", "received/s", "sent/s", "processor", "memory"];
            let mut table = Table::new(&columns);
            list["items"].as_array().into_iter().flatten().for_each(|node| table.row(rates(node)));
            print!("{table}");
        })
    }

    /// Returns when `nodes` nodes are up, this node serves, and every Raft group with a replica on it has a leader.
    pub(super) fn wait(&self, nodes: usize, replicas: usize, limit: Duration) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            match self.not_ready(nodes, replicas) {
                Ok(None) => break,
                Ok(Some(why)) if began.elapsed() >= limit => return Err(Error::NotServing(why)),
                Err(error) if began.elapsed() >= limit => return Err(error),
                Ok(Some(_)) | Err(_) => sleep(POLL),
            }
        }
        if !self.json {
            println!("the cluster is ready");
        }
        Ok(())
    }

    /// Why the cluster is not ready.
    fn not_ready(&self, wanted: usize, replicas: usize) -> Result<Option<String>, Error> {
        let nodes = self.get("nodes")?;
        let cluster = self.get("cluster")?;
        if let Some(why) = no_majority(&cluster) {
            return Ok(Some(why));
        }
        let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let up = items(&nodes["items"])
            .iter()
            .filter(|node| node["state"] == "up" && node["silent_since"].is_null())
            .count();
        if up < wanted {
            return Ok(Some(format!("{up} of {wanted} nodes are up")));
        }
        let groups = items(&cluster["groups"]);
        let leaderless = groups.iter().find(|group| group["held"] == true && group["leader"].is_null());
        if let Some(group) = leaderless {
            return Ok(Some(format!("{} has no leader", cell(&group["group"]))));
        }
        // A shard that is still forming may have no replica on this node yet.
        if cluster["health"]["state"] == "not_serving" {
            return Ok(Some(cell(&cluster["health"]["text"])));
        }
        if replicas == 1 {
            return Ok(None);
        }
        // A node that has lost its disk has its old replicas, too, until it has left.
        if let Some(node) = items(&nodes["items"]).iter().find(|node| node["leaving"] == true) {
            return Ok(Some(format!("{} is leaving the cluster", cell(&node["name"]))));
        }
        let voters = |group: &Value| group["voters"].as_array().map_or(0, Vec::len);
        let small = groups.iter().find(|group| voters(group) < replicas);
        Ok(small.map(|group| format!("{} has {} of {replicas} replicas", cell(&group["group"]), voters(group))))
    }
}

const CLUSTER: &str = "cluster?hash=false";

fn warnings(cluster: &Value) -> impl Iterator<Item = &Value> {
    cluster["warnings"].as_array().into_iter().flatten()
}

/// The warning as one line.
fn warning_line(warning: &Value) -> String {
    let since = match &warning["since"] {
        Value::Null => String::new(),
        since => format!(" since {}", field("since", since)),
    };
    format!("WARNING{since}: {}", cell(&warning["text"]))
}

/// How things are, in one sentence, and the name of that state. Nodes of an earlier version do not say.
pub(crate) fn condition(cluster: &Value) -> Option<(String, &str)> {
    let Value::String(text) = &cluster["health"]["text"] else { return None };
    let since = match &cluster["health"]["since"] {
        Value::Null => String::new(),
        since => format!(", since {}", field("since", since)),
    };
    Some((format!("{text}{since}"), cluster["health"]["state"].as_str().unwrap_or_default()))
}

/// How things are, and the warnings in full.
fn print_health(cluster: &Value) {
    if let Some((text, _)) = condition(cluster) {
        println!("{text}");
    }
    warnings(cluster).for_each(|warning| println!("\n{}", warning_line(warning)));
}

/// The warning that this node reaches no majority, if it has one.
fn no_majority(cluster: &Value) -> Option<String> {
    warnings(cluster).find(|warning| warning["about"] == "no_majority").map(warning_line)
}

/// The request for [`rate`] and [`rates`].
pub(crate) const RECENT_ACTIVITY: &str = "activity?last=3";

/// Per second, from the first sample to the last.
pub(crate) fn rate(node: &Value, counter: &str) -> Option<f64> {
    let ends = |name: &str| {
        let list = node[name].as_array()?;
        Some((list.first()?.as_u64()?, list.last()?.as_u64()?))
    };
    let (from, to) = ends(counter)?;
    let (began, ended) = ends("at")?;
    (ended > began && to >= from).then(|| (to - from) as f64 * 1_000.0 / (ended - began) as f64)
}

/// The node's name and connections, messages per second from and to clients, CPU and memory.
pub(crate) fn rates(node: &Value) -> Vec<String> {
    let last = |name: &str| node[name].as_array().and_then(|list| list.last()?.as_u64());
    let shown = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    vec![
        cell(&node["node"]),
        shown(last("connections").map(|count| count.to_string())),
        shown(rate(node, "messages_received").map(|rate| format!("{rate:.0}"))),
        shown(rate(node, "messages_sent").map(|rate| format!("{rate:.0}"))),
        shown(rate(node, "cpu").map(|used| format!("{:.0} %", used / 10.0))),
        shown(last("memory").map(|bytes| format!("{} MiB", bytes >> 20))),
    ]
}
