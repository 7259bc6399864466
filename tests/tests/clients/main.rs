//! Other people's clients talk to a three-node cluster, publisher and subscriber on different nodes, at QoS 0, 1 and 2.
//! `cargo xtask` installs them.

mod compatibility;
mod devices;
mod terminal;
mod pull;
mod storage;

use std::path::PathBuf;
use std::sync::Arc;

use reqwest::Method;
use rollcall_tests::authority::TestCa;
use rollcall_tests::client::{ClientOptions, RawClient, HANG_TIMEOUT};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::events::string_field;
use rollcall_tests::external::{RunningProgram, clients_dir, command, line_buffered_command, python, run_successfully};
use rollcall_tests::patience::until;
use rollcall_tests::ports;
use rollcall_tests::receiver::WebhookReceiver;
use rumqttc::{AsyncClient, Event, EventLoop, MqttOptions, Packet, QoS, TlsConfiguration, Transport};
use rustls::ClientConfig;
use rustls::version::TLS13;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

/// One line for each QoS, as the round-trip scripts print it.
fn expected_lines(who: &str) -> Vec<String> {
    (0..3).map(|qos| format!("{qos} {who} at QoS {qos}")).collect()
}

async fn stdout_lines(command: Command) -> Vec<String> {
    let output = run_successfully(command).await;
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

fn mqtt_ports(cluster: &TestCluster, subscriber: usize, publisher: usize) -> [String; 2] {
    [subscriber, publisher].map(|index| cluster.nodes[index].spec.mqtt_port.to_string())
}

fn mqtt_urls(cluster: &TestCluster, subscriber: usize, publisher: usize) -> [String; 2] {
    mqtt_ports(cluster, subscriber, publisher).map(|port| format!("mqtt://127.0.0.1:{port}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mosquitto_clients_round_trip_with_all_versions() {
    let cluster = TestCluster::start(3).await;
    for (round, version) in ["mqttv31", "mqttv311", "mqttv5"].into_iter().enumerate() {
        let [subscriber_port, publisher_port] = mqtt_ports(&cluster, round, (round + 1) % 3);
        for qos in ["0", "1", "2"] {
            let topic = format!("mosquitto/{version}/{qos}");
            let common = ["-h", "127.0.0.1", "-V", version, "-q", qos, "-t", &topic, "-p"];
            let mut subscriber = line_buffered_command("mosquitto_sub", &common);
            // -d prints the SUBACK, at which the publisher may start.
            subscriber.args([subscriber_port.as_str(), "-d", "-F", "got %q %p"]);
            let mut subscriber = RunningProgram::start(subscriber);
            subscriber.wait_for_line("Subscribed", HANG_TIMEOUT).await;
            let mut publisher = command("mosquitto_pub", &common);
            publisher.args([publisher_port.as_str(), "-m", version]);
            run_successfully(publisher).await;
            let line = subscriber.wait_for_line("got ", HANG_TIMEOUT).await;
            assert_eq!(line, format!("got {qos} {version}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_round_trips_with_all_versions() {
    let cluster = TestCluster::start(3).await;
    for (round, version) in ["3.1", "3.1.1", "5"].into_iter().enumerate() {
        let mut paho = Command::new(python());
        paho.arg(clients_dir().join("paho_roundtrip.py")).arg(version);
        paho.args(mqtt_urls(&cluster, round, (round + 1) % 3)).kill_on_drop(true);
        assert_eq!(stdout_lines(paho).await, expected_lines(&format!("paho {version}")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqtt_js_round_trips_with_3_1_1_and_5() {
    let cluster = TestCluster::start(3).await;
    for (round, version) in ["4", "5"].into_iter().enumerate() {
        let mut node = command("node", &[]);
        node.arg(clients_dir().join("mqttjs_roundtrip.js")).arg(version);
        node.args(mqtt_urls(&cluster, round, (round + 1) % 3));
        assert_eq!(stdout_lines(node).await, expected_lines(&format!("MQTT.js {version}")));
    }
}

/// Three nodes that speak TLS and both kinds of WebSocket too, by certificates of a private CA.
struct AllTransportsCluster {
    cluster: TestCluster,
    first_port: u16,
    ca: PathBuf,
    /// For clients that trust the CA.
    tls: Arc<ClientConfig>,
    /// The nodes'.
    certificate: PathBuf,
    _dir: TempDir,
}

/// Besides the port of plain TCP; node *i* has them in a row.
const EXTRA_TRANSPORTS: [(&str, &str); 3] = [("tls", "mqtts"), ("ws", "ws"), ("wss", "wss")];

impl AllTransportsCluster {
    async fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let authority = TestCa::new(folder.path(), "ca");
        let identity = authority.issue("node");
        let first_port = ports::reserve_consecutive(3 * EXTRA_TRANSPORTS.len() as u16);
        let cluster = TestCluster::start_customized(3, &[], |spec| {
            let index: u16 = spec.name.trim_start_matches("node-").parse().expect("a number");
            for (place, (kind, _)) in (0..).zip(EXTRA_TRANSPORTS) {
                let port = first_port + index * EXTRA_TRANSPORTS.len() as u16 + place;
                spec.settings.push(format!("listeners.{kind}.type={kind}"));
                spec.settings.push(format!("listeners.{kind}.bind=127.0.0.1:{port}"));
                if kind != "ws" {
                    spec.settings.push(format!("listeners.{kind}.tls.cert={}", identity.cert.display()));
                    spec.settings.push(format!("listeners.{kind}.tls.key={}", identity.key.display()));
                }
            }
        });
        let ca = authority.certificate_path("ca");
        let tls = authority.client_config(&TLS13, None);
        AllTransportsCluster { cluster: cluster.await, first_port, ca, tls, certificate: identity.cert, _dir: folder }
    }

    fn port(&self, node: u16, kind: usize) -> u16 {
        self.first_port + node * EXTRA_TRANSPORTS.len() as u16 + kind as u16
    }

    /// On two nodes, by one kind.
    fn urls(&self, kind: usize) -> [String; 2] {
        [0, 1].map(|node| format!("{}://127.0.0.1:{}/mqtt", EXTRA_TRANSPORTS[kind].1, self.port(node, kind)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_round_trips_over_tls_ws_and_wss() {
    let fixture = AllTransportsCluster::start().await;
    for (kind, name) in EXTRA_TRANSPORTS.iter().enumerate() {
        let mut paho = Command::new(python());
        paho.arg(clients_dir().join("paho_roundtrip.py")).arg("5").args(fixture.urls(kind));
        paho.arg(&fixture.ca).kill_on_drop(true);
        assert_eq!(stdout_lines(paho).await, expected_lines("paho 5"), "{name:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqtt_js_round_trips_over_tls_ws_and_wss() {
    let fixture = AllTransportsCluster::start().await;
    for (kind, name) in EXTRA_TRANSPORTS.iter().enumerate() {
        let mut node = command("node", &[]);
        node.arg(clients_dir().join("mqttjs_roundtrip.js")).arg("5").args(fixture.urls(kind));
        node.env("NODE_EXTRA_CA_CERTS", &fixture.ca);
        assert_eq!(stdout_lines(node).await, expected_lines("MQTT.js 5"), "{name:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqtt_js_in_browser_round_trips_over_ws_and_wss() {
    let fixture = AllTransportsCluster::start().await;
    for (kind, name) in EXTRA_TRANSPORTS.iter().enumerate().skip(1) {
        let mut node = command("node", &[]);
        node.arg(clients_dir().join("browser_roundtrip.js")).arg("5").args(fixture.urls(kind));
        node.arg(&fixture.certificate);
        assert_eq!(stdout_lines(node).await, expected_lines("a browser"), "{name:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rumqttc_round_trips_over_tcp_tls_ws_and_wss() {
    let fixture = AllTransportsCluster::start().await;
    let tls = || TlsConfiguration::Rustls(fixture.tls.clone());
    let tcp = fixture.cluster.nodes[..2].iter().map(|node| ("127.0.0.1".to_owned(), node.spec.mqtt_port));
    assert_eq!(rumqttc_round_trip(tcp.collect(), &Transport::tcp).await, expected_lines("rumqttc"));
    let transports: [&dyn Fn() -> Transport; 3] =
        [&|| Transport::tls_with_config(tls()), &Transport::ws, &|| Transport::wss_with_config(tls())];
    for (kind, transport) in transports.into_iter().enumerate() {
        // It takes a URL where it speaks WebSocket, and a host where it does not.
        let host = |url: String| if kind == 0 { "127.0.0.1".to_owned() } else { url };
        let brokers = (0..).zip(fixture.urls(kind)).map(|(node, url)| (host(url), fixture.port(node, kind)));
        assert_eq!(rumqttc_round_trip(brokers.collect(), transport).await, expected_lines("rumqttc"), "{:?}", EXTRA_TRANSPORTS[kind]);
    }
}

/// Subscribes at the first broker, publishes at the second.
async fn rumqttc_round_trip(brokers: Vec<(String, u16)>, transport: &dyn Fn() -> Transport) -> Vec<String> {
    let mut connected = brokers.into_iter().zip(["sub", "pub"]).map(|((host, port), name)| {
        let mut options = MqttOptions::new(format!("rumqttc-{name}"), host, port);
        options.set_transport(transport());
        AsyncClient::new(options, 10)
    });
    let (subscriber, mut arriving) = connected.next().expect("a broker to subscribe at");
    let (publisher, mut leaving) = connected.next().expect("a broker to publish at");
    subscriber.subscribe("rumqttc/#", QoS::ExactlyOnce).await.expect("it asks");
    wait_for_event(&mut arriving, |event| matches!(event, Event::Incoming(Packet::SubAck(_))).then_some(())).await;
    let publishing = tokio::spawn(async move { while leaving.poll().await.is_ok() {} });
    let mut lines = Vec::new();
    for (number, qos) in [(0, QoS::AtMostOnce), (1, QoS::AtLeastOnce), (2, QoS::ExactlyOnce)] {
        let payload = format!("rumqttc at QoS {number}");
        publisher.publish(format!("rumqttc/{number}"), qos, false, payload).await.expect("it publishes");
        let message = wait_for_event(&mut arriving, |event| match event {
            Event::Incoming(Packet::Publish(message)) => Some(message),
            _ => None,
        });
        let message = message.await;
        lines.push(format!("{} {}", message.qos as u8, String::from_utf8_lossy(&message.payload)));
    }
    publishing.abort();
    lines
}

async fn wait_for_event<T>(events: &mut EventLoop, wanted: impl Fn(Event) -> Option<T>) -> T {
    let looking = async {
        loop {
            if let Some(found) = wanted(events.poll().await.expect("it stays connected")) {
                return found;
            }
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, looking).await.expect("it comes in time")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mosquitto_clients_round_trip_over_tls() {
    let fixture = AllTransportsCluster::start().await;
    let ca = fixture.ca.display().to_string();
    let common = ["-h", "127.0.0.1", "--cafile", &ca, "-q", "1", "-t", "mosquitto/tls", "-p"];
    let mut subscriber = line_buffered_command("mosquitto_sub", &common);
    subscriber.args([&fixture.port(0, 0).to_string(), "-d", "-F", "got %q %p"]);
    let mut subscriber = RunningProgram::start(subscriber);
    subscriber.wait_for_line("Subscribed", HANG_TIMEOUT).await;
    let mut publisher = command("mosquitto_pub", &common);
    publisher.args([&fixture.port(1, 0).to_string(), "-m", "encrypted"]);
    run_successfully(publisher).await;
    assert_eq!(subscriber.wait_for_line("got ", HANG_TIMEOUT).await, "got 1 encrypted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_have_client_address_behind_haproxy() {
    let listener = ports::reserve_consecutive(2);
    let settings = [
        format!("listeners.balanced.bind=127.0.0.1:{listener}"),
        "listeners.balanced.proxy_protocol=v2".to_owned(),
        "listeners.balanced.trusted_proxies=127.0.0.1".to_owned(),
    ];
    let cluster = TestCluster::start_with(1, &settings.each_ref().map(String::as_str)).await;
    let front = listener + 1;
    let file = cluster.scratch_path("haproxy.cfg");
    let configuration = format!(
        "defaults\n mode tcp\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
         listen mqtt\n bind 127.0.0.1:{front}\n server node 127.0.0.1:{listener} send-proxy-v2\n"
    );
    std::fs::write(&file, configuration).expect("its configuration is written");
    let _haproxy = RunningProgram::start(command("haproxy", &["-db", "-f", &file.display().to_string()]));
    // From an address of its own, which no other connection of this test comes from.
    let mut device = command("mosquitto_pub", &["-h", "127.0.0.1", "-A", "127.0.0.77", "-i", "device"]);
    device.args(["-t", "t", "-m", "hello", "-q", "1", "-p", &front.to_string()]);
    until("haproxy accepts", HANG_TIMEOUT, || async move {
        tokio::net::TcpStream::connect(("127.0.0.1", front)).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    run_successfully(device).await;
    let events = cluster.nodes[0].api().events_after(0).await;
    let event = events.iter().find(|event| event["clientid"] == "device").expect("it has connected");
    assert!(string_field(event, "peername").starts_with("127.0.0.77:"), "{event}");
}

/// The keys of an event and of its data, as Azure documents them for each type.
const AZURE_EVENT_FIELDS: [(&str, &[&str]); 4] = [
    (
        "Microsoft.EventGrid.MQTTClientSessionConnected",
        &["namespaceName", "clientAuthenticationName", "clientSessionName", "sequenceNumber"],
    ),
    (
        "Microsoft.EventGrid.MQTTClientSessionDisconnected",
        &["namespaceName", "clientAuthenticationName", "clientSessionName", "sequenceNumber", "disconnectionReason"],
    ),
    (
        "Microsoft.EventGrid.MQTTClientCreatedOrUpdated",
        &["createdOn", "updatedOn", "namespaceName", "clientName", "clientAuthenticationName", "state", "attributes"],
    ),
    ("Microsoft.EventGrid.MQTTClientDeleted", &["namespaceName", "clientName", "clientAuthenticationName"]),
];

fn assert_azure_event_fields(event: &Value) {
    let keys = |value: &Value| value.as_object().expect("an object").keys().cloned().collect::<Vec<_>>();
    let (_, expected) = AZURE_EVENT_FIELDS.iter().find(|(kind, _)| event["type"] == *kind).expect("one of Azure's types");
    assert_eq!(keys(&event["data"]), *expected);
    let own = ["specversion", "id", "time", "type", "source", "subject", "sequence", "data"];
    assert_eq!(keys(event), own, "`sequence` is an extension of CloudEvents");
}

/// Goes through all four types at a webhook of that mode, and writes down the requests for other programs.
async fn trigger_azure_events(cluster: &TestCluster, mode: &str) -> (WebhookReceiver, Vec<(String, String)>) {
    let receiver = WebhookReceiver::start().await;
    let api = cluster.nodes[0].api();
    let sink = json!({ "type": "webhook", "url": receiver.url, "mode": mode, "subject_begins_with": "clients/ann" });
    let ask = async |method: Method, path: &str, body: Option<Value>| {
        let answer = api.request(method, &format!("/api/v1/{path}"), body.as_ref()).await.expect("an answer");
        assert!(answer.status().is_success(), "{path}: {}", answer.status());
    };
    ask(Method::PUT, &format!("sinks/{mode}"), Some(sink)).await;
    ask(Method::PUT, "clients/ann", Some(json!({ "attributes": { "type": "pump" } }))).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("session").credentials("ann", "p")).await.disconnect().await;
    ask(Method::DELETE, "clients/ann", None).await;
    let told = until("all four arrive", 2 * HANG_TIMEOUT, || async {
        let calls = receiver.calls();
        let told = if mode == "binary" {
            calls.iter().map(|call| (call.header("ce-type").to_owned(), call.header("ce-id").to_owned())).collect()
        } else {
            let events = receiver.accepted_events();
            events.iter().for_each(assert_azure_event_fields);
            let told = events.iter().map(|event| (string_field(event, "type").to_owned(), string_field(event, "id").to_owned()));
            told.collect::<Vec<_>>()
        };
        if told.len() == AZURE_EVENT_FIELDS.len() { Ok(told) } else { Err(format!("{told:?}")) }
    })
    .await;
    assert!(AZURE_EVENT_FIELDS.iter().all(|(kind, _)| told.iter().any(|(found, _)| found == kind)), "{told:?}");
    ask(Method::DELETE, &format!("sinks/{mode}"), None).await;
    (receiver, told)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_event_consumers_parse_webhook_calls_in_every_mode() {
    let cluster = TestCluster::start(1).await;
    let user = json!({ "password": "p" });
    let entered = cluster.nodes[0].api().request(Method::PUT, "/api/v1/users/ann", Some(&user)).await;
    assert!(entered.expect("an answer").status().is_success());
    for mode in ["structured", "binary", "batch"] {
        let (receiver, told) = trigger_azure_events(&cluster, mode).await;
        let calls: Vec<Value> = receiver
            .calls()
            .iter()
            .map(|call| {
                let headers = call
                    .headers
                    .iter()
                    .map(|(name, value)| (name.to_string(), json!(value.to_str().unwrap_or_default())));
                let body = String::from_utf8_lossy(&call.body);
                json!({ "headers": headers.collect::<serde_json::Map<_, _>>(), "body": body })
            })
            .collect();
        let file = cluster.scratch_path(&format!("{mode}.json"));
        std::fs::write(&file, json!(calls).to_string()).expect("the file is written");
        let read = async |mut program: Command, script: &str| {
            program.arg(clients_dir().join(script)).arg(&file).kill_on_drop(true);
            stdout_lines(program).await
        };
        let mut lines = read(command("node", &[]), "webhook_consumers.js").await;
        lines.extend(read(Command::new(python()), "webhook_consumers.py").await);
        // Azure's packages read no headers, and Python's `cloudevents` no batches.
        let readers = if mode == "structured" {
            4
        } else if mode == "batch" {
            3
        } else {
            2
        };
        assert_eq!(lines.len(), readers * told.len(), "{mode}: {lines:?}");
        for (kind, id) in &told {
            assert_eq!(
                lines.iter().filter(|line| line.ends_with(&format!("{kind} {id}"))).count(),
                readers,
                "{lines:?}"
            );
        }
    }
}
