//! Tenants on the live page, in a browser.

use rollcall_testkit::browser::BrowserScript;

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_filters_by_tenant_and_forms_keep_it() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let mqtt_url = format!("mqtt://{}", node.mqtt());
    BrowserScript::start("page_tenants.js", &cluster, &[node.api().base(), &mqtt_url]).finish(21).await;
}
