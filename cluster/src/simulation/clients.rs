//! The client workloads of a simulation. They all run concurrently, connect to random nodes, and record what they
//! observe for the checkers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_chaos::durable::plan::{self, StreamId};
use rollcall_chaos::history::{DeliveryExpectation, DeliveryRound, RegisteredWill, SessionResumption, WillDisposition};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use tokio::time::timeout;

use super::broker::ClientPacket;
use super::recorder::SimPhase;
use super::sim_client::{ClientContext, ConnectOptions, ConnectionLost, SimClient};

/// How long to wait for a message that must arrive.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a message that must not arrive.
const NO_DELIVERY_WAIT: Duration = Duration::from_millis(60);
/// The interval between checks whether all messages have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The probability that a receiver reads nothing on a connection.
const STALLED_RECEIVER_PROBABILITY: f64 = 0.2;
/// The minimum number of messages that the publisher sends, even if the fault phase ends sooner.
const MIN_PUBLISHES: u32 = 5;

/// Connects one client id repeatedly to random nodes, usually while its previous connection is still open.
pub(super) async fn run_takeovers(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut superseded_connections = tokio::task::JoinSet::new();
    let mut current: Option<SimClient> = None;
    while context.recorder.is_fault_phase() {
        let node = context.random_node(&mut rng);
        let Ok(mut newer) = context.connect(node, ConnectOptions::clean(format!("taken-{seed}")), &mut rng).await
        else {
            context.pause(&mut rng, 20..120).await;
            continue;
        };
        if let (Some(old), Some(granted)) = (current.take(), newer.record.granted_at) {
            superseded_connections.spawn_local(old.observe_takeover(granted));
        }
        let alive = newer.subscribe("taken", QoS::AtLeastOnce).await.is_ok();
        context.pause(&mut rng, 20..300).await;
        let alive = alive && newer.ping().await.is_ok();
        match rng.random_range(0..8) {
            _ if !alive => {}
            0 => drop(newer),
            1 => newer.disconnect().await,
            _ => current = Some(newer),
        }
    }
    if let Some(last) = current {
        last.disconnect().await;
    }
    superseded_connections.join_all().await;
}

/// Repeatedly subscribes on one node and publishes on another, with a new topic each time.
pub(super) async fn run_subscribe_rounds(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut number = 0;
    while context.recorder.is_fault_phase() {
        number += 1;
        let topic = format!("rounds/{seed}/{number}");
        if run_round(&context, seed, &topic, &mut rng).await.is_err() {
            context.pause(&mut rng, 20..120).await;
        }
    }
}

/// Runs one round, which checks delivery of an optional retained message, then of a live one, and that nothing arrives
/// after unsubscribing.
async fn run_round(context: &ClientContext, seed: u64, topic: &str, rng: &mut SmallRng) -> Result<(), ConnectionLost> {
    let subscriber_node = context.random_node(rng);
    let publisher_node = context.random_node(rng);
    let mut publisher =
        context.connect(publisher_node, ConnectOptions::clean(format!("publisher-{seed}")), rng).await?;
    let retained = rng.random_bool(0.3);
    let record_round = |expectation, published_at, result: &Result<bool, ConnectionLost>| {
        let topic = topic.to_owned();
        let arrived = matches!(result, Ok(true));
        let ended_at = context.recorder.now();
        let interrupted = result.is_err();
        let round = DeliveryRound {
            expectation,
            topic,
            subscriber_node,
            publisher_node,
            published_at,
            ended_at,
            arrived,
            interrupted,
        };
        context.recorder.update(|history| history.rounds.push(round));
    };
    let published = context.recorder.now();
    if retained {
        publisher.publish(topic, Bytes::from_static(b"retained"), true).await?;
    }
    let mut subscriber =
        context.connect(subscriber_node, ConnectOptions::clean(format!("subscriber-{seed}")), rng).await?;
    subscriber.subscribe(topic, QoS::AtLeastOnce).await?;
    if retained {
        let result = subscriber.wait_for_payload(b"retained", DELIVERY_TIMEOUT).await;
        record_round(DeliveryExpectation::Retained, published, &result);
        result?;
    }
    let published = context.recorder.now();
    publisher.publish(topic, Bytes::from_static(b"live"), false).await?;
    let result = subscriber.wait_for_payload(b"live", DELIVERY_TIMEOUT).await;
    record_round(DeliveryExpectation::Live, published, &result);
    result?;
    subscriber.unsubscribe(topic).await?;
    let published = context.recorder.now();
    publisher.publish(topic, Bytes::from_static(b"nothing"), false).await?;
    let result = subscriber.wait_for_payload(b"nothing", NO_DELIVERY_WAIT).await;
    record_round(DeliveryExpectation::AfterUnsubscribe, published, &result);
    subscriber.disconnect().await;
    publisher.disconnect().await;
    Ok(())
}

