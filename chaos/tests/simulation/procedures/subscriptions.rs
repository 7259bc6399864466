//! A persistent subscriber keeps changing its QoS, and so whether its messages go through its inbox.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{bail, ensure};
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion, WillMessage};
use tokio::time::timeout;

use super::{ProcedureRun, sleep_up_to};
use crate::accidents::clients::{connect_packet, publish_and_wait, qos1_message};

const FILTER: &str = "plant/#";
const TOPIC: &str = "plant/x";
const MESSAGE_COUNT: u8 = 60;
/// Wills are numbered after the messages.
const WILL_COUNT: u8 = 20;
const MAX_GAP_MS: u64 = 20;
/// The subscriber has received everything once nothing has arrived for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);

impl ProcedureRun<'_> {
    /// Fails unless the subscriber gets each message and each will exactly once. No node is disturbed, because that may
    /// lose what is delivered at QoS 0.
    pub(super) async fn change_subscriptions(&mut self) -> anyhow::Result<()> {
        let ports: Vec<u16> = self.some_members(2).into_iter().map(|node| self.nodes.mqtt_port(node)).collect();
        let connect = ConnectPacket { clean_start: true, ..connect_packet("changing".into(), true) };
        let mut subscriber = MqttConnection::connect(ports[0], &connect).await?;
        wire::subscribe(subscriber.output(), MqttVersion::V5, 1, FILTER, 0);
        subscriber.flush().await?;
        subscriber.receive().await?;

        let has_sent_all = Cell::new(false);
        let sending = async {
            tokio::try_join!(publish_messages(ports[1]), leave_wills(ports[1]))?;
            has_sent_all.set(true);
            Ok(())
        };
        let (received, ()) = tokio::try_join!(receive_while_changing(subscriber, &has_sent_all), sending)?;

        let copies = |number: u8| (number, received.iter().filter(|received| **received == number).count());
        let wrong = (0..MESSAGE_COUNT + WILL_COUNT).map(copies).filter(|(_, count)| *count != 1);
        let (messages, wills): (Vec<_>, Vec<_>) = wrong.partition(|(number, _)| *number < MESSAGE_COUNT);
        ensure!(
            messages.is_empty() && wills.is_empty(),
            "P3, P7: (number, copies) of messages {messages:?} and of wills {wills:?}"
        );
        Ok(())
    }
}

async fn publish_messages(port: u16) -> anyhow::Result<()> {
    let mut publisher = MqttConnection::connect(port, &connect_packet("plant".into(), false)).await?;
    for number in 0..MESSAGE_COUNT {
        publish_and_wait(&mut publisher, &qos1_message(TOPIC, vec![number])).await?;
        sleep_up_to(MAX_GAP_MS).await;
    }
    publisher.disconnect().await;
    Ok(())
}

async fn leave_wills(port: u16) -> anyhow::Result<()> {
    for number in MESSAGE_COUNT..MESSAGE_COUNT + WILL_COUNT {
        let will = WillMessage { qos: 1, retain: false, topic: TOPIC.into(), payload: vec![number], delay_secs: 0 };
        let connect = ConnectPacket { will: Some(will), ..connect_packet(format!("plant-{number}"), false) };
        drop(MqttConnection::connect(port, &connect).await?);
        sleep_up_to(MAX_GAP_MS).await;
    }
    Ok(())
}

/// Makes one change after the other until everything is sent. Returns the numbers that have arrived.
async fn receive_while_changing(mut subscriber: MqttConnection, has_sent_all: &Cell<bool>) -> anyhow::Result<Vec<u8>> {
    let mut received = Vec::new();
    let mut change_count = 0;
    write_change(subscriber.output(), change_count);
    loop {
        subscriber.flush().await?;
        let Ok(packet) = timeout(QUIET_TIME, subscriber.receive()).await else { return Ok(received) };
        match packet? {
            InboundPacket::Publish(message) => {
                received.extend(message.payload);
                if message.qos > 0 {
                    wire::reply(subscriber.output(), AckReply::PubAck(message.packet_id));
                }
            }
            InboundPacket::SubAck { .. } | InboundPacket::UnsubAck { .. } if has_sent_all.get() => {}
            InboundPacket::SubAck { .. } | InboundPacket::UnsubAck { .. } => {
                change_count += 1;
                write_change(subscriber.output(), change_count);
            }
            other => bail!("the subscriber has received {other:?}"),
        }
    }
}

/// In turn, adds and removes an overlapping subscription, and raises and lowers the QoS of the permanent one.
fn write_change(output: &mut Vec<u8>, number: usize) {
    match number % 4 {
        0 => wire::subscribe(output, MqttVersion::V5, 1, TOPIC, 1),
        1 => wire::unsubscribe(output, MqttVersion::V5, 1, TOPIC),
        2 => wire::subscribe(output, MqttVersion::V5, 1, FILTER, 2),
        _ => wire::subscribe(output, MqttVersion::V5, 1, FILTER, 0),
    }
}
