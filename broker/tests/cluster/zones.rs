//! Voters and replicas are spread over zones, and the health check warns when they cannot be.

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::profile::EIGHT_SHARDS;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::disk_faults::{QUEUED_TOPIC, assert_queued, create_offline_session};

/// Starts one node per letter of `zones`, in the zone of that name.
async fn start_in_zones(zones: &str) -> TestCluster {
    let zone_of = |name: &str| name.strip_prefix("node-")?.parse().ok().and_then(|index| zones.chars().nth(index));
    PROFILE
        .start_customized(zones.len() as u16, &[EIGHT_SHARDS], |spec| {
            spec.settings.push(format!("node.zone={}", zone_of(&spec.name).expect("no zone for node")));
        })
        .await
}

#[apply(simulated!)]
async fn six_nodes_in_three_zones_survive_loss_of_one_zone() {
    let mut cluster = start_in_zones("aabbcc").await;
    let view = cluster.nodes[0].api().get("cluster").await.expect("failed to get cluster status");
    assert_eq!(view["health"]["state"], "serving", "{view}");
    create_offline_session(&cluster).await;
    let mut publisher = RawClient::connect(cluster.nodes[5].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish(QUEUED_TOPIC, &0_u32.to_be_bytes(), QoS::AtLeastOnce).await;
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
    // These topics fall into all shards.
    for number in 0..64 {
        publisher.retain(&format!("state/{number}"), b"x").await;
    }
    assert_queued(&cluster, 3, &[0]).await;
}

#[apply(simulated!)]
async fn health_names_zone_that_quorum_depends_on() {
    let cluster = start_in_zones("aab").await;
    let warnings = until("there is a warning", HANG_TIMEOUT, || async {
        let warnings = cluster.nodes[2].api().get("cluster").await?["warnings"].to_string();
        if warnings.contains("zone_at_risk") { Ok(warnings) } else { Err(warnings) }
    })
    .await;
    assert!(warnings.contains("without the zone a,") && !warnings.contains("zone b"), "{warnings}");
}