/// Connects, stays briefly and disconnects, repeatedly. Together with the other clients, this exceeds the connection
/// limit.
pub(super) async fn run_crowd_client(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    while context.recorder.is_fault_phase() {
        let node = context.random_node(&mut rng);
        if let Ok(mut client) = context.connect(node, ConnectOptions::clean(format!("crowd-{seed}")), &mut rng).await {
            for _ in 0..rng.random_range(1..4) {
                context.pause(&mut rng, 10..150).await;
                if client.ping().await.is_err() {
                    break;
                }
            }
            if rng.random_bool(0.5) {
                client.disconnect().await;
            }
        } else {
            context.recorder.update(|history| history.refused_by_limit += 1);
        }
        context.pause(&mut rng, 5..80).await;
    }
}

/// Publishes numbered messages, retrying each until it is acknowledged.
pub(super) async fn run_publisher(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let stream = StreamId { publisher: 0, topic: 0, qos: 1 };
    let topic = context.plan.topic(0, 0);
    while context.subscribed_receivers.load(Ordering::Relaxed) < context.plan.subscribers {
        context.pause(&mut rng, 5..60).await;
    }
    let mut number = 0;
    let mut client = None;
    while context.recorder.is_fault_phase() || number < MIN_PUBLISHES {
        let node = context.random_node(&mut rng);
        let Some(open) = &mut client else {
            client = context.connect(node, ConnectOptions::clean("streams".into()), &mut rng).await.ok();
            context.pause(&mut rng, 5..60).await;
            continue;
        };
        record_sent(&context, stream, number, false);
        let sent = open.publish(&topic, plan::encode_payload(stream, number).into(), false).await;
        if sent.is_err() {
            client = None;
            continue;
        }
        record_sent(&context, stream, number, true);
        number += 1;
        context.pause(&mut rng, 5..60).await;
    }
    context.publisher_finished.store(true, Ordering::Relaxed);
    if let Some(last) = client {
        last.disconnect().await;
    }
}

/// Records in the history that message `number` was sent, and the time of its acknowledgement if it has one.
fn record_sent(context: &ClientContext, stream: StreamId, number: u32, acknowledged: bool) {
    let at = acknowledged.then(|| context.recorder.now());
    context.recorder.update(|history| {
        let Some(queues) = &mut history.durable else { return };
        let sent = queues.sent.0.entry(stream).or_default();
        sent.resize(sent.len().max(number as usize + 1), None);
        sent[number as usize] = at;
    });
}

/// Runs a persistent subscriber that reconnects often, and at the end receives everything that is still queued for it.
pub(super) async fn run_receiver(context: ClientContext, seed: u64, subscriber: usize) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let client_id = format!("receiver-{subscriber}");
    let mut last_session_at = None;
    let mut subscribe_sent = false;
    loop {
        let finishing = !context.recorder.is_fault_phase();
        let node = context.random_node(&mut rng);
        let Ok(mut client) = context.connect(node, ConnectOptions::persistent(client_id.clone()), &mut rng).await
        else {
            context.pause(&mut rng, 20..120).await;
            continue;
        };
        if let Some(disconnected_at) = last_session_at {
            let resumption = SessionResumption {
                client_id: client_id.clone(),
                disconnected_at,
                resumed_at: context.recorder.now(),
                session_present: client.session_present,
            };
            context.recorder.update(|history| history.resumptions.push(resumption));
        } else {
            let subscribed = client.subscribe(&context.plan.filter_text(subscriber), QoS::AtLeastOnce).await;
            if std::mem::replace(&mut subscribe_sent, true) {
                // The session may already have this subscription, in which case no event is expected.
                client.record.subscribed.pop();
            }
            if subscribed.is_err() {
                continue;
            }
            context.subscribed_receivers.fetch_add(1, Ordering::Relaxed);
        }
        last_session_at = Some(context.recorder.now());
        let stay_duration = if finishing { DELIVERY_TIMEOUT } else { Duration::from_millis(rng.random_range(50..800)) };
        if !finishing && rng.random_bool(STALLED_RECEIVER_PROBABILITY) {
            // Neither read nor acknowledge what arrives meanwhile.
            tokio::time::sleep(stay_duration).await;
            continue;
        }
        let drained = timeout(stay_duration, receive_messages(&context, &mut client, subscriber, finishing)).await;
        if finishing && matches!(drained, Ok(Ok(())) | Err(_)) {
            return client.disconnect().await;
        }
        if rng.random_bool(0.5) {
            client.disconnect().await;
        }
    }
}

