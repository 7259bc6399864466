//! Reloading the configuration of a running node.

mod access;
mod delayed;
mod secrets;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{ConnAck, Packet, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::PROFILE;
use crate::clients::QOS_0_PUBLISH;

/// One node with a configuration file that the test rewrites.
struct ReloadFixture {
    cluster: TestCluster,
    file: PathBuf,
    /// The contents of the file: each key with its value in TOML syntax.
    values: BTreeMap<String, String>,
    api: ApiClient,
    /// The keys whose effect has been tested.
    tested_keys: BTreeSet<String>,
    /// A client that must stay connected through all reloads.
    long_lived_client: RawClient,
}

impl ReloadFixture {
    async fn start(settings: &[&str]) -> Self {
        let cluster = PROFILE
            .start_customized(1, settings, |spec| {
                let file = spec.data_dir.with_extension("toml");
                std::fs::write(&file, "http.allow_unauthenticated = true\n").expect("failed to write file");
                spec.file = Some(file);
                spec.settings.push(format!("http.bind=0.0.0.0:{}", spec.http_port));
            })
            .await;
        let file = cluster.nodes[0].spec.file.clone().expect("node has a configuration file");
        let long_lived_client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("witness")).await;
        let api = cluster.nodes[0].api();
        let values = BTreeMap::from([("http.allow_unauthenticated".into(), "true".into())]);
        Self { cluster, file, values, api, tested_keys: BTreeSet::new(), long_lived_client }
    }

    fn write_file(&self) {
        let text: String = self.values.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
        std::fs::write(&self.file, text).expect("failed to write file");
    }

    async fn reload(&self) -> (StatusCode, Value) {
        let response = self.api.request(Method::POST, "/api/v1/reload", None).await;
        let response = response.expect("HTTP request failed");
        (response.status(), response.json().await.expect("invalid JSON"))
    }

    /// Sets keys to TOML values, reloads, and asserts that all of them were applied.
    async fn set(&mut self, values: &[(&str, &str)]) {
        self.values.extend(values.iter().map(|(key, value)| (key.to_string(), value.to_string())));
        self.tested_keys.extend(values.iter().map(|(key, _)| key.to_string()));
        self.assert_applied(values.iter().map(|(key, _)| *key).collect()).await;
    }

    /// Writes the file, reloads, and asserts that exactly `keys` were applied.
    async fn assert_applied(&self, mut keys: Vec<&str>) {
        keys.sort_unstable();
        self.write_file();
        let expected = json!({ "node": "node-0", "applied": keys, "needs_restart": [], "only_seeds": [] });
        assert_eq!(self.reload().await, (StatusCode::OK, expected));
    }

    /// Removes keys from the file, reloads, and asserts that all of them were applied.
    async fn unset(&mut self, keys: &[&str]) {
        self.values.retain(|key, _| !keys.contains(&&**key));
        self.assert_applied(keys.to_vec()).await;
    }

    fn mqtt(&self) -> SocketAddr {
        self.cluster.nodes[0].mqtt()
    }

    /// Connects a 5.0 client with a keep alive of 60 s, and returns its CONNACK.
    async fn fetch_connack(&self, client_id: &str) -> ConnAck {
        let connect = ClientOptions::v5(client_id).keep_alive(60);
        RawClient::try_connect(self.mqtt(), &connect).await.expect("no CONNACK received").1
    }

    async fn connect_client(&self) -> RawClient {
        RawClient::connect(self.mqtt(), &ClientOptions::v5("client")).await
    }
}

/// Returns the keys that the configuration reference marks as reloadable, with `tcp` as the listener name.
fn documented_reloadable_keys() -> BTreeSet<String> {
    let reference = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
    let reference = std::fs::read_to_string(reference).expect("failed to read configuration reference");
    let rows = reference.lines().filter(|line| line.contains(" | reload | "));
    rows.filter_map(|row| row.split('`').nth(1)).map(|key| key.replace("NAME", "tcp")).collect()
}

