//! Delayed publishing (P20): when a message arrives, who may send one, and what is refused.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, put, wait_for_warnings};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::fleet::{DeviceTestCluster, PRODUCT_KEY};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::PROFILE;
use crate::backup::{back_up, combined_output, restore, run_rollcall, wipe_disks};
use crate::credentials::{JWT_SECRET, sign_jwt};
use crate::devices::device;

const DELAYS_ON: &str = "listeners.tcp.delayed_publishing=true";

async fn connect(cluster: &TestCluster, node: usize, client_id: &str) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await
}

async fn subscriber(cluster: &TestCluster, node: usize, options: &ClientOptions, filter: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.nodes[node].mqtt(), options).await;
    assert!(!client.subscribe(filter, QoS::AtLeastOnce).await.is_error());
    client
}

async fn save(cluster: &TestCluster, path: &str, body: Value) {
    let status = put(cluster, path, body).await;
    assert!(status.is_success(), "{path}: {status}");
}

async fn reason_for(client: &mut RawClient, topic: &str) -> ReasonCode {
    client.publish_with(new_publish(topic.to_owned(), "x", QoS::AtLeastOnce)).await
}

async fn wait_for_drops(cluster: &TestCluster, reason: &str, expected: u64) {
    let metric = format!("rollcall_messages_dropped_total{{reason=\"{reason}\"}}");
    until(&format!("{metric} is {expected}"), HANG_TIMEOUT, || async {
        let count = cluster.nodes[0].api().metric(&metric).await as u64;
        if count == expected { Ok(()) } else { Err(count.to_string()) }
    })
    .await;
}

