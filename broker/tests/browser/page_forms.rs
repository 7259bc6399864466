//! The forms of the live page, used in a browser.

use rollcall_proto::packet::QoS;
use rollcall_testkit::browser::BrowserScript;
use rollcall_testkit::client::{ClientOptions, RawClient};

use crate::PROFILE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_show_missing_fields_and_preview_disconnects() {
    let cluster = PROFILE.start(2).await;
    let mut clients = Vec::new();
    for number in 0..12 {
        let options = ClientOptions::v5(format!("pump-{number}"));
        let mut client = RawClient::connect(cluster.nodes[number % 2].mqtt(), &options).await;
        client.subscribe("plant/7/#", QoS::AtMostOnce).await;
        clients.push(client);
    }
    BrowserScript::start("page_forms.js", &cluster, &[cluster.nodes[0].api().base()]).finish(47).await;
}
