//! The forms of the live page, used in a browser.

use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{Running, clients_folder, command};

/// From one thing that the script sees to the next.
const LIMIT: Duration = Duration::from_secs(40);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_fills_in_a_form_is_told_what_is_missing_and_whom_it_disconnects() {
    let cluster = TestCluster::start(2).await;
    let mut clients = Vec::new();
    for number in 0..12 {
        let options = Options::v5(format!("pump-{number}"));
        let mut client = RawClient::connect(cluster.nodes[number % 2].mqtt(), &options).await;
        client.subscribe("plant/7/#", QoS::AtMostOnce).await;
        clients.push(client);
    }
    let mut script = command("node", &[]);
    script.arg(clients_folder().join("page_forms.js")).arg(cluster.scratch("browser"));
    script.arg(cluster.nodes[0].api().base()).args(std::env::var_os("PICTURES"));
    let mut script = Running::start(script);
    let mut complaints = Vec::new();
    loop {
        let line = script.line(LIMIT).await;
        println!("{line}");
        if line == "done" {
            break;
        }
        complaints.extend(line.strip_prefix("complaint ").map(str::to_owned));
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}
