//! Listeners with their own users, permissions and rules for anonymous clients.

use std::net::SocketAddr;

use rollcall_testkit::access::{BCRYPT_HASH, may_publish, put, user_options, wait_for_file_warnings};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::import::{LegacyHost, can_connect, free_address};
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::PROFILE;

pub(crate) fn second_listener_address(cluster: &TestCluster, node: usize) -> SocketAddr {
    cluster.nodes[node]
        .spec
        .setting("listeners.second.bind")
        .and_then(|bind| bind.parse().ok())
        .expect("failed to parse address")
}

pub(crate) async fn start_with_second_listener(count: u16, settings: &[&str]) -> TestCluster {
    PROFILE
        .start_customized(count, settings, |spec| {
            spec.settings.push(format!("listeners.second.bind={}", free_address()))
        })
        .await
}

#[apply(simulated!)]
async fn access_settings_show_what_each_listener_applies_without_secrets() {
    let settings = [
        "access.jwt.secret=0123456789abcdef0123456789abcdef",
        "listeners.second.anonymous=false",
        "listeners.second.dialect=alibaba",
        "listeners.second.authentication=password,sas",
    ];
    let cluster = start_with_second_listener(1, &settings).await;
    let settings = cluster.nodes[0].api().get("access/settings").await.expect("failed to get access settings");
    assert_eq!(json!([settings["default"], settings["anonymous"]]), json!(["allow", true]));
    let listeners = settings["listeners"].as_array().expect("listeners is not an array").iter();
    let summaries: Vec<_> = listeners
        .map(|listener| ["name", "bind", "anonymous", "default", "authentication"].map(|field| &listener[field]))
        .collect();
    let expected = json!([
        ["second", second_listener_address(&cluster, 0), false, "deny", ["password"]],
        ["tcp", cluster.nodes[0].mqtt(), true, "allow", ["password", "jwt"]],
    ]);
    assert_eq!(json!(summaries), expected);
    assert!(!settings.to_string().contains("0123456789abcdef"), "{settings}");
}

#[apply(simulated!)]
async fn listener_files_override_shared_files_and_changes_reach_every_node() {
    let machine = LegacyHost::new();
    for (file, text) in [
        ("users", format!("ann:{BCRYPT_HASH}")),
        ("own-users", format!("bob:{BCRYPT_HASH}")),
        ("acl", "pattern write shared".into()),
        ("own-acl", "pattern write own".into()),
    ] {
        machine.write(file, &text);
    }
    let keys = ["access.users_file", "listeners.second.users_file", "access.acl_file", "listeners.second.acl_file"];
    let files = keys.iter().zip(["users", "own-users", "acl", "own-acl"]);
    let mut settings: Vec<_> = files.map(|(key, file)| format!("{key}={}", machine.path(file).display())).collect();
    settings.push("access.anonymous=false".into());
    let mut cluster = start_with_second_listener(3, &settings.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let shared = cluster.nodes[1].mqtt();
    let own = second_listener_address(&cluster, 2);

    assert!(!can_connect(shared, &user_options("bob")).await);
    assert!(!can_connect(own, &user_options("ann")).await);
    let mut ann = RawClient::connect(shared, &user_options("ann")).await;
    let mut bob = RawClient::connect(own, &user_options("bob")).await;
    assert_eq!([may_publish(&mut ann, "shared").await, may_publish(&mut ann, "own").await], [true, false]);
    assert_eq!([may_publish(&mut bob, "shared").await, may_publish(&mut bob, "own").await], [false, true]);
    let check = cluster.nodes[2].api().get("access/check?clientid=bob&action=pub&topic=own").await.unwrap();
    assert_eq!([&check["allowed"], &check["listener"]], [&json!(true), &json!("second")]);
    assert!(check["decided_by"].to_string().contains("listeners.second.acl_file"), "{check}");

    machine.write("own-users", &format!("eve:{BCRYPT_HASH}"));
    bob.wait_for_close(PROFILE.revocation_deadline()).await;
    assert!(may_publish(&mut ann, "shared").await);

    // A file stays in force until no node has it.
    for index in 0..3 {
        cluster.nodes[index].kill();
        cluster.nodes[index].spec.settings.retain(|setting| !setting.starts_with("listeners.second.users_file"));
        cluster.nodes[index].spawn();
        cluster.wait_until_ready(index).await;
        if index == 0 {
            wait_for_file_warnings(&cluster, &["listeners.second.users_file is not set on node-0"]).await;
            assert!(!can_connect(second_listener_address(&cluster, 0), &user_options("ann")).await);
        }
    }
    until("the shared users file applies again", HANG_TIMEOUT, || async {
        if can_connect(own, &user_options("ann")).await { Ok(()) } else { Err("ann is refused") }
    })
    .await;
}

#[apply(simulated!)]
async fn policy_can_be_limited_to_listeners() {
    let cluster = start_with_second_listener(1, &[]).await;
    let mut on_first = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("first")).await;
    let mut on_second = RawClient::connect(second_listener_address(&cluster, 0), &ClientOptions::v5("second")).await;
    let policy = json!({ "effect": "deny", "actions": ["connect"], "listeners": ["second"] });
    assert!(put(&cluster, "policies/closed", policy).await.is_success());
    on_second.wait_for_close(PROFILE.revocation_deadline()).await;
    assert!(may_publish(&mut on_first, "a").await);
    assert!(!can_connect(second_listener_address(&cluster, 0), &ClientOptions::v5("second")).await);
}

