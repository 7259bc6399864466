//! What operators do with tenants: groups, rules, documents, files of users, and removal.

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{BCRYPT_HASH, connack_reason, user_options};
use rollcall_testkit::client::RawClient;
use rollcall_testkit::cluster::TestCluster;
use serde_json::{Value, json};

use super::{connect, next_topic, options, save, start, subscriber};

/// Runs a command that must succeed, and returns its output.
async fn ctl(cluster: &TestCluster, command: &str, input: &str) -> String {
    let output = cluster.ctl(0, &command.split(' ').collect::<Vec<_>>(), input).await;
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn items(cluster: &TestCluster, path: &str) -> Vec<Value> {
    let page = cluster.nodes[0].api().get(path).await.expect("the request failed");
    page["items"].as_array().expect("not a list").clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_group_queues_only_for_its_tenant_and_an_export_applies() {
    let cluster = start(1, &[]).await;
    for tenant in ["acme", "globex"] {
        ctl(&cluster, &format!("--tenant {tenant} shared-groups set workers --filter jobs/#"), "").await;
        connect(&cluster, 0, &options(tenant, "boss"))
            .await
            .publish(&format!("jobs/{tenant}"), b"", QoS::AtLeastOnce)
            .await;
    }
    let mut worker = subscriber(&cluster, 0, &options("globex", "worker"), "$share/workers/jobs/#").await;
    assert_eq!(next_topic(&mut worker).await, "jobs/globex");
    assert!(!ctl(&cluster, "--tenant acme shared-groups", "").await.contains("globex"));

    ctl(&cluster, "tenants set acme --max-queued-bytes 1MiB", "").await;
    let document = cluster.scratch_path("export.yaml");
    std::fs::write(&document, ctl(&cluster, "export", "").await).unwrap();
    ctl(&cluster, &format!("diff -f {}", document.display()), "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_republishes_within_each_tenant() {
    let cluster = start(1, &[]).await;
    let rule = json!({ "type": "topic", "messages": ["$tenant/+/raw"], "topic": "$tenant/${Topic.2}/clean", "condition": "true" });
    save(&cluster, "sinks/clean", rule).await;
    let mut client = subscriber(&cluster, 0, &options("acme", "pump"), "clean").await;
    client.publish("raw", b"{}", QoS::AtLeastOnce).await;
    assert_eq!(next_topic(&mut client).await, "clean");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_of_users_needs_a_tenant_in_every_row() {
    let cluster = start(1, &[]).await;
    let file = |tenant: &str| {
        format!("\u{feff}Username;Password;Tenant\r\nann;{BCRYPT_HASH};acme\r\nbob;{BCRYPT_HASH};{tenant}\r\n")
    };
    let refused = cluster.ctl(0, &["users", "import", "-"], &file("")).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("line 3"), "{refused:?}");
    ctl(&cluster, "users import -", &file("/")).await;
    let names: Vec<_> =
        items(&cluster, "users?tenant=acme").await.iter().map(|user| user["username"].clone()).collect();
    assert_eq!(names, ["acme", "ann"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_deletes_all_that_one_tenant_has() {
    let cluster = start(3, &[]).await;
    let mut clients = Vec::new();
    for tenant in ["acme", "globex"] {
        let mut connect = options(tenant, "pump").persistent().will("status", b"offline").to_packet();
        connect.will.as_mut().unwrap().retain = true;
        let mut client = RawClient::connect(cluster.nodes[1].mqtt(), connect).await;
        client.retain("$private", b"kept").await;
        clients.push(client);
        ctl(&cluster, &format!("--tenant {tenant} shared-groups set workers --filter jobs"), "").await;
        ctl(&cluster, &format!("--tenant {tenant} policies set {tenant} --effect allow --action pub --resource a"), "")
            .await;
    }
    ctl(&cluster, "tenants remove acme --purge", "").await;
    for list in ["tenants", "sessions", "presence", "policies", "shared-groups", "retained?filter=$tenant/%23"] {
        let left = items(&cluster, list).await;
        assert!(left.len() == 1 && left[0].to_string().contains("globex"), "{list}: {left:?}");
    }
    assert!(items(&cluster, "users?tenant=acme").await.is_empty());
    assert!(!connack_reason(&cluster, 0, &user_options("globex")).await.is_error());
    clients[1].ping().await;
}
