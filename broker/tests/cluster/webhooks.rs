//! Webhooks that were written for Azure Event Grid, and webhooks that reject requests.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use reqwest::StatusCode;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::profile::SHORT_LEASES;
use rollcall_testkit::receiver::{ValidationPolicy, WebhookCall, WebhookReceiver};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

const CONNECTED_EVENT_TYPE: &str = "Microsoft.EventGrid.MQTTClientSessionConnected";
/// The origin that Azure sends. Functions with an Event Grid trigger allow no other.
const AZURE_ORIGIN: &str = "eventgrid.azure.net";

async fn wait_for_sink_subscription(cluster: &TestCluster, sink: &str) {
    until("the sink has a session", HANG_TIMEOUT, || async {
        let session = cluster.nodes[0].api().session(&format!("$sink/{sink}")).await;
        let filters = session.as_ref().and_then(|session| session["subscriptions"].as_array()).map_or(0, Vec::len);
        if filters > 0 { Ok(()) } else { Err(format!("{session:?}")) }
    })
    .await;
}

/// The numbers of the messages that a webhook has accepted, in order of arrival.
type AcceptedNumbers = Arc<Mutex<Vec<usize>>>;

/// Returns the accepted numbers without duplicates, in order of first arrival.
fn distinct_numbers(accepted: &AcceptedNumbers) -> Vec<usize> {
    let mut seen = BTreeSet::new();
    let accepted = accepted.lock().unwrap_or_else(PoisonError::into_inner);
    accepted.iter().copied().filter(|number| seen.insert(*number)).collect()
}

/// Starts a webhook that responds with `refusal` to every request that contains the message numbered `poison`.
async fn start_rejecting_webhook(
    requests_per_minute: usize,
    refusal: StatusCode,
    poison: &Arc<AtomicUsize>,
) -> (WebhookReceiver, AcceptedNumbers) {
    let accepted = AcceptedNumbers::default();
    let poison = Arc::clone(poison);
    let recorded = Arc::clone(&accepted);
    let respond = move |call: &WebhookCall| {
        let numbers: Vec<usize> = call.events().iter().map(message_number).collect();
        if numbers.contains(&poison.load(Ordering::Relaxed)) {
            return refusal;
        }
        recorded.lock().unwrap_or_else(PoisonError::into_inner).extend(numbers);
        StatusCode::OK
    };
    (WebhookReceiver::start_with(ValidationPolicy::AllowWithRate(requests_per_minute as u32), respond).await, accepted)
}

