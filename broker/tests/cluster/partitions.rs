//! Nodes that are cut off from some or all others are fenced, and their late writes have no effect (P11, P14).

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use rollcall_chaos::net::LinkCondition;
use rollcall_proto::packet::{Disconnect, Packet, PacketId, Publish, QoS, Subscribe, Unsubscribe};
use rollcall_proto::properties::DisconnectProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_simulator::scripted::faults;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::disconnect_reasons;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::PROFILE;
use crate::node_links::wait_for_log_line;
use crate::ordering::retained_payload;

#[apply(simulated!)]
async fn node_that_dies_in_a_partial_partition_is_declared_down() {
    let mut cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let _client = RawClient::connect(cluster.nodes[others[0]].mqtt(), &ClientOptions::v5("staying")).await;
    faults::cut_link(&cluster.nodes[others[0]].spec, &cluster.nodes[others[1]].spec);
    wait_for_log_line(&cluster.nodes[leader], "partial network partition").await;
    cluster.nodes[others[1]].kill();
    wait_for_log_line(&cluster.nodes[leader], "declaring it down").await;
}

#[apply(simulated!)]
async fn partial_partition_fences_node_with_fewer_connections_until_healed() {
    let mut cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let busier_node = others[1];
    let fenced_node = others[0];
    let mut staying = Vec::new();
    for number in 0..3 {
        let options = ClientOptions::v5(format!("staying-{number}"));
        staying.push(RawClient::connect(cluster.nodes[busier_node].mqtt(), &options).await);
    }
    let mut losing = RawClient::connect(cluster.nodes[fenced_node].mqtt(), &ClientOptions::v5("losing")).await;
    faults::cut_link(&cluster.nodes[busier_node].spec, &cluster.nodes[fenced_node].spec);
    assert!(losing.is_closed_within(HANG_TIMEOUT).await, "the fenced node closes its connections");
    until("the fenced node reports that it has no lease", HANG_TIMEOUT, || async {
        let readiness = cluster.nodes[fenced_node].api().check_ready().await.map_err(String::from);
        if readiness.as_ref().is_err_and(|reason| reason.contains("has no lease")) {
            Ok(())
        } else {
            Err(format!("{readiness:?}"))
        }
    })
    .await;
    for client in &mut staying {
        client.ping().await;
    }
    // The other nodes serve the fenced node's client, even if the fenced node led its shard.
    let options = ClientOptions::v5("losing").persistent();
    let mut losing = RawClient::connect(cluster.nodes[busier_node].mqtt(), &options).await;
    losing.subscribe("half/cut", QoS::AtLeastOnce).await;
    for (number, node) in [leader, busier_node].into_iter().enumerate() {
        let options = ClientOptions::v5(format!("publisher-{number}"));
        let mut publisher = RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
        publisher.publish("half/cut", b"heard", QoS::AtLeastOnce).await;
        assert_eq!(losing.next_message(HANG_TIMEOUT).await.payload, b"heard"[..]);
    }
    faults::heal_network();
    cluster.wait_until_ready(fenced_node).await;
    let mut publisher = RawClient::connect(cluster.nodes[fenced_node].mqtt(), &ClientOptions::v5("back")).await;
    publisher.publish("half/cut", b"again", QoS::AtLeastOnce).await;
    assert_eq!(losing.next_message(HANG_TIMEOUT).await.payload, b"again"[..]);
}

#[apply(simulated!)]
async fn disconnect_is_not_a_takeover_during_a_partial_partition() {
    check_disconnect_across_partial_partition(false).await;
}

#[apply(simulated!)]
async fn disconnect_is_not_a_takeover_right_after_a_partial_partition() {
    check_disconnect_across_partial_partition(true).await;
}

#[apply(simulated!)]
async fn disconnect_is_not_a_takeover_while_a_firewall_rejects_connections() {
    faults::reject_on_cut_links();
    check_disconnect_across_partial_partition(false).await;
}

