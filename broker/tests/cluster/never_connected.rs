//! The list of the users that have never connected.

use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, delete, put, user_options};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;
use crate::listener_access::{second_listener_address, start_with_second_listener};

async fn add_users(cluster: &TestCluster, names: &[&str]) {
    for name in names {
        assert!(put(cluster, &format!("users/{name}"), json!({ "password_hash": BCRYPT_HASH })).await.is_success());
    }
}

/// Returns the names in the list, which it reads from the first node in pages of two.
async fn never_connected(cluster: &TestCluster) -> Vec<String> {
    let mut names = Vec::new();
    let mut cursor = String::new();
    loop {
        let path = format!("users?never_connected=true&limit=2{cursor}");
        let page = cluster.nodes[0].api().get(&path).await.expect("failed to list users");
        let items = page["items"].as_array().expect("not a list");
        names.extend(items.iter().filter_map(|user| user["username"].as_str()).map(str::to_owned));
        let Some(next) = page["next"].as_str() else { return names };
        cursor = format!("&cursor={next}");
    }
}

async fn wait_for_never_connected(cluster: &TestCluster, expected: &[&str]) {
    until("the logins are recorded", HANG_TIMEOUT, || async {
        let names = never_connected(cluster).await;
        if names == expected { Ok(()) } else { Err(format!("{names:?}")) }
    })
    .await;
}

#[apply(simulated!)]
async fn user_counts_as_connected_whatever_its_client_id_and_node() {
    let cluster = PROFILE.start(3).await;
    add_users(&cluster, &["absent", "assigned-id", "online", "replaced", "successor"]).await;
    let _online = RawClient::connect(cluster.nodes[1].mqtt(), &user_options("online")).await;
    for (client_id, username) in [("", "assigned-id"), ("shared", "replaced"), ("shared", "successor")] {
        let options = ClientOptions::v5(client_id).credentials(username, PASSWORD);
        RawClient::connect(cluster.nodes[2].mqtt(), &options).await.disconnect().await;
    }
    wait_for_never_connected(&cluster, &["absent"]).await;

    add_users(&cluster, &["online"]).await;
    assert!(delete(&cluster, "users/replaced").await.is_success());
    add_users(&cluster, &["replaced"]).await;
    assert_eq!(never_connected(&cluster).await, ["absent", "replaced"], "only a removal resets a user");
}

#[apply(simulated!)]
async fn refused_login_unproved_name_and_imported_session_do_not_count() {
    let settings = ["listeners.second.authentication=sas", "listeners.second.unknown_username=trust"];
    let cluster = start_with_second_listener(1, &settings).await;
    let node = &cluster.nodes[0];
    RawClient::connect(node.mqtt(), &ClientOptions::v5("early").username("early")).await.disconnect().await;
    add_users(&cluster, &["blocked", "early", "imported", "last", "trusted", "wrong"]).await;
    assert!(put(&cluster, "block-rules/blocked", json!({ "username": "blocked" })).await.is_success());
    for options in [user_options("blocked"), ClientOptions::v5("wrong").credentials("wrong", "guess")] {
        assert!(connack_reason(&cluster, 0, &options).await.is_error(), "{options:?}");
    }
    let trusted = ClientOptions::v5("trusted").username("trusted");
    let _trusted = RawClient::connect(second_listener_address(&cluster, 0), &trusted).await;
    let session = json!({ "client_id": "imported", "username": "imported", "subscriptions": [], "messages": [] });
    let import = json!({ "items": [{ "session": session }] });
    let response = node.api().request(reqwest::Method::POST, "/api/v1/import", Some(&import)).await;
    assert!(response.expect("failed to import").status().is_success());

    let _last = RawClient::connect(node.mqtt(), &user_options("last")).await;
    wait_for_never_connected(&cluster, &["blocked", "early", "imported", "trusted", "wrong"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_lists_the_users_of_files_and_of_one_tenant() {
    let cluster = PROFILE
        .start_customized(1, &[], |spec| {
            let path = spec.log.with_extension("users");
            let text = ["ann", "both", "dan"].map(|name| format!("{name}:{BCRYPT_HASH}\n")).concat();
            std::fs::write(&path, text).expect("failed to write file");
            spec.settings.push(format!("access.users_file={}", path.display()));
        })
        .await;
    add_users(&cluster, &["both", "cem"]).await;
    assert!(put(&cluster, "users/eve", json!({ "password_hash": BCRYPT_HASH, "tenant": "acme" })).await.is_success());
    let _ann = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("ann")).await;
    wait_for_never_connected(&cluster, &["both", "cem", "dan", "eve"]).await;

    let output = cluster.ctl(0, &["users", "list", "--never-connected"], "").await;
    let table = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    let expected = "USERNAME TENANT FILE both - access.users_file cem - - dan - access.users_file eve acme -";
    assert_eq!(table, expected, "{output:?}");
    let output = cluster.ctl(0, &["--tenant", "acme", "--json", "users", "list", "--never-connected"], "").await;
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).expect("not one user")["username"], "eve");
}
