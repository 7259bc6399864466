//! `cluster.shards = "auto"`, and the warning when a cluster outgrows its shards.

use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::Value;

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

#[apply(simulated!)]
async fn three_nodes_have_one_shard_and_warn_once_a_fourth_has_joined() {
    let mut cluster = PROFILE.start(3).await;
    assert_eq!((shard_count(&cluster).await, shard_warning(&cluster).await), (1, None));
    cluster.join(&PROFILE.prepare(&[]));
    cluster.wait_until_all_ready().await;
    let warning = until("the cluster warns", HANG_TIMEOUT, || async {
        shard_warning(&cluster).await.ok_or_else(|| "no warning".to_owned())
    })
    .await;
    assert!(warning.contains("1 of 4 nodes can hold no shard") && warning.contains("--shards"), "{warning}");
    assert_eq!(shard_count(&cluster).await, 1);
}

#[apply(simulated!)]
async fn six_nodes_form_with_two_shards_and_no_warning() {
    let cluster = PROFILE.start(6).await;
    assert_eq!((shard_count(&cluster).await, shard_warning(&cluster).await), (2, None));
}