#[apply(simulated!)]
async fn unknown_username_is_anonymous_refused_or_trusted() {
    for (setting, is_accepted, has_own_rights) in
        [("anonymous", true, false), ("refuse", false, false), ("trust", true, true)]
    {
        let cluster = start_with_second_listener(
            1,
            &[
                "access.anonymous=false",
                "listeners.second.anonymous=true",
                &format!("listeners.second.unknown_username={setting}"),
            ],
        )
        .await;
        put(&cluster, "policies/a", json!({ "effect": "allow", "actions": ["pub"], "username": "eve" })).await;
        put(&cluster, "policies/b", json!({ "effect": "deny", "actions": ["pub"] })).await;
        put(&cluster, "users/ann", json!({ "password_hash": BCRYPT_HASH })).await;
        let address = second_listener_address(&cluster, 0);
        assert!(can_connect(address, &ClientOptions::v5("c")).await);
        assert!(!can_connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("c")).await);
        assert!(
            !can_connect(address, &ClientOptions::v5("c").username("ann")).await,
            "a known user needs the password"
        );
        let (mut eve, connack) = RawClient::try_connect(address, &user_options("eve")).await.unwrap();
        assert_eq!(!connack.reason.is_error(), is_accepted, "{setting}");
        assert_eq!(is_accepted && may_publish(&mut eve, "a").await, has_own_rights, "{setting}");
    }
}

#[apply(simulated!)]
async fn username_can_replace_client_id() {
    let cluster = start_with_second_listener(1, &["listeners.second.client_id_from_username=true"]).await;
    let address = second_listener_address(&cluster, 0);
    let mut older = RawClient::connect(address, &ClientOptions::v5("one").username("ann")).await;
    assert!(cluster.nodes[0].api().session("ann").await.is_some());
    let _newer = RawClient::connect(address, &ClientOptions::v311("two").username("ann")).await;
    older.wait_for_close(HANG_TIMEOUT).await;
    assert!(!can_connect(address, &ClientOptions::v5("three")).await);
    // Unlike an id that the server has assigned, the username has a presence history.
    RawClient::connect(address, &ClientOptions::v5("").username("bob")).await.disconnect().await;
    until("bob has a record", HANG_TIMEOUT, || async {
        let record = cluster.nodes[0].api().get("presence/bob").await?;
        if record["reason"] == "normal" { Ok(()) } else { Err(record.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv4_client_of_an_ipv6_socket_has_ipv4_addresses() {
    let address = free_address();
    let bind = format!("listeners.second.bind=[::ffff:{}]:{}", address.ip(), address.port());
    let cluster = PROFILE.start_with(1, &[bind.as_str()]).await;
    let _client = RawClient::connect(address, &ClientOptions::v5("pump")).await;
    let session = cluster.nodes[0].api().get("sessions/pump").await.expect("failed to get session").to_string();
    assert!(session.contains("127.") && !session.contains("::ffff"), "{session}");
}
