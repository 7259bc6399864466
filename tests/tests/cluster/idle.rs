//! A node that has nothing to do sleeps.

use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::footprint::wake_ups;
use rollcall_tests::patience::until;
use tokio::time::sleep;

const WATCHED: Duration = Duration::from_secs(2);
/// In a second, all threads together. It is about 20, and about 50 if tasks look for work every 100 ms.
const MOST_WAKE_UPS: u64 = 35;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_silent_client_seldom_wakes_up() {
    let cluster = TestCluster::start(1).await;
    let node = &cluster.nodes[0];
    let mut client = RawClient::connect(node.mqtt(), &Options::v5("sensor").persistent()).await;
    client.subscribe("commands/sensor", QoS::AtLeastOnce).await;
    until("it sleeps", SOON * 3, || async {
        let before = wake_ups(node.pid());
        sleep(WATCHED).await;
        // The count falls when a thread ends.
        let each_second = wake_ups(node.pid()).checked_sub(before).ok_or("a thread has ended")? / WATCHED.as_secs();
        if each_second <= MOST_WAKE_UPS { Ok(()) } else { Err(format!("it wakes up {each_second} times a second")) }
    })
    .await;
}
