//! Sinks deliver every lifecycle event, in order per client, despite failures.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::u64_field;
use rollcall_testkit::external::command;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::tunnel;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

const CONNECTED_EVENT_TYPE: &str = "Microsoft.EventGrid.MQTTClientSessionConnected";
const DISCONNECTED_EVENT_TYPE: &str = "Microsoft.EventGrid.MQTTClientSessionDisconnected";

/// Returns the kind (`Connected` or `Disconnected`), client id and sequence number of an event.
fn summarize_event(event: &Value) -> (String, String, u64) {
    let kind = event["type"].as_str().expect("missing type").rsplit("Session").next().unwrap_or_default();
    let data = &event["data"];
    (
        kind.to_owned(),
        data["clientSessionName"].as_str().unwrap_or_default().to_owned(),
        u64_field(data, "sequenceNumber"),
    )
}

async fn connect_and_disconnect(cluster: &TestCluster, node: usize, client_id: &str, times: usize) {
    for _ in 0..times {
        RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id)).await.disconnect().await;
    }
}

/// Waits until the webhook has accepted `count` events, and returns them.
async fn wait_for_events(receiver: &WebhookReceiver, count: usize) -> Vec<Value> {
    until("all events arrive", 6 * HANG_TIMEOUT, || async {
        let accepted = receiver.accepted_events();
        if accepted.len() >= count { Ok(accepted) } else { Err(format!("{} of {count}", accepted.len())) }
    })
    .await
}

async fn get_sink(cluster: &TestCluster, name: &str) -> Value {
    cluster.nodes[0].api().get(&format!("sinks/{name}")).await.expect("failed to get sink")
}

