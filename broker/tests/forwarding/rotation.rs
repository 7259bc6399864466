//! The rotations of `docs/guides/rotation.md`, on three nodes under load.
//!
//! Each login needs a certificate and a new connection to PostgreSQL. Its message goes to a webhook with an encrypted header.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::access::{BCRYPT_HASH, user_options, wait_for_warnings};
use rollcall_testkit::authority::TestCa;
use rollcall_testkit::client::RawClient;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::forwarding::{SINK_TIMEOUT, TestPostgres};
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::import::free_address;
use rollcall_testkit::node::NodeSpec;
use rollcall_testkit::receiver::WebhookReceiver;
use rollcall_testkit::tunnel;
use rollcall_testkit::wait::until;
use rustls::ClientConfig;
use rustls::version::TLS13;
use serde_json::{Value, json};

const ADMIN_FILE: &str = "http.token_file";
const METRICS_FILE: &str = "http.metrics_token_file";
const KEY_FILE: &str = "node.secrets_key_file";
const PREVIOUS_KEY_FILE: &str = "node.previous_secrets_key_file";
const PASSWORD_FILE: &str = "access.database.password_file";
const OLD_KEY: &str = "the-old-key-with-32-characters-or-more";
const NEW_KEY: &str = "the-new-key-with-32-characters-or-more";

struct RotationFixture {
    cluster: TestCluster,
    postgres: TestPostgres,
    /// `old` or `new`: the tokens that callers use.
    token_age: Cell<&'static str>,
    device: RefCell<Arc<ClientConfig>>,
    published: Cell<usize>,
}

fn write_file(spec: &NodeSpec, key: &str, text: &str) -> PathBuf {
    let path = spec.log.with_extension(key);
    std::fs::write(&path, text).expect("failed to write file");
    path
}

impl RotationFixture {
    async fn start(server_ca: &TestCa, device: Arc<ClientConfig>) -> Self {
        let postgres = TestPostgres::start().await;
        postgres.sql("CREATE ROLE broker LOGIN PASSWORD 'old'").await;
        let server = server_ca.issue("server");
        let settings = [
            "access.anonymous=false",
            "access.database.timeout=1m",
            &format!("access.database.url=postgres://broker@{}/postgres", postgres.address()),
            &format!(
                "access.database.password_query=SELECT '{BCRYPT_HASH}' AS password_hash, 'pump' AS username WHERE 'pump' = ${{username}}"
            ),
            "listeners.tls.type=tls",
            "listeners.tls.tls.client_auth=required",
            "listeners.tls.tls.client_cert_authenticates=false",
            &format!("listeners.tls.tls.cert={}", server.cert.display()),
            &format!("listeners.tls.tls.key={}", server.key.display()),
        ];
        let files = [
            (ADMIN_FILE, "old-admin"),
            (METRICS_FILE, "old-metrics"),
            (KEY_FILE, OLD_KEY),
            (PREVIOUS_KEY_FILE, OLD_KEY),
            (PASSWORD_FILE, "old"),
        ];
        let cluster = TestCluster::start_customized(3, &settings, |spec| {
            spec.settings.push(format!("listeners.tls.bind={}", free_address()));
            spec.settings.extend(files.map(|(key, text)| format!("{key}={}", write_file(spec, key, text).display())));
        })
        .await;
        RotationFixture { cluster, postgres, token_age: "old".into(), device: device.into(), published: 0.into() }
    }

    fn api(&self, node: usize, role: &str) -> ApiClient {
        self.cluster.nodes[node].api().with_token(&format!("{}-{role}", self.token_age.get()))
    }

    async fn ctl(&self, arguments: &[&str], input: &str) {
        let token = format!("--token={}-admin", self.token_age.get());
        let output = self.cluster.ctl(0, &[arguments, &[&token]].concat(), input).await;
        assert!(output.status.success(), "{output:?}");
    }

    async fn apply(&self, webhook: &WebhookReceiver, authorities: Value) {
        let sink =
            json!({ "type": "webhook", "url": webhook.url, "messages": ["readings"], "headers": { "key": "hush" } });
        let document = json!({ "sinks": { "hook": sink }, "authorities": authorities });
        self.ctl(&["apply", "--prune", "-f", "-"], &document.to_string()).await;
    }

