//! A node whose disk hangs hands over and exits, unless all disks hang (P14).

use rollcall_chaos::cluster::DiskCondition;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_simulator::scripted::faults::set_disk;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::disk_faults::offline_session_options;

#[apply(simulated!)]
async fn leader_with_stalled_disk_hands_over_and_exits() {
    let mut cluster = PROFILE.start_with(3, &["disk.stall_timeout=8s", "node.exit_delay=0s"]).await;
    let faulty = cluster.leader().await;
    let mut client = RawClient::connect(cluster.nodes[(faulty + 1) % 3].mqtt(), &offline_session_options()).await;
    set_disk(&cluster.nodes[faulty].spec, DiskCondition::Hanging);
    // More entries than a replica accepts without syncing.
    for number in 0..100 {
        assert_eq!(client.subscribe(&format!("a/{number}"), QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    }
    assert!(!cluster.nodes[faulty].wait_for_exit(HANG_TIMEOUT).await.success());
    let log = cluster.nodes[faulty].log_tail(100);
    assert!(log.contains("transferring all leadership") && log.contains("disk.stall_timeout"), "{log}");
    client.ping().await;
}

#[apply(simulated!)]
async fn clients_stay_connected_while_all_disks_stall() {
    for count in [1, 3] {
        let cluster = PROFILE.start_with(count, &["disk.stall_timeout=1s"]).await;
        let node = &cluster.nodes[0];
        let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("stays")).await;
        client.subscribe("live", QoS::AtMostOnce).await;
        cluster.nodes.iter().for_each(|node| set_disk(&node.spec, DiskCondition::Hanging));
        let address = node.mqtt();
        let waiting =
            tokio::spawn(async move { RawClient::try_connect(address, &ClientOptions::v5("waits")).await.map(drop) });
        until("the sync has been waiting for longer than `node_timeout`", HANG_TIMEOUT, || async {
            let seconds = node.api().metric("rollcall_log_sync_waiting_seconds").await;
            if seconds > 11.0 { Ok(()) } else { Err(format!("{seconds} s")) }
        })
        .await;
        assert!(node.api().check_ready().await.is_err());
        client.publish("live", b"still here", QoS::AtMostOnce).await;
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "still here");
        waiting.abort();
    }
}