#[apply(simulated!)]
async fn messages_from_any_node_arrive_in_order_when_they_are_due() {
    let cluster = PROFILE.start_with(5, &[DELAYS_ON]).await;
    let mut live = subscriber(&cluster, 3, &ClientOptions::v5("live"), "cmd/+").await;
    let mut stored = subscriber(&cluster, 4, &ClientOptions::v5("stored").persistent(), "cmd/+").await;
    for node in 0..5 {
        let mut backend = connect(&cluster, node, "backend").await;
        let sent_at = Instant::now();
        backend.publish("$delayed/3/cmd/0", b"last", QoS::ExactlyOnce).await;
        let message =
            |number: u32| new_publish(format!("$delayed/1/cmd/{}", number % 7), number.to_string(), QoS::AtLeastOnce);
        backend.publish_all((0..150).map(message)).await;
        backend.disconnect().await;
        for client in [&mut live, &mut stored] {
            let mut payloads = Vec::new();
            while payloads.last().is_none_or(|payload| payload != "last") {
                payloads.push(String::from_utf8_lossy(&client.next_message(HANG_TIMEOUT).await.payload).into_owned());
                assert!(sent_at.elapsed() >= Duration::from_secs(if payloads.len() > 150 { 3 } else { 1 }));
            }
            assert!(payloads.into_iter().eq((0..150).map(|number| number.to_string()).chain(["last".to_owned()])));
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_and_restore_do_not_shorten_a_delay_if_log_time_is_behind_the_wall_clock() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let clock = rollcall_chaos::clock::SkewedClock::for_data_dir(&dir.path().join("node"));
    clock.set_offset(-3_600);
    let mut cluster = PROFILE.start_customized(1, &[DELAYS_ON], |spec| spec.env.extend(clock.env())).await;
    clock.set_offset(0);
    let mut backend = connect(&cluster, 0, "backend").await;
    backend.publish("$delayed/1800/cmd", b"in half an hour", QoS::AtLeastOnce).await;
    let backup = cluster.scratch_path("backup");
    assert!(back_up(&cluster, 0, &backup).await.status.success());
    let spec = cluster.nodes[0].spec.clone();
    for is_restore in [false, true] {
        let output = if is_restore {
            wipe_disks(&mut cluster);
            restore(&spec, &backup).await
        } else {
            cluster.kill_all();
            run_rollcall(&["recover", "--accept-data-loss"], Some(&spec)).await
        };
        assert!(output.status.success(), "{}", combined_output(&output));
        cluster.nodes[0].spawn();
        cluster.wait_until_all_ready().await;
        // Messages are published in the order in which they are due.
        let mut reader = subscriber(&cluster, 0, &ClientOptions::v5("reader"), "soon").await;
        reader.publish("$delayed/1/soon", b"x", QoS::AtLeastOnce).await;
        reader.next_message(HANG_TIMEOUT).await;
        let waiting = cluster.nodes[0].api().get("delayed").await.expect("failed to list");
        let items = waiting["items"].as_array().expect("expected a list");
        assert!(items.iter().any(|item| item["topic"] == "cmd"), "after a restore: {is_restore}: {waiting}");
    }
}

#[apply(simulated!)]
async fn downtime_is_counted_before_the_cluster_serves_or_not_at_all() {
    const DOWNTIME_SECS: u64 = 30;
    for (damaged, is_late_start) in [(0, false), (1, true)] {
        let mut cluster = PROFILE.start_with(3, &[DELAYS_ON]).await;
        let options = ClientOptions::v5("pump").persistent();
        let mut pump = subscriber(&cluster, 0, &options, "cmd").await;
        pump.publish(&format!("$delayed/{DOWNTIME_SECS}/cmd"), b"overdue", QoS::AtLeastOnce).await;
        cluster.kill_all();
        std::fs::write(cluster.nodes[damaged].spec.data_dir.join("clock"), "").expect("failed to write file");
        tokio::time::sleep(Duration::from_secs(DOWNTIME_SECS)).await;
        let first_count = if is_late_start { 2 } else { 3 };
        cluster.nodes[..first_count].iter_mut().for_each(|node| node.spawn());
        cluster.wait_until_ready(0).await;
        let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
        let sent_at = Instant::now();
        pump.publish("$delayed/10/cmd", b"new", QoS::AtLeastOnce).await;
        cluster.nodes[first_count..].iter_mut().for_each(|node| node.spawn());
        let earlier = pump.messages_before(b"new").await;
        assert!(sent_at.elapsed() >= Duration::from_secs(10), "node {damaged}: {:?}", sent_at.elapsed());
        // Two voters with right clocks outvote the third, if both are running.
        assert_eq!(earlier.is_empty(), is_late_start, "node {damaged}");
        cluster.kill_all();
    }
}

#[cfg(target_os = "linux")]
#[apply(simulated!)]
async fn restarted_leader_without_a_clock_takes_the_time_of_a_voter_that_kept_running() {
    let mut cluster = PROFILE.start_with(3, &[DELAYS_ON]).await;
    let survivor = cluster.follower().await;
    let majority = cluster.others(survivor);
    let mut pump = connect(&cluster, survivor, "pump").await;
    // The survivor misses an entry, so a restarted node becomes the leader.
    rollcall_simulator::scripted::faults::reject_on_cut_links();
    rollcall_simulator::scripted::faults::isolate(&cluster.nodes[survivor].spec);
    connect(&cluster, majority[0], "passer-by").await.disconnect().await;
    majority.iter().for_each(|node| cluster.nodes[*node].kill());
    assert!(pump.is_closed_within(HANG_TIMEOUT).await);
    rollcall_simulator::scripted::faults::heal_network();
    for node in &majority {
        std::fs::write(cluster.nodes[*node].spec.data_dir.join("clock"), "").expect("failed to write file");
        cluster.nodes[*node].spawn();
    }
    cluster.wait_until_all_ready().await;
    assert_ne!(cluster.leader().await, survivor);
    let lines =
        majority.iter().flat_map(|node| cluster.nodes[*node].log_lines("advancing log time after cluster downtime"));
    let lines: Vec<_> = lines.collect();
    // The survivor's connection was closed only after its lease had ended, so the downtime is counted in seconds.
    assert!(lines.len() == 1 && !lines[0].contains("ms"), "{lines:?}");
}

#[apply(simulated!)]
async fn retain_and_expiry_take_effect_when_the_message_is_due() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    let mut backend = connect(&cluster, 0, "backend").await;
    backend.retain("state", b"old").await;
    let properties =
        PublishProperties { message_expiry: Some(4), content_type: Some("text".into()), ..Default::default() };
    let delayed = new_publish("$delayed/6/state", "new", QoS::AtLeastOnce);
    let sent_at = Instant::now();
    let code = backend.publish_with(Publish { retain: true, properties: Some(Box::new(properties)), ..delayed }).await;
    assert_eq!(code, ReasonCode::Success);
    let mut early = subscriber(&cluster, 0, &ClientOptions::v5("early"), "state").await;
    assert_eq!(early.next_message(HANG_TIMEOUT).await.payload, "old");
    let properties = early.next_message(HANG_TIMEOUT).await.properties.expect("no properties");
    assert_eq!((properties.message_expiry, properties.content_type.as_deref()), (Some(4), Some("text")));
    let retained = subscriber(&cluster, 0, &ClientOptions::v5("late"), "state").await.next_message(HANG_TIMEOUT).await;
    assert!(retained.retain && retained.payload == "new");
    until("the retained message expires", HANG_TIMEOUT, || async {
        let page = cluster.nodes[0].api().get("retained").await?;
        if page["items"] == json!([]) { Ok(()) } else { Err(page.to_string()) }
    })
    .await;
    assert!(sent_at.elapsed() >= Duration::from_secs(10));
}

#[apply(simulated!)]
async fn expiry_interval_runs_while_a_due_message_cannot_be_published() {
    const DOWNTIME_SECS: u32 = 30;
    const LONG_EXPIRY_SECS: u32 = 600;
    let mut cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    let options = ClientOptions::v5("pump").persistent();
    let mut pump = subscriber(&cluster, 0, &options, "cmd/#").await;
    let mut backend = connect(&cluster, 0, "backend").await;
    backend.retain("cmd/state", b"old").await;
    assert_eq!(pump.next_message(HANG_TIMEOUT).await.payload, "old");
    pump.disconnect().await;
    for (topic, payload, expiry_secs) in [("state", "stale", 3), ("event", "valid", LONG_EXPIRY_SECS)] {
        let properties = Some(Box::new(PublishProperties { message_expiry: Some(expiry_secs), ..Default::default() }));
        let delayed = new_publish(format!("$delayed/10/cmd/{topic}"), payload, QoS::AtLeastOnce);
        assert_eq!(backend.publish_with(Publish { retain: true, properties, ..delayed }).await, ReasonCode::Success);
    }
    cluster.kill_all();
    tokio::time::sleep(Duration::from_secs(DOWNTIME_SECS.into())).await;
    cluster.nodes[0].spawn();
    cluster.wait_until_ready(0).await;

    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let mut message = pump.next_message(HANG_TIMEOUT).await;
    // The acknowledgement of the old value may not have been stored before the kill.
    if message.payload == "old" {
        message = pump.next_message(HANG_TIMEOUT).await;
    }
    assert_eq!(message.payload, "valid");
    let remaining_secs = message.properties.and_then(|properties| properties.message_expiry).expect("no expiry");
    assert!((500..=LONG_EXPIRY_SECS - 19).contains(&remaining_secs), "{remaining_secs}");
    wait_for_drops(&cluster, "expired", 1).await;
    let mut reader = subscriber(&cluster, 0, &ClientOptions::v5("reader"), "cmd/state").await;
    backend = connect(&cluster, 0, "backend").await;
    backend.publish("cmd/state", b"marker", QoS::AtLeastOnce).await;
    assert!(reader.messages_before(b"marker").await.is_empty(), "the expired value has replaced the old one");
}

#[apply(simulated!)]
async fn real_topic_is_authorized_when_it_is_accepted_and_again_when_it_is_due() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    let deny = |topic: &str| json!({ "effect": "deny", "actions": ["pub"], "resources": [topic] });
    save(&cluster, "policies/secret", deny("secret")).await;
    // The client has no token, so this allows it nothing.
    let by_claim = json!({ "priority": 0, "effect": "allow", "actions": ["pub"], "resources": ["${Claim.site}"] });
    save(&cluster, "policies/by-claim", by_claim).await;
    let mut reader = subscriber(&cluster, 0, &ClientOptions::v5("reader"), "#").await;
    let mut device = connect(&cluster, 0, "device").await;
    assert_eq!(reason_for(&mut device, "$delayed/1/secret").await, ReasonCode::NotAuthorized);
    connect(&cluster, 0, "stolen").await.publish("$delayed/3/open", b"blocked", QoS::AtLeastOnce).await;
    device.publish("$delayed/3/revoked", b"revoked", QoS::AtLeastOnce).await;
    device.publish("$delayed/3/open", b"allowed", QoS::AtLeastOnce).await;
    device.disconnect().await;
    save(&cluster, "policies/revoked", deny("revoked")).await;
    save(&cluster, "block-rules/stolen", json!({ "client_id": "stolen" })).await;
    assert_eq!(reader.next_message(HANG_TIMEOUT).await.payload, "allowed");
    wait_for_drops(&cluster, "forbidden", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_of_the_token_still_count_when_the_message_is_due() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON, &format!("access.jwt.secret={JWT_SECRET}")]).await;
    let by_claim = json!({ "priority": 1, "effect": "allow", "actions": ["pub"], "resources": ["site/${Claim.site}"] });
    save(&cluster, "policies/by-claim", by_claim).await;
    let token = sign_jwt(u32::MAX.into(), json!({ "site": "north" }));
    let mut device = subscriber(&cluster, 0, &ClientOptions::v5("device").credentials("eve", &token), "#").await;
    for topic in ["door", "site/south", "old/north", "site/north"] {
        device.publish(&format!("$delayed/3/{topic}"), b"x", QoS::AtLeastOnce).await;
    }
    let old = json!({ "priority": 0, "effect": "deny", "actions": ["pub"], "resources": ["old/${Claim.site}"] });
    save(&cluster, "policies/old", old).await;
    save(
        &cluster,
        "policies/others",
        json!({ "priority": 1, "effect": "allow", "actions": ["pub"], "resources": ["old/+"] }),
    )
    .await;
    save(&cluster, "policies/rest", json!({ "priority": 2, "effect": "deny", "actions": ["pub"] })).await;
    assert_eq!(device.next_message(HANG_TIMEOUT).await.topic, "site/north");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_that_is_too_large_to_store_still_meets_the_denials_without_claims() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON, &format!("access.jwt.secret={JWT_SECRET}")]).await;
    let token = sign_jwt(u32::MAX.into(), json!({ "site": "north", "padding": "x".repeat(1_500) }));
    let mut device = subscriber(&cluster, 0, &ClientOptions::v5("device").credentials("eve", &token), "#").await;
    for topic in ["door/south", "lamp/south"] {
        device.publish(&format!("$delayed/3/{topic}"), b"x", QoS::AtLeastOnce).await;
    }
    let resources = ["door/+", "door/${Claim.site}", "lamp/${Claim.site}"];
    save(&cluster, "policies/later", json!({ "effect": "deny", "actions": ["pub"], "resources": resources })).await;
    assert_eq!(device.next_message(HANG_TIMEOUT).await.topic, "lamp/south");
}

