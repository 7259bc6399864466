//! Watching and publishing messages on the live page, in a browser.

use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::{clients_dir, command, run_successfully};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_streams_and_publishes_messages() {
    let cluster = TestCluster::start(2).await;
    let mut script = command("node", &[]);
    script.arg(clients_dir().join("page_messages.js")).arg(cluster.scratch_path("browser"));
    script.args([cluster.nodes[0].api().base(), &format!("mqtt://{}", cluster.nodes[1].mqtt())]);
    script.args(std::env::var_os("PICTURES"));
    let output = run_successfully(script).await;
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let errors: Vec<&str> = text.lines().filter(|line| line.starts_with("complaint ")).collect();
    assert!(errors.is_empty() && text.lines().any(|line| line == "done"), "{}", errors.join("\n"));
}
