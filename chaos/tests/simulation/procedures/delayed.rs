//! A delayed message that is waiting when a split, a backup or a recovery begins, and must arrive afterwards (P20).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use rollcall_chaos::mqtt::wire::{self, ConnectPacket, InboundPacket, MqttVersion};
use rollcall_simulator::clock;
use tokio::time::timeout;

use super::load::connect;
use super::nodes::{REPLICAS, SETTLE_TIMEOUT};
use super::{Procedure, ProcedureRun};
use crate::accidents::clients::{connect_packet, publish_and_wait, qos1_message};

const TOPIC: &str = "reminder";
const CLIENT_ID: &str = "reminded";
/// Longer than these procedures take to stop the nodes, to take their backup or to split.
const DELAY: Duration = Duration::from_secs(5);

/// A delayed message that the cluster has accepted for an absent session.
pub struct WaitingMessage {
    payload: Vec<u8>,
}

impl ProcedureRun<'_> {
    /// Publishes a delayed message, if the procedure must keep it.
    pub(super) async fn publish_delayed(&self, procedure: Procedure) -> anyhow::Result<Option<WaitingMessage>> {
        let must_keep = matches!(
            procedure,
            Procedure::Split
                | Procedure::RecoverDuringSplit
                | Procedure::BackUpDuringSplit
                | Procedure::Restore
                | Procedure::RestoreOnAllNodes
                | Procedure::MoveToAnotherPlace
        );
        // In a larger cluster, the single survivor lacks some shards.
        let survivor_has_all = procedure == Procedure::Recover && self.nodes.members.len() <= REPLICAS;
        if !(must_keep || survivor_has_all) {
            return Ok(None);
        }

        let packet = ConnectPacket { clean_start: true, ..connect_packet(CLIENT_ID.into(), true) };
        let (mut connection, _) = connect(&self.nodes.mqtt_ports_without(&[]), &packet).await?;
        wire::subscribe(connection.output(), MqttVersion::V5, 1, TOPIC, 1);
        connection.flush().await?;
        let response = connection.receive().await?;
        ensure!(response == InboundPacket::SubAck { codes: vec![1] }, "{TOPIC} was answered with {response:?}");
        let payload = format!("{:?}", clock::now()).into_bytes();
        let message = qos1_message(&format!("$delayed/{}/{TOPIC}", DELAY.as_secs()), payload.clone());
        publish_and_wait(&mut connection, &message).await.context("publishing a delayed message")?;
        connection.disconnect().await;
        Ok(Some(WaitingMessage { payload }))
    }

    /// Resumes the session, and fails unless it gets the message.
    pub(super) async fn expect_delayed(&self, expected: WaitingMessage) -> anyhow::Result<()> {
        let ports = self.nodes.mqtt_ports_without(&[]);
        let (mut connection, is_present) = connect(&ports, &connect_packet(CLIENT_ID.into(), true)).await?;
        ensure!(is_present, "the session of {CLIENT_ID} is lost");
        let receiving = async {
            // The message of an earlier procedure may come again.
            loop {
                if let InboundPacket::Publish(message) = connection.receive().await?
                    && message.payload == expected.payload
                {
                    return anyhow::Ok(());
                }
            }
        };
        timeout(SETTLE_TIMEOUT, receiving).await.context("P20: the delayed message is lost")??;
        connection.disconnect().await;
        Ok(())
    }
}