/// Checks that a DISCONNECT is logged as `normal` and discards the will, if the client at once connects to a node that
/// has long had no answer from the old one.
///
/// With `is_healed`, the partition ends just before, so that no ping has been answered yet.
async fn check_disconnect_across_partial_partition(is_healed: bool) {
    let cluster = PROFILE.start_with(3, &["cluster.route_lease=2s", "cluster.node_timeout=60s"]).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(leader);
    let old_node = &cluster.nodes[followers[0]];
    let new_node = &cluster.nodes[followers[1]];
    let mut watcher = RawClient::connect(cluster.nodes[leader].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("wills/#", QoS::AtLeastOnce).await;
    let mut pump = RawClient::connect(old_node.mqtt(), &ClientOptions::v5("pump").will("wills/pump", b"never")).await;
    let mut reader = RawClient::connect(new_node.mqtt(), &ClientOptions::v5("reader")).await;
    reader.subscribe("readings", QoS::AtMostOnce).await;
    faults::cut_link(&old_node.spec, &new_node.spec);
    sleep(Duration::from_millis(4_500)).await;
    if is_healed {
        faults::heal_network();
    }
    // The old node is farther from the leader, so a claim that does not wait is committed before the release.
    let delayed = LinkCondition { delay: Duration::from_millis(50), ..LinkCondition::GOOD };
    faults::set_link(&old_node.spec, &cluster.nodes[leader].spec, delayed);
    // The release also waits for the new node to confirm this message.
    send_reading_and_disconnect(&mut pump).await;
    let mut pump = RawClient::connect(new_node.mqtt(), &ClientOptions::v5("pump")).await;
    faults::heal_network();
    pump.publish("wills/marker", b"marker", QoS::AtLeastOnce).await;
    assert_eq!(watcher.messages_before(b"marker").await, [], "a will was published after a DISCONNECT");
    assert_eq!(disconnect_reasons(&cluster.agreed_events().await, "pump"), ["normal"]);
}

/// Sends a PUBLISH and a DISCONNECT, without waiting for the node to close the connection.
async fn send_reading_and_disconnect(client: &mut RawClient) {
    client.send(&Packet::Publish(new_publish("readings", "last", QoS::AtMostOnce))).await.expect("failed to send");
    let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
    client.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send");
}

/// Moves the client `pump` from a partitioned node to `new_node`, heals the network after `heal_after`, and checks that
/// its DISCONNECT is logged as `normal`.
async fn check_move_before_healing(cluster: &TestCluster, mut pump: RawClient, new_node: usize, heal_after: Duration) {
    send_reading_and_disconnect(&mut pump).await;
    let options = ClientOptions::v5("pump");
    let healing = async {
        sleep(heal_after).await;
        faults::heal_network();
    };
    let (_pump, ()) = tokio::join!(RawClient::connect(cluster.nodes[new_node].mqtt(), &options), healing);
    assert_eq!(disconnect_reasons(&cluster.agreed_events().await, "pump"), ["normal"]);
}

#[apply(simulated!)]
async fn takeover_waits_for_the_tcp_retransmission_after_a_short_partition() {
    let cluster = PROFILE.start(3).await;
    let old_node = &cluster.nodes[cluster.follower().await];
    let leader = cluster.leader().await;
    let pump = RawClient::connect(old_node.mqtt(), &ClientOptions::v5("pump")).await;
    faults::isolate(&old_node.spec);
    // On Linux, a partition of 2 s stalls a connection for this long.
    check_move_before_healing(&cluster, pump, leader, Duration::from_millis(3_300)).await;
}

#[apply(simulated!)]
async fn node_that_starts_behind_a_rejecting_firewall_waits_for_the_old_node() {
    let mut cluster = PROFILE.start_with(5, &["cluster.node_timeout=60s"]).await;
    let followers = cluster.others(cluster.leader().await);
    let old_node = followers[0];
    let new_node = followers[1];
    let pump = RawClient::connect(cluster.nodes[old_node].mqtt(), &ClientOptions::v5("pump")).await;
    cluster.nodes[new_node].kill();
    faults::reject_on_cut_links();
    faults::cut_link(&cluster.nodes[old_node].spec, &cluster.nodes[new_node].spec);
    cluster.nodes[new_node].spawn();
    cluster.wait_until_ready(new_node).await;
    faults::isolate(&cluster.nodes[old_node].spec);
    check_move_before_healing(&cluster, pump, new_node, Duration::from_secs(1)).await;
}

#[apply(simulated!)]
async fn fenced_node_honours_a_disconnect_behind_a_held_publish() {
    let cluster = PROFILE.start(3).await;
    let old_node = &cluster.nodes[cluster.follower().await];
    let leader = cluster.leader().await;
    let pump = RawClient::connect(old_node.mqtt(), &ClientOptions::v5("pump")).await;
    faults::isolate(&old_node.spec);
    // The route lease has ended by then, and the node lease ends before the partition does.
    sleep(Duration::from_secs(6)).await;
    check_move_before_healing(&cluster, pump, leader, Duration::from_millis(1_500)).await;
    assert_eq!(old_node.api().metric("rollcall_fences_total").await, 1.0);
}

#[apply(simulated!)]
async fn retained_write_that_a_partial_partition_holds_back_does_not_overwrite_a_newer_one() {
    check_retained_write_across_partial_partition().await;
}

#[apply(simulated!)]
async fn retained_write_that_a_firewall_rejects_does_not_overwrite_a_newer_one() {
    faults::reject_on_cut_links();
    check_retained_write_across_partial_partition().await;
}

/// Checks that the value which a client retains after moving to another node wins over one that its old node could not commit.
async fn check_retained_write_across_partial_partition() {
    let cluster =
        PROFILE.start_with(3, &["cluster.route_lease=2s", "cluster.node_timeout=60s", "cluster.shards=6"]).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(leader);
    until("a follower of the roster leads a shard", HANG_TIMEOUT, || async {
        let view = cluster.nodes[leader].api().get("cluster").await?;
        let groups = view["groups"].as_array().expect("expected a list");
        let mut leaders = groups.iter().filter_map(|group| group["leader"].as_str());
        if leaders.any(|name| name != &*cluster.nodes[leader].spec.name) { Ok(()) } else { Err(view.to_string()) }
    })
    .await;
    // In both directions, because only the shards that the new node leads hold a write back.
    for (old, new) in [(followers[0], followers[1]), (followers[1], followers[0])] {
        let old_node = &cluster.nodes[old];
        let new_node = &cluster.nodes[new];
        let topics: Vec<String> = (0..24).map(|number| format!("from-{old}/{number}")).collect();
        let options: Vec<ClientOptions> = topics.iter().map(ClientOptions::v5).collect();
        let connect_all = |address| join_all(options.iter().map(move |options| RawClient::connect(address, options)));
        let mut old_clients = connect_all(old_node.mqtt()).await;
        faults::cut_link(&old_node.spec, &new_node.spec);
        sleep(Duration::from_millis(4_500)).await;
        send_late_values(&mut old_clients, &topics).await;
        let mut new_clients = connect_all(new_node.mqtt()).await;
        let retaining = new_clients.iter_mut().zip(&topics).map(|(client, topic)| client.retain(topic, b"since"));
        let healing = async {
            sleep(Duration::from_millis(300)).await;
            faults::heal_network();
        };
        tokio::join!(join_all(retaining), healing);
        wait_until_settled(&cluster, old, old_clients).await;
        for topic in &topics {
            assert_eq!(retained_payload(&cluster, leader, topic).await, b"since"[..], "{topic}");
        }
    }
}

/// Lets clients of the node `partitioned` each retain a value, cuts that node off, and lets them send a second value.
///
/// Returns the topics, which are also the client ids, and the clients.
async fn publish_during_partition(cluster: &TestCluster, partitioned: usize) -> (Vec<String>, Vec<RawClient>) {
    let topics: Vec<String> = (0..8).map(|number| format!("cut/{number}")).collect();
    let mut clients = Vec::new();
    for topic in &topics {
        let mut client =
            RawClient::connect(cluster.nodes[partitioned].mqtt(), &ClientOptions::v5(topic).persistent()).await;
        client.retain(topic, b"before").await;
        clients.push(client);
    }
    faults::isolate(&cluster.nodes[partitioned].spec);
    send_late_values(&mut clients, &topics).await;
    (topics, clients)
}

/// Lets each client send the retained value `late` on its topic, without waiting for the PUBACK.
async fn send_late_values(clients: &mut [RawClient], topics: &[String]) {
    for (client, topic) in clients.iter_mut().zip(topics) {
        let late = new_publish(topic.as_str(), "late", QoS::AtLeastOnce);
        let late = Publish { retain: true, packet_id: PacketId::new(777), ..late };
        client.send(&Packet::Publish(late)).await.expect("failed to send");
    }
}

/// Waits until the formerly partitioned node has closed the old connections and has nothing left to send for them.
async fn wait_until_settled(cluster: &TestCluster, partitioned: usize, old_clients: Vec<RawClient>) {
    for mut client in old_clients {
        client.wait_for_close(HANG_TIMEOUT).await;
    }
    let node = cluster.nodes[partitioned].mqtt();
    let mut client = until("the node accepts clients again", HANG_TIMEOUT, || async {
        let (client, ack) =
            RawClient::try_connect(node, &ClientOptions::v5("marker")).await.map_err(|error| error.to_string())?;
        if ack.reason.is_error() { Err(format!("{ack:?}")) } else { Ok(client) }
    })
    .await;
    // Enough topics to pass through the node's queue for every shard.
    let marker = |number| Publish { retain: true, ..new_publish(format!("marker/{number}"), "x", QoS::AtLeastOnce) };
    client.publish_all((0..64).map(marker)).await;
    client.disconnect().await;
}

/// Reconnects the client of `topic` on `node`, and retains a newer value.
async fn retain_newer_value(cluster: &TestCluster, node: usize, topic: &str) {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(topic).persistent()).await;
    client.retain(topic, b"since").await;
    client.disconnect().await;
}

