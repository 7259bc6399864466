//! A device can only use its own topics, and a gateway only its own and those of its sub-devices.

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::fleet::{DeviceTestCluster, FleetDevice, PRODUCT_KEY};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use crate::devices::device;

async fn next_json(client: &mut RawClient) -> (String, Value) {
    let message = client.next_message(HANG_TIMEOUT).await;
    (message.topic.to_string(), serde_json::from_slice(&message.payload).expect("invalid JSON"))
}

/// Logs a sub-device in through its gateway, and returns the code of the reply.
async fn log_in_sub_device(gateway: &mut RawClient, hub: &FleetDevice, sub_device: &FleetDevice) -> Value {
    let params = json!({
        "productKey": PRODUCT_KEY, "deviceName": sub_device.0, "clientId": "behind", "timestamp": 789, "signMethod": "hmacSha1",
        "sign": sub_device.options_with_id("behind").password,
    });
    let topic = format!("/ext/session/{}/combine/login", hub.path());
    gateway.publish(&topic, json!({ "id": "1", "params": params }).to_string().as_bytes(), QoS::AtMostOnce).await;
    next_json(gateway).await.1["code"].take()
}

async fn connect_backend(fleet: &DeviceTestCluster) -> RawClient {
    RawClient::connect(fleet.cluster.nodes[0].mqtt(), &ClientOptions::v5("backend")).await
}

