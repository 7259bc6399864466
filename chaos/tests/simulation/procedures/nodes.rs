//! The nodes as an operator sees them: their addresses and `cluster.peers`, and whether they have become one healthy
//! cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rand::seq::IteratorRandom as _;
use rollcall_chaos::api::Method;
use rollcall_chaos::cluster::{ChaosCluster, NodeExit};
use rollcall_simulator::network::NETWORK;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::accidents::check::compare_states;
use crate::hosts;

pub const MAX_NODES: usize = 6;
/// The default of `cluster.replicas`.
pub const REPLICAS: usize = 3;
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long any wait may take. It allows for a node to be declared down, and for all its shards to move.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The ports that nodes bind, and those that they advertise in place of host names, are numbered from these.
const FIRST_BOUND_PORT: u16 = 7_000;
const FIRST_ADVERTISED_PORT: u16 = 6_000;

/// Where a node listens, and the name by which the others find it.
#[derive(Clone, Copy, Default)]
struct NodeAddress {
    bound_port: u16,
    advertised_port: u16,
}

/// A shard, as `rollcall ctl shards` lists it.
pub struct ShardStatus {
    pub name: String,
    /// The nodes that should store it.
    pub nodes: BTreeSet<usize>,
    /// The size of its messages.
    pub bytes: u64,
}

pub struct ManagedNodes<'a> {
    pub cluster: &'a mut ChaosCluster,
    /// The nodes that should be in the cluster.
    pub members: BTreeSet<usize>,
    pub compared_states: u64,
    addresses: [NodeAddress; MAX_NODES],
    address_count: u16,
    /// The nodes whose `cluster.peers` names no other node.
    without_peers: BTreeSet<usize>,
}

impl<'a> ManagedNodes<'a> {
    /// Forms a cluster of the first `size` nodes.
    pub async fn start(cluster: &'a mut ChaosCluster, size: usize) -> anyhow::Result<Self> {
        let mut nodes = ManagedNodes {
            cluster,
            members: (0..size).collect(),
            compared_states: 0,
            addresses: Default::default(),
            address_count: 0,
            without_peers: BTreeSet::new(),
        };
        (0..MAX_NODES).for_each(|node| nodes.assign_new_address(node));
        // A single node may list itself, or nothing.
        let peers = if size == 1 && rand::random() { BTreeSet::new() } else { nodes.members.clone() };
        for node in 0..size {
            nodes.set_peers(node, &peers);
            nodes.cluster.spawn(node)?;
        }
        nodes.wait_until_settled().await?;
        Ok(nodes)
    }

    pub fn mqtt_port(&self, node: usize) -> u16 {
        self.cluster.mqtt_ports()[node]
    }

    /// Returns the MQTT ports of all members but the `excluded` ones.
    pub fn mqtt_ports_without(&self, excluded: &[usize]) -> Vec<u16> {
        self.members.iter().filter(|node| !excluded.contains(node)).map(|node| self.mqtt_port(*node)).collect()
    }

    pub fn any_member(&self) -> usize {
        *self.members.iter().choose(&mut rand::rng()).unwrap()
    }

    pub fn unused_node(&self) -> Option<usize> {
        (0..MAX_NODES).find(|node| !self.members.contains(node))
    }

    pub fn has_peers(&self, node: usize) -> bool {
        !self.without_peers.contains(&node)
    }

    pub fn set_peers(&mut self, node: usize, peers: &BTreeSet<usize>) {
        let addresses: Vec<_> = peers.iter().map(|peer| loopback(self.addresses[*peer].advertised_port)).collect();
        hosts::configure(node, "cluster.peers", Value::from(addresses));
        if peers.iter().all(|peer| *peer == node) {
            self.without_peers.insert(node);
        } else {
            self.without_peers.remove(&node);
        }
    }

    /// Gives a node an address and a name that no node has had.
    pub fn assign_new_address(&mut self, node: usize) {
        self.address_count += 1;
        let advertised_port = FIRST_ADVERTISED_PORT + self.address_count;
        self.addresses[node].advertised_port = advertised_port;
        hosts::configure(node, "cluster.rpc_advertise", loopback(advertised_port));
        self.bind_to(node, FIRST_BOUND_PORT + self.address_count);
        self.update_dns();
    }

    /// Gives each of `nodes` the address of the next. Their names still resolve as before.
    pub fn rotate_addresses(&mut self, nodes: &[usize]) {
        let mut ports: Vec<u16> = nodes.iter().map(|node| self.addresses[*node].bound_port).collect();
        ports.rotate_left(1);
        nodes.iter().zip(ports).for_each(|(node, port)| self.bind_to(*node, port));
    }

    fn bind_to(&mut self, node: usize, port: u16) {
        self.addresses[node].bound_port = port;
        hosts::configure(node, "cluster.rpc_bind", loopback(port));
    }

    /// Lets each node's name resolve to its current address.
    pub fn update_dns(&self) {
        let records = self.addresses.iter().map(|address| (address.advertised_port, address.bound_port));
        NETWORK.lock().aliases = records.collect();
    }

