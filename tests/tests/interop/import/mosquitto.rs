//! Clients see the same from a cluster as from the Mosquitto whose files it has imported.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;

use futures_util::future::join_all;
use reqwest::Method;
use rollcall_proto::packet::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use rollcall_proto::packet::{Publish, SubscribeOptions};
use rollcall_proto::properties::{PublishProperties, SubscribeProperties};
use rollcall_tests::access::{delete, put};
use rollcall_tests::authority::Authority;
use rollcall_tests::client::{Options, RawClient, SOON, publication};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::Running;
use rollcall_tests::import::{Machine, assert_says, below, connects, documented, upload};
use rollcall_tests::patience::until;
use rollcall_tests::{ports, tunnel};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::process::Child;

const RETAINED: usize = 1_000;
const SESSIONS: usize = 100;
const MAIN: &str = "etc/mosquitto/mosquitto.conf";
const LOCAL: &str = "etc/mosquitto/conf.d/local.conf";
const DATABASE: &str = "var/lib/mosquitto/mosquitto.db";

/// The configuration of Debian's package, with these lines in `conf.d`.
fn install(lines: &str) -> (Machine, SocketAddr) {
    let machine = Machine::new();
    let port = ports::consecutive(1);
    let packaged = fs::read_to_string(format!("/{MAIN}")).expect("the package mosquitto is installed");
    machine.write(MAIN, &packaged.replace(" /", " ROOT/"));
    for folder in ["etc/mosquitto/conf.d", "run/mosquitto", "var/lib/mosquitto", "var/log/mosquitto"] {
        machine.write(&format!("{folder}/README"), "Not a configuration.");
    }
    machine.write(LOCAL, &format!("user root\nset_tcp_nodelay true\nlistener {port} 127.0.0.1\n{lines}\n"));
    (machine, ([127, 0, 0, 1], port).into())
}

async fn start(machine: &Machine, address: SocketAddr) -> Child {
    start_with(machine, MAIN, &[address]).await
}

/// Starts Mosquitto with a configuration file, and waits until it listens on all addresses.
pub async fn start_with(machine: &Machine, file: &str, addresses: &[SocketAddr]) -> Child {
    let mut mosquitto = machine.command(&format!("mosquitto -c {file}"));
    let child = mosquitto.stderr(Stdio::null()).spawn().expect("mosquitto must be installed");
    for address in addresses {
        let connect =
            || async { TcpStream::connect(address).await.map_err(|error| format!("{error}:\n{}", machine.read(file))) };
        until("Mosquitto listens", SOON, connect).await;
    }
    child
}

fn hub(client_id: &str) -> Options {
    Options::v5(client_id).user("hub", "hub-secret")
}

