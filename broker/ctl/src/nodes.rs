//! Limits, draining, rebalancing and removing nodes, with their progress.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use rollcall_terminal::{bar, cell, spinner};
use serde_json::{Value, json};

use super::error::Error;
use super::node::{Node, encoded};

/// Between two requests for the progress.
const POLL: Duration = Duration::from_millis(200);
/// The clients have settled when the numbers of connections have not changed for so long.
const SETTLED: Duration = Duration::from_secs(2);
/// How long to wait for clients that were sent to another node.
const MOVING: Duration = Duration::from_secs(300);
/// How long to wait if no node answers.
const PATIENCE: Duration = Duration::from_secs(30);

/// Each option is a number of connections, or `none`.
#[derive(Debug, Args)]
pub(super) struct LimitChange {
    /// The most connections of the whole cluster
    #[arg(long, value_name = "NUMBER|none", value_parser = limit)]
    max_connections: Option<Limit>,
    /// The most connections of each node
    #[arg(long, value_name = "NUMBER|none", value_parser = limit)]
    max_connections_per_node: Option<Limit>,
}

#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

fn limit(text: &str) -> Result<Limit, &'static str> {
    match text {
        "none" => Ok(Limit(None)),
        number => number.parse().map(|number| Limit(Some(number))).map_err(|_| "a whole number, or none"),
    }
}

