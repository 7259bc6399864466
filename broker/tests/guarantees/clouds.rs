//! A device connects to one node, and a consumer on another gets the event in the format of its cloud.

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::fleet::{FleetDevice, PRODUCT_KEY};
use rollcall_testkit::forwarding::set_sink;
use serde_json::{Value, json};

use crate::{PROFILE, connect, connect_and_subscribe};

async fn next_json(consumer: &mut RawClient) -> Value {
    serde_json::from_slice(&consumer.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON")
}

#[tokio::test]
async fn alibaba_device_logs_in_with_its_signature_and_has_status_messages() {
    let fleet = PROFILE.start_fleet().await;
    let pump = FleetDevice("pump".to_owned());
    fleet.register(std::slice::from_ref(&pump)).await;
    let topic = format!("/as/mqtt/status/{PRODUCT_KEY}/pump");
    let mut consumer = connect_and_subscribe(&fleet.cluster.nodes[2], ClientOptions::v5("consumer"), &topic).await;
    fleet.connect(1, &pump).await.disconnect().await;
    for status in ["online", "offline"] {
        let message = next_json(&mut consumer).await;
        assert_eq!([&message["deviceName"], &message["status"]], ["pump", status]);
    }
}

#[tokio::test]
async fn tencent_device_has_an_event_and_gets_a_point_to_point_message() {
    let cluster = PROFILE.start_with(3, &["listeners.tcp.dialect=tencent"]).await;
    let mut consumer =
        connect_and_subscribe(&cluster.nodes[2], ClientOptions::v5("consumer"), "$events/client_connected").await;
    let mut pump = connect(&cluster.nodes[1], "pump").await;
    let event = next_json(&mut consumer).await;
    assert_eq!([&event["clientid"], &event["node"]], ["pump", &cluster.nodes[1].event_name()]);
    consumer.publish("home/p2p/pump", b"start", QoS::AtLeastOnce).await;
    assert_eq!(pump.next_message(HANG_TIMEOUT).await.payload, "start");
}

#[tokio::test]
async fn event_grid_consumer_pulls_a_cloud_event() {
    let cluster = PROFILE.start(3).await;
    set_sink(&cluster, "backend", json!({ "type": "pull", "secret": "key-of-the-back-end" })).await;
    let _pump = connect(&cluster.nodes[1], "pump").await;
    let path = "/topics/any/eventsubscriptions/backend:receive?api-version=2024-06-01";
    let request = reqwest::Client::new().post(format!("{}{path}", cluster.nodes[2].api().base()));
    let request = request.header("authorization", "SharedAccessKey key-of-the-back-end").timeout(HANG_TIMEOUT);
    let reply: Value = request.send().await.expect("HTTP request failed").json().await.expect("invalid JSON");
    let event = &reply["value"][0]["event"];
    assert_eq!(event["type"], "Microsoft.EventGrid.MQTTClientSessionConnected", "{reply}");
    assert_eq!(event["data"]["clientSessionName"], "pump");
}
