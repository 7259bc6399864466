//! Devices in the style of Alibaba Cloud's IoT platform: one connection each, per-device topics, RRPC calls and
//! gateways.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use ring::digest::{SHA256, digest};
use ring::hmac;
use rollcall_proto::packet::{Publish, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::delete;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::events::{events_of_client, string_field};
use rollcall_testkit::fleet::{DeviceTestCluster, FleetDevice, PRODUCT_KEY};
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::tunnel;
use rollcall_testkit::wait::until;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::version::TLS12;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::PROFILE;

/// Returns the test fleet's device with this name.
pub fn device(name: &str) -> FleetDevice {
    FleetDevice(name.to_owned())
}

/// Receives `count` status messages.
async fn receive_statuses(watcher: &mut RawClient, count: usize) -> Vec<Value> {
    let mut statuses = Vec::new();
    while statuses.len() < count {
        let message = watcher.next_message(HANG_TIMEOUT).await;
        statuses.push(serde_json::from_slice(&message.payload).expect("invalid JSON"));
    }
    statuses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_connection_of_device_takes_over_and_statuses_stay_in_order() {
    let fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    fleet.register(std::slice::from_ref(&pump)).await;
    let mut watcher = RawClient::connect(fleet.cluster.nodes[2].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("/as/mqtt/status/+/+", QoS::AtLeastOnce).await;
    let receiver = WebhookReceiver::start().await;
    let sink = json!({ "type": "webhook", "url": receiver.url, "mode": "status" });
    assert_eq!(fleet.put("sinks/status", &sink).await, 201);
    let mut first = fleet.connect(0, &pump).await;
    let mut second = fleet.connect(1, &pump).await;
    assert!(first.is_closed_within(HANG_TIMEOUT).await);
    // The takeover also happens if the device uses another client id.
    let third = RawClient::connect(fleet.mqtt(2), &pump.options_with_id("00:11:22")).await;
    assert!(second.is_closed_within(HANG_TIMEOUT).await);
    third.disconnect().await;

    let statuses = receive_statuses(&mut watcher, 6).await;
    let states: Vec<&str> = statuses.iter().map(|status| string_field(status, "status")).collect();
    assert_eq!(states, ["online", "offline", "online", "offline", "online", "offline"]);
    for pair in statuses.windows(2) {
        assert!(string_field(&pair[0], "utcLastTime") <= string_field(&pair[1], "utcLastTime"), "{statuses:?}");
        assert!(pair[0]["seq"].as_u64() < pair[1]["seq"].as_u64(), "{statuses:?}");
    }
    assert_eq!(
        (string_field(&statuses[0], "productKey"), string_field(&statuses[0], "deviceName")),
        (PRODUCT_KEY, "pump")
    );
    let codes: Vec<&Value> = statuses.iter().map(|status| &status["offlineReasonCode"]).collect();
    assert_eq!(codes, [&Value::Null, &json!(427), &Value::Null, &json!(427), &Value::Null, &json!(200)]);
    assert!(
        statuses.iter().all(|status| status["iotId"] == statuses[0]["iotId"] && status["iotId"].is_string()),
        "{statuses:?}"
    );
    assert_eq!(string_field(&statuses[0], "clientIp"), "127.0.0.1");
    assert!(watcher.try_next_message(Duration::from_millis(300)).await.is_none(), "each message arrives once");
    until("the sink has received the same statuses", HANG_TIMEOUT, || async {
        let calls = receiver.calls();
        let mut delivered: Vec<Value> =
            calls.iter().filter_map(|call| serde_json::from_slice(&call.body).ok()).collect();
        // Order is only guaranteed per client id.
        delivered.sort_by_key(|status| status["seq"].as_u64());
        if delivered == statuses { Ok(()) } else { Err(format!("{delivered:?}")) }
    })
    .await;
    let events = fleet.cluster.agreed_events().await;
    let ends = events.iter().filter(|event| {
        string_field(event, "event") == "client.disconnected" && string_field(event, "username").contains("pump")
    });
    let reasons: Vec<&str> = ends.map(|event| string_field(event, "reason")).collect();
    assert_eq!(reasons, ["takeovered", "takeovered", "normal"]);
    assert_eq!(
        events_of_client(&events, &format!("{PRODUCT_KEY}&pump")).len(),
        4,
        "the client id is the part before the `|`"
    );
}

#[apply(simulated!)]
async fn device_is_limited_to_own_topics_and_other_publishes_are_dropped() {
    let fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    let fan = device("fan");
    fleet.register(&[pump.clone(), fan.clone()]).await;
    let mut everything = RawClient::connect(fleet.cluster.nodes[2].mqtt(), &ClientOptions::v5("everything")).await;
    everything.subscribe("#", QoS::AtLeastOnce).await;
    let mut client = fleet.connect(0, &pump).await;
    let own = format!("/{PRODUCT_KEY}/pump/user/x");
    let others = format!("/{PRODUCT_KEY}/fan/user/x");
    for (filter, expected) in [
        (own.as_str(), ReasonCode::GrantedQoS1),
        (&format!("/sys/{PRODUCT_KEY}/pump/rrpc/request/+"), ReasonCode::GrantedQoS1),
        (&others, ReasonCode::UnspecifiedError),
        ("#", ReasonCode::UnspecifiedError),
        ("/as/mqtt/status/#", ReasonCode::UnspecifiedError),
        ("$events/#", ReasonCode::UnspecifiedError),
    ] {
        assert_eq!(client.subscribe(filter, QoS::AtLeastOnce).await, expected, "{filter}");
    }
    for topic in
        [others.as_str(), "elsewhere", &format!("/as/mqtt/status/{PRODUCT_KEY}/fan"), "$events/client_connected"]
    {
        client.publish(topic, b"no", QoS::AtLeastOnce).await;
        client.publish(topic, b"no", QoS::AtMostOnce).await;
    }
    client.publish(&own, &vec![b'x'; 300 << 10], QoS::AtLeastOnce).await;
    client.publish_with(Publish { retain: true, ..new_publish(own.as_str(), "yes", QoS::AtLeastOnce) }).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "yes");
    let message = everything.next_message(HANG_TIMEOUT).await;
    assert_eq!((&*message.topic, &*message.payload), (&*own, &b"yes"[..]), "the forbidden messages were dropped");
    let mut later = RawClient::connect(fleet.cluster.nodes[1].mqtt(), &ClientOptions::v5("later")).await;
    later.subscribe(&own, QoS::AtLeastOnce).await;
    assert!(later.try_next_message(Duration::from_millis(300)).await.is_none(), "the message is not retained");
    until("the denial is logged", HANG_TIMEOUT, || async {
        let lines = fleet.cluster.nodes[0].log_lines("no authorization");
        if lines.is_empty() { Err("not yet".to_owned()) } else { Ok(()) }
    })
    .await;
    // 3.1.1 has a return code for an unsupported version, but none for a keep alive that is out of range.
    let refused = RawClient::try_connect(fleet.mqtt(1), &fan.options().keep_alive(10)).await;
    assert!(refused.is_err(), "a keep alive below the range");
    let v5_options = ClientOptions { version: Version::V5, ..fan.options() };
    let (_, ack) = RawClient::try_connect(fleet.mqtt(1), &v5_options).await.expect("no CONNACK received");
    assert_eq!(ack.reason, ReasonCode::UnsupportedProtocolVersion);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_is_disconnected_when_disabled_or_secret_changes() {
    let fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    let fan = device("fan");
    fleet.register(&[pump.clone(), fan.clone()]).await;
    let mut one = fleet.connect(1, &pump).await;
    let mut two = fleet.connect(2, &fan).await;
    let path = |device: &FleetDevice| format!("products/{PRODUCT_KEY}/devices/{}", device.0);
    until("the device's activation is recorded", HANG_TIMEOUT, || async {
        let details = fleet.api().get(&path(&pump)).await?;
        if details["activated_at"].is_u64() && details["online"] == true { Ok(()) } else { Err(details.to_string()) }
    })
    .await;
    one.ping().await;
    fleet.put(&path(&pump), &json!({ "state": "Disabled" })).await;
    assert!(one.is_closed_within(PROFILE.revocation_deadline()).await);
    fleet.put(&path(&fan), &json!({ "device_secret": "another" })).await;
    assert!(two.is_closed_within(PROFILE.revocation_deadline()).await);
    for device in [&pump, &fan] {
        let (_, ack) = RawClient::try_connect(fleet.mqtt(0), &device.options()).await.expect("no CONNACK received");
        assert_eq!(ack.reason, ReasonCode::NotAuthorized);
    }
    assert_eq!(delete(&fleet.cluster, &path(&fan)).await, 204);
    let imported = fleet.cluster.ctl(1, &["devices", "import", PRODUCT_KEY, "-"], "DeviceName\na/b\nvalve\n").await;
    let stdout = String::from_utf8_lossy(&imported.stdout).into_owned();
    assert!(!imported.status.success() && stdout.contains("line 2: a/b: ") && stdout.contains("\nvalve,"), "{stdout}");
    assert!(stdout.ends_with("devices: 1 created, 0 changed, 1 refused\n"), "{stdout}");
    assert_eq!(delete(&fleet.cluster, &format!("products/{PRODUCT_KEY}/devices/valve")).await, 204);
    let details = fleet.api().get(&format!("products/{PRODUCT_KEY}/devices")).await.expect("failed to get list");
    assert!(
        details["items"].as_array().is_some_and(|items| items.len() == 1) && !details.to_string().contains("secret"),
        "{details}"
    );
}

#[apply(simulated!)]
async fn rrpc_reaches_device_on_any_node_and_reports_timeout_or_offline() {
    let fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    let fan = device("fan");
    fleet.register(&[pump.clone(), fan.clone()]).await;
    let mut client = fleet.connect(2, &pump).await;
    client.subscribe(&format!("/sys/{PRODUCT_KEY}/pump/rrpc/request/+"), QoS::AtLeastOnce).await;
    let api = fleet.api();
    let call = |name: &str, payload: &str, more: Value| {
        let mut body = json!({ "product_key": PRODUCT_KEY, "device_name": name, "payload": payload });
        body.as_object_mut().expect("expected a JSON object").extend(more.as_object().cloned().unwrap_or_default());
        let api = api.clone();
        async move {
            let response = api.request(Method::POST, "/api/v1/rrpc", Some(&body)).await.expect("HTTP request failed");
            (response.status().as_u16(), response.text().await.expect("failed to read response body"))
        }
    };
    let device_side = async {
        let request = client.next_message(HANG_TIMEOUT).await;
        let response = request.topic.replace("/request/", "/response/");
        client.publish(&response, &[b"re: ", &*request.payload].concat(), QoS::AtMostOnce).await;
        let custom = client.next_message(HANG_TIMEOUT).await;
        assert!(custom.topic.starts_with("/ext/rrpc/") && custom.topic.ends_with("/user/ask"), "{}", custom.topic);
        client.publish(&custom.topic, b"\xff", QoS::AtLeastOnce).await;
    };
    let caller_side = async {
        let (status, response) = call("pump", "how?", json!({})).await;
        assert!(status == 200 && response.contains("re: how?"), "{status} {response}");
        let (status, response) = call("pump", "how?", json!({ "topic": "/user/ask" })).await;
        assert!(status == 200 && response.contains("/w==") && response.contains("base64"), "{status} {response}");
    };
    tokio::join!(device_side, caller_side);
    assert_eq!(call("pump", "and now?", json!({ "timeout": 200 })).await.0, 504);
    assert_eq!(call("fan", "?", json!({})).await.0, 409);
    assert_eq!(call("nobody", "?", json!({})).await.0, 404);
}

/// Adds optional parameters to a signed client id, as Alibaba's SDKs do.
fn with_client_id_parameters(options: ClientOptions, more: &str) -> ClientOptions {
    ClientOptions { client_id: options.client_id.replace("timestamp", &format!("{more},timestamp")), ..options }
}

#[apply(simulated!)]
async fn device_is_auto_subscribed_to_own_topics_including_while_offline() {
    let fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    fleet.register(std::slice::from_ref(&pump)).await;
    let options = with_client_id_parameters(pump.options(), "_ss=1,lan=JS|WX,ext=").persistent();
    let mut client = RawClient::connect(fleet.mqtt(0), &options).await;
    let mut backend = RawClient::connect(fleet.cluster.nodes[2].mqtt(), &ClientOptions::v5("backend")).await;
    let set = "thing/service/property/set";
    let post = "thing/event/property/post";
    let [set, post] = [set, post].map(|topic| format!("/sys/{}/{topic}", pump.path()));
    backend.publish(&set, b"1", QoS::AtLeastOnce).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "1");
    backend.subscribe(&post, QoS::AtLeastOnce).await;
    client.publish(&post, br#"{"id":"7","params":{"level":1}}"#, QoS::AtLeastOnce).await;
    let reply = client.next_message(HANG_TIMEOUT).await;
    assert_eq!(*reply.topic, *format!("{post}_reply"), "the device does not receive its own post");
    let reply: Value = serde_json::from_slice(&reply.payload).expect("invalid JSON");
    assert_eq!((&reply["code"], &reply["id"], &reply["data"]), (&json!(200), &json!("7"), &json!({})));
    assert_eq!(*backend.next_message(HANG_TIMEOUT).await.topic, *post);

    let ntp = format!("/ext/ntp/{}", pump.path());
    assert_eq!(
        client.subscribe(&format!("/ext/error/{}", pump.path()), QoS::AtLeastOnce).await,
        ReasonCode::GrantedQoS1
    );
    client.publish(&format!("{ntp}/request"), br#"{"deviceSendTime":"789"}"#, QoS::AtMostOnce).await;
    let times = client.next_message(HANG_TIMEOUT).await;
    assert_eq!(*times.topic, *format!("{ntp}/response"));
    let times: Value = serde_json::from_slice(&times.payload).expect("invalid JSON");
    assert!(
        string_field(&times, "deviceSendTime") == "789" && string_field(&times, "serverSendTime") > "17",
        "{times}"
    );

    client.disconnect().await;
    backend.publish(&set, b"2", QoS::AtLeastOnce).await;
    let mut client = RawClient::connect(fleet.mqtt(1), &options).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "2");
}

#[apply(simulated!)]
async fn gateway_acts_for_its_logged_in_sub_devices() {
    let fleet = PROFILE.start_fleet().await;
    let hub = device("hub");
    let valve = device("valve");
    fleet.register(&[hub.clone(), valve.clone()]).await;
    let mut backend = RawClient::connect(fleet.cluster.nodes[2].mqtt(), &ClientOptions::v5("backend")).await;
    backend.subscribe(&format!("/sys/{}/#", valve.path()), QoS::AtLeastOnce).await;
    let mut client = fleet.connect(0, &hub).await;
    let request_reply = async |client: &mut RawClient, topic: &str, params: Value| {
        let request = json!({ "id": "1", "params": params });
        client.publish(topic, request.to_string().as_bytes(), QoS::AtMostOnce).await;
        let reply = client.next_message(HANG_TIMEOUT).await;
        assert_eq!(*reply.topic, *format!("{topic}_reply"));
        let reply: Value = serde_json::from_slice(&reply.payload).expect("invalid JSON");
        (reply["code"].as_u64().expect("missing code"), reply["data"].clone())
    };
    let session = |step: &str| format!("/ext/session/{}/combine/{step}", hub.path());
    let login_params = |name: &str, signer: &FleetDevice| {
        let sign = signer.options_with_id("behind").password;
        json!({ "productKey": PRODUCT_KEY, "deviceName": name, "clientId": "behind", "timestamp": 789, "signMethod": "hmacSha1", "sign": sign })
    };
    let post = format!("/sys/{}/thing/event/property/post", valve.path());
    client.publish(&post, br#"{"id":"early"}"#, QoS::AtLeastOnce).await;
    let error = client.next_message(HANG_TIMEOUT).await;
    assert_eq!(*error.topic, *format!("/ext/error/{}", hub.path()));
    assert_eq!(serde_json::from_slice::<Value>(&error.payload).expect("invalid JSON")["code"], 520);
    assert_eq!(request_reply(&mut client, &session("login"), login_params("valve", &hub)).await.0, 6287);
    assert_eq!(request_reply(&mut client, &session("login"), login_params("nobody", &valve)).await.0, 6100);
    let (code, data) = request_reply(&mut client, &session("login"), login_params("valve", &valve)).await;
    assert_eq!((code, &data["deviceName"]), (200, &json!("valve")));
    let service = format!("/sys/{}/thing/service/+", valve.path());
    assert_eq!(client.subscribe(&service, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    assert_eq!(request_reply(&mut client, &post, json!({ "open": 1 })).await.0, 200);
    let posted = backend.next_message(HANG_TIMEOUT).await;
    assert!(!posted.payload.starts_with(br#"{"id":"early"#), "a post from before the login was delivered: {posted:?}");
    let topology = format!("/sys/{}/thing/topo/get", hub.path());
    assert_eq!(
        request_reply(&mut client, &topology, json!({})).await.1,
        json!([{ "deviceName": "valve", "productKey": PRODUCT_KEY }])
    );

    let name = json!({ "productKey": PRODUCT_KEY, "deviceName": "valve" });
    assert_eq!(request_reply(&mut client, &session("logout"), name.clone()).await.0, 200);
    assert_eq!(request_reply(&mut client, &session("logout"), name).await.0, 520);
    assert_eq!(client.subscribe(&service, QoS::AtLeastOnce).await, ReasonCode::UnspecifiedError);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_response_has_header_case_that_c_sdk_requires() {
    let fleet = PROFILE.start_fleet().await;
    let body = format!("productKey={PRODUCT_KEY}&deviceName=pump&clientId={PRODUCT_KEY}.pump&resources=mqtt");
    // The request of the platform's C SDK, version 4.
    let request = format!(
        "POST /auth/bootstrap HTTP/1.1\r\nHost: devices.example.org\r\n\
         Accept: text/xml,text/javascript,text/html,application/json\r\n\
         Content-Type: application/x-www-form-urlencoded;charset=utf-8\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(fleet.http(1)).await.expect("failed to connect");
    stream.write_all(request.as_bytes()).await.expect("failed to send");
    let mut response = String::new();
    while !response.ends_with("}") {
        let mut part = [0; 1024];
        let read = timeout(HANG_TIMEOUT, stream.read(&mut part))
            .await
            .expect("timed out reading response")
            .expect("failed to read response");
        assert!(read > 0, "{response}");
        response.push_str(std::str::from_utf8(&part[..read]).expect("invalid UTF-8"));
    }
    let (head, body) = response.split_once("\r\n\r\n").expect("incomplete response head");
    assert!(
        head.starts_with("HTTP/1.1 200") && head.contains(&format!("\r\nContent-Length: {}", body.len())),
        "{head}"
    );
    let access: Value = serde_json::from_str(body).expect("invalid JSON");
    assert_eq!(access["data"]["resources"]["mqtt"], json!({ "host": "127.0.0.1", "port": fleet.mqtt(1).port() }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_with_certificate_connects_without_its_name() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "server");
    let server = authority.issue("node");
    let own = TestCa::new(dir.path(), "platform").issue("whatever");
    let fleet = DeviceTestCluster::start_customized(
        &["listeners.devices.type=tls", "listeners.devices.tls.client_auth=optional"],
        |spec| {
            spec.settings.push(format!("listeners.devices.tls.cert={}", server.cert.display()));
            spec.settings.push(format!("listeners.devices.tls.key={}", server.key.display()));
        },
    )
    .await;
    let pump = device("pump");
    fleet.register(&[pump.clone(), device("fan")]).await;
    let certificate = CertificateDer::from_pem_file(&own.cert).expect("failed to parse certificate");
    let thumbprint = hex::encode(digest(&SHA256, &certificate));
    let certificate = json!({ "validation_scheme": "ThumbprintMatch", "allowed_thumbprints": [thumbprint] });
    assert_eq!(fleet.put(&format!("clients/pump&{PRODUCT_KEY}"), &json!({ "certificate": certificate })).await, 201);
    let config = authority.client_config(&TLS12, Some(&own));
    let try_connect = async |node: usize, client_id: &str, username: &str| {
        let tunnel = tunnel::tls(fleet.mqtt(node), config.clone()).await;
        let options = ClientOptions::v311(client_id).credentials(username, "").keep_alive(300);
        RawClient::try_connect(tunnel, &options).await.expect("no CONNACK received")
    };
    until("every node knows the certificate", HANG_TIMEOUT, || async {
        let tunnel = tunnel::tls(fleet.mqtt(1), config.clone()).await;
        let options = ClientOptions::v311(".|securemode=2|").credentials("", "").keep_alive(300);
        RawClient::try_connect(tunnel, &options).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    // Connect first like Alibaba's Java example, and then like its C SDK once that knows the device's name.
    let (mut client, ack) = try_connect(1, ".|securemode=2|", "").await;
    assert_eq!(ack.reason, ReasonCode::Success);
    let identity = client.next_message(HANG_TIMEOUT).await;
    assert_eq!(&*identity.topic, "/ext/auth/identity/response");
    let identity: Value = serde_json::from_slice(&identity.payload).expect("invalid JSON");
    assert_eq!((string_field(&identity, "productKey"), string_field(&identity, "deviceName")), (PRODUCT_KEY, "pump"));
    let known =
        format!("{PRODUCT_KEY}.pump|timestamp=2524608000000,_ss=1,_v=4.1.0,securemode=2,signmethod=hmacsha256,ext=3,|");
    let (mut again, ack) = try_connect(1, &known, &format!("pump&{PRODUCT_KEY}")).await;
    assert_eq!(ack.reason, ReasonCode::Success);
    assert!(client.is_closed_within(HANG_TIMEOUT).await, "the same device takes over");
    assert_eq!(again.subscribe(&format!("/{}/user/x", pump.path()), QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    let (_, ack) = try_connect(1, &known, &format!("fan&{PRODUCT_KEY}")).await;
    assert_eq!(ack.reason, ReasonCode::NotAuthorized, "the certificate is another device's");
}

/// Requests a device secret by dynamic registration, signed with the product secret, and returns the response.
async fn register_device(fleet: &DeviceTestCluster, device: &str, product_secret: &str) -> Value {
    let content = format!("deviceName{device}productKey{PRODUCT_KEY}random1");
    let key = hmac::Key::new(hmac::HMAC_SHA256, product_secret.as_bytes());
    let sign = hex::encode(hmac::sign(&key, content.as_bytes()));
    let body = format!("productKey={PRODUCT_KEY}&deviceName={device}&random=1&signMethod=hmacsha256&sign={sign}");
    let request = reqwest::Client::new().post(format!("http://{}/auth/register/device", fleet.http(0)));
    let response = request.header("content-type", "application/x-www-form-urlencoded").body(body).send().await;
    serde_json::from_str(&response.expect("HTTP request failed").text().await.expect("failed to read response body"))
        .expect("invalid JSON")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_product_update_never_restores_rotated_secret() {
    let fleet = PROFILE.start_fleet().await;
    let path = format!("/api/v1/products/{PRODUCT_KEY}");
    for round in 0..20 {
        let secret = format!("secret-{round}");
        let other = json!({ "registration": "open" });
        let rotation = json!({ "registration": "open", "product_secret": secret });
        let [one, another] = [0, 1].map(|node| fleet.cluster.nodes[node].api());
        let (changed, rotated) = tokio::join!(
            one.request(Method::PUT, &path, Some(&other)),
            another.request(Method::PUT, &path, Some(&rotation))
        );
        let changed = changed.expect("HTTP request failed").status();
        assert!([StatusCode::NO_CONTENT, StatusCode::CONFLICT].contains(&changed), "{changed}");
        assert_eq!(rotated.expect("HTTP request failed").status(), StatusCode::NO_CONTENT);
        let response = register_device(&fleet, &format!("valve-{round}"), &secret).await;
        assert_eq!(response["code"], 200, "round {round}: {response}");
    }
}
