//! The recoveries that lose the end of some groups' logs, or whole shards, while other groups remember everything.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rollcall_chaos::net::LinkCondition;
use rollcall_simulator::clock;

use super::ProcedureRun;
use super::nodes::{MAX_NODES, ShardStatus};

impl ProcedureRun<'_> {
    /// Recovers a shard from a replica that was stopped earlier. The nodes without that shard survive too, and are current.
    pub(super) async fn recover_with_outdated_shard(&mut self) -> anyhow::Result<()> {
        self.messages.pause().await;
        let shards = self.nodes.shards().await?;
        let holders = &shards.choose(&mut rand::rng()).context("there are no shards")?.nodes;
        let outdated = *holders.iter().choose(&mut rand::rng()).context("a shard has no replica")?;
        self.nodes.cluster.kill(&[outdated]).await?;
        self.load.run_lost_round(&self.nodes.mqtt_ports_without(&[outdated])).await;

        let mut survivors: Vec<usize> = self.nodes.members.difference(holders).copied().collect();
        survivors.push(outdated);
        self.recover_from(&survivors).await
    }

    /// Recovers from a node that was cut off from the roster's leader, but has followed the leaders of other groups.
    pub(super) async fn recover_with_outdated_roster(&mut self) -> anyhow::Result<()> {
        self.messages.pause().await;
        let leaders = self.nodes.cluster.leaders(self.nodes.any_member()).await?;
        let leader = *leaders.get("roster").context("the roster has no leader")?;
        let shards = self.nodes.shards().await?;
        let current_shard_count = |node: &usize| {
            let stays_current = |shard: &&ShardStatus| {
                shard.nodes.contains(node) && leaders.get(&shard.name).is_some_and(|led| ![leader, *node].contains(led))
            };
            shards.iter().filter(stays_current).count()
        };
        let followers = self.some_members(self.nodes.members.len()).into_iter().filter(|node| *node != leader);
        let survivor = followers.max_by_key(current_shard_count).context("the roster has no follower")?;
        self.nodes.cluster.set_link(leader, survivor, LinkCondition::CUT)?;
        self.nodes.cluster.set_link(survivor, leader, LinkCondition::CUT)?;
        self.load.run_lost_round(&self.nodes.mqtt_ports_without(&[leader, survivor])).await;
        self.recover_from(&[survivor]).await
    }

    /// Loses all nodes of one shard, which has often seen sessions reconnect and make clean starts just before.
    pub(super) async fn lose_shard(&mut self) -> anyhow::Result<()> {
        if rand::random() {
            self.load.run_lost_round(&self.nodes.mqtt_ports_without(&[])).await;
        }
        let shards = self.nodes.shards().await?;
        self.lose_nodes_of(shards.choose(&mut rand::rng()).context("there are no shards")?).await
    }

    /// Splits shards with queued messages, and adds nodes to which the children can move. The messages are consumed, and
    /// then all replicas of one child are lost. Its parent may still have them in its snapshot and log.
    pub(super) async fn lose_child_shard(&mut self) -> anyhow::Result<()> {
        // With few new entries, the parent takes no snapshot.
        self.messages.pause().await;
        self.load.publish_round(&self.nodes.mqtt_ports_without(&[])).await?;
        let before = self.nodes.shards().await?;
        self.split_to(before.len() + 2).await?;
        self.join_empty_nodes(MAX_NODES)?;
        self.wait_for_all_splits().await?;
        self.load.collect_round(&self.nodes.mqtt_ports_without(&[])).await?;

        let shards = self.nodes.shards().await?;
        let is_child = |shard: &&ShardStatus| before.iter().all(|old| old.name != shard.name);
        let (children, parents): (Vec<_>, Vec<_>) = shards.iter().partition(is_child);
        let spared_parent_count =
            |child: &&ShardStatus| parents.iter().filter(|parent| parent.nodes != child.nodes).count();
        let child = children.iter().copied().max_by_key(spared_parent_count);
        self.lose_nodes_of(child.context("no shard has split")?).await
    }

    async fn lose_nodes_of(&mut self, shard: &ShardStatus) -> anyhow::Result<()> {
        // All replicas are equal after a quiet moment, so the other shards lose nothing.
        self.messages.pause().await;
        let survivors: Vec<usize> = self.nodes.members.difference(&shard.nodes).copied().collect();
        ensure!(!survivors.is_empty(), "{} is on all nodes", shard.name);
        self.recover_from(&survivors).await
    }

    /// Stops all nodes, and recovers from these. They must have all that was acknowledged outside a lost round.
    async fn recover_from(&mut self, survivors: &[usize]) -> anyhow::Result<()> {
        self.kill_all().await?;
        self.nodes.cluster.heal_network()?;
        let plan = self.recover_disks(survivors).await?;
        let incomplete = BTreeSet::from_iter(plan.incomplete_shards());
        let groups: Vec<_> = plan.groups.iter().map(|group| (group.name(), group.surviving, group.index)).collect();
        eprintln!("{:.3?}: {survivors:?} survive with {groups:?}, and without {incomplete:?}", clock::now());
        if !incomplete.is_empty() {
            self.messages.excuse(|_| true);
        }
        // A lost shard starts empty, so only a partial copy can have messages that were consumed long ago.
        if incomplete.len() > plan.lost_shards.len() {
            self.load.excuse_repeats();
        }
        self.rebuild_from(survivors).await
    }
}