/// Returns whether the file at `path`, or any file below it, contains `text`.
fn contains_text(path: &Path, text: &str) -> bool {
    if path.is_dir() {
        let entries = std::fs::read_dir(path)
            .expect("failed to list directory")
            .map(|entry| entry.expect("failed to read directory entry").path());
        return entries.into_iter().any(|path| contains_text(&path, text));
    }
    // The node may have deleted the file in the meantime.
    let bytes = std::fs::read(path).unwrap_or_default();
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_secrets_are_encrypted_once_key_is_configured() {
    let mut cluster = PROFILE.start(1).await;
    let receiver = WebhookReceiver::start().await;
    let sink = |bearer: &str| json!({ "type": "webhook", "url": receiver.url, "headers": { "authorization": bearer } });
    assert_eq!(put(&cluster, "sinks/before", sink("Bearer bef0re-hush")).await, StatusCode::CREATED);
    assert!(
        contains_text(&cluster.nodes[0].spec.data_dir, "bef0re-hush"),
        "without a key, the secret is stored in plain text"
    );

    cluster.nodes[0].terminate();
    cluster.nodes[0].wait_for_exit(6 * HANG_TIMEOUT).await;
    let key = format!("node.secrets_key={}", "k".repeat(32));
    cluster.nodes[0].spec.settings.push(key);
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    assert_eq!(put(&cluster, "sinks/after", sink("Bearer aft3r-hush")).await, StatusCode::CREATED);
    connect_and_disconnect(&cluster, 0, "device", 1).await;
    wait_for_events(&receiver, 4).await;
    let authorization_headers =
        receiver.calls().iter().map(|call| call.header("authorization").to_owned()).collect::<BTreeSet<_>>();
    assert_eq!(
        authorization_headers,
        ["Bearer aft3r-hush", "Bearer bef0re-hush"].map(str::to_owned).into(),
        "both secrets are still sent"
    );
    assert!(!contains_text(&cluster.nodes[0].spec.data_dir, "aft3r-hush"));
    let backup = cluster.scratch_path("backup");
    let output = backup_into(&cluster, &backup).await;
    assert!(output.status.success() && !contains_text(&backup, "hush"), "{output:?}");
}

async fn backup_into(cluster: &TestCluster, file: &Path) -> Output {
    let api = cluster.nodes[0].api();
    let arguments = ["backup", "--url", api.base(), "--out", &file.display().to_string()];
    command(&rollcall_binary().display().to_string(), &arguments).output().await.expect("failed to run process")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_gets_events_in_azure_format_and_order() {
    let cluster = PROFILE.start(3).await;
    let structured = WebhookReceiver::start().await;
    let batch = WebhookReceiver::start().await;
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let sink = json!({ "type": "webhook", "url": structured.url, "types": [CONNECTED_EVENT_TYPE, DISCONNECTED_EVENT_TYPE], "secret": secret,
                       "validation": "required", "headers": { "authorization": "Bearer of-news" } });
    assert_eq!(put(&cluster, "sinks/presence", sink).await, StatusCode::CREATED);
    let sink = json!({ "type": "webhook", "url": batch.url, "mode": "batch", "client_id_prefix": "device" });
    assert_eq!(put(&cluster, "sinks/all", sink).await, StatusCode::CREATED);
    connect_and_disconnect(&cluster, 1, "device", 20).await;
    let events = wait_for_events(&structured, 40).await;
    let expected: Vec<_> = (1..=20)
        .flat_map(|epoch| ["Connected", "Disconnected"].map(|kind| (kind.to_owned(), "device".to_owned(), epoch)))
        .collect();
    assert_eq!(events.iter().map(summarize_event).collect::<Vec<_>>(), expected);
    assert_eq!(wait_for_events(&batch, 40).await, events, "batch mode delivers the same events");
    let call = &structured.calls()[0];
    assert_eq!(call.header("content-type"), "application/cloudevents+json; charset=utf-8");
    assert_eq!(
        (call.header("webhook-id"), call.header("authorization")),
        (events[0]["id"].as_str().expect("missing id"), "Bearer of-news")
    );
    assert!(call.header("webhook-signature").starts_with("v1,") && !call.header("webhook-timestamp").is_empty());
    let details = get_sink(&cluster, "presence").await;
    assert!(!details.to_string().contains("MfKQ") && !details.to_string().contains("of-news"), "{details}");
    let caught_up = || async {
        let details = get_sink(&cluster, "presence").await;
        if details["lag"] == 0 { Ok(()) } else { Err(details.to_string()) }
    };
    until("the sink has no lag", HANG_TIMEOUT, caught_up).await;
    assert_eq!(delete(&cluster, "sinks/presence").await, StatusCode::NO_CONTENT);
    assert_eq!(
        put(&cluster, "sinks/bad", json!({ "type": "webhook", "url": "nowhere" })).await,
        StatusCode::UNPROCESSABLE_ENTITY
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_delivery_is_retried_on_schedule_then_dead_lettered() {
    let cluster = PROFILE.start_with(1, &["sinks.retry_delays=100ms,300ms", "sinks.max_attempts=4"]).await;
    let recovered = Arc::new(AtomicBool::new(false));
    let has_recovered = Arc::clone(&recovered);
    let receiver = WebhookReceiver::start_responding(move |call| match call.header("ce-subject") {
        _ if has_recovered.load(Ordering::Relaxed) => StatusCode::OK,
        subject if subject.contains("poison") => StatusCode::INTERNAL_SERVER_ERROR,
        subject if subject.contains("nonsense") => StatusCode::BAD_REQUEST,
        _ => StatusCode::NO_CONTENT,
    })
    .await;
    let sink = json!({ "type": "webhook", "url": receiver.url, "mode": "binary", "types": [CONNECTED_EVENT_TYPE] });
    assert_eq!(put(&cluster, "sinks/hook", sink).await, StatusCode::CREATED);
    for client_id in ["poison", "nonsense", "good"] {
        connect_and_disconnect(&cluster, 0, client_id, 2).await;
    }
    let dead = until("four events are dead letters", 2 * HANG_TIMEOUT, || async {
        let dead = cluster.nodes[0].api().get("sinks/hook/dead-letters").await?;
        let count = dead["items"].as_array().map_or(0, Vec::len);
        if count == 4 { Ok(dead) } else { Err(dead.to_string()) }
    })
    .await;
    let attempts = |client_id: &str| {
        let items = dead["items"].as_array().expect("expected a list").iter();
        let of = items.filter(|item| item["event"]["clientid"] == client_id);
        of.map(|item| item["attempts"].as_u64().expect("expected a number")).collect::<Vec<_>>()
    };
    assert_eq!((attempts("poison"), attempts("nonsense")), (vec![4, 4], vec![1, 1]));
    let calls = receiver.calls();
    let first: Vec<_> = calls.iter().filter(|call| call.header("ce-subject").contains("poison")).take(4).collect();
    let gaps: Vec<u128> = first.windows(2).map(|pair| (pair[1].at - pair[0].at).as_millis()).collect();
    let slack = PROFILE.deadline(Duration::from_secs(1)).as_millis();
    let as_documented = gaps.iter().zip([100, 300, 300]).all(|(gap, wait)| (wait..wait + slack).contains(gap));
    assert!(as_documented, "{gaps:?}");
    assert_eq!(
        calls.iter().filter(|call| call.header("ce-subject").contains("good")).count(),
        2,
        "other events are not blocked"
    );
    recovered.store(true, Ordering::Relaxed);
    let before = calls.len();
    let output = cluster.ctl(0, &["sinks", "retry", "hook"], "").await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "4 events will be sent again\n", "{output:?}");
    until("the retried events arrive", HANG_TIMEOUT, || async {
        let calls = receiver.calls();
        if calls.len() == before + 4 { Ok(()) } else { Err(format!("{} calls", calls.len())) }
    })
    .await;
    let details = until("no event is pending", HANG_TIMEOUT, || async {
        let details = get_sink(&cluster, "hook").await;
        if details["waiting"] == 0 && details["dead_letters"] == 0 { Ok(details) } else { Err(details.to_string()) }
    })
    .await;
    assert_eq!(details["position"]["missed"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_misses_no_event_across_leader_failure() {
    let mut cluster = PROFILE.start_with(3, &["sinks.retry_delays=50ms"]).await;
    let count = AtomicUsize::new(0);
    let receiver = WebhookReceiver::start_responding(move |_| match count.fetch_add(1, Ordering::Relaxed) % 7 {
        3 => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::OK,
    })
    .await;
    let sink = json!({ "type": "webhook", "url": receiver.url, "mode": "batch", "types": [CONNECTED_EVENT_TYPE, DISCONNECTED_EVENT_TYPE] });
    assert_eq!(put(&cluster, "sinks/hook", sink).await, StatusCode::CREATED);
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    for round in 0..30 {
        if round == 15 {
            cluster.nodes[leader].kill();
        }
        let survivor = cluster.nodes[others[round % 2]].mqtt();
        let options = ClientOptions::v5(format!("device-{}", round % 5));
        until("the client reconnects", 6 * HANG_TIMEOUT, || async {
            let received = RawClient::try_connect(survivor, &options).await.map_err(|error| error.to_string())?;
            if received.1.reason.is_error() {
                return Err(format!("{:?}", received.1.reason));
            }
            received.0.disconnect().await;
            Ok(())
        })
        .await;
    }
    let log = cluster.nodes[others[0]].api().events_after(0).await;
    let expected_seqs =
        log.iter().filter(|event| event["clientid"].as_str().is_some_and(|id| id.starts_with("device-")));
    let expected_seqs: Vec<u64> = expected_seqs.map(|event| u64_field(event, "seq")).collect();
    let seq =
        |event: &Value| event["sequence"].as_str().and_then(|seq| seq.parse::<u64>().ok()).expect("missing sequence");
    let events = until("every event has arrived", 6 * HANG_TIMEOUT, || async {
        let events = receiver.accepted_events();
        let missing = expected_seqs
            .iter()
            .filter(|expected_seq| !events.iter().any(|event| seq(event) == **expected_seq))
            .count();
        if missing == 0 { Ok(events) } else { Err(format!("{missing} are missing")) }
    })
    .await;
    let mut last = BTreeMap::new();
    for event in &events {
        let (_, client_id, _) = summarize_event(event);
        let before = last.entry(client_id.clone()).or_insert(0);
        let is_new = seq(event) > *before;
        assert!(
            is_new || events.iter().filter(|other| seq(other) == seq(event)).count() > 1,
            "{client_id} out of order"
        );
        *before = seq(event).max(*before);
    }
}

#[apply(simulated!)]
async fn topic_and_file_sinks_are_loaded_from_sinks_file() {
    let cluster = PROFILE.start_customized(1, &[], |spec| {
        let file = spec.data_dir.with_extension("sinks.toml");
        let sinks = "[presence]\ntype = \"topic\"\ntopic = \"presence/${ClientId}\"\nretain = true\nmode = \"native\"\n\
                     types = [\"Microsoft.EventGrid.MQTTClientSessionConnected\"]\n\n[audit]\ntype = \"file\"\n";
        std::fs::write(&file, sinks).expect("failed to write file");
        spec.settings.push(format!("sinks.file={}", file.display()));
    })
    .await;
    until("the sinks are created", 2 * HANG_TIMEOUT, || async {
        let sinks = cluster.nodes[0].api().get("sinks").await?;
        if sinks["items"].as_array().map_or(0, Vec::len) == 2 { Ok(()) } else { Err(sinks.to_string()) }
    })
    .await;
    connect_and_disconnect(&cluster, 0, "pump/7", 1).await;
    let mut watcher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("presence/pump%2F7", QoS::AtLeastOnce).await;
    let message = watcher.next_message(HANG_TIMEOUT).await;
    let event: Value = serde_json::from_slice(&message.payload).expect("invalid JSON");
    assert_eq!((&event["event"], &event["clientid"]), (&json!("client.connected"), &json!("pump/7")));
    let file = cluster.nodes[0].spec.data_dir.join("sinks/audit.ndjson");
    let lines = until("the file has the event", HANG_TIMEOUT, || async {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        if text.contains("Disconnected") { Ok(text) } else { Err(text) }
    })
    .await;
    let first: Value = serde_json::from_str(lines.lines().next().expect("file is empty")).expect("invalid JSON");
    assert_eq!(first["specversion"], "1.0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_reach_webhook_after_it_recovers() {
    let cluster = PROFILE.start_with(2, &["sinks.retry_delays=100ms"]).await;
    let is_up = Arc::new(AtomicBool::new(false));
    let is_available = Arc::clone(&is_up);
    let receiver = WebhookReceiver::start_responding(move |_| match is_available.load(Ordering::Relaxed) {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    })
    .await;
    let sink = json!({ "type": "webhook", "url": receiver.url, "messages": ["plant/#"], "enrichments": { "by": "${client.sessionName}" } });
    assert_eq!(put(&cluster, "sinks/messages", sink).await, StatusCode::CREATED);
    until("the subscription exists", HANG_TIMEOUT, || async {
        let session = cluster.nodes[1].api().session("$sink/messages").await;
        let is_subscribed = session.as_ref().is_some_and(|session| session["subscriptions"][0]["filter"] == "plant/#");
        if is_subscribed { Ok(()) } else { Err(format!("{session:?}")) }
    })
    .await;
    let mut pump = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("pump")).await;
    pump.publish("plant/1", br#"{"on":true}"#, QoS::AtLeastOnce).await;
    pump.publish("plant/2", &[0, 255], QoS::AtLeastOnce).await;
    until("a delivery was attempted", HANG_TIMEOUT, || async {
        if receiver.calls().is_empty() { Err(String::new()) } else { Ok(()) }
    })
    .await;
    // QoS 0 messages are only queued while a node runs the sink.
    pump.publish("plant/3", b"3", QoS::AtMostOnce).await;
    pump.publish("elsewhere", b"no", QoS::AtLeastOnce).await;
    is_up.store(true, Ordering::Relaxed);
    let mut events = wait_for_events(&receiver, 3).await;
    events.sort_by_key(|event| event["subject"].to_string());
    let summarize = |event: &Value| (event["type"].clone(), event["subject"].clone(), event["by"].clone());
    let expected = |topic: &str| (json!("MQTT.EventPublished"), json!(topic), json!("pump"));
    assert_eq!(events.iter().map(summarize).collect::<Vec<_>>(), ["plant/1", "plant/2", "plant/3"].map(expected));
    assert_eq!((&events[0]["data"], &events[1]["data_base64"]), (&json!({ "on": true }), &json!("AP8=")));
    assert_eq!(delete(&cluster, "sinks/messages").await, StatusCode::NO_CONTENT);
    until("the sink's session is gone", HANG_TIMEOUT, || async {
        match cluster.nodes[1].api().session("$sink/messages").await {
            None => Ok(()),
            Some(session) => Err(session.to_string()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_respects_allowed_rate_and_verifies_tls_ca() {
    let cluster = PROFILE.start(1).await;
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "backend");
    let receiver = WebhookReceiver::start_with_rate(300).await;
    let untrusted_receiver = WebhookReceiver::start().await;
    let plain = |receiver: &WebhookReceiver| receiver.url.split('/').nth(2).and_then(|address| address.parse().ok());
    let server = authority.issue("server");
    let encrypted = tunnel::terminate_tls(plain(&receiver).expect("failed to parse address"), &server).await;
    let unknown = tunnel::terminate_tls(plain(&untrusted_receiver).expect("failed to parse address"), &server).await;
    let ca = std::fs::read_to_string(authority.ca_certificate_path("backend")).expect("failed to read CA certificate");
    let sink = |address, ca: Option<&str>| json!({ "type": "webhook", "url": format!("https://{address}/"), "ca": ca, "types": [CONNECTED_EVENT_TYPE] });
    assert_eq!(put(&cluster, "sinks/known", sink(encrypted, Some(&ca))).await, StatusCode::CREATED);
    assert_eq!(put(&cluster, "sinks/unknown", sink(unknown, None)).await, StatusCode::CREATED);
    let started = Instant::now();
    for number in 0..6 {
        connect_and_disconnect(&cluster, 0, &format!("device-{number}"), 1).await;
    }
    wait_for_events(&receiver, 6).await;
    let calls = receiver.calls();
    let took = calls[5].at - started;
    assert!(took >= Duration::from_millis(900), "six calls at 300 per minute took only {took:?}");
    let error = until("the sink without a CA reports an error", HANG_TIMEOUT, || async {
        let details = get_sink(&cluster, "unknown").await;
        details["position"]["error"].as_str().map(str::to_owned).ok_or_else(|| details.to_string())
    })
    .await;
    assert!(error.to_lowercase().contains("issuer") && untrusted_receiver.calls().is_empty(), "{error}");
}
