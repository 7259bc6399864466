//! What a back end learns about its clients, from any node.

use rollcall_testkit::access::wait_for_disconnect_event;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT};
use rollcall_testkit::events::{event_summary, string_field, u64_field};
use rollcall_testkit::wait::until;

use crate::{PROFILE, connect, connect_and_subscribe};

#[tokio::test]
async fn p5_every_node_has_one_event_for_each_change() {
    let cluster = PROFILE.start(3).await;
    for node in &cluster.nodes {
        let mut client = connect_and_subscribe(node, ClientOptions::v5("pump"), "state").await;
        client.unsubscribe("state").await;
        client.disconnect().await;
    }
    let expected =
        ["client.connected", "client.subscribed", "client.unsubscribed", "client.disconnected(normal)"].repeat(3);
    cluster.nodes[0].api().wait_for_events(expected.len() as u64).await;
    assert_eq!(Vec::from_iter(cluster.agreed_events().await.iter().map(event_summary)), expected);
}

#[tokio::test]
async fn p6_events_of_another_node_continue_where_the_list_ends() {
    let cluster = PROFILE.start(3).await;
    let _early = connect(&cluster.nodes[0], "early").await;
    let page = cluster.nodes[0].api().get("sessions").await.expect("failed to list sessions");
    let _late = connect(&cluster.nodes[1], "late").await;
    cluster.wait_for_same_seq().await;
    let events = cluster.nodes[2].api().events_after(u64_field(&page, "seq")).await;
    let known = page["items"].as_array().expect("expected a page").iter().chain(&events);
    assert_eq!(Vec::from_iter(known.map(|item| string_field(item, "clientid"))), ["early", "late"]);
}

#[tokio::test]
async fn p15_every_node_knows_who_was_online_earlier() {
    let cluster = PROFILE.start(3).await;
    let api = cluster.nodes[0].api();
    let pump = connect(&cluster.nodes[0], "pump").await;
    let connected_at = u64_field(&api.events_after(0).await[0], "connected_at");
    until("the connection has lasted 100 ms", HANG_TIMEOUT, || async {
        let now = u64_field(&api.get("presence").await?, "at");
        if now > connected_at + 100 { Ok(()) } else { Err(now.to_string()) }
    })
    .await;
    pump.disconnect().await;
    let disconnected_at = u64_field(&wait_for_disconnect_event(&cluster, "pump").await, "disconnected_at");
    cluster.wait_for_same_seq().await;
    for node in &cluster.nodes {
        for (at, count) in [(connected_at, 1), (disconnected_at, 0)] {
            let page = node.api().get(&format!("presence?online=true&at={at}")).await.expect("failed to get presence");
            assert_eq!(page["count"], count, "{page}");
        }
    }
}
