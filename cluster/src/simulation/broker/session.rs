//! One connection of the simulated broker, from its claim to its end.

use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::Message;
use rollcall_proto::schema::roster::{Reason, Release, Subscription, SubscriptionOptions};
use rollcall_proto::schema::shard::Acknowledge;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::timeout;

use super::{Broker, End, Hello, Reply, Says};
use crate::cluster::{Cluster, Subscribed};
use crate::shard::{InboxReader, Most};
use crate::{Answer, SubscriptionLimits};

/// Messages read out of an inbox in one turn.
const PER_TURN: usize = 16;
/// How long the last record of an inbox may take.
const RECORDING: Duration = Duration::from_secs(2);
/// Retained messages read for a subscription.
const RETAINED: Most = Most { messages: 16, bytes: usize::MAX };

/// A connection that owns its session.
pub(super) struct Session {
    pub number: u64,
    pub hello: Hello,
    pub epoch: Epoch,
    pub inbox: Option<InboxReader>,
    pub sent: u64,
}

impl Session {
    pub(super) async fn run(
        mut self,
        broker: &Broker,
        mut incoming: UnboundedReceiver<(String, Bytes)>,
        mut ended: UnboundedReceiver<End>,
    ) {
        let mut behind = self.inbox.is_some();
        let how = loop {
            let changed = async {
                match &self.inbox {
                    _ if behind => {}
                    Some(inbox) => inbox.changed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(how) = ended.recv() => break self.last_word(how),
                says = self.hello.says.recv() => match says {
                    None => break End::Vanished,
                    Some(Says::Leave) => break End::Left,
                    Some(says) => {
                        let answered = tokio::select! {
                            biased;
                            Some(how) = ended.recv() => break self.last_word(how),
                            answered = self.answer(broker, says) => answered,
                        };
                        answered.into_iter().for_each(|told| drop(self.hello.told.send(told)));
                    }
                },
                Some((topic, payload)) = incoming.recv() => {
                    drop(self.hello.told.send(Reply::Message { topic, payload, position: None }));
                }
                () = changed => behind = self.read(),
            }
        };
        self.give_back(broker, ended, how).await;
    }

    /// What the client has said until now still counts: it may have left before anybody took its session over.
    fn last_word(&mut self, how: End) -> End {
        if how != End::TakenOver {
            return how;
        }
        loop {
            match self.hello.says.try_recv() {
                Ok(Says::Leave) => return End::Left,
                Ok(_) => {}
                Err(TryRecvError::Disconnected) => return End::Vanished,
                Err(TryRecvError::Empty) => return how,
            }
        }
    }

    /// What the client is told, the answer last.
    async fn answer(&self, broker: &Broker, says: Says) -> Vec<Reply> {
        let cluster = &broker.cluster;
        let client_id = &*self.hello.client_id;
        match says {
            Says::Subscribe { filter, qos } => {
                let options = Some(SubscriptionOptions { qos: qos as u32, ..SubscriptionOptions::default() });
                let wanted = vec![Subscription { filter: filter.clone(), options }];
                match cluster.subscribe(client_id, self.epoch, wanted, SubscriptionLimits::UNLIMITED).await {
                    Ok(Subscribed::After { .. }) => self.retained(broker, &filter).await,
                    Ok(Subscribed::TooMany) | Err(_) => vec![Reply::Subscribed(false)],
                }
            }
            Says::Unsubscribe(filter) => {
                let done = cluster.unsubscribe(client_id, self.epoch, vec![filter]).await;
                vec![Reply::Unsubscribed(done.is_ok())]
            }
            Says::Publish { topic, payload, qos, retain } => {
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
                    retained_at: 0,
                    recipient: None,
                };
                if retain && cluster.has_no_room_for(&message) {
                    return vec![Reply::Published(false)];
                }
                // One that is not taken is not answered, so that its client sends it again.
                broker.publish(message, self.number).await.map_or(Vec::new(), |()| vec![Reply::Published(true)])
            }
            Says::Acknowledge(position) => {
                self.acknowledge(cluster, vec![position], false);
                Vec::new()
            }
            Says::Ping => vec![Reply::Pong],
            Says::Leave => Vec::new(),
        }
    }

