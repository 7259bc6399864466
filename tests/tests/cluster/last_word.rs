//! The last word stands (P11): what a client has said before its end counts, its next connection begins after that end, and
//! the last value that subscribers were given is the retained one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use reqwest::Method;
use rollcall_chaos::net::{Condition, Net};
use rollcall_proto::packet::{Connect, Disconnect, Packet, PacketId, Publish, QoS};
use rollcall_proto::properties::DisconnectProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::client::{Options, RawClient, SOON, publication};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::events::{of_client, text};
use rollcall_tests::patience::until;
use rollcall_tests::profile::use_short_leases;
use serde_json::json;
use tokio::time::sleep;

use crate::PROFILE;
use crate::network;

/// How long nothing may come behind the last message.
const QUIET: Duration = Duration::from_millis(300);

async fn listeners(cluster: &TestCluster, filter: &str) -> Vec<RawClient> {
    let mut listeners = Vec::new();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut listener = RawClient::connect(node.mqtt(), &Options::v5(format!("listener-{at}"))).await;
        listener.subscribe(filter, QoS::AtLeastOnce).await;
        listeners.push(listener);
    }
    listeners
}

/// What that node tells who subscribes now.
async fn retained(cluster: &TestCluster, node: usize, topic: &str) -> Bytes {
    let mut asker = RawClient::connect(cluster.nodes[node].mqtt(), &Options::v5(format!("asker-{node}"))).await;
    asker.subscribe(topic, QoS::AtLeastOnce).await;
    let message = asker.message(SOON).await;
    assert!(message.retain);
    asker.disconnect().await;
    message.payload
}

