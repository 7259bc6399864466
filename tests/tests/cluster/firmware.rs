//! What devices report about their firmware, and campaigns that upgrade it, while nodes die.

use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::{Packet, Publish};
use rollcall_tests::client::{RawClient, Received, SOON};
use rollcall_tests::events::text;
use rollcall_tests::fleet::{Device, PRODUCT, Ports};
use rollcall_tests::patience::until;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::PROFILE;
use crate::devices::device;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_was_acknowledged_outlives_the_node_that_heard_it() {
    let mut fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    fleet.enter(std::slice::from_ref(&pump)).await;
    let mut client = fleet.connect(1, &pump).await;
    for version in 1..=20 {
        client.publish_with(pump.says("inform", &json!({ "version": version.to_string() }))).await;
    }
    fleet.cluster.nodes[1].kill();
    until("the others know the last version", SOON, || async {
        let shown = fleet.api().get(&format!("products/{PRODUCT}/devices/pump")).await?;
        if shown["version"] == "20" { Ok(()) } else { Err(shown.to_string()) }
    })
    .await;
}

/// What one device does until it runs the new version, or has failed to get it. It comes back when its node dies.
async fn upgrade(ports: Ports, number: usize) {
    let device = device(&format!("d{number}"));
    let mut nodes = ports.mqtt.into_iter().cycle().skip(number % 3);
    let old = device.says("inform", &json!({ "version": "1.0" }));
    let new = device.says("inform", &json!({ "version": "2.0" }));
    let failed = device.says("progress", &json!({ "step": "-2", "desc": "" }));
    // It is repeated until it is acknowledged: the node may die between storing and acknowledging it.
    let mut result: Option<&Publish> = None;
    loop {
        let mut client = until("a node accepts the device", 2 * SOON, || {
            let connecting =
                RawClient::try_connect(nodes.next().expect("the cycle is endless"), device.options().packet());
            async { connecting.await.map(|(client, _)| client).map_err(|error| error.to_string()) }
        })
        .await;
        let first = result.unwrap_or(&old);
        if !client.try_publish(&first.topic, &first.payload).await {
            continue;
        }
        if result.is_some() {
            return;
        }
        let notice = match client.receive(Duration::from_secs(60)).await {
            Received::Packet(Packet::Publish(notice)) => notice,
            Received::Packet(other) => panic!("{}: {other:?}", device.0),
            Received::Closed => continue,
            Received::Silence => panic!("{} was told of nothing", device.0),
        };
        let notice: Value = serde_json::from_slice(&notice.payload).expect("JSON");
        let report = if number.is_multiple_of(10) {
            &failed
        } else {
            assert_eq!(fetched(&ports, &notice["data"]).await, notice["data"]["size"].as_u64(), "{notice}");
            &new
        };
        if client.try_publish(&report.topic, &report.payload).await {
            return;
        }
        result = Some(report);
    }
}

/// Bytes of the firmware, from the first node that is there, as behind a load balancer.
async fn fetched(ports: &Ports, told: &Value) -> Option<u64> {
    let url = text(told, "url");
    let host = url.split('/').nth(2).expect("a host");
    for address in ports.http {
        if let Ok(answer) = reqwest::get(url.replacen(host, &address.to_string(), 1)).await
            && answer.status() == 200
            && let Ok(firmware) = answer.bytes().await
        {
            return Some(firmware.len() as u64);
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_campaign_ends_with_the_right_numbers_though_the_node_that_drives_it_dies() {
    const DEVICES: usize = PROFILE.size(50, 500);
    let mut fleet = PROFILE.start_fleet().await;
    let devices: Vec<Device> = (0..DEVICES).map(|number| device(&format!("d{number}"))).collect();
    fleet.enter(&devices).await;
    let leader = fleet.cluster.leader().await;
    let api = fleet.cluster.nodes[(leader + 1) % 3].api();
    let url = format!("{}/api/v1/products/{PRODUCT}/firmware/2.0", api.base());
    let uploaded = reqwest::Client::new().put(url).body(vec![7_u8; 100_000]).send().await.expect("an answer");
    assert_eq!(uploaded.status(), 201, "{}", uploaded.text().await.unwrap_or_default());

    let ports = fleet.ports();
    let mut upgrading: JoinSet<()> = (0..DEVICES).map(|number| upgrade(ports, number)).collect();
    until("all have said what they run", Duration::from_secs(60), || async {
        let listed = api.get(&format!("products/{PRODUCT}/devices?limit=1000")).await?;
        let known = listed["items"].as_array().into_iter().flatten().filter(|item| item["version"] == "1.0").count();
        if known == DEVICES { Ok(()) } else { Err(format!("{known} have")) }
    })
    .await;
    let campaign = json!({ "product_key": PRODUCT, "version": "2.0", "rate": DEVICES / 5 });
    let begun = api.request(Method::PUT, "/api/v1/campaigns/go", Some(&campaign)).await.expect("an answer");
    assert_eq!(begun.status(), 201, "{}", begun.text().await.unwrap_or_default());
    let counts = || async {
        api.get("campaigns/go").await.map(|campaign| (campaign["state"].clone(), campaign["devices"].clone()))
    };
    until("some have it", SOON, || async {
        let (_, devices) = counts().await?;
        if devices["succeeded"].as_u64() > Some(DEVICES as u64 / 5) { Ok(()) } else { Err(devices.to_string()) }
    })
    .await;
    fleet.cluster.nodes[leader].kill();
    while let Some(ended) = upgrading.join_next().await {
        ended.expect("a device");
    }
    until("it is over", Duration::from_secs(60), || async {
        let (state, devices) = counts().await?;
        if state == "finished" { Ok(()) } else { Err(format!("{state} {devices}")) }
    })
    .await;
    let expected =
        json!({ "waiting": 0, "told": 0, "upgrading": 0, "succeeded": DEVICES / 10 * 9, "failed": DEVICES / 10 });
    assert_eq!(counts().await.expect("an answer").1, expected);
    let failed = api.get("campaigns/go/devices?state=failed&limit=1000").await.expect("a list");
    assert!(failed["items"][0]["detail"] == "the download failed", "{failed}");
}