#[apply(simulated!)]
async fn retained_write_after_failover_wins_over_briefly_partitioned_node() {
    let cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let partitioned = cluster.others(leader)[0];
    let healthy = cluster.others(leader)[1];
    for _ in 0..3 {
        let (topics, clients) = publish_during_partition(&cluster, partitioned).await;
        // Shorter than `cluster.route_lease`, after which the partitioned node's writes would count as stale anyway.
        let healing = async {
            sleep(Duration::from_millis(850)).await;
            faults::heal_network();
        };
        tokio::join!(join_all(topics.iter().map(|topic| retain_newer_value(&cluster, healthy, topic))), healing);
        wait_until_settled(&cluster, partitioned, clients).await;
        for topic in &topics {
            assert_eq!(retained_payload(&cluster, healthy, topic).await, b"since"[..]);
        }
    }
}

#[apply(simulated!)]
async fn stale_writes_of_partitioned_node_do_not_overwrite_newer_ones() {
    check_stale_writes_are_discarded(false).await;
}

#[apply(simulated!)]
async fn stale_writes_of_fenced_node_do_not_overwrite_newer_ones() {
    check_stale_writes_are_discarded(true).await;
}

/// Checks that retained messages and a limit change sent to a partitioned node take no effect after the partition
/// heals.
///
/// With `fenced`, the partition lasts until the node has closed its connections.
async fn check_stale_writes_are_discarded(fenced: bool) {
    let cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let partitioned = cluster.others(leader)[0];
    let healthy = cluster.others(leader)[1];
    let (topics, clients) = publish_during_partition(&cluster, partitioned).await;
    let limits = json!({ "max_connections": 77 });
    let refused = cluster.nodes[partitioned].api().request(Method::PUT, "/api/v1/limits", Some(&limits)).await;
    assert!(refused.is_ok_and(|response| response.status() == 503), "a partitioned node cannot commit a change");
    for topic in &topics {
        retain_newer_value(&cluster, healthy, topic).await;
    }
    if fenced {
        until("the node has closed its connections", 2 * HANG_TIMEOUT, || async {
            let fences = cluster.nodes[partitioned].api().metric("rollcall_fences_total").await;
            if fences > 0.0 { Ok(()) } else { Err("the node is not fenced yet".to_owned()) }
        })
        .await;
    }
    faults::heal_network();
    wait_until_settled(&cluster, partitioned, clients).await;
    for topic in &topics {
        assert_eq!(retained_payload(&cluster, healthy, topic).await, b"since"[..]);
    }
    let current_limits = cluster.nodes[healthy].api().get("limits").await.expect("failed to get limits");
    assert!(current_limits["max_connections"].is_null(), "the refused change was applied: {current_limits}");
}

