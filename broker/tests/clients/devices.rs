//! Devices for Alibaba Cloud's IoT platform, simulated by Alibaba's own SDKs and by scripts that share no code with
//! Rollcall.

use reqwest::Method;
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::binary::workspace_root;
use rollcall_testkit::client::HANG_TIMEOUT;
use rollcall_testkit::external::{RunningProgram, command, run_successfully};
use rollcall_testkit::fleet::{DeviceTestCluster, FleetDevice, PRODUCT_KEY};
use rollcall_testkit::wait::until;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

/// Builds the command for a script in `tests/devices`, which has its own, older version of Paho.
fn device_script(name: &str, arguments: &[&str]) -> Command {
    let dir = workspace_root().join("tests/devices");
    let program = dir.join(".venv/bin/python");
    let file = dir.join(name);
    let program = if name.ends_with(".js") { "node".to_owned() } else { program.display().to_string() };
    command(&program, &[&[&*file.display().to_string()], arguments].concat())
}

/// Starts a fleet whose device listeners use TLS. Also returns the certificates' directory and the path of the CA file.
async fn start_tls_fleet() -> (DeviceTestCluster, TempDir, String) {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let authority = TestCa::new(dir.path(), "ca");
    let identity = authority.issue("node");
    let fleet = DeviceTestCluster::start_customized(&[], |spec| {
        spec.settings.push("listeners.devices.type=tls".into());
        for section in ["listeners.devices", "device_http"] {
            spec.settings.push(format!("{section}.tls.cert={}", identity.cert.display()));
            spec.settings.push(format!("{section}.tls.key={}", identity.key.display()));
        }
    });
    let ca = authority.ca_certificate_path("ca").display().to_string();
    (fleet.await, dir, ca)
}

/// Starts the documented example program that receives device messages, and waits until it has subscribed.
async fn start_backend(fleet: &DeviceTestCluster) -> RunningProgram {
    let [program, file] = ["tests/clients/.venv/bin/python", "docs/device_messages.py"]
        .map(|path| workspace_root().join(path).display().to_string());
    let port = fleet.cluster.nodes[0].mqtt().port().to_string();
    let running = RunningProgram::start(command(&program, &[&file, "127.0.0.1", &port, PRODUCT_KEY]));
    until("the subscription exists", HANG_TIMEOUT, || async {
        let session = fleet.api().get("sessions/backend-1").await?.to_string();
        if session.contains("/as/mqtt/status/") { Ok(()) } else { Err(session) }
    })
    .await;
    running
}

