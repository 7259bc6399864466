//! One connection of the simulated broker, from its granted claim to its release.

use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::Message;
use rollcall_proto::schema::roster::{Reason, Release, Subscription, SubscriptionOptions};
use rollcall_proto::schema::shard::Acknowledge;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::timeout;

use super::{BrokerPacket, ClientPacket, CloseReason, SimBroker, SimConnect};
use crate::cluster::{Cluster, SubscribeOutcome};
use crate::shard::{InboxReader, ReadLimit};
use crate::{ShardResponseFuture, SubscriptionLimits};

/// The number of messages read from the inbox at a time.
const INBOX_READ_BATCH: usize = 16;
/// How long a closing connection waits for its final acknowledgement to be committed, and for a takeover to complete.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of one page of retained messages.
const RETAINED_PAGE_LIMIT: ReadLimit = ReadLimit { messages: 16, bytes: usize::MAX };

/// A connection that owns its session.
pub(super) struct SimSession {
    /// The number of the connection on its node.
    pub number: u64,
    pub connect: SimConnect,
    pub epoch: Epoch,
    pub inbox: Option<InboxReader>,
    /// The highest inbox position that was sent to the client.
    pub sent_up_to: u64,
}

impl SimSession {
    /// Handles packets and deliveries until the connection ends, and then releases the session.
    pub(super) async fn run(
        mut self,
        broker: &SimBroker,
        mut incoming: UnboundedReceiver<(String, Bytes)>,
        mut ended: UnboundedReceiver<CloseReason>,
    ) {
        let mut has_backlog = self.inbox.is_some();
        let close_reason = loop {
            let changed = async {
                match &self.inbox {
                    _ if has_backlog => {}
                    Some(inbox) => inbox.changed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(close_reason) = ended.recv() => break self.resolve_close_reason(close_reason),
                packet = self.connect.from_client.recv() => match packet {
                    None => break CloseReason::ClientDropped,
                    Some(ClientPacket::Disconnect) => break CloseReason::ClientDisconnected,
                    Some(packet) => {
                        let responses = tokio::select! {
                            biased;
                            Some(close_reason) = ended.recv() => break self.resolve_close_reason(close_reason),
                            responses = self.handle_packet(broker, packet) => responses,
                        };
                        responses.into_iter().for_each(|response| drop(self.connect.to_client.send(response)));
                    }
                },
                Some((topic, payload)) = incoming.recv() => {
                    drop(self.connect.to_client.send(BrokerPacket::Message { topic, payload, position: None }));
                }
                () = changed => has_backlog = self.deliver_from_inbox(),
            }
        };
        self.release(broker, ended, close_reason).await;
    }

    /// Returns the actual cause of a close. In a takeover, the client may already have disconnected, and that takes
    /// precedence.
    fn resolve_close_reason(&mut self, close_reason: CloseReason) -> CloseReason {
        if close_reason != CloseReason::TakenOver {
            return close_reason;
        }
        loop {
            match self.connect.from_client.try_recv() {
                Ok(ClientPacket::Disconnect) => return CloseReason::ClientDisconnected,
                Ok(_) => {}
                Err(TryRecvError::Disconnected) => return CloseReason::ClientDropped,
                Err(TryRecvError::Empty) => return close_reason,
            }
        }
    }

    /// Handles one packet, and returns the packets to send back.
    async fn handle_packet(&self, broker: &SimBroker, packet: ClientPacket) -> Vec<BrokerPacket> {
        let cluster = &broker.cluster;
        let client_id = &*self.connect.client_id;
        match packet {
            ClientPacket::Subscribe { filter, qos } => {
                let options = Some(SubscriptionOptions { qos: qos as u32, ..SubscriptionOptions::default() });
                let subscriptions = vec![Subscription { filter: filter.clone(), options }];
                match cluster.subscribe(client_id, self.epoch, subscriptions, SubscriptionLimits::UNLIMITED).await {
                    Ok(SubscribeOutcome::Accepted { .. }) => self.read_retained(broker, &filter).await,
                    Ok(SubscribeOutcome::LimitExceeded) | Err(_) => vec![BrokerPacket::Subscribed(false)],
                }
            }
            ClientPacket::Unsubscribe(filter) => {
                let done = cluster.unsubscribe(client_id, self.epoch, vec![filter]).await;
                vec![BrokerPacket::Unsubscribed(done.is_ok())]
            }
            ClientPacket::Publish { topic, payload, qos, retain } => {
                let topic = topic.into();
                let publisher = client_id.into();
                let message = Message {
                    topic,
                    payload,
                    qos,
                    retain,
                    properties: None,
                    publisher,
                    expires_at: None,
                    retained_index: 0,
                    recipient: None,
                };
                if retain && cluster.is_disk_too_full_to_retain(&message) {
                    return vec![BrokerPacket::Published(false)];
                }
                // A failed publish gets no response, so that the client sends it again.
                broker.publish(message, self.number).await.map_or(Vec::new(), |()| vec![BrokerPacket::Published(true)])
            }
            ClientPacket::Acknowledge(position) => {
                self.propose_acknowledge(cluster, vec![position], false);
                Vec::new()
            }
            ClientPacket::Ping => vec![BrokerPacket::Pong],
            ClientPacket::Disconnect => Vec::new(),
        }
    }

    /// Returns the SUBACK followed by the matching retained messages, which are read after the subscription's barrier.
    async fn read_retained(&self, broker: &SimBroker, filter: &str) -> Vec<BrokerPacket> {
        let mut responses = vec![BrokerPacket::Subscribed(true)];
        // There is only one shard.
        let shard = broker.cluster.shard_of(filter);
        let mut after = None::<String>;
        let read_point = loop {
            if let Ok(read_point) = broker.cluster.retained_read_point(shard).await {
                break read_point;
            }
        };
        loop {
            let page = broker
                .cluster
                .read_retained_page(shard, filter, after.as_deref(), RETAINED_PAGE_LIMIT, read_point)
                .await;
            let Ok(page) = page else { continue };
            responses.extend(page.messages.iter().map(|message| BrokerPacket::Message {
                topic: message.topic.to_string(),
                payload: message.payload.clone(),
                position: None,
            }));
            after = page.next;
            if after.is_none() {
                return responses;
            }
        }
    }

    /// Sends the next messages from the inbox to the client. Returns whether there may be more.
    fn deliver_from_inbox(&mut self) -> bool {
        let Some(inbox) = &mut self.inbox else { return false };
        let Ok(messages) = inbox.read(INBOX_READ_BATCH) else { return false };
        let more = messages.len() == INBOX_READ_BATCH;
        for message in messages {
            self.sent_up_to = self.sent_up_to.max(message.position);
            let Some(body) = &message.message else { continue };
            let topic = body.topic.to_string();
            let payload = body.payload.clone();
            drop(self.connect.to_client.send(BrokerPacket::Message {
                topic,
                payload,
                position: Some(message.position),
            }));
        }
        more
    }

    /// Proposes the delivery progress to the inbox's shard. Returns `None` if the session has no inbox.
    fn propose_acknowledge(&self, cluster: &Cluster, completed: Vec<u64>, closed: bool) -> Option<ShardResponseFuture> {
        let inbox = self.inbox.as_ref()?;
        let record = Acknowledge {
            client_id: self.connect.client_id.clone(),
            incarnation: inbox.incarnation().0,
            epoch: self.epoch.0,
            completed,
            sent_up_to: self.sent_up_to,
            closed,
            ..Acknowledge::default()
        };
        Some(cluster.acknowledge(inbox.shard(), record))
    }

    /// Ends the connection: records its final progress, then releases the session or reports the end to the connection
    /// that takes over.
    pub(super) async fn release(
        self,
        broker: &SimBroker,
        mut ended: UnboundedReceiver<CloseReason>,
        close_reason: CloseReason,
    ) {
        let cluster = &broker.cluster;
        // This mirrors how a real connection ends.
        let is_owner = cluster.roster().is_owned_at(&self.connect.client_id, self.epoch);
        let reason = match close_reason {
            CloseReason::TakenOver => Reason::Takeovered,
            CloseReason::OwnershipLost if !is_owner => {
                return drop(self.connect.to_client.send(BrokerPacket::TakenOver));
            }
            CloseReason::OwnershipLost | CloseReason::Fenced => Reason::ServerInternalError,
            CloseReason::Drained => Reason::GoAway,
            CloseReason::ClientDisconnected => Reason::Normal,
            CloseReason::ClientDropped => Reason::TcpClosed,
        };
        let closes_after_release =
            matches!(close_reason, CloseReason::ClientDisconnected | CloseReason::Drained | CloseReason::TakenOver);
        if !closes_after_release {
            // Close at once, without waiting for the cluster.
            let closed = BrokerPacket::Closed(turmoil::sim_elapsed().unwrap_or_default());
            drop(self.connect.to_client.send(closed));
        }
        if let Some(commit) = self.propose_acknowledge(cluster, Vec::new(), true) {
            // The next connection resends whatever is not recorded.
            drop(timeout(FINAL_ACK_TIMEOUT, commit).await);
        }
        let client_id = self.connect.client_id;
        let to_client = self.connect.to_client;
        let reason = reason.into();
        let discard_will = close_reason == CloseReason::ClientDisconnected;
        let release = Release { client_id, epoch: self.epoch.0, reason, discard_will, ..Release::default() };
        let successors = broker.connections.take_successors(self.number).into_iter();
        let is_awaited = successors.filter_map(|successor| successor.send(release.clone()).ok()).count() > 0;
        let lost = async {
            while ended.recv().await.is_some_and(|close_reason| close_reason != CloseReason::OwnershipLost) {}
        };
        if !is_awaited || timeout(FINAL_ACK_TIMEOUT, lost).await.is_err() {
            // No takeover has completed, so release the session here.
            let reason = if close_reason == CloseReason::TakenOver {
                Reason::ServerInternalError.into()
            } else {
                release.reason
            };
            cluster.release(Release { reason, ..release }).await;
        }
        match close_reason {
            CloseReason::Drained => drop(to_client.send(BrokerPacket::GoAway)),
            CloseReason::TakenOver => drop(to_client.send(BrokerPacket::TakenOver)),
            CloseReason::OwnershipLost
            | CloseReason::Fenced
            | CloseReason::ClientDisconnected
            | CloseReason::ClientDropped => {}
        }
    }
}