#[apply(simulated!)]
async fn messages_of_disabled_and_removed_devices_are_dropped() {
    let fleet = DeviceTestCluster::start(&PROFILE.prepare(&["listeners.devices.delayed_publishing=true"])).await;
    let devices = ["disabled", "removed", "kept"].map(device);
    fleet.register(&devices).await;
    let mut backend = subscriber(&fleet.cluster, 0, &ClientOptions::v5("backend"), "/+/+/user/update").await;
    for device in &devices {
        let topic = format!("$delayed/5//{}/user/update", device.path());
        fleet.connect(0, device).await.publish(&topic, device.0.as_bytes(), QoS::AtLeastOnce).await;
    }
    save(&fleet.cluster, &format!("products/{PRODUCT_KEY}/devices/disabled"), json!({ "state": "Disabled" })).await;
    let path = format!("/api/v1/products/{PRODUCT_KEY}/devices/removed");
    let removal = fleet.api().request(Method::DELETE, &path, None).await.expect("HTTP request failed");
    assert!(removal.status().is_success());
    assert_eq!(backend.next_message(HANG_TIMEOUT).await.payload, "kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_of_a_former_superuser_is_checked_against_the_policies() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    let account = |is_superuser: bool| json!({ "password_hash": BCRYPT_HASH, "superuser": is_superuser });
    save(&cluster, "policies/doors", json!({ "effect": "deny", "actions": ["pub"], "resources": ["door"] })).await;
    let mut reader = subscriber(&cluster, 0, &ClientOptions::v5("reader"), "door").await;
    for name in ["former", "current"] {
        save(&cluster, &format!("users/{name}"), account(true)).await;
    }
    for name in ["former", "current"] {
        let options = ClientOptions::v5(name).credentials(name, PASSWORD);
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
        client.publish("$delayed/4/door", name.as_bytes(), QoS::AtLeastOnce).await;
        save(&cluster, "users/former", account(false)).await;
    }
    assert_eq!(reader.next_message(HANG_TIMEOUT).await.payload, "current");
    wait_for_drops(&cluster, "forbidden", 1).await;
}

#[apply(simulated!)]
async fn full_group_that_rejects_publishers_still_takes_due_messages() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    save(&cluster, "shared-groups/workers", json!({ "filter": "jobs", "max_messages": 2, "overflow": "reject" })).await;
    let mut backend = subscriber(&cluster, 0, &ClientOptions::v5("backend"), "done").await;
    backend.publish_all((0..5).map(|job| new_publish("$delayed/1/jobs", [job], QoS::AtLeastOnce))).await;
    backend.publish("$delayed/2/done", b"", QoS::AtLeastOnce).await;
    backend.next_message(HANG_TIMEOUT).await;
    let mut worker = subscriber(&cluster, 0, &ClientOptions::v5("worker"), "$share/workers/jobs").await;
    for job in 0..5 {
        assert_eq!(worker.next_message(HANG_TIMEOUT).await.payload, [job][..]);
    }
}

