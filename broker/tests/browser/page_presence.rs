//! The presence views of the live page, in a browser.

use rollcall_testkit::browser::BrowserScript;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_explains_offline_clients_and_shows_past_fleet() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let mqtt_url = format!("mqtt://{}", node.mqtt());
    BrowserScript::start("page_presence.js", &cluster, &[node.api().base(), &mqtt_url]).finish(26).await;
}