/// Sends an API request that must succeed, and returns the response body.
async fn request_ok(fleet: &DeviceTestCluster, method: Method, path: &str, body: Value) -> Value {
    let reply =
        fleet.api().request(method, &format!("/api/v1/{path}"), Some(&body)).await.expect("HTTP request failed");
    let status = reply.status();
    let text = reply.text().await.expect("failed to read response body");
    assert!(status.is_success(), "{path}: {status} {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alibaba_sdks_connect_publish_answer_calls_and_upgrade_firmware() {
    let (fleet, dir, ca) = start_tls_fleet().await;
    let devices = ["linkkit", "sdk"].map(|name| FleetDevice(name.to_owned()));
    fleet.register(&devices).await;
    fleet.register(&[FleetDevice("behind".to_owned())]).await;
    let port = |node: usize| fleet.mqtt(node).port().to_string();
    let mut backend = start_backend(&fleet).await;
    let [linkkit, sdk] = &devices;
    let scratch = dir.path().display().to_string();
    let python =
        device_script("linkkit_device.py", &[&port(1), PRODUCT_KEY, &linkkit.0, &linkkit.secret(), &ca, &scratch]);
    let mut node = device_script("sdk_device.js", &[&port(2), PRODUCT_KEY, &sdk.0, &sdk.secret()]);
    node.env("NODE_EXTRA_CA_CERTS", &ca);
    let mut running = [RunningProgram::start(python), RunningProgram::start(node)];
    for (running, device) in running.iter_mut().zip(&devices) {
        assert_eq!(running.wait_for_line("connected", HANG_TIMEOUT).await, "connected 0");
        assert_eq!(running.wait_for_line("subscribed", HANG_TIMEOUT).await, "subscribed 1");
        let line = running.wait_for_line("message", HANG_TIMEOUT).await;
        assert_eq!(line, format!("message /{}/user/own hello", device.path()));
    }
    assert_eq!(running[0].wait_for_line("behind", HANG_TIMEOUT).await, "behind 200 behind");
    assert_eq!(running[1].wait_for_line("posted", HANG_TIMEOUT).await, "posted 200");
    let posted = backend.wait_for_line(&format!("/sys/{}/thing/event/property/post", sdk.path()), HANG_TIMEOUT).await;
    assert!(posted.contains(r#""params":{"level":1}"#), "{posted}");
    let ctl = async |arguments: &[&str]| {
        let output = fleet.cluster.ctl(0, arguments, "").await;
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // The call is sent at QoS 0, so retry if there is no response.
    let reply = until("the device responds", HANG_TIMEOUT * 2, || async {
        let call = ["devices", "call", PRODUCT_KEY, "linkkit", "you", "--topic", "/user/ask"];
        let output = fleet.cluster.ctl(0, &call, "").await;
        let [reply, stderr] = [&output.stdout, &output.stderr].map(|line| String::from_utf8_lossy(line).into_owned());
        if output.status.success() { Ok(reply) } else { Err(stderr) }
    })
    .await;
    assert_eq!(reply, "linkkit heard you\n");
    let service = json!({ "method": "thing.service.echo", "id": "1", "params": { "said": "you" }, "version": "1.0" });
    let call = json!({ "product_key": PRODUCT_KEY, "device_name": "sdk", "payload": service.to_string() });
    let reply = request_ok(&fleet, Method::POST, "rrpc", call).await;
    assert!(reply["payload"].as_str().is_some_and(|reply| reply.contains(r#""heard":"you""#)), "{reply}");

    until("both devices have reported their version", HANG_TIMEOUT, || async {
        let listed = fleet.api().get(&format!("products/{PRODUCT_KEY}/devices")).await?;
        let known = listed["items"].as_array().into_iter().flatten().filter(|item| item["version"] == "1.0").count();
        if known == 2 { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
    let file = dir.path().join("firmware.bin");
    std::fs::write(&file, vec![7_u8; 100_000]).expect("failed to write file");
    let uploaded = ctl(&["ota", "upload", PRODUCT_KEY, "2.0", &file.display().to_string()]).await;
    assert!(uploaded.starts_with("2.0 is stored on node-"), "{uploaded}");
    let report = ctl(&["ota", "start", "go", "--product", PRODUCT_KEY, "--version", "2.0"]).await;
    assert!(report.contains("go is finished\n") && report.contains("\nsucceeded: 2\n"), "{report}");
    for running in &mut running {
        assert_eq!(running.wait_for_line("firmware", HANG_TIMEOUT).await, "firmware 2.0 100000 SUCCESS");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c_sdk_client_authenticates_over_https_and_connects_to_any_node() {
    let (fleet, _dir, ca) = start_tls_fleet().await;
    let device = FleetDevice("c-device-with-a-name-of-32-chars".to_owned());
    fleet.register(std::slice::from_ref(&device)).await;
    let url = format!("https://localhost:{}/auth/devicename", fleet.http(0).port());
    let ports = [0, 1, 2].map(|node| fleet.mqtt(node).port().to_string());
    let [a, b, c] = ports.each_ref().map(String::as_str);
    let output =
        run_successfully(device_script("c_client.py", &[&url, PRODUCT_KEY, &device.0, &device.secret(), &ca, a, b, c]))
            .await;
    let expected = format!("{}{} 0\nanother 5\n", "127.0.0.1 0\n".repeat(3), PRODUCT_KEY.to_lowercase());
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_signatures_are_accepted_and_errors_match_documentation() {
    let fleet = DeviceTestCluster::start(&[]).await;
    let port = |node: usize| fleet.mqtt(node).port().to_string();
    let api = fleet.api().base().to_owned();
    let seed = std::env::var("ROLLCALL_SEED").unwrap_or_else(|_| "9".into());
    let output = run_successfully(device_script(
        "signatures.py",
        &[&api, PRODUCT_KEY, "1000", &seed, &port(0), &port(1), &port(2)],
    ))
    .await;
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("1000 signatures are taken"));

    fleet.register(&["good", "disabled", "new"].map(|name| FleetDevice(name.to_owned()))).await;
    let path = |name: &str| format!("products/{PRODUCT_KEY}/devices/{name}");
    request_ok(&fleet, Method::PUT, &path("disabled"), json!({ "state": "Disabled" })).await;
    request_ok(
        &fleet,
        Method::PUT,
        "products/closed",
        json!({ "product_secret": "product-secret", "registration": "off" }),
    )
    .await;
    drop(fleet.connect(0, &FleetDevice("good".into())).await);
    until("the device's activation is recorded", HANG_TIMEOUT, || async {
        let details = fleet.api().get(&path("good")).await?;
        if details["activated_at"].is_u64() { Ok(()) } else { Err(details.to_string()) }
    })
    .await;
    let url = format!("http://{}", fleet.http(1));
    // The script requests this firmware through an unsigned URL, so it has to exist.
    let firmware = format!("{api}/api/v1/products/{PRODUCT_KEY}/firmware/1");
    let uploaded = reqwest::Client::new().put(firmware).body("1").send().await.expect("HTTP request failed");
    assert_eq!(uploaded.status(), 201);
    let output = run_successfully(device_script("wrong.py", &[&url, PRODUCT_KEY, &port(2)])).await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "50 are answered as documented\n");
}