#[apply(simulated!)]
async fn mqtt_3_client_gets_no_unsuback_while_its_subscription_stays() {
    let cluster = PROFILE.start(3).await;
    let node = &cluster.nodes[cluster.follower().await];
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v311("leaver").persistent()).await;
    client.subscribe("news", QoS::AtLeastOnce).await;
    faults::isolate(&node.spec);
    let packet_id = PacketId::new(9).expect("invalid packet id");
    let request = Unsubscribe { packet_id, filters: vec!["news".into()], properties: Default::default() };
    client.send(&Packet::Unsubscribe(Box::new(request))).await.expect("failed to send");
    // The request fails after `cluster.claim_timeout`, which is before the node fences itself.
    let answer = client.receive(Duration::from_secs(6)).await;
    assert!(matches!(answer, Received::Closed), "{answer:?}");
}

#[apply(simulated!)]
async fn revocation_does_not_wait_for_a_subscribe_that_is_being_committed() {
    let cluster = PROFILE.start(5).await;
    let leader = &cluster.nodes[cluster.leader().await];
    let followers = cluster.others(cluster.leader().await);
    let distant = &cluster.nodes[followers[0]];
    let mut pump = RawClient::connect(distant.mqtt(), &ClientOptions::v5("pump")).await;
    // The policy reaches the log before the subscription, whose SUBACK waits for the isolated node's route lease.
    let delayed = LinkCondition { delay: Duration::from_millis(300), ..LinkCondition::GOOD };
    faults::set_link(&distant.spec, &leader.spec, delayed);
    faults::isolate(&cluster.nodes[followers[1]].spec);
    let api = leader.api();
    let policy = json!({ "effect": "deny", "actions": ["sub"] });
    let revoking = api.request(Method::PUT, "/api/v1/policies/none", Some(&policy));
    let subscribing = async {
        let subscribe = Subscribe {
            packet_id: PacketId::new(1).expect("1 is a packet id"),
            filters: vec![("secret".into(), Default::default())],
            properties: Default::default(),
        };
        pump.send(&Packet::Subscribe(Box::new(subscribe))).await.expect("failed to send SUBSCRIBE");
        pump.wait_for_close(PROFILE.revocation_deadline()).await
    };
    let (revoked, disconnect) = tokio::join!(revoking, subscribing);
    assert!(revoked.expect("HTTP request failed").status().is_success());
    assert_eq!(disconnect.expect("closed without DISCONNECT").reason, ReasonCode::NotAuthorized);
}

