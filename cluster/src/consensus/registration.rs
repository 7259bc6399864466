//! Registers this node as up in the roster, which gives it a new node epoch.

use prost::Message as _;
use rollcall_schema::ids::NodeEpoch;
use rollcall_schema::roster::{InitCluster, NodeUp, RosterBatch, RosterCommand, roster_command, roster_outcome};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::consensus::leader_client::LeaderClient;
use crate::consensus::roster_queue::RosterQueue;
use crate::replica::pending::RosterProposal;

impl RosterQueue {
    /// Proposes `NodeUp` and waits for the outcome. The same batch initializes the roster if the cluster is new.
    pub(super) async fn register_node(&self, leader_client: &mut LeaderClient) {
        if self.has_left() {
            tracing::info!("not registering this node: it is being removed and holds no shards");
            return sleep(self.config.node_timeout).await;
        }
        // Without an epoch there are no batch numbers yet, so a random one identifies this attempt.
        let boot_id = rand::random::<u64>() | 1;
        let commands = [
            roster_command::Kind::InitCluster(InitCluster {
                cluster_id: rand::random::<u64>() | 1,
                limits: Some(self.config.limits),
                shards: self.config.shards,
                replicas: self.config.replicas,
            }),
            roster_command::Kind::NodeUp(NodeUp {
                boot_id,
                name: self.config.node_name.clone(),
                mqtt_address: self.config.mqtt_address.clone(),
                rpc_address: self.config.rpc_advertise.clone(),
                http_address: self.config.http_address.clone(),
                version: self.config.version.clone(),
            }),
        ];
        let (proposals, mut responses): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .map(|kind| {
                let (reply, response) = oneshot::channel();
                (RosterProposal::new(Box::new(RosterCommand { kind: Some(kind) }), reply), response)
            })
            .unzip();
        let commands = self.replica.pending.start(NodeEpoch(0), boot_id, proposals);
        let batch = RosterBatch { node: self.replica.node_id().0, number: boot_id, commands, ..RosterBatch::default() };
        leader_client
            .propose_until_settled(
                (NodeEpoch(0), boot_id),
                batch.encode_to_vec().into(),
                self.replica.pending.in_flight(),
                false,
                |_| {},
            )
            .await;
        let Some(response) = responses.pop() else { return };
        match response.await.map(|response| response.outcome) {
            Ok(roster_outcome::Kind::NodeEpoch(granted)) => {
                tracing::info!(epoch = granted.epoch, "this node is up in the cluster");
            }
            Ok(roster_outcome::Kind::Conflict(conflict)) => {
                tracing::error!(reason = conflict.reason, "the cluster refuses this node; give it another node.name");
                sleep(self.config.node_timeout).await;
            }
            Ok(other) => tracing::warn!(?other, "unexpected outcome for node registration"),
            Err(_) => {}
        }
    }

    /// Returns whether this node is being removed and holds no shards any more.
    ///
    /// A process supervisor may restart a node right after it was drained for its removal. Registering again would
    /// delay the removal.
    fn has_left(&self) -> bool {
        let me = self.replica.node_id();
        let roster = self.replica.roster();
        let holds_shards = roster.shards().placements().iter().any(|placement| placement.is_on(me));
        roster.nodes().get(me).is_some_and(|node| node.leaving) && !holds_shards
    }
}
