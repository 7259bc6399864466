//! Registers this node as up in the roster, which gives it a new node epoch. Before that, it raises a feature level
//! that is too low.

use prost::Message as _;
use rollcall_schema::ids::NodeEpoch;
use rollcall_schema::roster::{InitCluster, NodeUp, RosterBatch, RosterCommand, roster_command, roster_outcome};
use rollcall_state::roster::level::{MIN_LEVEL, raise_commands};
use rollcall_state::roster::upgrade::finalize_command;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::consensus::leader_client::LeaderClient;
use crate::consensus::propose::BatchSequencer;
use crate::consensus::roster_queue::RosterQueue;
use crate::node::level::supported_level;
use crate::replica::pending::RosterProposal;

impl RosterQueue {
    /// Proposes `NodeUp` and waits for the outcome. The same batch initializes the roster if the cluster is new. The
    /// caller repeats this until the node has an epoch.
    pub(super) async fn register_node(&self, sequencer: &mut BatchSequencer) {
        if self.has_left() {
            tracing::info!("not registering this node: it is being removed and holds no shards");
            return sleep(self.config.node_timeout).await;
        }
        // Without an epoch there are no batch numbers yet, so a random one identifies this attempt.
        let boot_id = rand::random::<u64>() | 1;
        let commands = vec![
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
        match self.propose_directly(&mut sequencer.leader_client, NodeEpoch(0), boot_id, commands).await {
            Some(roster_outcome::Kind::NodeEpoch(granted)) => {
                if !self.replica.is_up() {
                    self.raise_level(sequencer, granted.epoch()).await;
                }
                if self.replica.is_up() {
                    tracing::info!(epoch = granted.epoch, "this node is up in the cluster");
                }
            }
            Some(roster_outcome::Kind::Conflict(conflict)) => {
                tracing::error!(reason = conflict.reason, "the cluster refuses this node; give it another node.name");
                sleep(self.config.node_timeout).await;
            }
            Some(other) => tracing::warn!(?other, "unexpected outcome for node registration"),
            None => {}
        }
    }

    /// Raises the level to [`MIN_LEVEL`] with the first batch of `epoch`. The replica adopts the epoch when it has applied that
    /// batch, so no other task can propose anything before.
    ///
    /// This needs a majority, not every member. One that is away cannot return with a version that lacks the level, because
    /// [its peers refuse it](crate::transport::outdated). The change is an ordinary log entry, so every replica converts
    /// its state at the same position, however far its own log had come.
    async fn raise_level(&self, sequencer: &mut BatchSequencer, epoch: NodeEpoch) {
        let (level, is_new) = {
            let roster = self.replica.roster();
            (roster.level(), roster.has_initial_level())
        };
        // If another node has been faster, the last step changes nothing, but still starts this node's epoch.
        let mut commands: Vec<_> = raise_commands(level.min(MIN_LEVEL - 1), MIN_LEVEL).collect();
        // A new cluster has no earlier version to go back to. Its leader takes the remaining steps without a wait.
        if is_new && supported_level() > MIN_LEVEL {
            commands.push(roster_command::Kind::SetRegistryEntry(finalize_command(supported_level())));
        }
        tracing::info!(from = level, to = MIN_LEVEL, "raising feature level");
        sequencer.start_epoch(epoch);
        let number = sequencer.next_number();
        self.propose_directly(&mut sequencer.leader_client, epoch, number, commands).await;
    }

    /// Proposes a batch past the queue, and returns the outcome of its last command once this node has applied it.
    async fn propose_directly(
        &self,
        leader_client: &mut LeaderClient,
        epoch: NodeEpoch,
        number: u64,
        commands: Vec<roster_command::Kind>,
    ) -> Option<roster_outcome::Kind> {
        let (proposals, mut responses): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .map(|kind| {
                let (reply, response) = oneshot::channel();
                (RosterProposal::new(Box::new(RosterCommand { kind: Some(kind) }), reply), response)
            })
            .unzip();
        let commands = self.replica.pending.start(epoch, number, proposals);
        let node = self.replica.node_id().0;
        let batch = RosterBatch { node, node_epoch: epoch.0, number, commands, ..RosterBatch::default() };
        let in_flight = self.replica.pending.in_flight();
        leader_client
            .propose_until_settled((epoch, number), batch.encode_to_vec().into(), in_flight, false, |_| {})
            .await;
        responses.pop()?.await.ok().map(|response| response.outcome)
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
