//! The forms of the live page, used in a browser.

use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_tests::client::{ClientOptions, RawClient};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{RunningProgram, clients_dir, command};

/// Maximum time between two lines of the script's output.
const SCRIPT_LINE_TIMEOUT: Duration = Duration::from_secs(40);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_show_missing_fields_and_preview_disconnects() {
    let cluster = TestCluster::start(2).await;
    let mut clients = Vec::new();
    for number in 0..12 {
        let options = ClientOptions::v5(format!("pump-{number}"));
        let mut client = RawClient::connect(cluster.nodes[number % 2].mqtt(), &options).await;
        client.subscribe("plant/7/#", QoS::AtMostOnce).await;
        clients.push(client);
    }
    let mut script = command("node", &[]);
    script.arg(clients_dir().join("page_forms.js")).arg(cluster.scratch_path("browser"));
    script.arg(cluster.nodes[0].api().base()).args(std::env::var_os("PICTURES"));
    let mut script = RunningProgram::start(script);
    let mut errors = Vec::new();
    loop {
        let line = script.next_line(SCRIPT_LINE_TIMEOUT).await;
        println!("{line}");
        if line == "done" {
            break;
        }
        errors.extend(line.strip_prefix("complaint ").map(str::to_owned));
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
