//! A cluster that has imported Mosquitto's files behaves like that Mosquitto towards clients.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;

use futures_util::future::join_all;
use reqwest::Method;
use rollcall_proto::packet::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use rollcall_proto::packet::{Publish, SubscribeOptions};
use rollcall_proto::properties::{PublishProperties, SubscribeProperties};
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::RunningProgram;
use rollcall_testkit::import::{
    LegacyHost, assert_contains_all, can_connect, documented_commands, section_under, upload_command,
};
use rollcall_testkit::wait::until;
use rollcall_testkit::{ports, tunnel};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::process::Child;

const RETAINED_COUNT: usize = 1_000;
const SESSION_COUNT: usize = 100;
const MAIN_CONFIG_PATH: &str = "etc/mosquitto/mosquitto.conf";
const LOCAL_CONFIG: &str = "etc/mosquitto/conf.d/local.conf";
const DATABASE_FILE: &str = "var/lib/mosquitto/mosquitto.db";

/// Copies the configuration of Debian's package, and adds a listener with these lines in `conf.d`.
fn install_config(lines: &str) -> (LegacyHost, SocketAddr) {
    let machine = LegacyHost::new();
    let port = ports::reserve_consecutive(1);
    let packaged = fs::read_to_string(format!("/{MAIN_CONFIG_PATH}")).expect("mosquitto must be installed");
    machine.write(MAIN_CONFIG_PATH, &packaged.replace(" /", " ROOT/"));
    for dir in ["etc/mosquitto/conf.d", "run/mosquitto", "var/lib/mosquitto", "var/log/mosquitto"] {
        machine.write(&format!("{dir}/README"), "Not a configuration.");
    }
    machine.write(LOCAL_CONFIG, &format!("user root\nset_tcp_nodelay true\nlistener {port} 127.0.0.1\n{lines}\n"));
    (machine, ([127, 0, 0, 1], port).into())
}

async fn start_packaged_mosquitto(machine: &LegacyHost, address: SocketAddr) -> Child {
    start_mosquitto(machine, MAIN_CONFIG_PATH, &[address]).await
}

/// Starts Mosquitto with a configuration file, and waits until it listens on all addresses.
pub async fn start_mosquitto(machine: &LegacyHost, file: &str, addresses: &[SocketAddr]) -> Child {
    let mut mosquitto = machine.command(&format!("mosquitto -c {file}"));
    let child = mosquitto.stderr(Stdio::null()).spawn().expect("mosquitto must be installed");
    for address in addresses {
        let connect =
            || async { TcpStream::connect(address).await.map_err(|error| format!("{error}:\n{}", machine.read(file))) };
        until("Mosquitto listens", HANG_TIMEOUT, connect).await;
    }
    child
}

fn hub_options(client_id: &str) -> ClientOptions {
    ClientOptions::v5(client_id).credentials("hub", "hub-secret")
}

fn device_options(number: usize) -> ClientOptions {
    let id = format!("device-{number}");
    let user = ["ann", "bob"][number / 2 % 2];
    let options = if number.is_multiple_of(2) { ClientOptions::v5(id) } else { ClientOptions::v311(id) };
    options.credentials(user, &format!("{user}-secret")).persistent()
}

fn with_properties(message: Publish) -> Publish {
    let properties = PublishProperties {
        message_expiry: Some(3_000),
        content_type: Some("image/png".into()),
        response_topic: Some("answers".into()),
        correlation_data: Some(vec![0, 255].into()),
        user: [("room", "Küche")].into(),
        ..PublishProperties::default()
    };
    Publish { properties: Some(Box::new(properties)), ..message }
}

/// Formats a message without the parts that differ between deliveries.
fn normalize_message(message: Publish) -> String {
    let mut properties = message.properties.clone().unwrap_or_default();
    properties.message_expiry = properties.message_expiry.map(|seconds| seconds.div_ceil(1_000));
    format!("{:?}", Publish { packet_id: None, properties: Some(properties), ..message })
}

