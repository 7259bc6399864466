//! Nothing acknowledged is lost when all nodes are killed at once (P8).

use rollcall_proto::packet::{QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::events::{assert_alternating, event_summary, events_of_client};

use crate::PROFILE;

const SESSION_COUNT: usize = PROFILE.size(12, 30);

fn persistent_options(index: usize) -> ClientOptions {
    let version = if index.is_multiple_of(2) { Version::V5 } else { Version::V311 };
    ClientOptions::new(version, format!("kept-{index}")).persistent()
}

#[apply(simulated!)]
async fn killing_all_nodes_keeps_persistent_subscriptions_and_events() {
    let mut cluster = PROFILE.start(3).await;
    let mut clients = Vec::new();
    for index in 0..SESSION_COUNT {
        let mut client = RawClient::connect(cluster.nodes[index % 3].mqtt(), &persistent_options(index)).await;
        let granted = client.subscribe(&format!("kept/{index}/+"), QoS::AtLeastOnce).await;
        assert_eq!(granted, ReasonCode::GrantedQoS1);
        clients.push(client);
    }
    let clean_client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("fleeting")).await;
    let events_before = cluster.agreed_events().await;

    cluster.kill_all();
    drop((clients, clean_client));
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;

    let events = cluster.agreed_events().await;
    assert_eq!(&events[..events_before.len()], &events_before[..], "earlier events are unchanged");
    let mut publisher = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut resumed = Vec::new();
    for index in 0..SESSION_COUNT {
        // Resume on a different node than before.
        let node = cluster.nodes[(index + 1) % 3].mqtt();
        let (mut client, ack) =
            RawClient::try_connect(node, &persistent_options(index)).await.expect("no CONNACK received");
        assert_eq!((ack.reason, ack.session_present), (ReasonCode::Success, true), "kept-{index}");
        publisher.publish(&format!("kept/{index}/x"), b"still subscribed", QoS::AtLeastOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "still subscribed");
        resumed.push(client);
    }
    let after = cluster.agreed_events().await;
    assert_alternating(&after);
    for index in 0..SESSION_COUNT {
        let history: Vec<String> =
            events_of_client(&after, &format!("kept-{index}")).iter().map(event_summary).collect();
        assert_eq!(history[..2], ["client.connected", "client.subscribed"], "kept-{index}");
        assert_eq!(history.len(), 4, "one disconnect and one new connection: {history:?}");
        assert_eq!(history[3], "client.connected", "kept-{index}");
    }
}
