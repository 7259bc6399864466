//! `cluster.shards = "auto"`, and changing the shards and replicas of a running cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::{Value, json};

use crate::PROFILE;

async fn status(cluster: &TestCluster) -> Value {
    cluster.nodes[0].api().get("cluster?hash=false").await.expect("failed to get the status")
}

async fn shard_count(cluster: &TestCluster) -> usize {
    let view = status(cluster).await;
    view["groups"].as_array().expect("no groups").iter().filter(|group| group["group"] != "roster").count()
}

async fn shard_warning(cluster: &TestCluster) -> Option<String> {
    let view = status(cluster).await;
    let warnings = view["warnings"].as_array().expect("no warnings");
    warnings.iter().find(|warning| warning["about"] == "too_few_shards").map(|warning| warning["text"].to_string())
}

/// Waits until nothing is in progress, and returns the sorted numbers of replicas on the nodes that have any.
async fn settled_loads(cluster: &TestCluster) -> Vec<usize> {
    let shards = until("the shards have settled", Duration::from_secs(60), || async {
        let shards = cluster.nodes[0].api().get("shards").await.expect("failed to list the shards");
        if shards["progress"].is_null() { Ok(shards) } else { Err(shards.to_string()) }
    })
    .await;
    let mut loads = BTreeMap::new();
    for shard in shards["items"].as_array().expect("no shards") {
        for node in shard["nodes"].as_array().expect("no nodes") {
            *loads.entry(node.to_string()).or_default() += 1;
        }
    }
    let mut loads: Vec<usize> = loads.into_values().collect();
    loads.sort_unstable();
    loads
}

async fn change(cluster: &TestCluster, body: Value) -> anyhow::Result<()> {
    let response = cluster.nodes[0].api().request(Method::PUT, "/api/v1/shards", Some(&body)).await?;
    anyhow::ensure!(response.status().is_success(), "{}", response.text().await?);
    Ok(())
}

#[apply(simulated!)]
async fn grown_cluster_splits_within_a_minute_unless_its_count_is_fixed() {
    let mut cluster = PROFILE.start(3).await;
    change(&cluster, json!({ "automatic": false })).await.unwrap();
    assert_eq!((shard_count(&cluster).await, shard_warning(&cluster).await), (1, None));
    cluster.join(&PROFILE.prepare(&[]));
    cluster.wait_until_all_ready().await;
    let warning = until("the cluster warns", HANG_TIMEOUT, || async {
        shard_warning(&cluster).await.ok_or_else(|| "no warning".to_owned())
    })
    .await;
    assert!(warning.contains("1 of 4 nodes can hold no shard") && warning.contains("--count auto"), "{warning}");
    assert_eq!(settled_loads(&cluster).await, [1, 1, 1]);

    change(&cluster, json!({ "automatic": true })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [3, 3, 3, 3]);
    assert_eq!((shard_count(&cluster).await, shard_warning(&cluster).await), (4, None));
}

#[apply(simulated!)]
async fn impossible_changes_are_refused_whole() {
    let cluster = PROFILE.start(3).await;
    change(&cluster, json!({ "count": 2 })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [2, 2, 2]);
    for (body, reason) in [
        (json!({ "count": 1, "replicas": 1 }), "cannot be merged"),
        (json!({ "count": 4, "replicas": 5 }), "5 replicas need 5 nodes"),
        (json!({ "count": 257 }), "from 1 to 256"),
        (json!({ "replicas": 2 }), "1, 3, 5 or 7"),
        (json!({ "count": 3, "automatic": true }), "must be left out"),
    ] {
        let error = format!("{:#}", change(&cluster, body).await.unwrap_err());
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(settled_loads(&cluster).await, [2, 2, 2]);

    change(&cluster, json!({ "count": 3, "replicas": 1 })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [1, 1, 1]);
}

#[apply(simulated!)]
async fn six_nodes_form_with_two_shards_and_no_warning() {
    let cluster = PROFILE.start(6).await;
    assert_eq!((shard_count(&cluster).await, shard_warning(&cluster).await), (2, None));
}

#[apply(simulated!)]
async fn removing_a_node_and_changing_replicas_split_nothing() {
    let cluster = PROFILE.start(6).await;
    change(&cluster, json!({ "replicas": 3 })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [1; 6]);
    cluster.nodes[0].api().request(Method::DELETE, "/api/v1/nodes/node-5", None).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [1, 1, 1, 1, 2]);
    change(&cluster, json!({ "replicas": 1 })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [1, 1]);
}

#[apply(simulated!)]
async fn lowering_replicas_keeps_none_on_a_node_that_has_just_failed() {
    let mut cluster = PROFILE.start(3).await;
    change(&cluster, json!({ "count": 3 })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [3, 3, 3]);
    cluster.nodes[2].kill();
    change(&cluster, json!({ "replicas": 1 })).await.unwrap();
    assert_eq!(settled_loads(&cluster).await, [1, 2]);
}