/// Runs a Mosquitto with users, ACLs and TLS, creates retained messages and sessions, and stops it.
async fn populate_mosquitto() -> (LegacyHost, SocketAddr, TestCa) {
    let (machine, address) = install_config(&format!(
        "allow_anonymous false\npassword_file ROOT/passwd\nacl_file ROOT/acl\nmax_queued_messages 5000\n\
         listener {} 127.0.0.1\ncertfile ROOT/tls.crt\nkeyfile ROOT/tls.key",
        ports::reserve_consecutive(1)
    ));
    let authority = TestCa::new(&machine.path(""), "authority");
    let issued = authority.issue("localhost");
    for (from, to) in [(issued.cert, "tls.crt"), (issued.key, "tls.key")] {
        fs::rename(from, machine.path(to)).expect("failed to rename file");
    }
    machine.write(
        "acl",
        "user hub\ntopic readwrite #\n\npattern read to/%c/#\npattern read team/%u\npattern write from/%c\n",
    );
    for arguments in ["-c -b passwd hub hub-secret", "-b passwd ann ann-secret", "-H sha512 -b passwd bob bob-secret"] {
        machine.run(&format!("mosquitto_passwd {arguments}")).await;
    }
    let mut mosquitto = start_packaged_mosquitto(&machine, address).await;
    let mut hub = RawClient::connect(address, &hub_options("hub")).await;
    for number in 0..SESSION_COUNT {
        let mut client = RawClient::connect(address, &device_options(number)).await;
        let is_v5 = number.is_multiple_of(2);
        let options = SubscribeOptions { qos: ExactlyOnce, retain_as_published: is_v5, ..Default::default() };
        let properties = SubscribeProperties { subscription_id: is_v5.then_some(300), ..Default::default() };
        client.subscribe_with(&[(&format!("to/device-{number}/#"), options)], properties).await;
        client.subscribe("team/+", AtLeastOnce).await;
        client.disconnect().await;
    }
    for number in 0..SESSION_COUNT {
        let topic = format!("to/device-{number}/set");
        hub.publish(&topic, b"first", AtLeastOnce).await;
        hub.publish_with(with_properties(new_publish(topic, [0, 255, number as u8], ExactlyOnce))).await;
    }
    hub.publish("team/ann", b"for ann", AtLeastOnce).await;
    for number in 0..RETAINED_COUNT {
        let message =
            Publish { retain: true, ..new_publish(format!("state/{number}"), number.to_string(), AtLeastOnce) };
        hub.publish_with(if number.is_multiple_of(10) { with_properties(message) } else { message }).await;
    }
    let pid = mosquitto.id().and_then(|id| Pid::from_raw(id as i32)).expect("process has exited");
    kill_process(pid, Signal::TERM).expect("failed to send SIGTERM");
    assert!(mosquitto.wait().await.expect("failed to wait for exit").success());
    (machine, address, authority)
}

