//! How this node comes up in the cluster: it is given a new epoch.

use prost::Message as _;
use rollcall_proto::ids::NodeEpoch;
use rollcall_proto::schema::roster::{Batch, Command, Found, NodeUp, command, outcome};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::consensus::leader_client::LeaderClient;
use crate::consensus::propose::RosterQueue;
use crate::replica::pending::Asked;

impl RosterQueue {
    /// Brings this node up with a new epoch.
    pub(super) async fn arrive(&self, leader_client: &mut LeaderClient) {
        if self.has_left() {
            tracing::info!("this node is leaving the cluster and holds nothing any more: it does not come up again");
            return sleep(self.config.node_timeout).await;
        }
        let boot = rand::random::<u64>() | 1;
        let commands = [
            command::Kind::Found(Found {
                cluster_id: rand::random::<u64>() | 1,
                limits: Some(self.config.limits),
                shards: self.config.shards,
                replicas: self.config.replicas,
            }),
            command::Kind::NodeUp(NodeUp {
                boot,
                name: self.config.node_name.clone(),
                mqtt_address: self.config.mqtt_address.clone(),
                rpc_address: self.config.rpc_advertise.clone(),
                http_address: self.config.http_address.clone(),
                version: self.config.version.clone(),
            }),
        ];
        let (asked, mut answers): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .map(|kind| {
                let (reply, answer) = oneshot::channel();
                (Asked::new(Box::new(Command { kind: Some(kind) }), reply), answer)
            })
            .unzip();
        let commands = self.replica.pending.put(NodeEpoch(0), boot, asked);
        let batch = Batch { node: self.replica.me().0, number: boot, commands, ..Batch::default() };
        leader_client.offer(batch.encode_to_vec().into(), self.replica.pending.flight(), |_| {}).await;
        let Some(answer) = answers.pop() else { return };
        match answer.await.map(|answer| answer.outcome) {
            Ok(outcome::Kind::NodeEpoch(granted)) => {
                tracing::info!(epoch = granted.epoch, "this node is up in the cluster");
            }
            Ok(outcome::Kind::Conflict(conflict)) => {
                tracing::error!(why = conflict.why, "the cluster refuses this node; give it another node.name");
                sleep(self.config.node_timeout).await;
            }
            Ok(other) => tracing::warn!(?other, "an unexpected answer to this node's arrival"),
            Err(_) => {}
        }
    }

    /// Whoever was drained to leave may be started again at once by what looks after processes. Coming up would hold up its
    /// removal.
    fn has_left(&self) -> bool {
        let me = self.replica.me();
        let roster = self.replica.roster();
        let holds = roster.placements().iter().any(|placement| placement.is_on(me));
        roster.node(me).is_some_and(|node| node.leaving) && !holds
    }
}