#[apply(simulated!)]
async fn downtime_of_a_majority_does_not_shorten_a_grace_that_starts_after_it() {
    let mut cluster = PROFILE.start_with(3, &["presence.grace=10s"]).await;
    let survivor = cluster.follower().await;
    let majority = cluster.others(survivor);
    let mut pump = RawClient::connect(cluster.nodes[survivor].mqtt(), &ClientOptions::v5("pump")).await;
    // The survivor misses an entry, so one of the restarted nodes becomes the leader.
    faults::isolate(&cluster.nodes[survivor].spec);
    RawClient::connect(cluster.nodes[majority[0]].mqtt(), &ClientOptions::v5("passer-by")).await.disconnect().await;
    majority.iter().for_each(|node| cluster.nodes[*node].kill());
    faults::heal_network();
    assert!(pump.is_closed_within(HANG_TIMEOUT).await);
    majority.iter().for_each(|node| cluster.nodes[*node].spawn());
    let api = cluster.nodes[survivor].api();
    let wait_for_event = async |name: &str| {
        until(name, HANG_TIMEOUT, || async {
            let events = api.get("events?after=0").await?;
            let mut items = events["items"].as_array().expect("expected a list").iter();
            let has_event = items.any(|event| event["event"] == name && event["clientid"] == "pump");
            if has_event { Ok(Instant::now()) } else { Err(events.to_string()) }
        })
        .await
    };
    let disconnected_at = wait_for_event("client.disconnected").await;
    let grace = wait_for_event("client.offline").await - disconnected_at;
    assert!(grace > Duration::from_millis(9_500), "{grace:?}");
}

#[apply(simulated!)]
async fn restarted_node_agrees_with_the_others_on_the_log_time_in_its_checkpoint() {
    let mut cluster = PROFILE.start(3).await;
    let restarted = cluster.follower().await;
    let path = cluster.nodes[restarted].spec.data_dir.join("clock");
    let read_checkpoint = || std::fs::read_to_string(&path).expect("failed to read the checkpoint");
    let lead_over_uptime_ms = |checkpoint: &str| {
        let number = |index| checkpoint.split(' ').nth(index).and_then(|word| word.parse::<u64>().ok());
        number(0).expect("there is no log time") - number(2).expect("there is no uptime")
    };
    let first = read_checkpoint();
    let mut last = first.clone();
    for round in 0..3 {
        // The connect is the last entry, which the node replays half a second later.
        let options = ClientOptions::v5(format!("pump-{round}"));
        let mut pump = RawClient::connect(cluster.nodes[restarted].mqtt(), &options).await;
        assert!(!pump.is_closed_within(Duration::from_millis(500)).await);
        cluster.nodes[restarted].kill();
        cluster.nodes[restarted].spawn();
        cluster.wait_until_ready(restarted).await;
        last = until("the node has written a new checkpoint", HANG_TIMEOUT, || async {
            Some(read_checkpoint()).filter(|checkpoint| *checkpoint != last).ok_or_else(|| last.clone())
        })
        .await;
    }
    assert!(lead_over_uptime_ms(&first).abs_diff(lead_over_uptime_ms(&last)) < 250, "{first}{last}");
}
