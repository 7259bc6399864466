//! A client that behaves like a typical device, and a subscriber that follows its status.
//!
//! The device has a retained `offline` will, publishes a retained `online` after connecting, and reconnects without
//! waiting for anything. Its last status must be the one that subscribers see last, and the one that stays retained.

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_util::retry::wait_until;
use tokio::time::timeout;

use super::broker::ClientPacket;
use super::recorder::SimPhase;
use super::sim_client::{ClientContext, ConnectOptions, ConnectionLost, SimClient};

const STATUS_TOPIC: &str = "appliance";
const SESSION_EXPIRY_SECS: u32 = 3;
/// A device that reconnects within this time must find its session.
const MAX_ABSENCE_FOR_RESUME: Duration = Duration::from_millis(2_000);
/// How long the last status may take to reach a subscriber.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to check that no other message follows the last status.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// Returns the options for connection `number`, whose will carries that number.
fn connect_options(number: u64) -> ConnectOptions {
    let will = Message {
        topic: STATUS_TOPIC.into(),
        payload: format!("offline {number}").into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: None,
        publisher: STATUS_TOPIC.into(),
        expires_at: None,
        retained_index: 0,
        recipient: None,
    };
    ConnectOptions {
        session_expiry_secs: SESSION_EXPIRY_SECS,
        will: Some(will),
        ..ConnectOptions::persistent(STATUS_TOPIC.into())
    }
}

/// Connects and disconnects in various ways until the faults are over, and then checks the final status.
pub(super) async fn run_device(context: ClientContext, seed: u64, follower_ready: tokio::sync::oneshot::Receiver<()>) {
    let mut rng = SmallRng::seed_from_u64(seed);
    if follower_ready.await.is_err() {
        return;
    }
    let mut number = 0;
    let mut disconnected_at = None;
    let mut current = None::<SimClient>;
    let mut superseded_connections = tokio::task::JoinSet::new();
    loop {
        number += 1;
        let is_last = !context.recorder.is_fault_phase();
        let node = context.random_node(&mut rng);
        let opened = context.connect(node, connect_options(number), &mut rng).await;
        // A refused attempt may have owned the session briefly, so its expiry is now unknown.
        let Ok(mut client) = opened else {
            disconnected_at = None;
            current = None;
            context.pause(&mut rng, 20..120).await;
            continue;
        };
        let absence = disconnected_at.take().map(|disconnected_at| context.recorder.now() - disconnected_at);
        if absence.is_some_and(|absence| absence < MAX_ABSENCE_FOR_RESUME) && !client.session_present {
            report_violation(
                &context,
                format!("P12: a session of {SESSION_EXPIRY_SECS} s was gone after {:?}", absence.unwrap_or_default()),
            );
        }
        if let (Some(old), Some(granted)) = (current.take(), client.record.granted_at) {
            superseded_connections.spawn_local(old.observe_takeover(granted));
        }
        let online = Bytes::from(format!("online {number}"));
        let published = client.publish(STATUS_TOPIC, online.clone(), true).await;
        if is_last && published.is_ok() {
            check_final_status(&context, &online, &mut rng).await;
            client.disconnect().await;
            superseded_connections.join_all().await;
            return;
        }
        context.pause(&mut rng, 0..120).await;
        let now = context.recorder.now();
        match rng.random_range(0..3) {
            _ if published.is_err() => drop(client),
            0 => {
                client.disconnect_without_waiting();
                disconnected_at = Some(now);
            }
            1 => {
                drop(client);
                disconnected_at = Some(now);
            }
            // Reconnect while this connection is still open.
            _ => current = Some(client),
        }
    }
}

/// Checks that the last acknowledged status is the follower's last message, and the retained message on every node.
async fn check_final_status(context: &ClientContext, online: &Bytes, rng: &mut SmallRng) {
    let received = wait_until(POLL_INTERVAL, || *context.last_device_status.lock() == *online);
    if timeout(DELIVERY_TIMEOUT, received).await.is_err() {
        let last = context.last_device_status.lock().clone();
        return report_violation(context, format!("P11: {online:?} was acknowledged, {last:?} was received last"));
    }
    tokio::time::sleep(QUIET_PERIOD).await;
    let last = context.last_device_status.lock().clone();
    if last != *online {
        report_violation(context, format!("P11: {last:?} arrived after {online:?}"));
    }
    for node in 0..context.node_count {
        let read_retained = async {
            let mut reader = context.connect(node, ConnectOptions::clean(format!("asker-{node}")), rng).await?;
            reader.subscribe(STATUS_TOPIC, QoS::AtLeastOnce).await?;
            let (_, retained, _) = reader.next_message().await?;
            reader.disconnect().await;
            Ok::<_, ConnectionLost>(retained)
        };
        match timeout(DELIVERY_TIMEOUT, read_retained).await {
            Ok(Ok(retained)) if retained != *online => {
                report_violation(
                    context,
                    format!("P11: {online:?} was acknowledged, node {node} has retained {retained:?}"),
                );
            }
            Ok(_) => {}
            Err(_) => {
                report_violation(context, format!("P11: {online:?} was acknowledged, node {node} has retained nothing"))
            }
        }
    }
}

fn report_violation(context: &ClientContext, description: String) {
    context.recorder.update(|history| history.findings.push(description));
}

/// Runs a persistent subscriber that records the device's latest status. Signals `ready` once it is subscribed.
pub(super) async fn run_follower(context: ClientContext, seed: u64, ready: tokio::sync::oneshot::Sender<()>) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut ready = Some(ready);
    let mut subscribe_sent = false;
    let mut last_position = 0;
    let mut phase = context.recorder.phase.subscribe();
    loop {
        let node = context.random_node(&mut rng);
        let Ok(mut client) = context.connect(node, ConnectOptions::persistent("follower".into()), &mut rng).await
        else {
            context.pause(&mut rng, 20..120).await;
            continue;
        };
        if ready.is_some() {
            let subscribe_result = client.subscribe(STATUS_TOPIC, QoS::AtLeastOnce).await;
            if std::mem::replace(&mut subscribe_sent, true) {
                // The session may already have this subscription, in which case no event is expected.
                client.record.subscribed.pop();
            }
            if subscribe_result.is_err() {
                continue;
            }
            ready.take().map(|sender| sender.send(()));
        }
        tokio::select! {
            _ = record_statuses(&context, &mut client, &mut last_position) => {}
            _ = phase.wait_for(|phase| *phase == SimPhase::Closing) => return client.disconnect().await,
        }
    }
}

/// Records and acknowledges messages until the connection is lost. Those up to `last_position` are retransmissions, and
/// are not recorded again.
async fn record_statuses(context: &ClientContext, client: &mut SimClient, last_position: &mut u64) -> ConnectionLost {
    loop {
        let (payload, position) = match client.next_message().await {
            Ok((_, payload, Some(position))) => (payload, position),
            Ok(_) => continue,
            Err(error) => return error,
        };
        if position > *last_position {
            *last_position = position;
            *context.last_device_status.lock() = payload;
        }
        if let Err(error) = client.send(ClientPacket::Acknowledge(position)) {
            return error;
        }
    }
}