impl Node<'_> {
    /// Changes the limits that are given, and prints all of them.
    pub(super) fn limits(&self, change: &LimitChange) -> Result<(), Error> {
        let given = [
            ("max_connections", change.max_connections),
            ("max_connections_per_node", change.max_connections_per_node),
        ];
        let mut limits = self.get("limits")?;
        if given.iter().any(|(_, limit)| limit.is_some()) {
            given.iter().filter_map(|(name, limit)| Some((name, (*limit)?))).for_each(|(name, Limit(limit))| {
                limits[name] = json!(limit);
            });
            limits = self.read("limits", self.send_json("PUT", "limits", &limits)?)?;
        }
        self.print(&limits, |limits| {
            for (name, _) in given {
                println!(
                    "{name}: {}",
                    limits[name].as_u64().map_or_else(|| "none".to_owned(), |limit| limit.to_string())
                );
            }
        });
        Ok(())
    }

    /// With `wait`, returns when the node has stopped.
    pub(super) fn drain(&self, name: &str, wait: bool) -> Result<(), Error> {
        let before = self.get("nodes")?;
        self.send("POST", &format!("nodes/{}/drain", encoded(name)), "application/json")?;
        if !wait {
            self.tell(name, "is asked to drain");
            return Ok(());
        }
        let connections = named(&before, name).map_or(0, |node| node["connections"].as_u64().unwrap_or(0));
        let bar = bar(connections, "{prefix} {wide_bar} {pos} of {len} clients have left, {elapsed}");
        bar.set_prefix(name.to_owned());
        self.watch(&before, |nodes| {
            let node = named(nodes, name)?;
            let left = node["connections"].as_u64().unwrap_or(0);
            bar.set_length(bar.length().unwrap_or(0).max(left));
            bar.set_position(bar.length().unwrap_or(0) - left);
            matches!(node["state"].as_str(), Some("up" | "draining")).then_some(())
        })?;
        bar.finish_and_clear();
        self.tell(name, "has stopped");
        Ok(())
    }

    /// With `wait`, returns when the node is no longer listed.
    pub(super) fn remove(&self, name: &str, wait: bool) -> Result<(), Error> {
        let before = self.get("nodes")?;
        self.send("DELETE", &format!("nodes/{}", encoded(name)), "application/json")?;
        if !wait {
            self.tell(name, "is leaving the cluster");
            return Ok(());
        }
        let bar = spinner("{prefix} {spinner} {msg}, {elapsed}");
        bar.set_prefix(name.to_owned());
        self.watch(&before, |nodes| {
            let node = named(nodes, name).filter(|node| node["leaving"] == true)?;
            bar.set_message(match node["state"].as_str() {
                Some("up") => "its replicas move to other nodes",
                Some("draining") => "its clients move to other nodes",
                _ => "it has stopped; its replicas move to other nodes",
            });
            Some(())
        })?;
        bar.finish_and_clear();
        self.tell(name, "is no longer a member of the cluster");
        Ok(())
    }

    /// Removes this node and those with higher numbers, one after the other.
    pub fn remove_from(&self, lowest: &str) -> Result<(), Error> {
        let (stem, lowest) = numbered(lowest).ok_or_else(|| Error::NoNumber(lowest.to_owned()))?;
        let nodes = self.get("nodes")?;
        let names = nodes["items"].as_array().into_iter().flatten().filter_map(|node| node["name"].as_str());
        let mut numbers: Vec<u64> = names
            .filter_map(numbered)
            .filter(|(other, number)| *other == stem && *number >= lowest)
            .map(|(_, n)| n)
            .collect();
        numbers.sort_unstable();
        numbers.dedup();
        if numbers.is_empty() && !self.json {
            println!("there is no {stem}-{lowest}, and none above it");
        }
        numbers.iter().rev().try_for_each(|number| self.remove(&format!("{stem}-{number}"), true))
    }

    /// Repeats until the clients are spread evenly, or moving them changes nothing: some may return to where they were.
    pub(super) fn rebalance(&self, wait: bool) -> Result<(), Error> {
        let mut surplus = u64::MAX;
        loop {
            let before = connections(&self.get("nodes")?);
            let asked = self.ask("POST", "rebalance")?;
            let moves = asked["moves"].as_array().cloned().unwrap_or_default();
            let left: u64 = moves.iter().filter_map(|step| step["count"].as_u64()).sum();
            if self.json {
                println!("{asked}");
            } else if left == 0 {
                println!("the connections are spread evenly");
            } else {
                moves.iter().for_each(|step| {
                    println!("{} clients move from {} to {}", step["count"], cell(&step["from"]), cell(&step["to"]))
                });
            }
            if left == 0 || !wait {
                return Ok(());
            }
            if left >= surplus {
                return Err(Error::NoProgress(left));
            }
            surplus = left;
            self.settled(before.iter().sum())?;
        }
    }

    /// Waits until there are as many connections as before, and their numbers no longer change: some clients take a while to
    /// connect again, and sending more of them meanwhile would be too many. Some never return, so this ends after
    /// [`MOVING`].
    fn settled(&self, before: u64) -> Result<(), Error> {
        let asked = Instant::now();
        let mut last = connections(&self.get("nodes")?);
        let mut since = asked;
        while asked.elapsed() < MOVING && (since.elapsed() < SETTLED || last.iter().sum::<u64>() < before) {
            sleep(POLL);
            let now = connections(&self.get("nodes")?);
            if now != last {
                last = now;
                since = Instant::now();
            }
        }
        Ok(())
    }

    /// Requests the list of nodes again and again while `progress` returns `Some`. If the node that is asked is the one that
    /// stops, another one of the list `before` answers.
    fn watch(&self, before: &Value, progress: impl Fn(&Value) -> Option<()>) -> Result<(), Error> {
        let addresses =
            before["items"].as_array().into_iter().flatten().filter_map(|node| node["http_address"].as_str());
        let scheme = if self.url.starts_with("https:") { "https" } else { "http" };
        let others = addresses.map(|address| self.at(format!("{scheme}://{address}")));
        let nodes: Vec<Node<'_>> = [self.at(self.url.clone())].into_iter().chain(others).collect();
        let mut answered = Instant::now();
        loop {
            let mut failed = None;
            let found = nodes.iter().find_map(|node| match node.get("nodes") {
                Ok(found) => Some(found),
                Err(error) => {
                    failed = Some(error);
                    None
                }
            });
            match (found, failed) {
                (Some(found), _) if progress(&found).is_none() => return Ok(()),
                (Some(_), _) => answered = Instant::now(),
                (None, Some(error)) if answered.elapsed() > PATIENCE => return Err(error),
                (None, _) => {}
            }
            sleep(POLL);
        }
    }

    fn at(&self, url: String) -> Node<'_> {
        Node { agent: self.agent.clone(), url, ..*self }
    }
}

/// The connections of each node.
fn connections(nodes: &Value) -> Vec<u64> {
    nodes["items"].as_array().into_iter().flatten().filter_map(|node| node["connections"].as_u64()).collect()
}

/// `node-3` → (`node`, 3).
fn numbered(name: &str) -> Option<(&str, u64)> {
    let (stem, number) = name.rsplit_once('-')?;
    Some((stem, number.parse().ok()?))
}

/// While a node is being replaced, two have its name: this returns the one that is leaving.
fn named<'a>(nodes: &'a Value, name: &str) -> Option<&'a Value> {
    let mut of_name = nodes["items"].as_array()?.iter().filter(|node| node["name"] == name);
    let first = of_name.next()?;
    Some(of_name.find(|node| node["leaving"] == true).unwrap_or(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numbered_name_is_what_stands_before_its_last_dash_and_a_number() {
        assert_eq!(numbered("rollcall-3"), Some(("rollcall", 3)));
        assert_eq!(numbered("fleet-eu-12"), Some(("fleet-eu", 12)));
        for other in ["rollcall", "rollcall-", "rollcall-a", "rollcall3"] {
            assert_eq!(numbered(other), None, "{other}");
        }
    }
}
