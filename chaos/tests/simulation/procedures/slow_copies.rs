//! A node needs long to copy its shards, as it would with a backlog of gigabytes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use rollcall_chaos::api::Method;
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::PublishPacket;
use rollcall_simulator::network::NETWORK;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::ProcedureRun;
use super::nodes::{POLL_INTERVAL, has_caught_up};
use crate::accidents::clients::{SESSION_COUNT, connect_packet, publish_and_wait, qos1_message};

const BULK_TOPIC_COUNT: usize = 12;
const BULK_MESSAGE_BYTES: usize = 40 << 10;
/// Long enough for the shards to take snapshots, which are sent on connections of their own.
const SNAPSHOT_TIME: Duration = Duration::from_secs(2);
const COPY_TIME: Duration = Duration::from_secs(6);

impl ProcedureRun<'_> {
    /// Fails if a returning node counts as a replica before it has what was stored while it was away.
    pub(super) async fn restart_with_slow_copies(&mut self) -> anyhow::Result<()> {
        let members = self.some_members(2);
        let returning = members[0];
        let observer = members[1];
        self.nodes.cluster.drain(returning).await?;
        self.retain_bulk(observer, BULK_MESSAGE_BYTES).await?;
        let required = self.applied_indexes(observer).await?;
        sleep(SNAPSHOT_TIME).await;

        NETWORK.lock().slow_receiver = Some(returning);
        self.nodes.cluster.spawn(returning)?;
        let deadline = Instant::now() + COPY_TIME;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let groups = self.nodes.groups_on(observer).await?;
            let Ok(applied) = self.applied_indexes(returning).await else { continue };
            for group in groups.iter().filter(|group| has_caught_up(group, returning)) {
                let name = group["group"].to_string();
                let has_all = applied.get(&name).is_none_or(|applied| Some(applied) >= required.get(&name));
                ensure!(has_all, "P9: node-{returning} counts for {name} with {applied:?} of {required:?}");
            }
        }
        self.finish_slow_copies(observer).await
    }

    /// Fails if a new node serves clean sessions while it copies its shards, but no persistent ones.
    pub(super) async fn grow_with_slow_copies(&mut self) -> anyhow::Result<()> {
        let existing = self.nodes.any_member();
        self.retain_bulk(existing, BULK_MESSAGE_BYTES).await?;
        sleep(SNAPSHOT_TIME).await;
        let new = self.nodes.unused_node().context("there is no machine left")?;
        NETWORK.lock().slow_receiver = Some(new);
        self.join_empty(new, existing)?;

        let port = self.nodes.mqtt_port(new);
        let connect = async |session: usize, is_persistent: bool| {
            let packet = connect_packet(format!("visitor-{session}"), is_persistent);
            MqttConnection::connect(port, &packet).await.map(drop)
        };
        let deadline = Instant::now() + COPY_TIME;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            if self.nodes.cluster.api.call(new, Method::GET, "/readyz", None).await.is_ok()
                && let Err(error) = try_join_all((0..SESSION_COUNT).map(|session| connect(session, true))).await
            {
                // A log is copied over the node's main connection, and then holds up everything.
                let serves_clean_sessions = connect(SESSION_COUNT, false).await.is_ok();
                ensure!(!serves_clean_sessions, "node-{new} is ready, but not for a persistent session: {error}");
            }
        }
        self.finish_slow_copies(existing).await
    }

    async fn finish_slow_copies(&mut self, node: usize) -> anyhow::Result<()> {
        NETWORK.lock().slow_receiver = None;
        self.nodes.wait_until_settled().await?;
        self.retain_bulk(node, 0).await
    }

    /// Retains messages of this size in all shards. Empty ones delete them.
    async fn retain_bulk(&self, node: usize, bytes: usize) -> anyhow::Result<()> {
        let port = self.nodes.mqtt_port(node);
        let mut publisher = MqttConnection::connect(port, &connect_packet("bulk".into(), false)).await?;
        for number in 0..BULK_TOPIC_COUNT {
            let message = PublishPacket { retain: true, ..qos1_message(&format!("bulk/{number}"), vec![0; bytes]) };
            publish_and_wait(&mut publisher, &message).await?;
        }
        publisher.disconnect().await;
        Ok(())
    }

    /// Returns how far a node has applied each group of which it has a replica.
    async fn applied_indexes(&self, node: usize) -> anyhow::Result<BTreeMap<String, u64>> {
        let groups = self.nodes.groups_on(node).await?;
        let applied = |group: &Value| Some((group["group"].to_string(), group["applied"].as_u64()?));
        Ok(groups.iter().filter(|group| group["held"] == true).filter_map(applied).collect())
    }
}
