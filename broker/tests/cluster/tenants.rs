//! Tenants: how a login gets one, what its clients see, and how the platform gets in.

mod management;
mod quotas;
mod turns;

use reqwest::StatusCode;
use rollcall_access::Account;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{
    BCRYPT_HASH, PASSWORD, connack_reason, delete, may_publish, put, user_options, wait_for_disconnect_event,
};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::import::can_connect;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use crate::credentials::{JWT_SECRET, sign_jwt};
use crate::listener_access::{second_listener_address, start_with_second_listener};

/// Starts a cluster with the tenants `acme` and `globex`, each with a user of its name, and the superuser `root`.
async fn start(node_count: u16, settings: &[&str]) -> TestCluster {
    let cluster = PROFILE.start_with(node_count, settings).await;
    for tenant in ["acme", "globex"] {
        save(&cluster, &format!("users/{tenant}"), json!({ "password_hash": BCRYPT_HASH, "tenant": tenant })).await;
    }
    save(&cluster, "users/root", json!({ "password_hash": BCRYPT_HASH, "superuser": true })).await;
    cluster
}

async fn save(cluster: &TestCluster, path: &str, body: Value) {
    let status = put(cluster, path, body).await;
    assert!(status.is_success(), "{path}: {status}");
}

fn options(user: &str, client_id: &str) -> ClientOptions {
    ClientOptions::v5(client_id).credentials(user, PASSWORD)
}

async fn connect(cluster: &TestCluster, node: usize, options: &ClientOptions) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), options).await
}

async fn subscriber(cluster: &TestCluster, node: usize, options: &ClientOptions, filter: &str) -> RawClient {
    let mut client = connect(cluster, node, options).await;
    assert!(!client.subscribe(filter, QoS::AtLeastOnce).await.is_error(), "{filter}");
    client
}

async fn next_topic(client: &mut RawClient) -> String {
    client.next_message(HANG_TIMEOUT).await.topic.to_string()
}