    /// The retained messages that match, which are looked up after the SUBACK's barrier.
    async fn retained(&self, broker: &Broker, filter: &str) -> Vec<Reply> {
        let mut told = vec![Reply::Subscribed(true)];
        // There is only one shard.
        let shard = broker.cluster.shard_of(filter);
        let mut after = None::<String>;
        let mark = loop {
            if let Ok(mark) = broker.cluster.retained_mark(shard).await {
                break mark;
            }
        };
        loop {
            let page = broker.cluster.retained(shard, filter, after.as_deref(), RETAINED, mark).await;
            let Ok(page) = page else { continue };
            told.extend(page.messages.iter().map(|message| Reply::Message {
                topic: message.topic.to_string(),
                payload: message.payload.clone(),
                position: None,
            }));
            after = page.next;
            if after.is_none() {
                return told;
            }
        }
    }

    /// Whether there may be more.
    fn read(&mut self) -> bool {
        let Some(inbox) = &mut self.inbox else { return false };
        let Ok(messages) = inbox.read(PER_TURN) else { return false };
        let more = messages.len() == PER_TURN;
        for message in messages {
            self.sent = self.sent.max(message.position);
            let Some(body) = &message.message else { continue };
            let topic = body.topic.to_string();
            let payload = body.payload.clone();
            drop(self.hello.told.send(Reply::Message { topic, payload, position: Some(message.position) }));
        }
        more
    }

    fn acknowledge(&self, cluster: &Cluster, done: Vec<u64>, closed: bool) -> Option<Answer> {
        let inbox = self.inbox.as_ref()?;
        let record = Acknowledge {
            client_id: self.hello.client_id.clone(),
            incarnation: inbox.incarnation().0,
            epoch: self.epoch.0,
            done,
            sent: self.sent,
            closed,
            ..Acknowledge::default()
        };
        Some(cluster.acknowledge(inbox.shard(), record))
    }

    pub(super) async fn give_back(self, broker: &Broker, mut ended: UnboundedReceiver<End>, how: End) {
        let cluster = &broker.cluster;
        // As in a real connection's `end`.
        let is_held = cluster.roster().is_held(&self.hello.client_id, self.epoch);
        let reason = match how {
            End::TakenOver => Reason::Takeovered,
            End::Lost if !is_held => return drop(self.hello.told.send(Reply::TakenOver)),
            End::Lost | End::Fenced => Reason::ServerInternalError,
            End::Drained => Reason::GoAway,
            End::Left => Reason::Normal,
            End::Vanished => Reason::TcpClosed,
        };
        let waits = matches!(how, End::Left | End::Drained | End::TakenOver);
        if !waits {
            // At once, whatever the cluster says.
            let closed = Reply::Closed(turmoil::sim_elapsed().unwrap_or_default());
            drop(self.hello.told.send(closed));
        }
        if let Some(answer) = self.acknowledge(cluster, Vec::new(), true) {
            // Who comes next is sent again what is not recorded.
            drop(timeout(RECORDING, answer).await);
        }
        let client_id = self.hello.client_id;
        let told = self.hello.told;
        let reason = reason.into();
        let without_will = how == End::Left;
        let release = Release { client_id, epoch: self.epoch.0, reason, without_will, ..Release::default() };
        let successors = broker.connections.successors(self.number).into_iter();
        let is_awaited = successors.filter_map(|successor| successor.send(release.clone()).ok()).count() > 0;
        let lost = async { while ended.recv().await.is_some_and(|how| how != End::Lost) {} };
        if !is_awaited || timeout(RECORDING, lost).await.is_err() {
            // Nobody has come.
            let reason = if how == End::TakenOver { Reason::ServerInternalError.into() } else { release.reason };
            cluster.release(Release { reason, ..release }).await;
        }
        match how {
            End::Drained => drop(told.send(Reply::GoAway)),
            End::TakenOver => drop(told.send(Reply::TakenOver)),
            End::Lost | End::Fenced | End::Left | End::Vanished => {}
        }
    }
}
