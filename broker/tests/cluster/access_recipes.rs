//! The manual's recipes for access control hold against clients that lie, and weaker policies get a warning.

use std::path::Path;

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, connack_reason, may_publish, put, user_options};
use rollcall_testkit::binary::read_source;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use serde_json::json;

use crate::PROFILE;

async fn start_with_users(settings: &[&str], users: &[&str]) -> TestCluster {
    let cluster = PROFILE.start_with(1, settings).await;
    for user in users {
        assert!(put(&cluster, &format!("users/{user}"), json!({ "password_hash": BCRYPT_HASH })).await.is_success());
    }
    cluster
}

/// Runs the manual's commands that set the entries with these names. None of them may print a warning.
async fn follow_recipe(cluster: &TestCluster, names: &[&str]) {
    let pages = ["docs/guides/access.md", "docs/reference/policies.md"];
    let manual = pages.map(|page| read_source(Path::new(page))).concat();
    for name in names {
        let mut commands = manual.lines().filter_map(|line| line.split_once("rollcall ctl "));
        let found = commands.find(|(_, command)| format!("{command} ").contains(&format!(" set {name} ")));
        let (echo, command) = found.expect("the manual has no such command");
        let words = command.split(' ').filter(|word| *word != "--dry-run");
        let arguments: Vec<&str> = words.map(|word| word.trim_matches('\'')).collect();
        let output = cluster.ctl(0, &arguments, echo.split('\'').nth(1).unwrap_or_default()).await;
        assert!(output.status.success() && output.stderr.is_empty(), "{command}: {output:?}");
    }
}

/// Returns the clients that claim to be `victim`: an anonymous one, one with an unproved name, and the user `liar`.
fn impostors(victim: &str) -> [ClientOptions; 3] {
    [
        ClientOptions::v5(victim),
        ClientOptions::v5(victim).username(victim),
        ClientOptions::v5(victim).credentials("liar", PASSWORD),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_topics_recipe_holds_against_false_client_ids_and_usernames() {
    let cluster = start_with_users(&[], &["liar", "pump-13"]).await;
    follow_recipe(&cluster, &["own-topics", "nothing-else", "stolen"]).await;
    let mut honest = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("liar")).await;
    assert!(may_publish(&mut honest, "plant/liar/state").await);
    for options in impostors("pump-2") {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
        for filter in ["plant/pump-2/#", "plant/+/state", "$share/g/plant/pump-2/#", "$events/#", "$SYS/#"] {
            assert!(client.subscribe(filter, QoS::AtMostOnce).await.is_error(), "{filter}");
        }
        assert!(!may_publish(&mut client, "plant/pump-2/state").await);
    }
    let stolen = ClientOptions::v5("new-id").credentials("pump-13", PASSWORD);
    assert!(connack_reason(&cluster, 0, &stolen).await.is_error());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_group_recipe_admits_only_the_proved_user() {
    let cluster = start_with_users(&[], &["liar"]).await;
    follow_recipe(&cluster, &["workers", "no-others"]).await;
    for options in impostors("worker") {
        let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
        assert!(client.subscribe("$share/workers/jobs/#", QoS::AtMostOnce).await.is_error());
    }
    put(&cluster, "users/worker", json!({ "password_hash": BCRYPT_HASH })).await;
    let mut worker = RawClient::connect(cluster.nodes[0].mqtt(), &user_options("worker")).await;
    assert!(!worker.subscribe("$share/workers/jobs/#", QoS::AtMostOnce).await.is_error());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registered_client_recipe_admits_only_the_proved_name() {
    let cluster = start_with_users(&["access.default=deny"], &["liar"]).await;
    follow_recipe(&cluster, &["pump-7", "pumps", "own", "pumps-publish"]).await;
    for options in impostors("pump-7") {
        assert!(connack_reason(&cluster, 0, &options).await.is_error());
    }
    put(&cluster, "users/pump-7", json!({ "password_hash": BCRYPT_HASH })).await;
    let options = ClientOptions::v5("pump-8").credentials("pump-7", PASSWORD);
    let mut pump = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    assert!(may_publish(&mut pump, "plant/3/pump-7/state").await);
    assert!(!may_publish(&mut pump, "plant/3/pump-8/state").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saving_warns_about_mosquitto_placeholders_and_about_client_ids_that_can_be_forged() {
    for (from_username, anonymous, is_bound) in [(false, false, false), (true, true, false), (true, false, true)] {
        let from_username = format!("listeners.tcp.client_id_from_username={from_username}");
        let anonymous = format!("listeners.tcp.anonymous={anonymous}");
        let cluster = start_with_users(&[from_username.as_str(), anonymous.as_str()], &["liar"]).await;
        follow_recipe(&cluster, &["nothing-else"]).await;
        let command = "policies set own --effect allow --action pub --resource plant/${ClientId} --resource home/%u";
        let output = cluster.ctl(0, &command.split(' ').collect::<Vec<_>>(), "").await;
        let warnings = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && warnings.contains("%u are matched literally"), "{output:?}");
        assert_eq!(warnings.contains("relies on the client id"), !is_bound, "{from_username} {anonymous}");

        let mut is_forged = false;
        for options in impostors("pump-2") {
            let (mut client, connack) =
                RawClient::try_connect(cluster.nodes[0].mqtt(), &options).await.expect("no CONNACK");
            is_forged |= !connack.reason.is_error() && may_publish(&mut client, "plant/pump-2").await;
        }
        assert_eq!(is_forged, !is_bound, "{from_username} {anonymous}");
    }
}
