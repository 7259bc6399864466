//! Devices of Alibaba Cloud's IoT platform, by its own software and as scripts make them that know nothing of ours.

use reqwest::Method;
use rollcall_tests::authority::Authority;
use rollcall_tests::binary::workspace;
use rollcall_tests::client::SOON;
use rollcall_tests::external::{Running, command, succeed};
use rollcall_tests::fleet::{Device, Fleet, PRODUCT};
use rollcall_tests::patience::until;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

/// A script of `tests/devices`, with its own old Paho.
fn script(name: &str, arguments: &[&str]) -> Command {
    let folder = workspace().join("tests/devices");
    let program = folder.join(".venv/bin/python");
    let file = folder.join(name);
    let program = if name.ends_with(".js") { "node".to_owned() } else { program.display().to_string() };
    command(&program, &[&[&*file.display().to_string()], arguments].concat())
}

/// Devices reach it by TLS alone.
async fn encrypted() -> (Fleet, TempDir, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let authority = Authority::new(folder.path(), "ca");
    let identity = authority.issue("node");
    let fleet = Fleet::start_changed(&[], |spec| {
        spec.settings.push("listeners.devices.type=tls".into());
        for section in ["listeners.devices", "device_http"] {
            spec.settings.push(format!("{section}.tls.cert={}", identity.cert.display()));
            spec.settings.push(format!("{section}.tls.key={}", identity.key.display()));
        }
    });
    let ca = authority.file("ca").display().to_string();
    (fleet.await, folder, ca)
}

/// The program in the documentation that receives what devices send, once it is subscribed.
async fn backend(fleet: &Fleet) -> Running {
    let [program, file] = ["tests/clients/.venv/bin/python", "docs/device_messages.py"]
        .map(|path| workspace().join(path).display().to_string());
    let port = fleet.cluster.nodes[0].mqtt().port().to_string();
    let running = Running::start(command(&program, &[&file, "127.0.0.1", &port, PRODUCT]));
    until("it is subscribed", SOON, || async {
        let session = fleet.api().get("sessions/backend-1").await?.to_string();
        if session.contains("/as/mqtt/status/") { Ok(()) } else { Err(session) }
    })
    .await;
    running
}