/// Panics unless the last message that each listener gets is `expected`.
async fn assert_last_heard(listeners: &mut [RawClient], expected: &[u8]) {
    let listening = listeners.iter_mut().map(async |listener| {
        listener.messages_before(expected).await;
        while let Some(later) = listener.message_within(QUIET).await {
            if later.payload != expected {
                listener.messages_before(expected).await;
            }
        }
    });
    join_all(listening).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_says_goodbye_and_is_back_at_once_was_not_taken_over() {
    let cluster = PROFILE.start(3).await;
    let mut listeners = listeners(&cluster, "wills/#").await;
    for round in 0..12 {
        let options = Options::v5("hasty").persistent().will("wills/hasty", b"never");
        let mut hasty = RawClient::connect(cluster.nodes[round % 3].mqtt(), &options).await;
        let goodbye = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
        hasty.send(&Packet::Disconnect(Box::new(goodbye))).await.expect("it is sent");
    }
    for round in 0..6 {
        let options = Options::v5("brief").persistent();
        let (mut brief, ack) =
            RawClient::try_connect(cluster.nodes[round % 3].mqtt(), &options).await.expect("a CONNACK");
        assert!(!ack.session_present, "its DISCONNECT ended the session");
        let properties = DisconnectProperties { session_expiry: Some(0), ..DisconnectProperties::default() };
        let goodbye = Disconnect { reason: ReasonCode::Success, properties };
        brief.send(&Packet::Disconnect(Box::new(goodbye))).await.expect("it is sent");
    }
    until("the last connection has ended", SOON, || async {
        let session = cluster.nodes[2].api().session("hasty").await.unwrap_or_default();
        if session["online"] == false { Ok(()) } else { Err(session.to_string()) }
    })
    .await;
    drop(RawClient::connect(cluster.nodes[2].mqtt(), &Options::v5("marker").will("wills/marker", b"marker")).await);
    for listener in &mut listeners {
        assert_eq!(listener.messages_before(b"marker").await, [], "a will of one who has said goodbye");
    }
    let events = cluster.agreed_events().await;
    for client in ["hasty", "brief"] {
        let ends = of_client(&events, client).into_iter().filter(|event| text(event, "event") == "client.disconnected");
        let reasons: Vec<String> = ends.map(|event| text(&event, "reason").to_owned()).collect();
        assert!(reasons.len() >= 5 && reasons.iter().all(|reason| reason == "normal"), "{client}: {reasons:?}");
    }
}

/// A device whose will is a retained `offline`.
fn device(id: &str) -> Connect {
    let mut connect = Options::v5(id).will("home/device", b"offline").packet();
    let will = connect.will.as_mut().expect("a will");
    will.retain = true;
    will.qos = QoS::AtLeastOnce;
    connect
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_will_comes_before_what_the_next_connection_says() {
    let cluster = PROFILE.start(3).await;
    let mut listeners = listeners(&cluster, "home/device").await;
    let mut last = None;
    for round in 0..12 {
        if round % 2 == 0 {
            // Its connection breaks; else it is still there, and taken over.
            drop(last.take());
        }
        let mut next = RawClient::connect(cluster.nodes[round % 3].mqtt(), device("device")).await;
        let online = format!("online {round}");
        next.retain("home/device", online.as_bytes()).await;
        assert_eq!(retained(&cluster, (round + 1) % 3, "home/device").await, online);
        assert_last_heard(&mut listeners, online.as_bytes()).await;
        last = Some(next);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_before_a_goodbye_reaches_its_subscribers() {
    let cluster = PROFILE.start(3).await;
    let mut listeners = listeners(&cluster, "shots/#").await;
    for round in 0..20 {
        let mut client = RawClient::connect(cluster.nodes[round % 3].mqtt(), &Options::v311("one-shot")).await;
        let kept = Publish { retain: true, ..publication(format!("shots/kept/{round}"), "x", QoS::AtMostOnce) };
        client.send(&Packet::Publish(kept)).await.expect("it is sent");
        for _ in 0..4 {
            client.send(&Packet::Publish(publication("shots/then", "y", QoS::AtMostOnce))).await.expect("it is sent");
        }
        let goodbye = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
        client.send(&Packet::Disconnect(Box::new(goodbye))).await.expect("it is sent");
    }
    for listener in &mut listeners {
        let mut topics = Vec::new();
        while let Some(message) = listener.message_within(if topics.len() < 100 { SOON } else { QUIET }).await {
            topics.push(message.topic.to_string());
        }
        let kept = topics.iter().filter(|topic| topic.starts_with("shots/kept/")).count();
        assert_eq!((kept, topics.len()), (20, 100), "{topics:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_retained_behind_a_suback_comes_once() {
    let cluster = PROFILE.start(3).await;
    for round in 0..PROFILE.size(12, 24) {
        let qos = if round % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let topic = format!("doors/{round}/state");
        let filter = if round % 4 < 2 { topic.clone() } else { format!("doors/{round}/#") };
        let mut publisher = RawClient::connect(cluster.nodes[round % 3].mqtt(), &Options::v5("publisher")).await;
        let mut subscriber =
            RawClient::connect(cluster.nodes[(round + 1) % 3].mqtt(), &Options::v5("subscriber")).await;
        subscriber.subscribe(&filter, qos).await;
        publisher.publish_with(Publish { retain: true, ..publication(topic, "open", qos) }).await;
        assert!(!subscriber.message(SOON).await.retain, "it matched a subscription that was there");
        let again = subscriber.message_within(QUIET).await;
        assert!(again.is_none(), "round {round}: {again:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_that_write_one_topic_at_the_same_time_everybody_hears_the_retained_one_last() {
    let cluster = PROFILE.start(3).await;
    let mut listeners = listeners(&cluster, "rivals").await;
    let mut one = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("one")).await;
    let mut other = RawClient::connect(cluster.nodes[1].mqtt(), &Options::v5("other")).await;
    for round in 0..20 {
        let by_one = format!("one {round}");
        let by_other = format!("other {round}");
        tokio::join!(one.retain("rivals", by_one.as_bytes()), other.retain("rivals", by_other.as_bytes()));
        let kept = retained(&cluster, round % 3, "rivals").await;
        assert_last_heard(&mut listeners, &kept).await;
    }
}

/// Topics that a client each has retained a message on, and said another one when its node was cut off already.
async fn said_too_late(cluster: &TestCluster, net: &Net, cut: usize) -> (Vec<String>, Vec<RawClient>) {
    let topics: Vec<String> = (0..8).map(|number| format!("cut/{number}")).collect();
    let mut clients = Vec::new();
    for topic in &topics {
        let mut client = RawClient::connect(cluster.nodes[cut].mqtt(), &Options::v5(topic).persistent()).await;
        client.retain(topic, b"before").await;
        clients.push(client);
    }
    net.set_around(cut, Condition::CUT);
    for (client, topic) in clients.iter_mut().zip(&topics) {
        let late = publication(topic.as_str(), "late", QoS::AtLeastOnce);
        let late = Publish { retain: true, packet_id: PacketId::new(777), ..late };
        client.send(&Packet::Publish(late)).await.expect("it is sent");
    }
    (topics, clients)
}

/// Waits until the node that was cut off has closed the old connections and has nothing left to send for them.
async fn wait_until_settled(cluster: &TestCluster, cut: usize, old_clients: Vec<RawClient>) {
    for mut client in old_clients {
        client.closed(SOON).await;
    }
    let node = cluster.nodes[cut].mqtt();
    let mut client = until("the node accepts clients again", SOON, || async {
        let (client, ack) =
            RawClient::try_connect(node, &Options::v5("marker")).await.map_err(|error| error.to_string())?;
        if ack.reason.is_error() { Err(format!("{ack:?}")) } else { Ok(client) }
    })
    .await;
    // Enough topics to pass through the node's queue for every shard.
    let marker = |number| Publish { retain: true, ..publication(format!("marker/{number}"), "x", QoS::AtLeastOnce) };
    client.publish_all((0..64).map(marker)).await;
    client.disconnect().await;
}

async fn says_since(cluster: &TestCluster, node: usize, topic: &str) {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &Options::v5(topic).persistent()).await;
    client.retain(topic, b"since").await;
    client.disconnect().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_moved_just_before_its_old_node_is_back_has_the_last_word() {
    let (cluster, net) = network::start(use_short_leases).await;
    let leader = cluster.leader().await;
    let cut = cluster.others(leader)[0];
    let rest = cluster.others(leader)[1];
    for _ in 0..PROFILE.size(1, 3) {
        let (topics, clients) = said_too_late(&cluster, &net, cut).await;
        // Less than `cluster.route_lease`, after which what was said there would count as late.
        let healing = async {
            sleep(Duration::from_millis(850)).await;
            net.heal();
        };
        tokio::join!(join_all(topics.iter().map(|topic| says_since(&cluster, rest, topic))), healing);
        wait_until_settled(&cluster, cut, clients).await;
        for topic in &topics {
            assert_eq!(retained(&cluster, rest, topic).await, b"since"[..]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_node_had_left_when_it_was_cut_off_never_replaces_what_came_since() {
    never_replaces_what_came_since(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_node_had_left_when_its_lease_ended_never_replaces_what_came_since() {
    never_replaces_what_came_since(true).await;
}

/// With `fenced` the node closes its connections before it is back.
async fn never_replaces_what_came_since(fenced: bool) {
    let (cluster, net) = network::start(use_short_leases).await;
    let leader = cluster.leader().await;
    let cut = cluster.others(leader)[0];
    let rest = cluster.others(leader)[1];
    let (topics, clients) = said_too_late(&cluster, &net, cut).await;
    let limits = json!({ "max_connections": 77 });
    let refused = cluster.nodes[cut].api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await;
    assert!(refused.is_ok_and(|answer| answer.status() == 503), "nobody can decide it there");
    for topic in &topics {
        says_since(&cluster, rest, topic).await;
    }
    if fenced {
        until("the node has closed its connections", 2 * SOON, || async {
            let fences = cluster.nodes[cut].api().metric("rollcall_fences_total").await;
            if fences > 0.0 { Ok(()) } else { Err("it has not".to_owned()) }
        })
        .await;
    }
    net.heal();
    wait_until_settled(&cluster, cut, clients).await;
    for topic in &topics {
        assert_eq!(retained(&cluster, rest, topic).await, b"since"[..]);
    }
    let told = cluster.nodes[rest].api().get("limits").await.expect("the limits");
    assert!(told["max_connections"].is_null(), "a change that was refused was made: {told}");
}
