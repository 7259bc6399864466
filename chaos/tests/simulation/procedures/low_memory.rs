//! All nodes run out of memory, while a client of each has stopped acknowledging.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::try_join_all;
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion};
use rollcall_simulator::machines;
use tokio::time::{Instant, sleep, timeout};

use super::ProcedureRun;
use crate::accidents::clients::{connect_packet, publish_and_wait, qos1_message};

const LOW_MEMORY_TOPIC: &str = "low-memory";
/// Sizes on both sides of those at which payloads are shared, and at which streams between nodes pause. A node
/// under pressure lets at most one of the first two pass.
const PAYLOAD_SIZES: [usize; 10] = [70_000, 70_000, 9_000, 3_000, 3_000, 3_000, 5_000, 1, 20_000, 1];
/// Long enough for a node to measure its memory.
const REACTION_TIME: Duration = Duration::from_secs(2);
/// Shorter and longer than the time after which a node closes a stalled connection.
const MIN_HOLD_TIME: Duration = Duration::from_secs(5);
const MAX_HOLD_TIME: Duration = Duration::from_secs(60);

fn payloads() -> impl Iterator<Item = Vec<u8>> {
    PAYLOAD_SIZES.into_iter().zip(0..).map(|(size, number)| vec![number; size])
}

fn reader_connect(port: u16, is_persistent: bool) -> ConnectPacket {
    connect_packet(format!("low-memory-reader-{port}"), is_persistent)
}

impl ProcedureRun<'_> {
    /// Fails unless large queued messages wait until the stalled clients are closed, and then all arrive. Connections must
    /// be refused only while the memory is exhausted.
    pub(super) async fn exhaust_memory(&mut self) -> anyhow::Result<()> {
        let ports: Vec<u16> = self.nodes.members.iter().map(|node| self.nodes.mqtt_port(*node)).collect();
        let mut stalled = Vec::new();
        for &port in &ports {
            subscribe(port, &reader_connect(port, true)).await?.disconnect().await;
            let connect = ConnectPacket { receive_maximum: 1, ..connect_packet(format!("stalled-{port}"), false) };
            stalled.push(subscribe(port, &connect).await?);
        }
        let mut publisher =
            MqttConnection::connect(ports[0], &connect_packet("low-memory-writer".into(), false)).await?;
        for payload in payloads() {
            publish_and_wait(&mut publisher, &qos1_message(LOW_MEMORY_TOPIC, payload)).await?;
        }

        self.use_memory(85).await;
        let reading = try_join_all(ports.iter().map(|port| receive_after_hold(*port)));
        timeout(MAX_HOLD_TIME, reading).await.context("P13: stalled clients hold the others back for ever")??;
        for mut client in stalled {
            let closing = async { while client.receive().await.is_ok() {} };
            timeout(MAX_HOLD_TIME, closing).await.context("P13: a stalled client keeps its buffers")?;
        }

        self.use_memory(95).await;
        let attempt = MqttConnection::connect(ports[0], &reader_connect(ports[0], true)).await;
        ensure!(attempt.is_err(), "P13: a node without memory accepts a connection");
        let message = qos1_message(LOW_MEMORY_TOPIC, vec![0; PAYLOAD_SIZES[2]]);
        let publishing = timeout(MAX_HOLD_TIME, publish_and_wait(&mut publisher, &message));
        publishing.await.context("P13: a node without memory stops a connected publisher")??;
        publisher.disconnect().await;

        self.use_memory(0).await;
        for port in ports {
            MqttConnection::connect(port, &reader_connect(port, false)).await?.disconnect().await;
        }
        Ok(())
    }

    async fn use_memory(&self, percent: u64) {
        self.nodes.members.iter().for_each(|node| machines::set_used_memory_percent(*node, percent));
        sleep(REACTION_TIME).await;
    }
}

async fn subscribe(port: u16, connect: &ConnectPacket) -> anyhow::Result<MqttConnection> {
    let mut client = MqttConnection::connect(port, connect).await?;
    wire::subscribe(client.output(), MqttVersion::V5, 1, LOW_MEMORY_TOPIC, 1);
    client.flush().await?;
    client.receive().await?;
    Ok(client)
}

async fn receive_after_hold(port: u16) -> anyhow::Result<()> {
    let mut reader = MqttConnection::connect(port, &reader_connect(port, true)).await?;
    let connected_at = Instant::now();
    for payload in payloads() {
        let InboundPacket::Publish(message) = reader.receive().await? else { bail!("the reader was disconnected") };
        ensure!(
            message.payload == payload,
            "P4: message {} has arrived in place of {}",
            message.payload[0],
            payload[0]
        );
        wire::reply(reader.output(), AckReply::PubAck(message.packet_id));
        reader.flush().await?;
    }
    ensure!(connected_at.elapsed() > MIN_HOLD_TIME, "P13: large messages are read without memory");
    reader.disconnect().await;
    Ok(())
}