async fn ask(fleet: &Fleet, method: Method, path: &str, body: Value) -> Value {
    let answer = fleet.api().request(method, &format!("/api/v1/{path}"), Some(&body)).await.expect("an answer");
    let status = answer.status();
    let text = answer.text().await.expect("text");
    assert!(status.is_success(), "{path}: {status} {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_platform_s_own_software_connects_publishes_answers_and_takes_firmware() {
    let (fleet, folder, ca) = encrypted().await;
    let devices = ["linkkit", "sdk"].map(|name| Device(name.to_owned()));
    fleet.enter(&devices).await;
    fleet.enter(&[Device("behind".to_owned())]).await;
    let port = |node: usize| fleet.mqtt(node).port().to_string();
    let mut backend = backend(&fleet).await;
    let [linkkit, sdk] = &devices;
    let scratch = folder.path().display().to_string();
    let python = script("linkkit_device.py", &[&port(1), PRODUCT, &linkkit.0, &linkkit.secret(), &ca, &scratch]);
    let mut node = script("sdk_device.js", &[&port(2), PRODUCT, &sdk.0, &sdk.secret()]);
    node.env("NODE_EXTRA_CA_CERTS", &ca);
    let mut running = [Running::start(python), Running::start(node)];
    for (running, device) in running.iter_mut().zip(&devices) {
        assert_eq!(running.line_with("connected", SOON).await, "connected 0");
        assert_eq!(running.line_with("subscribed", SOON).await, "subscribed 1");
        let said = running.line_with("message", SOON).await;
        assert_eq!(said, format!("message /{}/user/own hello", device.path()));
    }
    assert_eq!(running[0].line_with("behind", SOON).await, "behind 200 behind");
    assert_eq!(running[1].line_with("posted", SOON).await, "posted 200");
    let posted = backend.line_with(&format!("/sys/{}/thing/event/property/post", sdk.path()), SOON).await;
    assert!(posted.contains(r#""params":{"level":1}"#), "{posted}");
    let ctl = async |arguments: &[&str]| {
        let output = fleet.cluster.ctl(0, arguments, "").await;
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // Asked at QoS 0: who gets no answer asks again.
    let answer = until("the device answers", SOON * 2, || async {
        let call = ["devices", "call", PRODUCT, "linkkit", "you", "--topic", "/user/ask"];
        let output = fleet.cluster.ctl(0, &call, "").await;
        let [answer, complaint] =
            [&output.stdout, &output.stderr].map(|said| String::from_utf8_lossy(said).into_owned());
        if output.status.success() { Ok(answer) } else { Err(complaint) }
    })
    .await;
    assert_eq!(answer, "linkkit heard you\n");
    let service = json!({ "method": "thing.service.echo", "id": "1", "params": { "said": "you" }, "version": "1.0" });
    let call = json!({ "product_key": PRODUCT, "device_name": "sdk", "payload": service.to_string() });
    let answer = ask(&fleet, Method::POST, "rrpc", call).await;
    assert!(answer["payload"].as_str().is_some_and(|answer| answer.contains(r#""heard":"you""#)), "{answer}");

    until("both have said what they run", SOON, || async {
        let listed = fleet.api().get(&format!("products/{PRODUCT}/devices")).await?;
        let known = listed["items"].as_array().into_iter().flatten().filter(|item| item["version"] == "1.0").count();
        if known == 2 { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
    let file = folder.path().join("firmware.bin");
    std::fs::write(&file, vec![7_u8; 100_000]).expect("the file is written");
    let uploaded = ctl(&["ota", "upload", PRODUCT, "2.0", &file.display().to_string()]).await;
    assert!(uploaded.starts_with("2.0 is there, on node-"), "{uploaded}");
    let over = ctl(&["ota", "start", "go", "--product", PRODUCT, "--version", "2.0"]).await;
    assert!(over.contains("go is finished\n") && over.contains("\nsucceeded: 2\n"), "{over}");
    for running in &mut running {
        assert_eq!(running.line_with("firmware", SOON).await, "firmware 2.0 100000 SUCCESS");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_the_buffers_of_the_c_sdk_shows_who_it_is_over_https_and_connects_to_any_node() {
    let (fleet, _folder, ca) = encrypted().await;
    let device = Device("c-device-with-a-name-of-32-chars".to_owned());
    fleet.enter(std::slice::from_ref(&device)).await;
    let url = format!("https://localhost:{}/auth/devicename", fleet.http(0).port());
    let ports = [0, 1, 2].map(|node| fleet.mqtt(node).port().to_string());
    let [a, b, c] = ports.each_ref().map(String::as_str);
    let output = succeed(script("c_client.py", &[&url, PRODUCT, &device.0, &device.secret(), &ca, a, b, c])).await;
    let expected = format!("{}{} 0\nanother 5\n", "127.0.0.1 0\n".repeat(3), PRODUCT.to_lowercase());
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_random_signatures_are_taken_and_what_is_wrong_is_answered_as_documented() {
    let fleet = Fleet::start(&[]).await;
    let port = |node: usize| fleet.mqtt(node).port().to_string();
    let api = fleet.api().base().to_owned();
    let seed = std::env::var("ROLLCALL_SEED").unwrap_or_else(|_| "9".into());
    let output = succeed(script("signatures.py", &[&api, PRODUCT, "1000", &seed, &port(0), &port(1), &port(2)])).await;
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("1000 signatures are taken"));

    fleet.enter(&["good", "disabled", "new"].map(|name| Device(name.to_owned()))).await;
    let path = |name: &str| format!("products/{PRODUCT}/devices/{name}");
    ask(&fleet, Method::PUT, &path("disabled"), json!({ "state": "Disabled" })).await;
    ask(&fleet, Method::PUT, "products/closed", json!({ "product_secret": "product-secret", "registration": "off" }))
        .await;
    drop(fleet.connect(0, &Device("good".into())).await);
    until("its first connection is written down", SOON, || async {
        let shown = fleet.api().get(&path("good")).await?;
        if shown["activated_at"].is_u64() { Ok(()) } else { Err(shown.to_string()) }
    })
    .await;
    let url = format!("http://{}", fleet.http(1));
    // So that the firmware is there whose address is not signed.
    let firmware = format!("{api}/api/v1/products/{PRODUCT}/firmware/1");
    let uploaded = reqwest::Client::new().put(firmware).body("1").send().await.expect("an answer");
    assert_eq!(uploaded.status(), 201);
    let output = succeed(script("wrong.py", &[&url, PRODUCT, &port(2)])).await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "50 are answered as documented\n");
}
