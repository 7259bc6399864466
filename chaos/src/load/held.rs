//! MQTT 3 clients that acknowledge a message, ping and close while one of their publishes is held back, for P13.
//!
//! The publish is retained, so a full disk holds it. In the simulation, the authorizer can hold it too.

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{HeldClientReaction, HeldClientSignal};
use crate::load::LoadContext;
use crate::load::recorded::{RESPONSE_TIMEOUT, RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion, PublishPacket, WillMessage};

/// The prefix of the topics whose publishes are to be held back.
pub const HELD_TOPIC_PREFIX: &str = "held/status/";
/// A PINGRESP overtakes other answers after a third of this.
const KEEP_ALIVE_SECS: u16 = 3;
/// More publishes than a node reads ahead.
const FLOOD_PUBLISHES: u16 = 300;
const HELD_CLIENT_VERSION: MqttVersion = MqttVersion::V311;

/// Runs one client after another until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let mut number = 0;
    while context.is_running() {
        number += 1;
        let client = HeldClient {
            context: &context,
            client_id: format!("held-{worker}-{number}"),
            worker,
            node: context.random_node(&mut rng),
        };
        // A lost connection leaves nothing to check.
        let _ = client.run(&mut rng).await;
        context.sleep_random(&mut rng, 50..500).await;
    }
}

struct HeldClient<'a> {
    context: &'a LoadContext,
    client_id: String,
    worker: usize,
    node: usize,
}

impl HeldClient<'_> {
    async fn run(&self, rng: &mut SmallRng) -> Result<(), ConnectionError> {
        let will_topic = format!("held/will/{}", self.client_id);
        let observer = clean_connect(format!("held-observer-{}", self.worker), MqttVersion::V5);
        let mut observer = RecordedConnection::open(self.context, self.node, &observer).await?;
        observer.subscribe(&will_topic, 0).await?;
        let will = WillMessage { qos: 0, retain: false, topic: will_topic, payload: Vec::new(), delay_secs: 0 };
        let connect = clean_connect(self.client_id.clone(), HELD_CLIENT_VERSION);
        let connect = ConnectPacket { will: Some(will), keep_alive_secs: KEEP_ALIVE_SECS, ..connect };
        let mut client = RecordedConnection::open(self.context, self.node, &connect).await?;
        let Some(job_id) = self.receive_job(&mut client).await? else { return Ok(()) };

        self.publish_status(&mut client).await?;
        if rng.random_bool(0.7) {
            client.send(|output| wire::reply(output, AckReply::PubRec(job_id))).await?;
            let is_pubrel = |packet: &InboundPacket| matches!(packet, InboundPacket::PubRel(_));
            self.time_reaction(HeldClientSignal::Acknowledgement, &mut client, is_pubrel).await?;
            client.send(wire::ping).await?;
            let is_pingresp = |packet: &InboundPacket| *packet == InboundPacket::PingResp;
            self.time_reaction(HeldClientSignal::Ping, &mut client, is_pingresp).await?;
        }
        if rng.random_bool(0.3) {
            self.flood(&mut client).await?;
        }
        client.abort();
        let is_will = |packet: &InboundPacket| matches!(packet, InboundPacket::Publish(_));
        self.time_reaction(HeldClientSignal::Close, &mut observer, is_will).await?;
        observer.disconnect().await;
        Ok(())
    }

    /// Sends the client a QoS 2 message, whose acknowledgement has an answer, and returns its packet id.
    async fn receive_job(&self, client: &mut RecordedConnection) -> Result<Option<u16>, ConnectionError> {
        let topic = format!("held/job/{}", self.client_id);
        client.subscribe(&topic, 2).await?;
        let job = PublishPacket { qos: 2, duplicate: false, retain: false, packet_id: 100, topic, payload: Vec::new() };
        client.send(|output| wire::publish(output, HELD_CLIENT_VERSION, &job)).await?;
        client.find_message(RESPONSE_TIMEOUT, |message| Some(message.packet_id)).await
    }

    async fn publish_status(&self, client: &mut RecordedConnection) -> Result<(), ConnectionError> {
        let topic = format!("{HELD_TOPIC_PREFIX}{}", self.worker);
        let status = PublishPacket { qos: 1, duplicate: false, retain: true, packet_id: 101, topic, payload: vec![1] };
        client.send(|output| wire::publish(output, HELD_CLIENT_VERSION, &status)).await
    }

    /// Publishes messages without a subscriber, which wait behind the held one.
    async fn flood(&self, client: &mut RecordedConnection) -> Result<(), ConnectionError> {
        let topic = "h".to_owned();
        let filler =
            PublishPacket { qos: 0, duplicate: false, retain: false, packet_id: 0, topic, payload: Vec::new() };
        client
            .send(|output| (0..FLOOD_PUBLISHES).for_each(|_| wire::publish(output, HELD_CLIENT_VERSION, &filler)))
            .await
    }

    /// Records how long it takes until `connection` receives the reaction to what the client has just done.
    async fn time_reaction(
        &self,
        signal: HeldClientSignal,
        connection: &mut RecordedConnection,
        is_reaction: impl Fn(&InboundPacket) -> bool,
    ) -> Result<(), ConnectionError> {
        let sent_at = self.context.recorder.now();
        let reaction = connection.wait_for(RESPONSE_TIMEOUT, |packet| is_reaction(packet).then_some(())).await;
        let waited = self.context.recorder.now() - sent_at;
        let record = HeldClientReaction { client_id: self.client_id.clone(), signal, sent_at, waited };
        self.context.recorder.update(|history| history.held_client_reactions.push(record));
        reaction.map(drop)
    }
}