/// Checks the keys whose effect shows in the CONNACK.
async fn check_connack_keys(fixture: &mut ReloadFixture) {
    type EffectCheck = fn(&ConnAck) -> bool;
    let cases: [(&str, &str, EffectCheck); 12] = [
        ("listeners.tcp.max_qos", "1", |ack| ack.properties.maximum_qos == Some(QoS::AtLeastOnce)),
        ("listeners.tcp.retain", "false", |ack| ack.properties.retain_available == Some(false)),
        ("listeners.tcp.max_packet_size", "\"8KiB\"", |ack| ack.properties.maximum_packet_size == Some(8 << 10)),
        ("session.receive_maximum", "7", |ack| ack.properties.receive_maximum == Some(7)),
        ("session.topic_alias_maximum", "3", |ack| ack.properties.topic_alias_maximum == Some(3)),
        ("listeners.tcp.keep_alive_min", "\"100s\"", |ack| ack.properties.server_keep_alive == Some(100)),
        ("listeners.tcp.keep_alive_max", "\"30s\"", |ack| ack.properties.server_keep_alive == Some(30)),
        ("listeners.tcp.client_id_max_length", "3", |ack| ack.reason == ReasonCode::ClientIdentifierNotValid),
        ("listeners.tcp.client_id_policy", "\"alphanumeric\"", |ack| {
            ack.reason == ReasonCode::ClientIdentifierNotValid
        }),
        ("listeners.tcp.client_id_required", "true", |ack| ack.reason == ReasonCode::ClientIdentifierNotValid),
        ("access.anonymous", "false", |ack| ack.reason == ReasonCode::BadUserNameOrPassword),
        ("access.default", "\"deny\"", |ack| ack.reason == ReasonCode::NotAuthorized),
    ];
    for (key, value, has_effect) in cases {
        let client_id = if key.ends_with("required") { "" } else { "a-client" };
        let before = fixture.fetch_connack(client_id).await;
        assert!(!has_effect(&before), "{key} has not changed yet, and {before:?}");
        fixture.set(&[(key, value)]).await;
        let after = fixture.fetch_connack(client_id).await;
        assert!(has_effect(&after), "{key} = {value}, and {after:?}");
        fixture.unset(&[key]).await;
    }
}