async fn next_json(client: &mut RawClient) -> Value {
    serde_json::from_slice(&client.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_with_the_same_names_see_only_their_own_and_the_platform_sees_all() {
    let cluster = start(3, &[]).await;
    let mut backend = subscriber(&cluster, 2, &user_options("root"), "$tenant/+/state").await;
    let mut stranger = subscriber(&cluster, 2, &ClientOptions::v5("pump"), "#").await;
    let mut acme = subscriber(&cluster, 0, &options("acme", "pump").persistent(), "#").await;
    let mut globex = subscriber(&cluster, 1, &options("globex", "pump").persistent(), "#").await;
    acme.publish("$private", b"hidden from #", QoS::AtLeastOnce).await;
    acme.publish("$tenant/globex/state", b"stays in acme", QoS::AtLeastOnce).await;
    drop(connect(&cluster, 0, &options("acme", "valve").will("state", b"gone")).await);
    assert_eq!(next_topic(&mut acme).await, "state");
    assert_eq!(next_topic(&mut backend).await, "$tenant/acme/state");

    backend.publish("$tenant/globex/command", b"open", QoS::AtLeastOnce).await;
    assert_eq!(next_topic(&mut globex).await, "command");
    backend.publish("public", b"", QoS::AtLeastOnce).await;
    assert_eq!(next_topic(&mut stranger).await, "public");
    assert!(acme.subscribe("$SYS/#", QoS::AtMostOnce).await.is_error());
    assert!(cluster.nodes[0].api().session("$tenant/acme/pump").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn platform_enters_a_tenant_only_with_a_policy_that_names_it() {
    let cluster = start(1, &[]).await;
    save(&cluster, "policies/everything", json!({ "effect": "allow", "actions": ["pub", "sub"] })).await;
    let mut client = connect(&cluster, 0, &ClientOptions::v5("backend")).await;
    for filter in ["$tenant/#", "$tenant/acme/a", "$share/g/$tenant/+/a", "$share/$tenant:acme:g/$tenant/acme/a"] {
        assert_eq!(client.subscribe(filter, QoS::AtMostOnce).await, ReasonCode::NotAuthorized, "{filter}");
    }
    assert!(!may_publish(&mut client, "$tenant/acme/a").await);
    for options in [ClientOptions::v5("$tenant/acme/pump"), ClientOptions::v5("w").will("$tenant/acme/a", b"")] {
        assert!(connack_reason(&cluster, 0, &options).await.is_error(), "{options:?}");
    }

    let policy = json!({ "effect": "allow", "actions": ["pub"], "resources": ["$tenant/acme/#"] });
    save(&cluster, "policies/into-acme", policy).await;
    let mut client = connect(&cluster, 0, &ClientOptions::v5("backend")).await;
    assert!(may_publish(&mut client, "$tenant/acme/a").await);
    for topic in ["$tenant/globex/a", "$tenant/acme/$receipts/a", "$tenant/acme/$events/client_connected"] {
        assert!(!may_publish(&mut client, topic).await, "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_of_a_tenant_have_its_own_names() {
    let cluster = start(1, &[]).await;
    let policy = json!({ "effect": "deny", "actions": ["pub"], "resources": ["own/${ClientId}"], "tenant": "acme" });
    save(&cluster, "policies/acme", policy).await;
    save(&cluster, "block-rules/globex", json!({ "client_id": "stolen", "tenant": "globex" })).await;
    assert!(!may_publish(&mut connect(&cluster, 0, &options("acme", "pump")).await, "own/pump").await);
    assert!(may_publish(&mut connect(&cluster, 0, &options("globex", "pump")).await, "own/pump").await);
    assert!(connack_reason(&cluster, 0, &options("globex", "stolen")).await.is_error());
    assert!(!connack_reason(&cluster, 0, &options("acme", "stolen")).await.is_error());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_and_receipts_show_a_tenant_only_its_own_with_its_own_names() {
    let cluster = start(1, &[]).await;
    save(&cluster, "receipts", json!({ "topics": ["$tenant/+/cmd/#"] })).await;
    let mut receipts = subscriber(&cluster, 0, &options("acme", "receipts").persistent(), "$receipts/#").await;
    let mut events = subscriber(&cluster, 0, &options("acme", "events"), "$events/client_connected").await;
    for (priority, effect, resource) in [(1, "deny", "$tenant/+/#"), (2, "allow", "$tenant/#")] {
        let policy = json!({ "priority": priority, "effect": effect, "actions": ["sub"], "resources": [resource], "client_id": "stranger" });
        save(&cluster, &format!("policies/{effect}"), policy).await;
    }
    let mut stranger = subscriber(&cluster, 0, &ClientOptions::v5("stranger"), "$events/client_connected").await;
    for tenant in ["globex", "acme"] {
        let mut pump = subscriber(&cluster, 0, &options(tenant, "pump").persistent(), "cmd/#").await;
        pump.publish(&format!("cmd/{tenant}"), b"open", QoS::AtLeastOnce).await;
        pump.next_message(HANG_TIMEOUT).await;
        pump.disconnect().await;
    }
    let event = next_json(&mut events).await;
    assert_eq!((&event["clientid"], &event["username"]), (&json!("pump"), &json!("acme")));
    let receipt = next_json(&mut receipts).await;
    assert_eq!([&receipt["clientid"], &receipt["from_clientid"], &receipt["topic"]], ["pump", "pump", "cmd/acme"]);
    connect(&cluster, 0, &ClientOptions::v5("visitor")).await;
    assert_eq!(next_json(&mut stranger).await["clientid"], "visitor");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_topics_never_lead_out_of_a_tenant() {
    let cluster = start(1, &[]).await;
    let mut device = subscriber(&cluster, 0, &options("acme", "pump"), "request").await;
    let mut backend = connect(&cluster, 0, &user_options("root")).await;
    for (sent, received) in
        [("$tenant/acme/reply", Some("reply")), ("$tenant/globex/reply", None), ("reply", Some("reply"))]
    {
        let properties = Some(Box::new(PublishProperties { response_topic: Some(sent.into()), ..Default::default() }));
        backend.publish_with(Publish { properties, ..new_publish("$tenant/acme/request", "", QoS::AtLeastOnce) }).await;
        let properties = device.next_message(HANG_TIMEOUT).await.properties.unwrap_or_default();
        assert_eq!(properties.response_topic.as_deref(), received);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn longest_topic_is_stored_for_a_tenant_and_skips_the_platform() {
    let cluster = start(3, &[]).await;
    let mut backend = subscriber(&cluster, 1, &user_options("root").persistent(), "$tenant/#").await;
    let topic = "x".repeat(65_535);
    let mut device = connect(&cluster, 0, &options("acme", "pump")).await;
    device.retain(&topic, b"long").await;
    device.publish("short", b"", QoS::AtLeastOnce).await;
    assert_eq!(next_topic(&mut backend).await, "$tenant/acme/short");
    assert_eq!(
        next_topic(&mut subscriber(&cluster, 2, &options("acme", "reader").persistent(), &topic).await).await,
        topic
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listener_takes_only_a_proved_name_and_refuses_a_disagreement() {
    let cluster = start(1, &["listeners.tcp.tenant=${Username}"]).await;
    save(&cluster, "users/initech", json!({ "password_hash": BCRYPT_HASH })).await;
    save(&cluster, "users/torn", json!({ "password_hash": BCRYPT_HASH, "tenant": "acme" })).await;
    for refused in [ClientOptions::v5("a"), ClientOptions::v5("a").username("hooli"), options("torn", "a")] {
        assert!(connack_reason(&cluster, 0, &refused).await.is_error(), "{refused:?}");
    }
    let _client = connect(&cluster, 0, &options("initech", "a")).await;
    assert!(cluster.nodes[0].api().session("$tenant/initech/a").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_tenant_disconnects_the_client_and_a_new_password_keeps_the_tenant() {
    let cluster = start(1, &[]).await;
    let mut client = connect(&cluster, 0, &options("acme", "pump")).await;
    save(&cluster, "users/acme?merge=true", json!({ "tenant": "globex" })).await;
    client.wait_for_close(HANG_TIMEOUT).await;
    save(&cluster, "users/acme", json!({ "password": "other" })).await;
    assert_eq!(cluster.nodes[0].api().get("users/acme").await.unwrap()["tenant"], "globex");
    for blank in [json!(""), Value::Null] {
        assert!(put(&cluster, "users/acme?merge=true", json!({ "tenant": blank })).await.is_client_error());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_is_ordinary_until_tenants_are_on_which_a_name_in_use_prevents() {
    let cluster = PROFILE.start(1).await;
    let is_refused = async || put(&cluster, "tenants/acme", json!({})).await == StatusCode::CONFLICT;
    let mut client = subscriber(&cluster, 0, &ClientOptions::v5("early"), "$tenant/acme/#").await;
    client.retain("$tenant/acme/$note", b"planted").await;
    assert_eq!(next_topic(&mut client).await, "$tenant/acme/$note");
    assert!(is_refused().await);
    client.unsubscribe("$tenant/acme/#").await;
    assert!(is_refused().await);
    client.retain("$tenant/acme/$note", b"").await;
    let squatter = connect(&cluster, 0, &ClientOptions::v5("$tenant/acme/pump")).await;
    assert!(is_refused().await);
    squatter.disconnect().await;
    wait_for_disconnect_event(&cluster, "$tenant/acme/pump").await;
    save(&cluster, "tenants/acme", json!({})).await;
    assert!(!may_publish(&mut client, "$tenant/acme/a").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_for_the_name_of_a_user_has_the_tenant_of_that_user() {
    let settings = [&format!("access.jwt.secret={JWT_SECRET}"), "listeners.tcp.authentication=jwt"];
    let cluster = start(1, &settings).await;
    let token = sign_jwt(u32::MAX.into(), json!({ "sub": "acme" }));
    let mut client = connect(&cluster, 0, &ClientOptions::v5("pump").credentials("acme", &token)).await;
    assert!(cluster.nodes[0].api().session("$tenant/acme/pump").await.is_some());
    assert!(delete(&cluster, "users/acme").await.is_success());
    client.wait_for_close(HANG_TIMEOUT).await;
    assert!(connack_reason(&cluster, 0, &ClientOptions::v5("pump").credentials("acme", &token)).await.is_error());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_of_a_present_or_former_user_of_a_tenant_never_logs_in_to_the_platform() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let file = dir.path().join("users.toml");
    let entry = |name: &str, tenant: &str| format!("[users.{name}]\npassword_hash = '{BCRYPT_HASH}'\n{tenant}\n");
    let write = |text: String| std::fs::write(&file, text).expect("failed to write file");
    write(entry("globex", "") + &entry("initech", "tenant = 'initech'") + &entry("Hooli", "tenant = 'hooli'"));
    let cluster = start(1, &[&format!("access.users_file={}", file.display())]).await;
    let mut device = connect(&cluster, 0, &options("initech", "pump")).await;
    write(entry("globex", "") + &entry("Hooli", ""));
    device.wait_for_close(HANG_TIMEOUT).await;
    for path in ["users/Pump-8", "users/müller"] {
        save(&cluster, path, json!({ "password_hash": BCRYPT_HASH, "tenant": "acme" })).await;
    }
    assert!(delete(&cluster, "users/acme").await.is_success());
    // The file hides the stored user globex, and anonymous clients may give any username.
    for name in ["acme", "ACME", "globex", "initech", "Hooli", "hOOLI", "pump-8", "PUMP-8", "MÜLLER"] {
        assert!(connack_reason(&cluster, 0, &options(name, "pump")).await.is_error(), "{name}");
    }
    for name in ["visitor", "Pump-", "pump-80"] {
        assert!(!connack_reason(&cluster, 0, &options(name, "pump")).await.is_error(), "{name}");
    }
    write(entry("Hooli", "tenant = '/'"));
    until("the file has moved the user to the platform", HANG_TIMEOUT, || async {
        let reason = connack_reason(&cluster, 0, &options("Hooli", "pump")).await;
        if reason.is_error() { Err(format!("{reason:?}")) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_a_former_user_does_not_enter_the_listener_of_another_tenant() {
    let secret = format!("access.jwt.secret={JWT_SECRET}");
    let cluster = start(1, &[&secret, "listeners.tcp.authentication=jwt", "listeners.tcp.tenant=globex"]).await;
    assert!(delete(&cluster, "users/acme").await.is_success());
    for (name, is_refused) in [("acme", true), ("ACME", true), ("GLOBEX", false), ("pump", false)] {
        let login = ClientOptions::v5("pump").credentials(name, &sign_jwt(u32::MAX.into(), json!({ "sub": name })));
        assert_eq!(connack_reason(&cluster, 0, &login).await.is_error(), is_refused, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_that_loses_its_tenant_in_one_file_is_independent_of_its_namesake_in_another() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let [platform, customer] = ["platform.toml", "customer.toml"].map(|name| dir.path().join(name));
    let entry = |name: &str, tenant: &str| format!("[users.{name}]\npassword_hash = '{BCRYPT_HASH}'\n{tenant}\n");
    let write = |file, text: String| std::fs::write(file, text).expect("failed to write file");
    let other_hash = Account::with_password(PASSWORD, false).expect("failed to hash");
    let namesake = entry("admin", "").replace(BCRYPT_HASH, other_hash.password_hash());
    write(
        &platform,
        namesake + &entry("ops", "tenant = '/'") + &["copied", "Case", "rotated"].map(|name| entry(name, "")).concat(),
    );
    write(&customer, ["admin", "ops", "copied", "case", "rotated"].map(|name| entry(name, "tenant = 'acme'")).concat());
    let shared_file = format!("access.users_file={}", platform.display());
    let own_file = format!("listeners.second.users_file={}", customer.display());
    let cluster = start_with_second_listener(1, &[&shared_file, &own_file]).await;
    let of_customer = second_listener_address(&cluster, 0);
    let mut device = RawClient::connect(of_customer, &options("ops", "pump")).await;
    let rotated = entry("rotated", "tenant = 'acme'").replace(BCRYPT_HASH, other_hash.password_hash());
    write(&customer, entry("ops", "") + &rotated);
    device.wait_for_close(HANG_TIMEOUT).await;
    assert!(!can_connect(of_customer, &options("ops", "pump")).await);
    for (name, is_refused) in [("admin", false), ("ops", false), ("copied", true), ("Case", true), ("rotated", true)] {
        assert_eq!(connack_reason(&cluster, 0, &options(name, "pump")).await.is_error(), is_refused, "{name}");
    }
}