fn message_number(event: &Value) -> usize {
    event["subject"].as_str().and_then(|topic| topic.rsplit('/').next()?.parse().ok()).expect("expected a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poison_message_loses_no_other_message_across_leader_failure() {
    // `ROLLCALL_MESSAGES=10000` takes a minute.
    let messages = std::env::var("ROLLCALL_MESSAGES")
        .map_or(PROFILE.size(300, 600), |count| count.parse().expect("expected a number"));
    let poison = messages * 2 / 3;
    let settings = ["sinks.retry_delays=50ms", "sinks.max_attempts=3", "sinks.max_batch_size=25"];
    let mut cluster = PROFILE.start_with(3, &[&settings[..], &SHORT_LEASES].concat()).await;
    // Slow enough for the leader to be killed halfway through.
    let requests_per_minute = messages * 60 / (2 + messages / 400);
    let refused = Arc::new(AtomicUsize::new(poison));
    let (single, of_single) =
        start_rejecting_webhook(requests_per_minute, StatusCode::INTERNAL_SERVER_ERROR, &refused).await;
    let (batch, of_batch) =
        start_rejecting_webhook(requests_per_minute / 25, StatusCode::PAYLOAD_TOO_LARGE, &refused).await;
    for (name, mode, receiver) in [("single", "structured", &single), ("batch", "batch", &batch)] {
        let sink = json!({ "type": "webhook", "url": receiver.url, "mode": mode, "messages": ["plant/#"] });
        assert_eq!(put(&cluster, &format!("sinks/{name}"), sink).await, StatusCode::CREATED);
        wait_for_sink_subscription(&cluster, name).await;
    }
    let leader = cluster.leader().await;
    let survivor = cluster.others(leader)[0];
    let mut pump = RawClient::connect(cluster.nodes[survivor].mqtt(), &ClientOptions::v5("pump")).await;
    let message = |number| new_publish(format!("plant/{number}"), "on", QoS::AtLeastOnce);
    // The rest is published after the kill, so the leader fails before the poison message however slowly this test
    // runs.
    pump.publish_all((0..poison).map(message)).await;
    until("some have arrived", 2 * HANG_TIMEOUT, || async {
        let received = [&of_single, &of_batch].map(|accepted| distinct_numbers(accepted).len());
        if received.iter().all(|received| *received >= messages / 6) { Ok(()) } else { Err(format!("{received:?}")) }
    })
    .await;
    cluster.nodes[leader].kill();
    pump.publish_all((poison..messages).map(message)).await;
    for (name, accepted, outcome) in [("single", &of_single, "500"), ("batch", &of_batch, "413")] {
        until("all others arrive", 6 * HANG_TIMEOUT + Duration::from_millis(5 * messages as u64), || async {
            let received = distinct_numbers(accepted).len();
            if received == messages - 1 { Ok(()) } else { Err(format!("{name}: {received}")) }
        })
        .await;
        assert!(
            distinct_numbers(accepted).into_iter().eq((0..messages).filter(|number| *number != poison)),
            "{name}: in order"
        );
        let dead =
            cluster.nodes[survivor].api().get(&format!("sinks/{name}/dead-letters")).await.expect("failed to get list");
        let dead = dead["items"].as_array().expect("expected a list");
        assert_eq!(dead.len(), 1, "{dead:?}");
        assert_eq!(dead[0]["event"]["subject"], format!("plant/{poison}"));
        assert!(dead[0]["outcome"].as_str().is_some_and(|output| output.contains(outcome)), "{dead:?}");
        assert!(dead[0]["attempts"].as_u64().is_some_and(|attempts| attempts >= 3), "{dead:?}");
    }
    refused.store(usize::MAX, Ordering::Relaxed);
    let output = cluster.ctl(survivor, &["sinks", "retry", "single"], "").await;
    assert!(output.status.success(), "{output:?}");
    until("the retried message arrives", 2 * HANG_TIMEOUT, || async {
        let sink = cluster.nodes[survivor].api().get("sinks/single").await?;
        let is_present =
            distinct_numbers(&of_single).last() == Some(&poison) && sink["dead_letters"] == 0 && sink["waiting"] == 0;
        if is_present { Ok(()) } else { Err(sink.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_retry_after_pauses_all_deliveries() {
    let cluster = PROFILE.start_with(1, &["sinks.retry_delays=10ms"]).await;
    let is_first = AtomicBool::new(true);
    let receiver = WebhookReceiver::start_responding(move |_| match is_first.swap(false, Ordering::Relaxed) {
        true => (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "3")]).into_response(),
        false => StatusCode::OK.into_response(),
    })
    .await;
    let sink = json!({ "type": "webhook", "url": receiver.url, "types": [CONNECTED_EVENT_TYPE] });
    assert_eq!(put(&cluster, "sinks/busy", sink).await, StatusCode::CREATED);
    let _first = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("first")).await;
    until("the sink has seen the refusal", HANG_TIMEOUT, || async {
        let sink = cluster.nodes[0].api().get("sinks/busy").await?;
        if sink["position"]["error"].is_string() || receiver.calls().len() > 1 { Ok(()) } else { Err(sink.to_string()) }
    })
    .await;
    let _second = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("second")).await;
    let calls = until("both arrive", HANG_TIMEOUT, || async {
        let calls = receiver.calls();
        if calls.len() == 3 { Ok(calls) } else { Err(format!("{calls:?}")) }
    })
    .await;
    let pause = calls[1].at - calls[0].at;
    assert!(pause >= Duration::from_millis(2_950), "{pause:?}");
}

/// Responds like an Azure Function with an Event Grid trigger. See `HttpRequestProcessor` in Azure's SDK for .NET.
fn azure_function_response(call: &WebhookCall) -> Response {
    let code = || call.events()[0]["data"]["validationCode"].clone();
    match call.header("aeg-event-type") {
        "SubscriptionValidation" => Json(json!({ "validationResponse": code() })).into_response(),
        "Notification" => StatusCode::OK.into_response(),
        _ => StatusCode::BAD_REQUEST.into_response(),
    }
}

/// Waits for the first request that carries an event.
async fn wait_for_notification(receiver: &WebhookReceiver) -> WebhookCall {
    until("an event arrives", 2 * HANG_TIMEOUT, || async {
        let calls = receiver.calls();
        let call = calls.iter().find(|call| call.header("aeg-event-type") == "Notification");
        call.cloned().ok_or_else(|| format!("{calls:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_function_passes_validation_and_gets_event_grid_headers() {
    let cluster = PROFILE.start(1).await;
    let start =
        async || WebhookReceiver::start_with(ValidationPolicy::AllowOnly(AZURE_ORIGIN), azure_function_response).await;
    let grid = start().await;
    let cloud = start().await;
    let messages = start().await;
    let sink = |receiver: &WebhookReceiver, more: Value| {
        let mut sink = json!({ "type": "webhook", "url": receiver.url, "validation": "required" });
        sink.as_object_mut()
            .expect("expected a JSON object")
            .extend(more.as_object().expect("expected a JSON object").clone());
        sink
    };
    let sinks = [
        ("sinks/grid", sink(&grid, json!({ "mode": "eventgrid", "types": [CONNECTED_EVENT_TYPE] }))),
        ("sinks/cloud", sink(&cloud, json!({ "origin": AZURE_ORIGIN, "types": [CONNECTED_EVENT_TYPE] }))),
        ("sinks/messages", sink(&messages, json!({ "origin": AZURE_ORIGIN, "messages": ["plant/#"] }))),
    ];
    for (path, sink) in sinks {
        assert_eq!(put(&cluster, path, sink).await, StatusCode::CREATED);
    }
    wait_for_sink_subscription(&cluster, "messages").await;
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    pump.publish("plant/1", b"on", QoS::AtLeastOnce).await;

    let call = wait_for_notification(&grid).await;
    let headers = |call: &WebhookCall| {
        let names = ["subscription-name", "delivery-count", "data-version", "metadata-version"];
        names.map(|name| call.header(&format!("aeg-{name}")).to_owned())
    };
    assert_eq!(headers(&call), ["grid", "0", "1", "1"]);
    assert_eq!(call.header("content-type"), "application/json; charset=utf-8");
    assert_eq!(
        (&call.events()[0]["eventType"], &call.events()[0]["dataVersion"]),
        (&json!(CONNECTED_EVENT_TYPE), &json!("1"))
    );
    assert_eq!(grid.calls()[0].events()[0]["eventType"], "Microsoft.EventGrid.SubscriptionValidationEvent");
    for (name, receiver, kind) in
        [("cloud", &cloud, CONNECTED_EVENT_TYPE), ("messages", &messages, "MQTT.EventPublished")]
    {
        let call = wait_for_notification(receiver).await;
        assert_eq!(headers(&call), [name, "0", "", "1"]);
        assert_eq!((call.header("webhook-request-origin"), &call.events()[0]["type"]), (AZURE_ORIGIN, &json!(kind)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_is_called_only_after_validation_link_is_opened() {
    let cluster = PROFILE.start_with(1, &["http.token=hush"]).await;
    let grid = WebhookReceiver::start().await;
    let messages = WebhookReceiver::start_with(ValidationPolicy::NoHeaders, |_| StatusCode::OK).await;
    let api = cluster.nodes[0].api().with_token("hush");
    let create_sink = async |path: &str, sink: Value| {
        let response = api.request(reqwest::Method::PUT, &format!("/api/v1/{path}"), Some(&sink)).await;
        assert_eq!(response.expect("HTTP request failed").status(), StatusCode::CREATED);
    };
    let required =
        |receiver: &WebhookReceiver| json!({ "type": "webhook", "url": receiver.url, "validation": "required" });
    let mut sink = required(&grid);
    sink["mode"] = json!("eventgrid");
    sink["types"] = json!([CONNECTED_EVENT_TYPE]);
    create_sink("sinks/grid", sink).await;
    let mut sink = required(&messages);
    sink["messages"] = json!(["plant/#"]);
    create_sink("sinks/messages", sink).await;
    let links = until("both webhooks have got a validation request", HANG_TIMEOUT, || async {
        let request = grid.calls().first().map(|call| call.events()[0]["data"]["validationUrl"].clone());
        let header =
            messages.validation_requests().first().and_then(|request| request.get("webhook-request-callback").cloned());
        let links = request.as_ref().and_then(Value::as_str).zip(header.as_ref().and_then(|link| link.to_str().ok()));
        links.map(|(grid, messages)| [grid.to_owned(), messages.to_owned()]).ok_or_else(|| format!("{request:?}"))
    })
    .await;
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    pump.publish("plant/1", b"on", QoS::AtLeastOnce).await;
    let invalid = reqwest::get(format!("{}0", links[0])).await.expect("HTTP request failed");
    assert_eq!(invalid.status(), StatusCode::NOT_FOUND);
    assert!(grid.calls().len() == 1 && messages.calls().is_empty(), "no event is sent before validation");
    for link in links {
        assert_eq!(reqwest::get(link).await.expect("HTTP request failed").status(), StatusCode::OK);
    }
    wait_for_notification(&grid).await;
    wait_for_notification(&messages).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_content_type_does_not_block_sink() {
    let cluster = PROFILE.start(1).await;
    let receiver = WebhookReceiver::start().await;
    let sink = json!({ "type": "webhook", "url": receiver.url, "mode": "binary", "messages": ["plant/#"] });
    assert_eq!(put(&cluster, "sinks/binary", sink).await, StatusCode::CREATED);
    wait_for_sink_subscription(&cluster, "binary").await;
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump")).await;
    for kind in ["text/plain\r\nx: y", "text/plain"] {
        let properties = PublishProperties { content_type: Some(kind.into()), ..PublishProperties::default() };
        let message = new_publish("plant/1", "42", QoS::AtLeastOnce);
        pump.publish_with(Publish { properties: Some(Box::new(properties)), ..message }).await;
    }
    let calls = until("both arrive", HANG_TIMEOUT, || async {
        let calls = receiver.calls();
        if calls.len() == 2 { Ok(calls) } else { Err(format!("{calls:?}")) }
    })
    .await;
    let received = calls.iter().map(|call| (call.header("content-type"), &*call.body));
    assert!(received.eq([("application/octet-stream", &b"42"[..]), ("text/plain", b"42")]), "{calls:?}");
}