/// Checks `listeners.tcp.dialect`. Changing it also changes the keys for which the dialect has other defaults.
async fn check_dialect_key(fixture: &mut ReloadFixture) {
    let key = "listeners.tcp.dialect";
    let others = [
        "client_id_max_length",
        "keep_alive_grace",
        "keep_alive_max",
        "keep_alive_min",
        "max_packet_size",
        "max_qos",
        "oversize_action",
        "retain",
    ];
    let others = others.map(|leaf| format!("listeners.tcp.{leaf}"));
    let all = || others.iter().map(String::as_str).chain([key]).collect::<Vec<_>>();
    fixture.values.insert(key.to_owned(), "\"alibaba\"".to_owned());
    fixture.tested_keys.insert(key.to_owned());
    fixture.assert_applied(all()).await;
    assert_eq!(fixture.fetch_connack("a-client").await.reason, ReasonCode::UnsupportedProtocolVersion);
    fixture.values.remove(key);
    fixture.assert_applied(all()).await;
    assert_eq!(fixture.fetch_connack("a-client").await.reason, ReasonCode::Success);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloaded_rate_applies_to_a_connected_client() {
    let mut fixture = ReloadFixture::start(&[]).await;
    fixture.long_lived_client.publish("t", b"", QoS::AtLeastOnce).await;
    for (key, limit) in
        [("listeners.tcp.client_publish_rate", "client_publish_rate"), ("node.publish_rate", "the node")]
    {
        fixture.set(&[(key, "1")]).await;
        fixture.long_lived_client.send_raw(&QOS_0_PUBLISH.repeat(2)).await.expect("failed to send messages");
        until("the client is throttled", HANG_TIMEOUT, || async {
            let cause = fixture.api.get("sessions/witness").await?["throttled_by"].to_string();
            if cause.contains(limit) { Ok(()) } else { Err(cause) }
        })
        .await;
        fixture.unset(&[key]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_rate_releases_a_paused_client() {
    let mut fixture = ReloadFixture::start(&[]).await;
    let key = "listeners.tcp.client_publish_byte_rate";
    fixture.set(&[(key, "\"1KiB\"")]).await;
    // This is the allowance of three minutes.
    fixture.long_lived_client.publish("t", &vec![0; 200 << 10], QoS::AtLeastOnce).await;
    fixture.unset(&[key]).await;
    fixture.long_lived_client.publish("t", b"", QoS::AtLeastOnce).await;
}

async fn check_strict_topics_key(fixture: &mut ReloadFixture) {
    let key = "listeners.tcp.strict_topics";
    let with_will = ClientOptions::v5("erased").will("name/\u{ffff}", b"");
    RawClient::connect(fixture.mqtt(), &with_will).await.disconnect().await;
    fixture.set(&[(key, "true")]).await;
    let (_, ack) = RawClient::try_connect(fixture.mqtt(), &with_will).await.expect("failed to connect");
    assert_eq!(ack.reason, ReasonCode::TopicNameInvalid);
    let mut client = RawClient::connect(fixture.mqtt(), &ClientOptions::v5("erased")).await;
    client.publish_without_waiting("name/\r", b"").await;
    assert_eq!(client.wait_for_close(HANG_TIMEOUT).await.map(|close| close.reason), Some(ReasonCode::TopicNameInvalid));
    fixture.unset(&[key]).await;
}

/// Checks that the kernel probes a client without a keep alive, after the configured time.
async fn check_tcp_keepalive_key(fixture: &mut ReloadFixture) {
    fixture.set(&[("listeners.tcp.tcp_keepalive", "\"1000s\"")]).await;
    let client = RawClient::connect(fixture.mqtt(), &ClientOptions::v311("unwatched").keep_alive(0)).await;
    let local_port = format!(":{:04X}", fixture.mqtt().port());
    until("the socket has a keep-alive timer", HANG_TIMEOUT, || async {
        let sockets = std::fs::read_to_string("/proc/net/tcp").map_err(|error| error.to_string())?;
        let mut timers_in_centiseconds = sockets.lines().filter_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let keepalive_timer = fields[5].strip_prefix("02:").filter(|_| fields[1].ends_with(&local_port))?;
            u64::from_str_radix(keepalive_timer, 16).ok()
        });
        let is_set = timers_in_centiseconds.any(|timer| (90_000..=100_000).contains(&timer));
        if is_set { Ok(()) } else { Err("no timer".to_owned()) }
    })
    .await;
    client.disconnect().await;
}

/// Checks the limits on a client's filters, packet size, timeouts and topic aliases, and on the number of connections.
async fn check_connection_limit_keys(fixture: &mut ReloadFixture) {
    fixture.set(&[("listeners.tcp.max_subscription_bytes", "\"1KiB\"")]).await;
    assert_eq!(
        fixture.connect_client().await.subscribe(&"x".repeat(200), QoS::AtLeastOnce).await,
        ReasonCode::QuotaExceeded
    );
    fixture.unset(&["listeners.tcp.max_subscription_bytes"]).await;
    fixture.set(&[("listeners.tcp.max_subscriptions", "1")]).await;
    let mut client = fixture.connect_client().await;
    assert_eq!(client.subscribe("one", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    assert_eq!(client.subscribe("two", QoS::AtLeastOnce).await, ReasonCode::QuotaExceeded);
    fixture.set(&[("listeners.tcp.max_topic_levels", "2")]).await;
    assert_eq!(
        fixture.connect_client().await.subscribe("a/b/c", QoS::AtLeastOnce).await,
        ReasonCode::TopicFilterInvalid
    );
    fixture.unset(&["listeners.tcp.max_subscriptions", "listeners.tcp.max_topic_levels"]).await;

    fixture.set(&[("listeners.tcp.max_packet_size", "\"1KiB\""), ("listeners.tcp.oversize_action", "\"drop\"")]).await;
    let mut client = fixture.connect_client().await;
    assert!(!client.try_publish("t", &[0; 4 << 10]).await, "the oversized message is refused");
    client.ping().await;
    client.disconnect().await;
    fixture.unset(&["listeners.tcp.max_packet_size", "listeners.tcp.oversize_action"]).await;

    fixture.set(&[("listeners.tcp.keep_alive_grace", "\"+30s\"")]).await;
    let mut silent = RawClient::connect(fixture.mqtt(), &ClientOptions::v5("silent").keep_alive(1)).await;
    assert!(!silent.is_closed_within(Duration::from_secs(3)).await, "without the grace, the timeout is 1.5 s");

    fixture.set(&[("session.connect_timeout", "\"500ms\"")]).await;
    let mut without_connect = RawClient::open_tcp(fixture.mqtt(), Version::V5).await.expect("failed to connect");
    assert!(
        without_connect.is_closed_within(PROFILE.deadline(Duration::from_secs(5))).await,
        "without the change, the timeout is 10 s"
    );
    fixture.unset(&["session.connect_timeout"]).await;

    check_session_expiry_key(fixture).await;

    fixture.set(&[("session.max_outbound_topic_aliases", "0")]).await;
    let mut connect = ClientOptions::v5("aliases").to_packet();
    connect.properties.topic_alias_maximum = Some(10);
    let mut client = RawClient::connect(fixture.mqtt(), connect).await;
    client.subscribe("t", QoS::AtMostOnce).await;
    client.publish("t", b"x", QoS::AtMostOnce).await;
    let message = client.next_message(HANG_TIMEOUT).await;
    assert!(message.properties.is_none_or(|properties| properties.topic_alias.is_none()));
    fixture.long_lived_client.subscribe("t", QoS::AtMostOnce).await;

    // Leave only the long-lived client connected.
    client.disconnect().await;
    silent.disconnect().await;
    until("the clients are gone", HANG_TIMEOUT, || async {
        let sessions = fixture.cluster.nodes[0].api().sessions("").await;
        let online = sessions.iter().filter(|session| session["online"] == true).count();
        if online == 1 { Ok(()) } else { Err(online.to_string()) }
    })
    .await;
    fixture.set(&[("listeners.tcp.max_connections", "1")]).await;
    let refused = RawClient::try_connect(fixture.mqtt(), &ClientOptions::v5("second")).await;
    assert!(refused.is_err(), "the connection is closed on accept");
    fixture.unset(&["listeners.tcp.max_connections"]).await;
}

async fn check_session_expiry_key(fixture: &mut ReloadFixture) {
    let left_before = ClientOptions::v311("left-before").persistent();
    RawClient::connect(fixture.mqtt(), &left_before).await.disconnect().await;
    fixture.set(&[("session.expiry_max", "\"1s\"")]).await;
    let stay = [ClientOptions::v311("stays-3").persistent(), ClientOptions::v5("stays-5").persistent()];
    for options in &stay {
        RawClient::connect(fixture.mqtt(), options).await.disconnect().await;
    }
    // This will is published when its session ends, which is after the other two have ended.
    fixture.long_lived_client.subscribe("expired", QoS::AtMostOnce).await;
    let marker = ClientOptions::v5("marker").persistent().will("expired", b"").will_delay(3_600);
    drop(RawClient::connect(fixture.mqtt(), &marker).await);
    assert_eq!(fixture.long_lived_client.next_message(2 * HANG_TIMEOUT).await.topic, "expired");
    for options in stay.iter().chain([&left_before]) {
        let (client, ack) = RawClient::try_connect(fixture.mqtt(), options).await.expect("no CONNACK received");
        assert!(!ack.session_present, "the session expiry is capped at one second");
        client.disconnect().await;
    }
}

/// Causes 50 refusals, and counts their events once there are `at_least` of them.
async fn count_refusal_events(fixture: &mut ReloadFixture, at_least: usize) -> usize {
    let api = fixture.cluster.nodes[0].api();
    let before = api.last_seq().await.expect("failed to get last event seq");
    for _ in 0..50 {
        let mut client = RawClient::open_tcp(fixture.mqtt(), Version::V5).await.expect("failed to connect");
        client.send_raw(&[0xC0, 0x00]).await.expect("failed to send PINGREQ");
        client.wait_for_close(HANG_TIMEOUT).await;
    }
    // This client's events follow those of the refusals in the log.
    fixture.connect_client().await.disconnect().await;
    until("the refusals are in the log", HANG_TIMEOUT, || async {
        let events = api.events_after(before).await;
        let count = events.iter().filter(|event| event["reason"] == "ping_without_connect").count();
        if count >= at_least { Ok(count) } else { Err(format!("{count} events")) }
    })
    .await
}

/// Checks the listener's authentication methods and `access.max_sessions_per_client`.
///
/// A known user needs no password on a listener that does not check passwords.
async fn check_authentication_keys(fixture: &mut ReloadFixture) {
    let user = json!({ "password": "secret" });
    let response = fixture.cluster.nodes[0].api().request(Method::PUT, "/api/v1/users/eve", Some(&user)).await;
    assert_eq!(response.expect("HTTP request failed").status(), StatusCode::CREATED);
    let named = ClientOptions::v5("named").username("eve");
    let connack_reason = async |fixture: &ReloadFixture| {
        RawClient::try_connect(fixture.mqtt(), &named).await.expect("no CONNACK received").1.reason
    };
    assert_eq!(connack_reason(fixture).await, ReasonCode::BadUserNameOrPassword);
    fixture.set(&[("listeners.tcp.authentication", "[\"jwt\"]")]).await;
    assert_eq!(connack_reason(fixture).await, ReasonCode::Success);
    fixture.unset(&["listeners.tcp.authentication"]).await;

    let response = fixture.cluster.nodes[0].api().request(Method::PUT, "/api/v1/clients/eve", Some(&json!({}))).await;
    assert_eq!(response.expect("HTTP request failed").status(), StatusCode::CREATED);
    let eve = |client_id: &str| ClientOptions::v5(client_id).credentials("eve", "secret");
    let _first = RawClient::connect(fixture.mqtt(), &eve("first")).await;
    let second = async |fixture: &ReloadFixture| {
        RawClient::try_connect(fixture.mqtt(), &eve("second")).await.expect("no CONNACK received").1.reason
    };
    assert_eq!(second(fixture).await, ReasonCode::QuotaExceeded);
    fixture.set(&[("access.max_sessions_per_client", "2")]).await;
    assert_eq!(second(fixture).await, ReasonCode::Success);
}

/// Checks the limits on connect and publish rates.
async fn check_rate_limit_keys(fixture: &mut ReloadFixture) {
    for key in ["node.connect_rate", "listeners.tcp.connect_rate"] {
        fixture.set(&[(key, "1")]).await;
        let mut codes = Vec::new();
        for _ in 0..10 {
            codes.push(fixture.fetch_connack("client").await.reason);
        }
        assert_eq!(codes[0], ReasonCode::Success, "{key}");
        assert!(codes.contains(&ReasonCode::ConnectionRateExceeded), "{key}: {codes:?}");
        fixture.unset(&[key]).await;
    }
    let rates =
        ["publish_rate", "publish_byte_rate"].map(|key| [format!("node.{key}"), format!("listeners.tcp.{key}")]);
    let own = ["publish_rate", "publish_byte_rate"].map(|key| format!("listeners.tcp.client_{key}"));
    for key in rates.iter().flatten().chain(&own) {
        let (limit, size) = if key.ends_with("byte_rate") { ("\"1KiB\"", 200) } else { ("5", 1) };
        fixture.set(&[(key, limit)]).await;
        let mut client = fixture.connect_client().await;
        let started = Instant::now();
        for _ in 0..8 {
            client.publish("t", &vec![0; size], QoS::AtMostOnce).await;
        }
        client.ping().await;
        let took = started.elapsed();
        assert!(took >= Duration::from_millis(400), "{key}: three messages above the rate took only {took:?}");
        fixture.unset(&[key]).await;
    }
    let own = ("listeners.tcp.client_publish_rate", "5");
    fixture.set(&[own, ("listeners.tcp.rate_limit_action", "\"disconnect\"")]).await;
    let mut watcher = RawClient::connect(fixture.mqtt(), &ClientOptions::v5("watcher")).await;
    watcher.subscribe("t", QoS::AtMostOnce).await;
    let mut client = fixture.connect_client().await;
    client.send_raw(&QOS_0_PUBLISH.repeat(8)).await.expect("failed to send messages");
    assert_eq!(
        client.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT").reason,
        ReasonCode::QuotaExceeded
    );
    for _ in 0..5 {
        watcher.next_message(HANG_TIMEOUT).await;
    }
    assert!(watcher.try_next_message(Duration::from_millis(200)).await.is_none(), "one beyond the limit was routed");
    fixture.unset(&[own.0, "listeners.tcp.rate_limit_action"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_reloadable_key_takes_effect_without_dropping_connections() {
    let [ws, proxied] = [0, 1].map(|more| SocketAddr::from(([127, 0, 0, 1], ports::reserve_consecutive(2) + more)));
    let binds = [format!("listeners.ws.bind={ws}"), format!("listeners.proxied.bind={proxied}")];
    let mutual = access::MutualTlsListener::new();
    let settings =
        ["listeners.ws.type=ws".to_owned()].into_iter().chain(binds).chain(mutual.settings()).collect::<Vec<_>>();
    let mut fixture = ReloadFixture::start(&settings.iter().map(String::as_str).collect::<Vec<_>>()).await;
    check_connack_keys(&mut fixture).await;
    window::check_max_inflight_key(&mut fixture).await;
    check_dialect_key(&mut fixture).await;
    check_strict_topics_key(&mut fixture).await;
    delayed::check_delayed_publishing_key(&mut fixture).await;
    check_tcp_keepalive_key(&mut fixture).await;
    check_connection_limit_keys(&mut fixture).await;
    check_authentication_keys(&mut fixture).await;
    access::check_forbidden_will_key(&mut fixture).await;
    access::check_api_keys_file_key(&mut fixture).await;
    access::check_anonymous_access_keys(&mut fixture).await;
    access::check_client_certificate_keys(&mut fixture, &mutual).await;
    check_rate_limit_keys(&mut fixture).await;

    fixture.set(&[("events.refusal_burst", "5"), ("events.refusal_rate", "1")]).await;
    let few = count_refusal_events(&mut fixture, 1).await;
    assert!((1..=25).contains(&few), "{few} events of 50");
    fixture.set(&[("events.refusal_rate", "1000000")]).await;
    let all = count_refusal_events(&mut fixture, 50).await;
    assert_eq!(all, 50, "one event per refusal");

    assert!(accepts_websocket_upgrade(ws, "/mqtt").await && !accepts_websocket_upgrade(ws, "/elsewhere").await);
    fixture.set(&[("listeners.ws.path", "\"/elsewhere\"")]).await;
    assert!(!accepts_websocket_upgrade(ws, "/mqtt").await && accepts_websocket_upgrade(ws, "/elsewhere").await);

    let both =
        [("listeners.proxied.proxy_protocol", "\"v1\""), ("listeners.proxied.trusted_proxies", "[\"127.0.0.1\"]")];
    fixture.set(&both).await;
    assert!(accepts_proxied_client(proxied).await);
    fixture.set(&[("listeners.proxied.trusted_proxies", "[\"10.0.0.0/8\"]")]).await;
    assert!(!accepts_proxied_client(proxied).await);

    check_http_token_keys(&mut fixture).await;
    secrets::check_token_file_keys(&mut fixture).await;
    secrets::check_secrets_keys(&mut fixture).await;

    fixture.set(&[("drain.rate", "1"), ("drain.timeout", "\"3s\"")]).await;
    let seen = fixture
        .tested_keys
        .iter()
        .map(|key| key.replace(".ws.", ".tcp.").replace(".proxied.", ".tcp.").replace(".mutual.", ".tcp."));
    assert_eq!(
        seen.collect::<BTreeSet<_>>(),
        documented_reloadable_keys(),
        "the tested keys must be those that the reference marks as reloadable"
    );
    fixture.long_lived_client.ping().await;
    check_drain_keys(fixture).await;
}

/// Checks the HTTP tokens and `http.allow_unauthenticated`, on a node whose API is
/// not bound to loopback only.
async fn check_http_token_keys(fixture: &mut ReloadFixture) {
    let node = &fixture.cluster.nodes[0];
    let unauthenticated = node.api();
    let [admin, viewer, metrics] = ["a", "v", "m"].map(|token| node.api().with_token(token));
    fixture.set(&[("http.token", "\"a\""), ("http.viewer_token", "\"v\""), ("http.metrics_token", "\"m\"")]).await;
    assert!(unauthenticated.get("cluster").await.is_err_and(|error| error.to_string().contains("401")));
    assert!(metrics.get("cluster").await.is_err_and(|error| error.to_string().contains("403")));
    assert!(viewer.get("cluster").await.is_ok());
    fixture.api = admin.clone();
    check_sign_in_keys(fixture).await;
    fixture.unset(&["http.viewer_token", "http.metrics_token"]).await;
    assert!(viewer.get("cluster").await.is_err_and(|error| error.to_string().contains("401")));
    // Removing the last token is refused unless `http.allow_unauthenticated` is set.
    fixture.unset(&["http.allow_unauthenticated"]).await;
    fixture.values.remove("http.token");
    fixture.write_file();
    let (status, problem) = fixture.reload().await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{problem}");
    assert!(
        problem["detail"].as_str().is_some_and(|detail| detail.contains("http.allow_unauthenticated = true")),
        "{problem}"
    );
    assert!(unauthenticated.get("cluster").await.is_err(), "nothing was changed");
    fixture.values.insert("http.allow_unauthenticated".into(), "true".into());
    fixture.tested_keys.insert("http.allow_unauthenticated".into());
    fixture.write_file();
    fixture.cluster.nodes[0].send_sighup();
    until("the token is gone", HANG_TIMEOUT, || async { unauthenticated.get("cluster").await.map(drop) }).await;
    fixture.api = unauthenticated;
}

/// Checks the operator token and the sign-in keys. The fixture's API client must have the admin token.
async fn check_sign_in_keys(fixture: &mut ReloadFixture) {
    let operator = fixture.cluster.nodes[0].api().with_token("o");
    fixture.set(&[("http.operator_token", "\"o\""), ("http.session_ttl", "\"1h\"")]).await;
    assert!(operator.get("retained").await.is_ok());
    let response = operator.request(Method::POST, "/api/v1/signin", None).await.expect("HTTP request failed");
    let cookie = response.headers()["set-cookie"].to_str().expect("invalid header value").to_owned();
    assert!(cookie.contains("Max-Age=3600") || cookie.contains("Max-Age=3599"), "{cookie}");
    let provider = [
        ("http.oidc.issuer", "\"https://login.example.org\""),
        ("http.oidc.client_id", "\"rollcall\""),
        ("http.oidc.client_secret", "\"hush\""),
        ("http.oidc.session_key", "\"0123456789abcdef0123456789abcdef\""),
        ("http.oidc.scopes", "\"openid\""),
        ("http.oidc.role_claim", "\"roles\""),
        ("http.oidc.admins", "[\"ops\"]"),
        ("http.oidc.operators", "[\"shift\"]"),
        ("http.oidc.viewers", "[\"staff\"]"),
        ("http.oidc.ca", "\"ca.pem\""),
    ];
    fixture.set(&provider).await;
    assert_eq!(operator.get("signin").await.expect("HTTP request failed")["provider"], "login.example.org");
    fixture.unset(&provider.map(|(key, _)| key)).await;
    assert!(operator.get("signin").await.expect("HTTP request failed")["provider"].is_null());
    fixture.unset(&["http.operator_token", "http.session_ttl"]).await;
}

/// Checks that the drain is paced but ends by `drain.timeout`, although one client per second is too slow for eleven.
async fn check_drain_keys(mut fixture: ReloadFixture) {
    let mut clients = Vec::new();
    for number in 0..10 {
        clients.push(RawClient::connect(fixture.mqtt(), &ClientOptions::v5(format!("drained-{number}"))).await);
    }
    let started = Instant::now();
    fixture.cluster.nodes[0].terminate();
    assert!(fixture.cluster.nodes[0].wait_for_exit(HANG_TIMEOUT).await.success());
    let took = started.elapsed();
    assert!((Duration::from_millis(1_500)..PROFILE.deadline(Duration::from_secs(8))).contains(&took), "{took:?}");
    let mut disconnect_count = usize::from(fixture.long_lived_client.wait_for_close(HANG_TIMEOUT).await.is_some());
    for client in &mut clients {
        disconnect_count += usize::from(client.wait_for_close(HANG_TIMEOUT).await.is_some());
    }
    assert_eq!(disconnect_count, 11, "every client gets a DISCONNECT");
}

async fn accepts_websocket_upgrade(ws: SocketAddr, path: &str) -> bool {
    let mut stream = TcpStream::connect(ws).await.expect("failed to connect");
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {ws}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Key: AAECAwQFBgcICQoLDA0ODw==\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("failed to send");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.is_ok() && status.ends_with(b" 101")
}

async fn accepts_proxied_client(address: SocketAddr) -> bool {
    let mut client = RawClient::open_tcp(address, Version::V5).await.expect("failed to connect");
    let header = b"PROXY TCP4 192.0.2.7 192.0.2.8 40000 1883\r\n";
    // The node may have closed the connection already.
    let _ = client.send_raw(header).await;
    let _ = client.send(&Packet::Connect(Box::new(ClientOptions::v5("device").to_packet()))).await;
    matches!(client.receive(HANG_TIMEOUT).await, Received::Packet(Packet::ConnAck(ack)) if ack.reason == ReasonCode::Success)
}

#[apply(simulated!)]
async fn invalid_reload_changes_nothing_and_restart_only_keys_are_reported() {
    let mut fixture = ReloadFixture::start(&[]).await;
    let set = |fixture: &mut ReloadFixture, values: &[(&str, &str)]| {
        fixture.values.retain(|key, _| key == "http.allow_unauthenticated");
        fixture.values.extend(values.iter().map(|(key, value)| (key.to_string(), value.to_string())));
        fixture.write_file();
    };
    let max_qos = ("listeners.tcp.max_qos", "1");
    for (invalid, expected_error) in [
        (("listeners.tcp.max_quos", "1"), "did you mean listeners.tcp.max_qos"),
        (("drain.timeout", "\"soon\""), "drain.timeout"),
        (("listeners.tcp.max_packet_size", "\"8MiB\""), "inbox.max_bytes"),
        (("this is", "not TOML"), "TOML"),
    ] {
        set(&mut fixture, &[max_qos, invalid]);
        let (status, problem) = fixture.reload().await;
        assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(expected_error)), "{problem}");
        assert_eq!(
            fixture.fetch_connack("client").await.properties.maximum_qos,
            None,
            "nothing was changed by {invalid:?}"
        );
    }
    // A reloadable value conflicts with the running value of a key that needs a restart.
    set(&mut fixture, &[max_qos, ("inbox.max_bytes", "\"16MiB\""), ("listeners.tcp.max_packet_size", "\"8MiB\"")]);
    let (status, problem) = fixture.reload().await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{problem}");

    set(
        &mut fixture,
        &[
            max_qos,
            ("limits.max_connections", "5"),
            ("inbox.max_messages", "5"),
            ("listeners.new.bind", "\"127.0.0.1:1\""),
        ],
    );
    let (status, report) = fixture.reload().await;
    assert_eq!(status, StatusCode::OK, "{report}");
    assert_eq!(report["applied"], json!(["listeners.tcp.max_qos"]));
    assert_eq!(report["only_seeds"], json!(["limits.max_connections"]));
    let restart = report["needs_restart"].as_array().expect("expected a list");
    assert!(
        restart.contains(&json!("inbox.max_messages")) && restart.contains(&json!("listeners.new.bind")),
        "{report}"
    );
    assert_eq!(fixture.fetch_connack("client").await.properties.maximum_qos, Some(QoS::AtLeastOnce));
    fixture.long_lived_client.ping().await;
}
