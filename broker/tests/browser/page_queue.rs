//! The queue of a session on the live page, in a browser.

use rollcall_testkit::browser::BrowserScript;

use crate::PROFILE;

const TOKENS: &[&str] = &["http.token=adm1n", "http.operator_token=0perator", "http.viewer_token=v1ewer"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_cancels_queued_message_and_viewer_only_lists_it() {
    let cluster = PROFILE.start_with(1, TOKENS).await;
    let node = &cluster.nodes[0];
    let mqtt_url = format!("mqtt://{}", node.mqtt());
    BrowserScript::start("page_queue.js", &cluster, &[node.api().base(), &mqtt_url]).finish(9).await;
}
