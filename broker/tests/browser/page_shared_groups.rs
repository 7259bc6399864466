//! The shared-group views of the live page, in a browser.

use rollcall_testkit::browser::BrowserScript;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_manages_shared_group_and_viewer_only_reads_it() {
    let cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.viewer_token=v1ewer"]).await;
    let node = &cluster.nodes[0];
    let mqtt_url = format!("mqtt://{}", node.mqtt());
    BrowserScript::start("page_shared_groups.js", &cluster, &[node.api().base(), &mqtt_url]).finish(10).await;
}
