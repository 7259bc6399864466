//! The QoS 2 state of a bridge. It is stored in the bridge's inbox, where the next node finds it.

use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, InboxReader, Unavailable};
use rollcall_core::router::Receipt;
use rollcall_core::router::own_session::OwnSession;
use rollcall_proto::ids::{Epoch, GroupId};
use rollcall_proto::packet::PacketId;
use rollcall_proto::schema::shard::{Acknowledge, Complete, command};

#[derive(Clone)]
pub struct Receipts {
    cluster: Cluster,
    client_id: String,
    epoch: Epoch,
    shard: GroupId,
    incarnation: Epoch,
    /// Messages up to this position may have been sent before this node took over.
    sent_before: u64,
}

impl Receipts {
    pub fn new(cluster: &Cluster, session: &OwnSession, inbox: &InboxReader) -> Self {
        Receipts {
            cluster: cluster.clone(),
            client_id: session.client_id.clone(),
            epoch: session.epoch,
            shard: inbox.shard(),
            incarnation: inbox.incarnation(),
            sent_before: inbox.state().sent,
        }
    }

    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    pub fn may_be_sent(&self, position: u64) -> bool {
        position <= self.sent_before
    }

    /// The other broker has sent a PUBREC for the messages at these positions.
    pub async fn received(&self, received: Vec<u64>) -> Result<(), Unavailable> {
        let client_id = self.client_id.clone();
        let incarnation = self.incarnation.0;
        let epoch = self.epoch.0;
        let record = Acknowledge { client_id, incarnation, epoch, received, ..Acknowledge::default() };
        self.cluster.acknowledge(self.shard, record).await.map(drop)
    }

    /// For a message that the other broker has published.
    pub fn receipt(&self, packet_id: PacketId) -> Receipt {
        Receipt { shard: self.shard, incarnation: self.incarnation, epoch: self.epoch, packet_id }
    }

    /// The other broker may use these packet ids again.
    pub async fn complete(&self, ids: &[PacketId]) -> Result<(), Unavailable> {
        let complete = |id: &PacketId| {
            let client_id = self.client_id.clone();
            let incarnation = self.incarnation.0;
            let epoch = self.epoch.0;
            let complete = Complete { client_id, incarnation, epoch, packet_id: id.get().into() };
            self.cluster.shards().submit(self.shard, command::Kind::Complete(complete))
        };
        try_join_all(ids.iter().map(complete)).await.map(drop)
    }
}