#[apply(simulated!)]
async fn what_cannot_be_delayed_is_refused_and_counted() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON, "delayed.max_delay=1h", "delayed.max_messages=2"]).await;
    let mut client = connect(&cluster, 0, "backend").await;
    for topic in ["$delayed/soon/a", "$delayed/5", "$delayed/1/$SYS/a", "$delayed/1/$delayed/1/a"] {
        assert_eq!(reason_for(&mut client, topic).await, ReasonCode::TopicNameInvalid, "{topic}");
    }
    assert_eq!(reason_for(&mut client, "$delayed/3601/a").await, ReasonCode::QuotaExceeded);
    for expected in [ReasonCode::Success, ReasonCode::Success, ReasonCode::QuotaExceeded] {
        assert_eq!(reason_for(&mut client, "$delayed/3600/a").await, expected);
    }
    // MQTT 3 has no error codes, and a PUBACK would hide the loss.
    for topic in ["$delayed/soon/a", "$delayed/3601/a", "$delayed/1/a"] {
        let mut old = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v311("old")).await;
        assert!(!old.try_publish(topic, b"x").await, "{topic}");
    }
    wait_for_drops(&cluster, "delay_refused", 9).await;
    assert_eq!(cluster.nodes[0].api().metric("rollcall_delayed_messages").await as u64, 2);
    wait_for_warnings(&cluster.nodes[0].api(), "delayed_near_limit", &["100 % of delayed.max_messages"]).await;
    let with_will = ClientOptions::v5("pump").will("$delayed/5/state", b"gone");
    assert_eq!(connack_reason(&cluster, 0, &with_will).await, ReasonCode::TopicNameInvalid);
}