/// Records and acknowledges messages. With `until_complete`, returns once every acknowledged publish has arrived.
async fn receive_messages(
    context: &ClientContext,
    client: &mut SimClient,
    subscriber: usize,
    until_complete: bool,
) -> Result<(), ConnectionLost> {
    while !(until_complete
        && context.publisher_finished.load(Ordering::Relaxed)
        && has_received_all(context, subscriber))
    {
        let Ok(result) = timeout(POLL_INTERVAL, client.next_message()).await else { continue };
        let (_, payload, position) = result?;
        let Some((stream, number)) = plan::parse_payload(&payload) else { continue };
        context.recorder.update(|history| {
            if let Some(queues) = &mut history.durable {
                queues.received[subscriber].0.entry(stream).or_default().push(number);
            }
        });
        if let Some(position) = position {
            client.send(ClientPacket::Acknowledge(position))?;
        }
    }
    Ok(())
}

/// Returns whether the subscriber has received every message whose publish was acknowledged.
fn has_received_all(context: &ClientContext, subscriber: usize) -> bool {
    let mut all = true;
    context.recorder.update(|history| {
        let Some(queues) = &history.durable else { return };
        all = queues.sent.0.iter().all(|(stream, sent)| {
            let received = queues.received[subscriber].0.get(stream);
            let has = |number: usize| received.is_some_and(|all| all.contains(&(number as u32)));
            sent.iter().enumerate().all(|(number, acked)| acked.is_none() || has(number))
        });
    });
    all
}

/// Connects repeatedly with a will, and then either drops the connection or disconnects normally, which discards the
/// will.
pub(super) async fn run_will_client(context: ClientContext, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut number = 0;
    while context.recorder.is_fault_phase() {
        number += 1;
        let token = format!("{seed}.{number}");
        let client_id = format!("mortal-{seed}");
        let node = context.random_node(&mut rng);
        let will = Message {
            topic: "wills".into(),
            payload: token.clone().into(),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: None,
            publisher: client_id.clone().into(),
            expires_at: None,
            retained_index: 0,
            recipient: None,
        };
        let options = ConnectOptions { will: Some(will), ..ConnectOptions::clean(client_id.clone()) };
        let opened = context.connect(node, options, &mut rng).await;
        context.pause(&mut rng, 20..200).await;
        let mut disposition = WillDisposition::Unknown;
        let mut peer = String::new();
        if let Ok(client) = opened {
            peer.clone_from(&client.record.peer);
            disposition = if rng.random_bool(0.4) { WillDisposition::Withdrawn } else { WillDisposition::Ungraceful };
            match disposition {
                WillDisposition::Withdrawn => client.disconnect().await,
                WillDisposition::Ungraceful | WillDisposition::Resumed | WillDisposition::Unknown => drop(client),
            }
        }
        let ended_at = context.recorder.now();
        context
            .recorder
            .update(|history| history.wills.push(RegisteredWill { token, client_id, peer, disposition, ended_at }));
    }
}

/// Runs the persistent subscriber that records all wills. Signals `subscribed` once it is ready for the first one.
pub(super) async fn run_will_subscriber(
    context: ClientContext,
    seed: u64,
    subscribed: tokio::sync::oneshot::Sender<()>,
) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut subscribe_sent = false;
    let mut subscribed = Some(subscribed);
    let mut seen_positions = std::collections::BTreeSet::new();
    let mut phase = context.recorder.phase.subscribe();
    loop {
        let node = context.random_node(&mut rng);
        let Ok(mut client) = context.connect(node, ConnectOptions::persistent("heir".into()), &mut rng).await else {
            context.pause(&mut rng, 20..120).await;
            continue;
        };
        if subscribed.is_some() {
            let result = client.subscribe("wills", QoS::AtLeastOnce).await;
            if std::mem::replace(&mut subscribe_sent, true) {
                client.record.subscribed.pop();
            }
            if result.is_err() {
                continue;
            }
            subscribed.take().map(|sender| sender.send(()));
        }
        loop {
            let result = tokio::select! {
                result = client.next_message() => result,
                _ = phase.wait_for(|phase| *phase == SimPhase::Closing) => return client.disconnect().await,
            };
            let Ok((_, payload, position)) = result else { break };
            let Some(position) = position else { continue };
            // A repeated position is a retransmission of the same message.
            if seen_positions.insert(position) {
                let token = String::from_utf8_lossy(&payload).into_owned();
                context.recorder.update(|history| history.will_arrivals.push(token));
            }
            if client.send(ClientPacket::Acknowledge(position)).is_err() {
                break;
            }
        }
    }
}