/// Reconnects the clients without subscribing again, and returns everything that they receive.
async fn reconnect_and_collect(nodes: &[SocketAddr]) -> Vec<String> {
    let mut hub = RawClient::connect(nodes[0], &hub_options("hub")).await;
    hub.subscribe("state/#", AtMostOnce).await;
    let mut all = Vec::new();
    for _ in 0..RETAINED_COUNT {
        all.push(normalize_message(hub.next_message(HANG_TIMEOUT).await));
    }
    all.sort();
    hub.retain("to/device-0/flag", b"retained as published").await;
    for team in ["team/bob", "team/nobody"] {
        hub.publish(team, b"after the move", AtLeastOnce).await;
    }
    for team in ["team/ann", "team/bob"] {
        hub.publish(team, b"end", AtLeastOnce).await;
    }
    let collect_from_device = async |number: usize| {
        let connected = RawClient::try_connect(nodes[number % nodes.len()], &device_options(number)).await;
        let (mut client, connack) = connected.expect("no CONNACK received");
        assert!(connack.session_present, "device-{number}: {connack:?}");
        let mut received: Vec<_> = client.messages_before(b"end").await.into_iter().map(normalize_message).collect();
        received
            .push(format!("{:?}", client.publish_with(new_publish("from/device-2", "", AtLeastOnce)).await.is_error()));
        client.disconnect().await;
        received
    };
    for first in (0..SESSION_COUNT).step_by(10) {
        all.extend(join_all((first..first + 10).map(&collect_from_device)).await.concat());
    }
    for invalid in [
        ClientOptions::v5("x"),
        ClientOptions::v5("x").credentials("ann", "bob-secret"),
        ClientOptions::v5("x").credentials("eve", "x"),
    ] {
        assert!(!can_connect(nodes[0], &invalid).await);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_mosquitto_delivers_same_messages_from_cluster() {
    let (machine, address, authority) = populate_mosquitto().await;
    let written = machine.write_configuration("mosquitto").await;
    let counts = ["(users: 3)", "retained messages: 1000", "sessions: 100, subscriptions: 200, queued messages: 250"];
    assert_contains_all(section_under(&written.0, "TAKEN OVER"), &counts);
    assert_eq!(section_under(&written.0, "ALLOWS MORE"), "");
    let mut mosquitto = start_packaged_mosquitto(&machine, address).await;
    let expected = reconnect_and_collect(&[address]).await;
    mosquitto.kill().await.expect("failed to kill Mosquitto");

    // Run the import in the background, and kill its node while the first sessions are being created.
    let mut cluster = machine.start(3, &["tls"], &[]);
    let mut interrupted = RunningProgram::start(machine.command(&upload_command("mosquitto", &cluster, 2)));
    interrupted.wait_for_line("retained messages: ", HANG_TIMEOUT).await;
    interrupted.wait_for_line(" added, ", 6 * HANG_TIMEOUT).await;
    let api = cluster.nodes[2].api();
    let started = async { while api.session("device-0").await.is_none() {} };
    tokio::time::timeout(HANG_TIMEOUT, started).await.expect("timed out waiting for an imported session");
    cluster.nodes[2].kill();
    drop(interrupted);
    cluster.nodes[2].spawn();
    assert_contains_all(
        &machine.run(&upload_command("mosquitto", &cluster, 2)).await,
        &["messages: 0 added, 1000 imported before"],
    );
    cluster.wait_until_all_ready().await;

    let received = reconnect_and_collect(&cluster.nodes.iter().map(|node| node.mqtt()).collect::<Vec<_>>()).await;
    received.iter().zip(&expected).for_each(|(received, expected)| assert_eq!(received, expected));
    assert_eq!([received.len(), expected.len()], [RETAINED_COUNT + 4 * SESSION_COUNT + 1; 2]);
    let tls = cluster.nodes[0]
        .spec
        .setting("listeners.tls.bind")
        .and_then(|bind| bind.parse().ok())
        .expect("failed to parse address");
    assert!(
        can_connect(
            tunnel::tls(tls, authority.client_config(&rustls::version::TLS13, None)).await,
            &hub_options("tls")
        )
        .await
    );

    machine.save_on_windows(&[MAIN_CONFIG_PATH, LOCAL_CONFIG, "passwd", "acl", "tls.crt", "tls.key"]);
    assert_eq!(machine.write_configuration("mosquitto").await, written);
    assert_import_is_idempotent(&machine, &cluster).await;
    assert_import_never_overwrites_or_truncates(&cluster).await;
    let whole = fs::read(machine.path(DATABASE_FILE)).expect("failed to read database");
    fs::write(machine.path(DATABASE_FILE), &whole[..whole.len() - 3]).expect("failed to write file");
    assert_contains_all(
        &machine.run_expecting_error(&upload_command("mosquitto", &cluster, 0)).await,
        &["mosquitto.db", "cut off at byte"],
    );
}

async fn retained_payload(cluster: &TestCluster, topic: &str) -> Value {
    cluster.nodes[0].api().get(&format!("retained?filter={topic}")).await.expect("failed to get list")["items"][0]["payload"]
        .clone()
}

async fn assert_import_is_idempotent(machine: &LegacyHost, cluster: &TestCluster) {
    let node = &cluster.nodes[0];
    let mut hub = RawClient::connect(node.mqtt(), &hub_options("hub")).await;
    hub.retain("state/1", b"newer").await;
    hub.retain("state/2", b"").await;
    assert!(delete(cluster, "sessions/device-3?purge=true").await.is_success());
    assert!(!machine.run(&documented_commands("mosquitto")[0]).await.contains("was written"));
    assert_contains_all(
        &machine.run(&upload_command("mosquitto", cluster, 1)).await,
        &["sessions: 0 added, 100 imported before"],
    );
    assert_eq!(
        [retained_payload(cluster, "state/1").await, retained_payload(cluster, "state/2").await],
        [json!("newer"), Value::Null]
    );
    assert_eq!(node.api().session("device-3").await, None);
    hub.publish("team/ann", b"the end", AtLeastOnce).await;
    assert_eq!(RawClient::connect(node.mqtt(), &device_options(0)).await.messages_before(b"the end").await, []);
}

async fn assert_import_never_overwrites_or_truncates(cluster: &TestCluster) {
    let send = async |items: Value| {
        let response =
            cluster.nodes[0].api().request(Method::POST, "/api/v1/import", Some(&json!({ "items": items }))).await;
        response.expect("HTTP request failed").json::<Value>().await.expect("invalid JSON")
    };
    let message = |topic: &str| json!({ "topic": topic, "payload": "b2xk", "qos": 1 });
    let session = |id: &str, count| json!({ "session": { "client_id": id, "subscriptions": [], "messages": vec![message("a"); count] } });
    let expired = json!({ "retained": { "topic": "gone", "payload": "b2xk", "qos": 0, "expires_at": 1 } });
    let response = send(json!([{ "retained": message("state/1") }, session("device-0", 1), expired])).await;
    assert_eq!(response, json!({ "added": 0, "known": 0, "expired": 1, "kept": ["state/1", "device-0"] }));
    let response = send(json!([{ "retained": message("new") }, session("long", 5_001)])).await;
    assert_contains_all(&response.to_string(), &["long", "raise inbox.max_messages"]);
    assert_eq!(
        [retained_payload(cluster, "state/1").await, retained_payload(cluster, "new").await],
        [json!("newer"), Value::Null]
    );
}

/// Builds a dynamic security configuration of clients, groups and roles. All clients have the password of the one in
/// `initial_config`.
fn dynamic_security_config(initial_config: &Value) -> Value {
    let rule =
        |kind, topic, priority, allow| json!({ "acltype": kind, "topic": topic, "priority": priority, "allow": allow });
    let mut clients = [
        json!({ "username": "hub", "roles": [{ "rolename": "all" }] }),
        json!({ "username": "ann", "roles": [{ "rolename": "all" }, { "rolename": "careful", "priority": 3 }] }),
        json!({ "username": "bob", "roles": [] }),
        json!({ "username": "a*", "roles": [{ "rolename": "all" }], "clientid": "one" }),
        json!({ "username": "amy", "roles": [] }),
        json!({ "username": "off", "roles": [{ "rolename": "all" }], "disabled": true }),
    ];
    for (field, value) in initial_config["clients"][0].as_object().expect("expected a JSON object") {
        clients
            .iter_mut()
            .filter(|client| client.get(field).is_none())
            .for_each(|client| client[field] = value.clone());
    }
    let group = |name, priority| json!({ "groupname": name, "roles": [{ "rolename": name }], "clients": [{ "username": "bob", "priority": priority }] });
    json!({
        "defaultACLAccess": initial_config["defaultACLAccess"], "clients": clients, "anonymousGroup": "careful",
        "groups": [group("all", 1), group("careful", 2)],
        "roles": [
            { "rolename": "all", "acls": [rule("publishClientSend", "#", 0, true), rule("subscribePattern", "#", 0, true)] },
            { "rolename": "careful", "acls": [
                rule("publishClientSend", "a/#", 0, false), rule("publishClientSend", "a/open", 5, true),
                rule("subscribePattern", "a/#", 9, false), rule("subscribeLiteral", "a/+", 0, true),
                rule("publishClientReceive", "a/secret", 0, false),
            ] },
        ],
    })
}

/// Returns one line for each thing that a client can or cannot do on the broker.
async fn observe_permissions(broker: SocketAddr) -> Vec<String> {
    let mut hub = RawClient::connect(broker, &hub_options("hub")).await;
    let mut all = Vec::new();
    for (id, user) in [("1", "ann"), ("2", "bob"), ("one", "a*"), ("two", "a*"), ("3", "amy"), ("4", "off"), ("5", "")]
    {
        let options =
            if user.is_empty() { ClientOptions::v5(id) } else { ClientOptions::v5(id).credentials(user, "hub-secret") };
        let (mut client, connack) = RawClient::try_connect(broker, &options).await.expect("no CONNACK received");
        if connack.reason.is_error() {
            all.push(format!("{id} is refused"));
            continue;
        }
        for topic in ["a/open", "a/secret", "b"] {
            let is_refused = client.publish_with(new_publish(topic, "", AtLeastOnce)).await.is_error();
            all.push(format!("{id} publishes {topic}: {}", !is_refused));
        }
        if !client.subscribe("a/+", AtLeastOnce).await.is_error() {
            hub.publish("a/secret", b"secret", AtLeastOnce).await;
            hub.publish("a/open", b"end", AtLeastOnce).await;
            all.push(format!("{id} receives {}", client.messages_before(b"end").await.len()));
        }
        for filter in ["a/open", "a/#", "b", "#"] {
            all.push(format!(
                "{id} subscribes to {filter}: {}",
                !client.subscribe(filter, AtMostOnce).await.is_error()
            ));
        }
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dynamic_security_clients_keep_their_permissions() {
    let files = LegacyHost::new().run("dpkg --listfiles mosquitto").await;
    let plugin =
        files.lines().find(|file| file.ends_with("dynamic_security.so")).expect("dynamic security plugin not found");
    let (machine, address) =
        install_config(&format!("allow_anonymous true\nplugin {plugin}\nplugin_opt_config_file ROOT/roles.json"));
    machine.run("mosquitto_ctrl dynsec init roles.json hub hub-secret").await;
    let initial_config = serde_json::from_str(&machine.read("roles.json")).expect("invalid JSON");
    machine.write("roles.json", &format!("{:#}", dynamic_security_config(&initial_config)));
    let _mosquitto = start_packaged_mosquitto(&machine, address).await;
    let expected = observe_permissions(address).await;
    assert_contains_all(
        &expected.join("\n"),
        &["two is refused", "2 receives 0", "one receives 1", "3 publishes b: false"],
    );

    let written = machine.write_configuration("mosquitto").await;
    machine.save_on_windows(&["roles.json"]);
    assert_eq!(machine.write_configuration("mosquitto").await, written);
    let mut cluster = machine.start(1, &[], &[]);
    cluster.wait_until_all_ready().await;
    let node = cluster.nodes[0].mqtt();
    let upload = upload_command("mosquitto", &cluster, 0);
    machine.run(&format!("{upload} --dry-run")).await;
    assert!(!can_connect(node, &ClientOptions::v5("early")).await, "the rules are not there yet");
    machine.run(&upload).await;
    assert_eq!(observe_permissions(node).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_rules_are_imported_into_registry_of_cluster_without_files() {
    let (machine, _) = install_config("password_file ROOT/passwd\nacl_file ROOT/acl");
    machine.write("acl", "pattern readwrite of/%u/#\n");
    machine.run("mosquitto_passwd -c -b passwd hub hub-secret").await;
    let cluster = TestCluster::spawn_customized(1, &[], |_| {});
    let node = cluster.nodes[0].mqtt();
    let upload = upload_command("mosquitto", &cluster, 0);
    assert_contains_all(&machine.run(&upload).await, &["users: 1 added", "WARNING", "its access.anonymous"]);
    let mut client = RawClient::connect(node, &hub_options("hub")).await;
    for (topic, is_refused) in [("of/hub/a", false), ("of/ann/a", true)] {
        assert_eq!(client.publish_with(new_publish(topic, "", AtLeastOnce)).await.is_error(), is_refused);
    }
    put(&cluster, "users/hub", json!({ "password": "changed" })).await;
    machine.run("mosquitto_passwd -b passwd ann ann-secret").await;
    assert_contains_all(&machine.run(&upload).await, &["users: 1 added", "hub is left out"]);
    assert!(!can_connect(node, &hub_options("hub")).await);
}