#[apply(simulated!)]
async fn device_cannot_access_ext_topics_of_another_device() {
    let fleet = PROFILE.start_fleet().await;
    let [pump, stranger] = ["pump", "stranger"].map(device);
    fleet.register(&[pump.clone(), stranger.clone()]).await;
    let mut backend = connect_backend(&fleet).await;
    backend.subscribe("/ext/#", QoS::AtLeastOnce).await;
    let mut client = fleet.connect(0, &stranger).await;
    for filter in ["/ext/#", "/ext/session/#", "/ext/ntp/+/+/response", &format!("/ext/error/{}", pump.path())] {
        assert!(client.subscribe(filter, QoS::AtLeastOnce).await.is_error(), "{filter}");
    }
    assert_eq!(client.subscribe("/ext/rrpc/#", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    let call = |device: &FleetDevice| format!("/ext/rrpc/id/{}/user/ask", device.path());
    for topic in [format!("/ext/ntp/{}/response", pump.path()), call(&pump)] {
        client.publish(&topic, b"forged", QoS::AtLeastOnce).await;
    }
    backend.publish(&call(&pump), b"end", QoS::AtLeastOnce).await;
    assert_eq!(backend.messages_before(b"end").await, []);
    backend.publish(&call(&stranger), b"end", QoS::AtLeastOnce).await;
    assert_eq!(client.messages_before(b"end").await, []);

    let with_will = stranger.options().will(&call(&pump), b"forged");
    let (_, ack) = RawClient::try_connect(fleet.mqtt(0), &with_will).await.expect("no CONNACK received");
    assert_eq!(ack.reason, ReasonCode::NotAuthorized);
}

#[apply(simulated!)]
async fn gateway_obeys_deny_rules_of_itself_and_its_sub_devices() {
    let fleet = PROFILE.start_fleet().await;
    let [hub, valve, blocked] = ["hub", "valve", "blocked"].map(device);
    fleet.register(&[hub.clone(), valve.clone(), blocked.clone()]).await;
    let topic = |last: &str| format!("/{}/user/{last}", valve.path());
    let deny = |last: &str| json!({ "effect": "deny", "actions": ["pub", "sub"], "resources": [topic(last)] });
    for (name, last) in [("hub", "a"), ("valve", "b")] {
        let mut policy = deny(last);
        policy["username"] = json!(format!("{name}&{PRODUCT_KEY}"));
        fleet.put(&format!("policies/{name}"), &policy).await;
    }
    fleet.put("block-rules/blocked", &json!({ "username": format!("blocked&{PRODUCT_KEY}") })).await;
    let mut backend = connect_backend(&fleet).await;
    backend.subscribe(&topic("#"), QoS::AtLeastOnce).await;
    let mut gateway = fleet.connect(0, &hub).await;
    assert_eq!(log_in_sub_device(&mut gateway, &hub, &valve).await, 200);
    assert_eq!(log_in_sub_device(&mut gateway, &hub, &blocked).await, 522);
    for last in ["a", "b"] {
        assert!(gateway.subscribe(&topic(last), QoS::AtLeastOnce).await.is_error(), "{last}");
        gateway.publish(&topic(last), b"denied", QoS::AtLeastOnce).await;
    }
    gateway.publish(&topic("c"), b"end", QoS::AtLeastOnce).await;
    assert_eq!(backend.messages_before(b"end").await, []);
}

#[apply(simulated!)]
async fn new_policy_is_checked_against_the_subscriptions_of_sub_devices() {
    let fleet = PROFILE.start_fleet().await;
    let [hub, valve] = ["hub", "valve"].map(device);
    fleet.register(&[hub.clone(), valve.clone()]).await;
    let mut backend = connect_backend(&fleet).await;
    let mut gateway = fleet.connect(0, &hub).await;
    assert_eq!(log_in_sub_device(&mut gateway, &hub, &valve).await, 200);
    let [kept, denied] = ["kept", "denied"].map(|last| format!("/{}/user/{last}", valve.path()));
    for topic in [&kept, &denied] {
        assert_eq!(gateway.subscribe(topic, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    }
    let username = format!("hub&{PRODUCT_KEY}");
    let policy = json!({ "effect": "deny", "username": username, "actions": ["sub"], "resources": [denied] });
    fleet.put("policies/hub", &policy).await;
    let sessions = fleet.api().get("sessions?username=hub").await.expect("failed to list sessions");
    let client_id = sessions["items"][0]["clientid"].as_str().expect("the gateway has no session");
    until("only the allowed subscription is left", HANG_TIMEOUT, || async {
        let session = fleet.api().session(client_id).await.unwrap_or_default();
        let filters = session["subscriptions"].to_string();
        if filters.contains(&kept) && !filters.contains(&denied) { Ok(()) } else { Err(filters) }
    })
    .await;
    backend.publish(&denied, b"forbidden", QoS::AtLeastOnce).await;
    backend.publish(&kept, b"end", QoS::AtLeastOnce).await;
    assert_eq!(gateway.messages_before(b"end").await, []);
}

#[apply(simulated!)]
async fn disabled_sub_device_is_reported_to_gateway_and_gets_no_messages() {
    let fleet = PROFILE.start_fleet().await;
    let [hub, valve] = ["hub", "valve"].map(device);
    fleet.register(&[hub.clone(), valve.clone()]).await;
    let mut backend = connect_backend(&fleet).await;
    let mut gateway = fleet.connect(0, &hub).await;
    assert_eq!(log_in_sub_device(&mut gateway, &hub, &valve).await, 200);
    let service = |device: &FleetDevice| format!("/sys/{}/thing/service/open", device.path());
    for device in [&hub, &valve] {
        assert_eq!(gateway.subscribe(&service(device), QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    }
    let path = format!("/api/v1/products/{PRODUCT_KEY}/devices/valve");
    fleet.api().request(Method::PUT, &path, Some(&json!({ "state": "Disabled" }))).await.expect("HTTP request failed");
    backend.publish(&service(&valve), b"too late", QoS::AtLeastOnce).await;
    let (topic, error) = next_json(&mut gateway).await;
    assert_eq!(topic, format!("/ext/error/{}", hub.path()));
    assert_eq!((&error["code"], &error["data"]["deviceName"]), (&json!(522), &json!("valve")));

    gateway.publish(&format!("/{}/user/update", valve.path()), br#"{"id":"9"}"#, QoS::AtMostOnce).await;
    let (_, error) = next_json(&mut gateway).await;
    assert_eq!((&error["code"], &error["id"]), (&json!(520), &json!("9")));
    backend.publish(&service(&valve), b"too late", QoS::AtLeastOnce).await;
    backend.publish(&service(&hub), b"end", QoS::AtLeastOnce).await;
    assert_eq!(gateway.messages_before(b"end").await, []);
}