#[apply(simulated!)]
async fn http_api_and_rules_delay_messages_too() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    let rule = json!({ "type": "topic", "messages": ["door/+"], "topic": "$delayed/2/close/${Topic}" });
    save(&cluster, "sinks/close", rule).await;
    let mut reader = subscriber(&cluster, 0, &ClientOptions::v5("reader"), "close/#").await;
    let post = async |body: Value| {
        cluster.nodes[0]
            .api()
            .request(Method::POST, "/api/v1/publish", Some(&body))
            .await
            .expect("request failed")
            .status()
    };
    let sent_at = Instant::now();
    assert_eq!(post(json!({ "topic": "$delayed/1/door/7", "payload": "open", "qos": 1 })).await, StatusCode::OK);
    assert_eq!(reader.next_message(HANG_TIMEOUT).await.topic, "close/door/7");
    assert!(sent_at.elapsed() >= Duration::from_secs(3));
    for body in [json!({ "topic": "$delayed/x/a" }), json!({ "topic": "$delayed/1/a", "client_id": "reader" })] {
        assert_eq!(post(body).await, StatusCode::UNPROCESSABLE_ENTITY);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_stay_in_their_tenant_and_those_that_fill_its_quota_are_all_delivered() {
    let cluster = PROFILE.start_with(1, &[DELAYS_ON]).await;
    save(&cluster, "users/acme", json!({ "password_hash": BCRYPT_HASH, "tenant": "acme" })).await;
    save(&cluster, "tenants/acme", json!({ "max_queued_bytes": 20_000 })).await;
    let options = |client_id| ClientOptions::v5(client_id).credentials("acme", PASSWORD);
    let mut stranger = subscriber(&cluster, 0, &ClientOptions::v5("stranger"), "cmd").await;
    assert_eq!(reason_for(&mut stranger, "$delayed/1/$tenant/acme/cmd").await, ReasonCode::NotAuthorized);
    for client_id in ["pump", "valve"] {
        subscriber(&cluster, 0, &options(client_id).persistent(), "cmd").await.disconnect().await;
    }
    let mut backend = subscriber(&cluster, 0, &options("backend"), "cmd").await;
    let mut accepted = 0;
    while !backend.publish_with(new_publish("$delayed/2/cmd", [0; 1_000], QoS::AtLeastOnce)).await.is_error() {
        accepted += 1;
        assert!(accepted <= 20, "the quota does not apply");
    }
    assert!(accepted > 0);
    for _ in 0..accepted {
        backend.next_message(HANG_TIMEOUT).await;
    }
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &options("pump").persistent()).await;
    for _ in 0..accepted {
        assert_eq!(pump.next_message(HANG_TIMEOUT).await.topic, "cmd");
    }
    stranger.ping().await;
    assert_eq!(stranger.buffered_messages().count(), 0);
}

#[apply(simulated!)]
async fn prefix_is_an_ordinary_topic_by_default_and_health_names_the_setting() {
    let cluster = PROFILE.start(1).await;
    let mut client = subscriber(&cluster, 0, &ClientOptions::v5("backend"), "$delayed/1/a").await;
    client.publish("$delayed/1/a", b"now", QoS::AtLeastOnce).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.topic, "$delayed/1/a");
    assert_eq!(reason_for(&mut client, "$delayed/1/b").await, ReasonCode::NoMatchingSubscribers);
    wait_for_warnings(&cluster.nodes[0].api(), "prefix_off", &["listeners.tcp.delayed_publishing"]).await;
}
