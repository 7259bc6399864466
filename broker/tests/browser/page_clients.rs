//! The client views of the live page, in a browser.

use std::collections::HashMap;
use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_testkit::browser::{BrowserScript, ScriptRequest};
use rollcall_testkit::client::{ClientOptions, RawClient};
use tokio::time::timeout;

use crate::PROFILE;

/// Time between two messages of the client whose packets are captured.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(300);

fn pump_options(client_id: &str) -> ClientOptions {
    ClientOptions::v5(client_id).persistent().credentials("fleet-north", "hush-hush")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_views_support_search_packet_capture_and_bulk_actions() {
    let cluster = PROFILE.start(3).await;
    for number in 0..60 {
        let client = ClientOptions::v5(format!("burst-{number}")).persistent();
        RawClient::connect(cluster.nodes[number % 3].mqtt(), &client).await.disconnect().await;
    }
    let mut clients = HashMap::new();
    for client_id in ["pump-7", "pump-8"] {
        clients
            .insert(client_id.to_owned(), RawClient::connect(cluster.nodes[1].mqtt(), &pump_options(client_id)).await);
    }
    let mut script = BrowserScript::start("page_clients.js", &cluster, &[cluster.nodes[0].api().base()]);
    loop {
        let Ok(request) = timeout(PUBLISH_INTERVAL, script.next_request()).await else {
            if let Some(client) = clients.get_mut("pump-7") {
                // Publishing fails once the script has blocked the client.
                client.try_publish("plant/7/temperature", b"21 degrees").await;
            }
            continue;
        };
        let Some(ScriptRequest { action, argument: client_id }) = request else { break };
        match action.as_str() {
            "leave" => drop(clients.remove(&client_id)),
            "return" => {
                let mut client = RawClient::connect(cluster.nodes[2].mqtt(), &pump_options(&client_id)).await;
                client.subscribe("plant/7/#", QoS::AtMostOnce).await;
                clients.insert(client_id, client);
            }
            _ => panic!("unknown action {action}"),
        }
        script.send_line("done").await;
    }
    script.finish(19).await;
}
