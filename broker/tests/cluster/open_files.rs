//! Clients cannot use up the file descriptors that storage, peers and operators need.

// It changes the limits of another process.
#![cfg(target_os = "linux")]

use rollcall_testkit::client::{ClientOptions, RawClient};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use crate::PROFILE;
use crate::divergence::cause_roster_snapshot;

const OPEN_FILE_LIMIT: u64 = 150;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_node_refuses_clients_and_still_writes_snapshots() {
    let cluster = PROFILE.start_with(1, &["cluster.snapshot_threshold=64KiB"]).await;
    let node = &cluster.nodes[0];
    let lowered = Rlimit { current: Some(OPEN_FILE_LIMIT), ..getrlimit(Resource::Nofile) };
    let at_start = prlimit(Pid::from_raw(node.pid() as i32), Resource::Nofile, lowered).unwrap();
    assert_eq!(at_start.current, at_start.maximum, "the node raises its soft limit");

    let mut clients = Vec::new();
    for number in 0..OPEN_FILE_LIMIT {
        let connected = RawClient::try_connect(node.mqtt(), &ClientOptions::v5(format!("device-{number}"))).await;
        clients.extend(connected.ok().map(|(client, _)| client));
    }
    assert!(!node.log_lines("the limit of open files is almost reached").is_empty());
    assert!(node.api().metric("process_open_fds").await < (OPEN_FILE_LIMIT - 32) as f64);
    // Make room for one client, even if the node has opened a few files meanwhile.
    for client in clients.drain(..8) {
        client.disconnect().await;
    }
    cause_roster_snapshot(node).await;
    for client in &mut clients {
        client.ping().await;
    }
    assert_eq!(node.api().metric("rollcall_damage_found_timestamp_seconds").await, 0.0);
}