    /// Logs in, publishes, calls the API and scrapes, on one node after the other. Panics at the first refusal.
    async fn run_load(&self) {
        let database = self.postgres.client().await.expect("failed to connect");
        for node in (0..3).cycle() {
            let bind = self.cluster.nodes[node].spec.setting("listeners.tls.bind").expect("no listener");
            let address: SocketAddr = bind.parse().expect("invalid address");
            let device = self.device.borrow().clone();
            let mut pump = RawClient::connect(tunnel::tls(address, device).await, &user_options("pump")).await;
            pump.publish("readings", self.published.get().to_string().as_bytes(), QoS::AtLeastOnce).await;
            pump.disconnect().await;
            let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'broker'";
            assert!(
                database.execute(terminate, &[]).await.expect("query failed") > 0,
                "the login must use the database"
            );
            for (role, path) in [("admin", "/api/v1/limits"), ("metrics", "/metrics")] {
                assert_eq!(
                    self.api(node, role).request(Method::GET, path, None).await.expect("HTTP request failed").status(),
                    200
                );
            }
            self.published.update(|count| count + 1);
        }
    }

    /// Waits until each node has served a round of the load that began after this call.
    async fn wait_for_load(&self) {
        let target = self.published.get() + 4;
        until("the load goes on", SINK_TIMEOUT, || async {
            (self.published.get() >= target).then_some(()).ok_or("too few")
        })
        .await;
    }

    async fn deploy(&self, nodes: &[usize], files: &[(&str, &str)]) {
        for node in nodes {
            files.iter().for_each(|(key, text)| drop(write_file(&self.cluster.nodes[*node].spec, key, text)));
        }
        self.ctl(&["reload", "--all"], "").await;
        self.wait_for_load().await;
    }

    async fn rotate_files(&self) {
        let both = [
            (ADMIN_FILE, "old-admin\nnew-admin"),
            (METRICS_FILE, "old-metrics\nnew-metrics"),
            (KEY_FILE, NEW_KEY),
            (PASSWORD_FILE, "old\nnew"),
        ];
        self.deploy(&[0, 1], &both).await;
        let differences =
            ["http.token_file differs", "metrics_token_file differs", "from that of node-2", "from that of node-"];
        wait_for_warnings(&self.api(0, "admin"), "settings_differ", &differences).await;
        self.deploy(&[2], &both).await;
        wait_for_warnings(&self.api(0, "admin"), "settings_differ", &[]).await;

        let with_old_token = self.api(1, "admin");
        self.token_age.set("new");
        self.postgres.sql("ALTER ROLE broker PASSWORD 'new'").await;
        self.wait_for_load().await;
        let only_new = [
            (ADMIN_FILE, "new-admin"),
            (METRICS_FILE, "new-metrics"),
            (PREVIOUS_KEY_FILE, NEW_KEY),
            (PASSWORD_FILE, "new"),
        ];
        self.deploy(&[0, 1, 2], &only_new).await;
        assert!(with_old_token.get("limits").await.is_err());
    }
}

fn authority(dir: &Path, name: &str) -> Value {
    json!({ "certificate": { "file": dir.join(format!("{name}.pem")) }, "automatic_activation": true })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotations_refuse_no_login_and_lose_no_message() {
    let dir = tempfile::tempdir().unwrap();
    let server_ca = TestCa::new(dir.path(), "servers");
    let [old_device, new_device] =
        ["old", "new"].map(|name| server_ca.client_config(&TLS13, Some(&TestCa::new(dir.path(), name).issue("pump"))));
    let [old, new] = ["old", "new"].map(|name| authority(dir.path(), name));
    let webhook = WebhookReceiver::start().await;
    let fixture = RotationFixture::start(&server_ca, old_device).await;
    fixture.apply(&webhook, json!({ "old": old })).await;
    let rotating = async {
        fixture.rotate_files().await;
        fixture.apply(&webhook, json!({ "old": old, "new": new })).await;
        fixture.device.replace(new_device);
        fixture.wait_for_load().await;
        fixture.apply(&webhook, json!({ "new": new })).await;
        fixture.wait_for_load().await;
    };
    tokio::select! {
        () = rotating => {}
        () = fixture.run_load() => unreachable!(),
    }
    until("all messages have arrived", SINK_TIMEOUT, || async {
        let arrived: BTreeSet<_> =
            webhook.accepted_events().iter().filter_map(|event| event["data"].as_u64()).collect();
        (0..fixture.published.get() as u64).find(|number| !arrived.contains(number)).map_or(Ok(()), Err)
    })
    .await;
    assert!(webhook.calls().iter().all(|call| call.header("key") == "hush"));
    println!("{} logins and messages", fixture.published.get());
}
