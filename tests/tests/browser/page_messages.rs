//! Messages on the live page, as a developer of devices uses it.

use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{clients_folder, command, succeed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_developer_watches_messages_in_a_browser_and_publishes_some() {
    let cluster = TestCluster::start(2).await;
    let mut script = command("node", &[]);
    script.arg(clients_folder().join("page_messages.js")).arg(cluster.scratch("browser"));
    script.args([cluster.nodes[0].api().base(), &format!("mqtt://{}", cluster.nodes[1].mqtt())]);
    script.args(std::env::var_os("PICTURES"));
    let output = succeed(script).await;
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let complaints: Vec<&str> = text.lines().filter(|line| line.starts_with("complaint ")).collect();
    assert!(complaints.is_empty() && text.lines().any(|line| line == "done"), "{}", complaints.join("\n"));
}
