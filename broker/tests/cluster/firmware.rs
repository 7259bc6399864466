//! Firmware version reports and upgrade campaigns, while nodes fail.

use std::time::Duration;

use reqwest::Method;
use rollcall_proto::packet::{Packet, Publish};
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::events::string_field;
use rollcall_testkit::fleet::{FleetAddresses, FleetDevice, PRODUCT_KEY};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::PROFILE;
use crate::devices::device;

#[apply(simulated!)]
async fn acknowledged_firmware_version_survives_node_failure() {
    let mut fleet = PROFILE.start_fleet().await;
    let pump = device("pump");
    fleet.register(std::slice::from_ref(&pump)).await;
    let mut client = fleet.connect(1, &pump).await;
    for version in 1..=20 {
        client.publish_with(pump.ota_message("inform", &json!({ "version": version.to_string() }))).await;
    }
    fleet.cluster.nodes[1].kill();
    until("the others know the last version", HANG_TIMEOUT, || async {
        let details = fleet.api().get(&format!("products/{PRODUCT_KEY}/devices/pump")).await?;
        if details["version"] == "20" { Ok(()) } else { Err(details.to_string()) }
    })
    .await;
}

/// Simulates one device until it has reported the new version or a failed download. It reconnects if its node fails.
async fn simulate_device_upgrade(addresses: FleetAddresses, number: usize) {
    let device = device(&format!("d{number}"));
    let mut nodes = addresses.mqtt.into_iter().cycle().skip(number % 3);
    let old = device.ota_message("inform", &json!({ "version": "1.0" }));
    let new = device.ota_message("inform", &json!({ "version": "2.0" }));
    let failed = device.ota_message("progress", &json!({ "step": "-2", "desc": "" }));
    // The report is repeated until it is acknowledged: the node may fail between storing and acknowledging it.
    let mut result: Option<&Publish> = None;
    loop {
        let mut client = until("a node accepts the device", 2 * HANG_TIMEOUT, || {
            let connecting =
                RawClient::try_connect(nodes.next().expect("the cycle is endless"), device.options().to_packet());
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
            Received::TimedOut => panic!("{} got no upgrade notice", device.0),
        };
        let notice: Value = serde_json::from_slice(&notice.payload).expect("invalid JSON");
        let report = if number.is_multiple_of(10) {
            &failed
        } else {
            assert_eq!(
                download_firmware(&addresses, &notice["data"]).await,
                notice["data"]["size"].as_u64(),
                "{notice}"
            );
            &new
        };
        if client.try_publish(&report.topic, &report.payload).await {
            return;
        }
        result = Some(report);
    }
}

/// Downloads the firmware from the first node that responds, like a load balancer would, and returns its size.
async fn download_firmware(addresses: &FleetAddresses, notice: &Value) -> Option<u64> {
    let url = string_field(notice, "url");
    let host = url.split('/').nth(2).expect("URL has no host");
    for address in addresses.http {
        if let Ok(response) = reqwest::get(url.replacen(host, &address.to_string(), 1)).await
            && response.status() == 200
            && let Ok(firmware) = response.bytes().await
        {
            return Some(firmware.len() as u64);
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn campaign_finishes_with_correct_counts_after_leader_failure() {
    const DEVICES: usize = PROFILE.size(50, 500);
    let mut fleet = PROFILE.start_fleet().await;
    let devices: Vec<FleetDevice> = (0..DEVICES).map(|number| device(&format!("d{number}"))).collect();
    fleet.register(&devices).await;
    let leader = fleet.cluster.leader().await;
    let api = fleet.cluster.nodes[(leader + 1) % 3].api();
    let request = api.build_request(Method::PUT, &format!("/api/v1/products/{PRODUCT_KEY}/firmware/2.0"));
    let uploaded = api.send(request.body(vec![7_u8; 100_000])).await.expect("HTTP request failed");
    assert_eq!(uploaded.status(), 201, "{}", uploaded.text().await.unwrap_or_default());

    let addresses = fleet.addresses();
    let mut upgrading: JoinSet<()> = (0..DEVICES).map(|number| simulate_device_upgrade(addresses, number)).collect();
    until("all devices have reported their version", Duration::from_secs(60), || async {
        let listed = api.get(&format!("products/{PRODUCT_KEY}/devices?limit=1000")).await?;
        let known = listed["items"].as_array().into_iter().flatten().filter(|item| item["version"] == "1.0").count();
        if known == DEVICES { Ok(()) } else { Err(format!("{known} devices have reported it")) }
    })
    .await;
    let campaign = json!({ "product_key": PRODUCT_KEY, "version": "2.0", "rate": DEVICES / 5 });
    let started = api.request(Method::PUT, "/api/v1/campaigns/go", Some(&campaign)).await.expect("HTTP request failed");
    assert_eq!(started.status(), 201, "{}", started.text().await.unwrap_or_default());
    let counts = || async {
        api.get("campaigns/go").await.map(|campaign| (campaign["state"].clone(), campaign["devices"].clone()))
    };
    until("some devices have upgraded", HANG_TIMEOUT, || async {
        let (_, devices) = counts().await?;
        if devices["succeeded"].as_u64() > Some(DEVICES as u64 / 5) { Ok(()) } else { Err(devices.to_string()) }
    })
    .await;
    fleet.cluster.nodes[leader].kill();
    while let Some(ended) = upgrading.join_next().await {
        ended.expect("device task failed");
    }
    until("the campaign is finished", Duration::from_secs(60), || async {
        let (state, devices) = counts().await?;
        if state == "finished" { Ok(()) } else { Err(format!("{state} {devices}")) }
    })
    .await;
    let expected =
        json!({ "waiting": 0, "told": 0, "upgrading": 0, "succeeded": DEVICES / 10 * 9, "failed": DEVICES / 10 });
    assert_eq!(counts().await.expect("HTTP request failed").1, expected);
    let failed = api.get("campaigns/go/devices?state=failed&limit=1000").await.expect("failed to get list");
    assert!(failed["items"][0]["detail"] == "the download failed", "{failed}");
}