fn device(number: usize) -> Options {
    let id = format!("device-{number}");
    let user = ["ann", "bob"][number / 2 % 2];
    let options = if number.is_multiple_of(2) { Options::v5(id) } else { Options::v311(id) };
    options.user(user, &format!("{user}-secret")).persistent()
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

/// Without what differs from one delivery to the next.
fn seen(message: Publish) -> String {
    let mut properties = message.properties.clone().unwrap_or_default();
    properties.message_expiry = properties.message_expiry.map(|seconds| seconds.div_ceil(1_000));
    format!("{:?}", Publish { packet_id: None, properties: Some(properties), ..message })
}

/// A Mosquitto with users, rules, TLS, retained messages and sessions, after it was stopped.
async fn used_mosquitto() -> (Machine, SocketAddr, Authority) {
    let (machine, address) = install(&format!(
        "allow_anonymous false\npassword_file ROOT/passwd\nacl_file ROOT/acl\nmax_queued_messages 5000\n\
         listener {} 127.0.0.1\ncertfile ROOT/tls.crt\nkeyfile ROOT/tls.key",
        ports::consecutive(1)
    ));
    let authority = Authority::new(&machine.path(""), "authority");
    let issued = authority.issue("localhost");
    for (from, to) in [(issued.cert, "tls.crt"), (issued.key, "tls.key")] {
        fs::rename(from, machine.path(to)).expect("it is moved");
    }
    machine.write(
        "acl",
        "user hub\ntopic readwrite #\n\npattern read to/%c/#\npattern read team/%u\npattern write from/%c\n",
    );
    for arguments in ["-c -b passwd hub hub-secret", "-b passwd ann ann-secret", "-H sha512 -b passwd bob bob-secret"] {
        machine.run(&format!("mosquitto_passwd {arguments}")).await;
    }
    let mut mosquitto = start(&machine, address).await;
    let mut hub = RawClient::connect(address, &hub("hub")).await;
    for number in 0..SESSIONS {
        let mut client = RawClient::connect(address, &device(number)).await;
        let is_v5 = number.is_multiple_of(2);
        let options = SubscribeOptions { qos: ExactlyOnce, retain_as_published: is_v5, ..Default::default() };
        let properties = SubscribeProperties { subscription_id: is_v5.then_some(300), ..Default::default() };
        client.subscribe_with(&[(&format!("to/device-{number}/#"), options)], properties).await;
        client.subscribe("team/+", AtLeastOnce).await;
        client.disconnect().await;
    }
    for number in 0..SESSIONS {
        let topic = format!("to/device-{number}/set");
        hub.publish(&topic, b"first", AtLeastOnce).await;
        hub.publish_with(with_properties(publication(topic, [0, 255, number as u8], ExactlyOnce))).await;
    }
    hub.publish("team/ann", b"for ann", AtLeastOnce).await;
    for number in 0..RETAINED {
        let message =
            Publish { retain: true, ..publication(format!("state/{number}"), number.to_string(), AtLeastOnce) };
        hub.publish_with(if number.is_multiple_of(10) { with_properties(message) } else { message }).await;
    }
    let pid = mosquitto.id().and_then(|id| Pid::from_raw(id as i32)).expect("it runs");
    kill_process(pid, Signal::TERM).expect("it is told to stop");
    assert!(mosquitto.wait().await.expect("it ends").success());
    (machine, address, authority)
}

/// All that the clients get when they come back. They do not subscribe again.
async fn come_back(nodes: &[SocketAddr]) -> Vec<String> {
    let mut hub = RawClient::connect(nodes[0], &hub("hub")).await;
    hub.subscribe("state/#", AtMostOnce).await;
    let mut all = Vec::new();
    for _ in 0..RETAINED {
        all.push(seen(hub.message(SOON).await));
    }
    all.sort();
    hub.retain("to/device-0/flag", b"retained as published").await;
    for team in ["team/bob", "team/nobody"] {
        hub.publish(team, b"after the move", AtLeastOnce).await;
    }
    for team in ["team/ann", "team/bob"] {
        hub.publish(team, b"end", AtLeastOnce).await;
    }
    let visit = async |number: usize| {
        let connected = RawClient::try_connect(nodes[number % nodes.len()], &device(number)).await;
        let (mut client, answer) = connected.expect("an answer");
        assert!(answer.session_present, "device-{number}: {answer:?}");
        let mut got: Vec<_> = client.messages_before(b"end").await.into_iter().map(seen).collect();
        got.push(format!("{:?}", client.publish_with(publication("from/device-2", "", AtLeastOnce)).await.is_error()));
        client.disconnect().await;
        got
    };
    for first in (0..SESSIONS).step_by(10) {
        all.extend(join_all((first..first + 10).map(&visit)).await.concat());
    }
    for wrong in [Options::v5("x"), Options::v5("x").user("ann", "bob-secret"), Options::v5("x").user("eve", "x")] {
        assert!(!connects(nodes[0], &wrong).await);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_two_commands_the_clients_of_mosquitto_get_the_same_messages_from_a_cluster() {
    let (machine, address, authority) = used_mosquitto().await;
    let written = machine.write_configuration("mosquitto").await;
    let counts = ["(users: 3)", "retained messages: 1000", "sessions: 100, subscriptions: 200, queued messages: 250"];
    assert_says(below(&written.0, "TAKEN OVER"), &counts);
    assert_eq!(below(&written.0, "ALLOWS MORE"), "");
    let mut mosquitto = start(&machine, address).await;
    let expected = come_back(&[address]).await;
    mosquitto.kill().await.expect("it ends without saving");

    // The import does not wait for the test, and its node dies when the first sessions are being made.
    let mut cluster = machine.start(3, &["tls"], &[]);
    let mut interrupted = Running::start(machine.command(&upload("mosquitto", &cluster, 2)));
    interrupted.line_with("retained messages: ", SOON).await;
    interrupted.line_with(" added, ", 6 * SOON).await;
    let api = cluster.nodes[2].api();
    let begun = async { while api.session("device-0").await.is_none() {} };
    tokio::time::timeout(SOON, begun).await.expect("a session is made");
    cluster.nodes[2].kill();
    drop(interrupted);
    cluster.nodes[2].spawn();
    assert_says(&machine.run(&upload("mosquitto", &cluster, 2)).await, &["messages: 0 added, 1000 imported before"]);
    cluster.all_ready().await;

    let got = come_back(&cluster.nodes.iter().map(|node| node.mqtt()).collect::<Vec<_>>()).await;
    got.iter().zip(&expected).for_each(|(got, expected)| assert_eq!(got, expected));
    assert_eq!([got.len(), expected.len()], [RETAINED + 4 * SESSIONS + 1; 2]);
    let tls = cluster.nodes[0].spec.setting("listeners.tls.bind").and_then(|bind| bind.parse().ok()).expect("a port");
    assert!(connects(tunnel::tls(tls, authority.client(&rustls::version::TLS13, None)).await, &hub("tls")).await);

    machine.save_on_windows(&[MAIN, LOCAL, "passwd", "acl", "tls.crt", "tls.key"]);
    assert_eq!(machine.write_configuration("mosquitto").await, written);
    a_second_run_changes_nothing(&machine, &cluster).await;
    nothing_is_replaced_or_cut_short(&cluster).await;
    let whole = fs::read(machine.path(DATABASE)).expect("the database");
    fs::write(machine.path(DATABASE), &whole[..whole.len() - 3]).expect("it is written");
    assert_says(&machine.error(&upload("mosquitto", &cluster, 0)).await, &["mosquitto.db", "cut off at byte"]);
}

async fn retained(cluster: &TestCluster, topic: &str) -> Value {
    cluster.nodes[0].api().get(&format!("retained?filter={topic}")).await.expect("a list")["items"][0]["payload"]
        .clone()
}

async fn a_second_run_changes_nothing(machine: &Machine, cluster: &TestCluster) {
    let node = &cluster.nodes[0];
    let mut hub = RawClient::connect(node.mqtt(), &hub("hub")).await;
    hub.retain("state/1", b"newer").await;
    hub.retain("state/2", b"").await;
    assert!(delete(cluster, "sessions/device-3?purge=true").await.is_success());
    assert!(!machine.run(&documented("mosquitto")[0]).await.contains("was written"));
    assert_says(&machine.run(&upload("mosquitto", cluster, 1)).await, &["sessions: 0 added, 100 imported before"]);
    assert_eq!([retained(cluster, "state/1").await, retained(cluster, "state/2").await], [json!("newer"), Value::Null]);
    assert_eq!(node.api().session("device-3").await, None);
    hub.publish("team/ann", b"the end", AtLeastOnce).await;
    assert_eq!(RawClient::connect(node.mqtt(), &device(0)).await.messages_before(b"the end").await, []);
}

async fn nothing_is_replaced_or_cut_short(cluster: &TestCluster) {
    let send = async |items: Value| {
        let answer =
            cluster.nodes[0].api().request(Method::POST, "/api/v1/import", Some(&json!({ "items": items }))).await;
        answer.expect("an answer").json::<Value>().await.expect("JSON")
    };
    let message = |topic: &str| json!({ "topic": topic, "payload": "b2xk", "qos": 1 });
    let session = |id: &str, count| json!({ "session": { "client_id": id, "subscriptions": [], "messages": vec![message("a"); count] } });
    let expired = json!({ "retained": { "topic": "gone", "payload": "b2xk", "qos": 0, "expires_at": 1 } });
    let answer = send(json!([{ "retained": message("state/1") }, session("device-0", 1), expired])).await;
    assert_eq!(answer, json!({ "added": 0, "known": 0, "expired": 1, "kept": ["state/1", "device-0"] }));
    let answer = send(json!([{ "retained": message("new") }, session("long", 5_001)])).await;
    assert_says(&answer.to_string(), &["long", "raise inbox.max_messages"]);
    assert_eq!([retained(cluster, "state/1").await, retained(cluster, "new").await], [json!("newer"), Value::Null]);
}

/// Clients, groups and roles. All have the password of the client in `made`.
fn dynamic_security(made: &Value) -> Value {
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
    for (field, value) in made["clients"][0].as_object().expect("a client") {
        clients
            .iter_mut()
            .filter(|client| client.get(field).is_none())
            .for_each(|client| client[field] = value.clone());
    }
    let group = |name, priority| json!({ "groupname": name, "roles": [{ "rolename": name }], "clients": [{ "username": "bob", "priority": priority }] });
    json!({
        "defaultACLAccess": made["defaultACLAccess"], "clients": clients, "anonymousGroup": "careful",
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

/// What each client may do.
async fn rights(broker: SocketAddr) -> Vec<String> {
    let mut hub = RawClient::connect(broker, &hub("hub")).await;
    let mut all = Vec::new();
    for (id, user) in [("1", "ann"), ("2", "bob"), ("one", "a*"), ("two", "a*"), ("3", "amy"), ("4", "off"), ("5", "")]
    {
        let options = if user.is_empty() { Options::v5(id) } else { Options::v5(id).user(user, "hub-secret") };
        let (mut client, answer) = RawClient::try_connect(broker, &options).await.expect("an answer");
        if answer.reason.is_error() {
            all.push(format!("{id} is refused"));
            continue;
        }
        for topic in ["a/open", "a/secret", "b"] {
            let is_refused = client.publish_with(publication(topic, "", AtLeastOnce)).await.is_error();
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
async fn clients_of_dynamic_security_may_do_what_they_could_before() {
    let files = Machine::new().run("dpkg --listfiles mosquitto").await;
    let plugin = files.lines().find(|file| file.ends_with("dynamic_security.so")).expect("the plugin");
    let (machine, address) =
        install(&format!("allow_anonymous true\nplugin {plugin}\nplugin_opt_config_file ROOT/roles.json"));
    machine.run("mosquitto_ctrl dynsec init roles.json hub hub-secret").await;
    let made = serde_json::from_str(&machine.read("roles.json")).expect("JSON");
    machine.write("roles.json", &format!("{:#}", dynamic_security(&made)));
    let _mosquitto = start(&machine, address).await;
    let expected = rights(address).await;
    assert_says(&expected.join("\n"), &["two is refused", "2 receives 0", "one receives 1", "3 publishes b: false"]);

    let written = machine.write_configuration("mosquitto").await;
    machine.save_on_windows(&["roles.json"]);
    assert_eq!(machine.write_configuration("mosquitto").await, written);
    let mut cluster = machine.start(1, &[], &[]);
    cluster.all_ready().await;
    let node = cluster.nodes[0].mqtt();
    let upload = upload("mosquitto", &cluster, 0);
    machine.run(&format!("{upload} --dry-run")).await;
    assert!(!connects(node, &Options::v5("early")).await, "the rules are not there yet");
    machine.run(&upload).await;
    assert_eq!(rights(node).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_files_gets_users_and_rules_into_its_registry() {
    let (machine, _) = install("password_file ROOT/passwd\nacl_file ROOT/acl");
    machine.write("acl", "pattern readwrite of/%u/#\n");
    machine.run("mosquitto_passwd -c -b passwd hub hub-secret").await;
    let cluster = TestCluster::spawn_changed(1, &[], |_| {});
    let node = cluster.nodes[0].mqtt();
    let upload = upload("mosquitto", &cluster, 0);
    assert_says(&machine.run(&upload).await, &["users: 1 added", "WARNING", "its access.anonymous"]);
    let mut client = RawClient::connect(node, &hub("hub")).await;
    for (topic, is_refused) in [("of/hub/a", false), ("of/ann/a", true)] {
        assert_eq!(client.publish_with(publication(topic, "", AtLeastOnce)).await.is_error(), is_refused);
    }
    put(&cluster, "users/hub", json!({ "password": "changed" })).await;
    machine.run("mosquitto_passwd -b passwd ann ann-secret").await;
    assert_says(&machine.run(&upload).await, &["users: 1 added", "hub is left out"]);
    assert!(!connects(node, &hub("hub")).await);
}