    /// Sends a request to any member, again and again until one accepts it. `is_done` may accept an error too.
    pub async fn request(&mut self, method: Method, path: &str, is_done: impl Fn(u16) -> bool) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let response = self.cluster.api.send(self.any_member(), method.clone(), path, None).await;
            if response.as_ref().is_ok_and(|(status, _)| status.is_success() || is_done(status.as_u16())) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{method} {path} keeps failing: {response:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops a node gracefully, calls `change`, and waits until the node is ready again.
    pub async fn restart(&mut self, node: usize, change: impl FnOnce()) -> anyhow::Result<()> {
        self.cluster.drain(node).await?;
        change();
        self.cluster.spawn(node)?;
        self.cluster.wait_until_ready(node).await
    }

    pub async fn download_backup(&self) -> anyhow::Result<Vec<u8>> {
        self.cluster.api.download(self.any_member(), "backup").await
    }

    /// Waits until the members are one cluster, in which they are ready and hold all replicas.
    pub async fn wait_until_settled(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            sleep(POLL_INTERVAL).await;
            self.restart_diverged_nodes()?;
            let Err(reason) = self.check_settled().await else { break };
            ensure!(Instant::now() < deadline, "the cluster has not settled in {SETTLE_TIMEOUT:?}: {reason:#}");
        }
        self.compared_states += compare_states(&self.cluster.api, MAX_NODES).await?.compared_count;
        Ok(())
    }

    /// Does what `rollcall serve` does for a node that must replace its data. Fails if a member has exited otherwise.
    fn restart_diverged_nodes(&mut self) -> anyhow::Result<()> {
        for node in self.members.clone() {
            match self.cluster.poll_exit(node)? {
                Some(NodeExit::Failed(error)) if error.starts_with("the data of this node differs") => {
                    self.cluster.spawn(node)?;
                }
                Some(exit) => bail!("node-{node} has exited: {exit:?}"),
                None => {}
            }
        }
        Ok(())
    }

    async fn check_settled(&self) -> anyhow::Result<()> {
        let api = &self.cluster.api;
        let names: Vec<String> = self.members.iter().map(|node| format!("node-{node}")).collect();
        let mut cluster_ids = BTreeSet::new();
        for node in self.members.iter().copied() {
            api.call(node, Method::GET, "/readyz", None).await?;
            let listed = api.get(node, "nodes").await?;
            let listed = items(&listed["items"])?;
            let is_settled = |member: &Value| member["state"] == "up" && member["leaving"] == false;
            let mut listed_names: Vec<_> = listed.iter().filter_map(|member| member["name"].as_str()).collect();
            listed_names.sort_unstable();
            let describe =
                |member: &Value| format!("{} {} leaving={}", member["name"], member["state"], member["leaving"]);
            ensure!(
                listed_names == names && listed.iter().all(is_settled),
                "node-{node} lists {}",
                listed.iter().map(describe).collect::<Vec<_>>().join(", ")
            );
            let view = api.get(node, "cluster?hash=false").await?;
            cluster_ids.insert(view["cluster_id"].to_string());
            items(&view["groups"])?.iter().try_for_each(|group| check_replicas(group, names.len()))?;
        }
        ensure!(cluster_ids.len() == 1, "the nodes are in different clusters: {cluster_ids:?}");
        Ok(())
    }

    pub async fn shards(&self) -> anyhow::Result<Vec<ShardStatus>> {
        let index_of = |name: &Value| name.as_str()?.strip_prefix("node-")?.parse().ok();
        let parse = |shard: &Value| {
            Some(ShardStatus {
                name: shard["name"].as_str()?.to_owned(),
                nodes: shard["nodes"].as_array()?.iter().map(index_of).collect::<Option<_>>()?,
                bytes: shard["bytes"].as_u64().unwrap_or(0),
            })
        };
        let list = self.cluster.api.get(self.any_member(), "shards").await?;
        items(&list["items"])?
            .iter()
            .map(parse)
            .collect::<Option<_>>()
            .with_context(|| format!("invalid shards: {list}"))
    }

    /// Returns the status of each Raft group, as a node reports it.
    pub async fn groups_on(&self, node: usize) -> anyhow::Result<Vec<Value>> {
        items(&self.cluster.api.get(node, "cluster?hash=false").await?["groups"]).cloned()
    }
}

/// Returns whether a node counts as a replica of a group, as it does for `rollcall ctl wait`.
pub fn has_caught_up(group: &Value, node: usize) -> bool {
    group["caught_up"].as_array().is_some_and(|names| names.contains(&format!("node-{node}").into()))
}

fn check_replicas(group: &Value, node_count: usize) -> anyhow::Result<()> {
    let voters = items(&group["voters"])?.len();
    ensure!(items(&group["caught_up"])?.len() == voters, "a replica is behind: {group}");
    let has_all = if group["group"] == "roster" {
        node_count < REPLICAS || voters >= REPLICAS
    } else {
        voters == node_count.min(REPLICAS) && items(&group["learners"])?.is_empty()
    };
    ensure!(has_all && (group["held"] == false || !group["leader"].is_null()), "a group is incomplete: {group}");
    Ok(())
}

fn items(list: &Value) -> anyhow::Result<&Vec<Value>> {
    list.as_array().with_context(|| format!("{list} is not a list"))
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}
