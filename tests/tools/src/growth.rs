//! Checks that operations cost the same however much state a node holds.
//!
//! It measures a node's CPU time per operation with a base number of sessions, retained messages and so on, and with
//! ten times as many. Both nodes run side by side and are measured alternately, because the speed of the machine
//! drifts. It exits with an error if an operation costs a fifth more.
//!
//! `cargo build --release -p rollcall && ROLLCALL_BIN=target/release/rollcall cargo run -p rollcall-tools -- growth`.
//! Only a release build gives meaningful results, because other builds repeatedly check their whole state.

use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::binary::rollcall_binary;
use rollcall_testkit::client::{ClientOptions, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::external::command;
use rollcall_testkit::footprint::cpu_time;
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::node::TestNode;
use serde_json::json;
use tokio::time::sleep;

/// Whether operations cost the same with ten times as much of everything.
#[derive(Debug, Args)]
pub struct GrowthArgs {
    /// Run only the scenario with this name.
    #[arg(long)]
    only: Option<String>,
}

/// The maximum cost with ten times the state, as a multiple of the base cost.
const MAX_COST_RATIO: f64 = 1.2;
const OPERATIONS_PER_ROUND: usize = 300;
const MEASURED_ROUNDS: usize = 9;
/// The pause after the nodes were filled, in which they finish their background work.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many clients or requests fill a node at the same time.
const FILL_CONCURRENCY: usize = 50;
/// The argon2id hash of the password, with the lowest cost parameters, because hashing is not what is measured.
const PASSWORD_HASH: &str = "$argon2id$v=19$m=8,t=1,p=1$cm9sbGNhbGw$iv20eeHj4edF4eY4I01uOLPEVdV97qHMjp7oKfr9THg";
/// The topic of the measured client.
const TOPIC: &str = "plant/device-7/all";
const PASSWORD: &str = "password";

/// The kind of state whose amount is varied.
#[derive(Clone, Copy)]
enum ScaledResource {
    Sessions,
    Retained,
    Filters,
    Policies,
    Users,
}

#[derive(Clone, Copy)]
enum MeasuredOperation {
    Connect,
    Publish,
    Subscribe,
    Retain,
    FindRetained,
    SetPolicy,
    SetUser,
}

/// A kind of state, its base amount, and the operations that must not depend on it.
struct GrowthScenario {
    resource: ScaledResource,
    name: &'static str,
    base_count: usize,
    operations: &'static [MeasuredOperation],
}

const GROWTH_SCENARIOS: [GrowthScenario; 5] = [
    GrowthScenario {
        resource: ScaledResource::Sessions,
        name: "sessions",
        base_count: 10_000,
        operations: &[MeasuredOperation::Connect, MeasuredOperation::Subscribe, MeasuredOperation::Publish],
    },
    GrowthScenario {
        resource: ScaledResource::Retained,
        name: "retained messages",
        base_count: 10_000,
        operations: &[MeasuredOperation::Retain, MeasuredOperation::FindRetained, MeasuredOperation::Publish],
    },
    GrowthScenario {
        resource: ScaledResource::Filters,
        name: "filters of the client",
        base_count: 100,
        operations: &[MeasuredOperation::Subscribe, MeasuredOperation::Publish],
    },
    GrowthScenario {
        resource: ScaledResource::Policies,
        name: "policies",
        base_count: 100,
        operations: &[
            MeasuredOperation::Connect,
            MeasuredOperation::Subscribe,
            MeasuredOperation::Publish,
            MeasuredOperation::SetPolicy,
        ],
    },
    GrowthScenario {
        resource: ScaledResource::Users,
        name: "users",
        base_count: 1_000,
        operations: &[MeasuredOperation::Connect, MeasuredOperation::Publish, MeasuredOperation::SetUser],
    },
];

impl ScaledResource {
    /// Creates `count` items of this kind on the cluster's first node.
    async fn fill(self, cluster: &TestCluster, count: usize) {
        match self {
            ScaledResource::Sessions => {
                let program = rollcall_binary().display().to_string();
                let count = count.to_string();
                let to = cluster.nodes[0].mqtt().to_string();
                let arguments = ["bench", "--to", &to, "connect", "--clients", &count, "--leave-sessions"];
                let filled = command(&program, &arguments).stdout(Stdio::null()).status().await;
                assert!(filled.expect("failed to run rollcall bench").success(), "the sessions are not all there");
            }
            ScaledResource::Retained => {
                let retaining = (0..FILL_CONCURRENCY).map(async |worker| {
                    let mut client =
                        RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5(format!("f-{worker}"))).await;
                    for number in (worker..count).step_by(FILL_CONCURRENCY) {
                        client.retain(&format!("site/{number}/state"), b"on").await;
                    }
                });
                join_all(retaining).await;
            }
            ScaledResource::Filters => {
                let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &device_options().persistent()).await;
                for number in 0..count {
                    client.subscribe(&format!("filter/{number}/#"), QoS::AtLeastOnce).await;
                }
            }
            ScaledResource::Policies => {
                let policy = |number| {
                    let own = json!({ "effect": "allow", "actions": ["pub", "sub"], "resources": ["plant/${ClientId}/#"], "client_id": format!("device-{number}") });
                    (format!("policies/{number}"), own)
                };
                put_entries(&cluster.nodes[0].api(), count, policy).await;
            }
            ScaledResource::Users => {
                let user = |number| (format!("users/user-{number}"), json!({ "password_hash": PASSWORD_HASH }));
                put_entries(&cluster.nodes[0].api(), count, user).await;
            }
        }
    }
}

async fn put_entries(api: &ApiClient, count: usize, entry: impl Fn(usize) -> (String, serde_json::Value)) {
    let workers = (0..FILL_CONCURRENCY).map(async |worker| {
        for number in (worker..count).step_by(FILL_CONCURRENCY) {
            let (path, body) = entry(number);
            put(api, &path, &body).await;
        }
    });
    join_all(workers).await;
}

async fn put(api: &ApiClient, path: &str, body: &serde_json::Value) {
    let response = api.request(Method::PUT, &format!("/api/v1/{path}"), Some(body)).await.expect("PUT failed");
    assert!(response.status().is_success(), "{path}: {}", response.text().await.unwrap_or_default());
}

/// Returns the options of the measured client, which also owns the subscriptions of the filter scenario.
fn device_options() -> ClientOptions {
    ClientOptions::v5("device-7")
}

/// The clients that perform the measured operations.
struct OperationClients {
    /// The options of the client that connects and disconnects.
    options: ClientOptions,
    subscriber: RawClient,
    publisher: RawClient,
}

impl OperationClients {
    async fn connect(resource: ScaledResource, node: &TestNode) -> Self {
        let options = device_options();
        let options = if matches!(resource, ScaledResource::Filters) { options.persistent() } else { options };
        let options =
            if matches!(resource, ScaledResource::Users) { options.credentials("user-7", PASSWORD) } else { options };
        let mut subscriber = RawClient::connect(node.mqtt(), &options).await;
        subscriber.subscribe(TOPIC, QoS::AtLeastOnce).await;
        let publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("publisher")).await;
        OperationClients { options: ClientOptions { client_id: "device-8".into(), ..options }, subscriber, publisher }
    }
}

impl MeasuredOperation {
    fn name(self) -> &'static str {
        match self {
            MeasuredOperation::Connect => "a client connects and disconnects",
            MeasuredOperation::Publish => "a message, QoS 1",
            MeasuredOperation::Subscribe => "SUBSCRIBE and UNSUBSCRIBE",
            MeasuredOperation::Retain => "a message is retained",
            MeasuredOperation::FindRetained => "a subscriber gets a retained message",
            MeasuredOperation::SetPolicy => "a policy changes",
            MeasuredOperation::SetUser => "a user is new",
        }
    }

    /// Returns the node's CPU time per operation, in microseconds.
    async fn measure(self, node: &TestNode, clients: &mut OperationClients, round: usize) -> f64 {
        let before = cpu_time(node.pid());
        for number in 0..OPERATIONS_PER_ROUND {
            self.perform(node, clients, round * OPERATIONS_PER_ROUND + number).await;
        }
        (cpu_time(node.pid()) - before).as_secs_f64() * 1e6 / OPERATIONS_PER_ROUND as f64
    }

    async fn perform(
        self,
        node: &TestNode,
        OperationClients { options, subscriber, publisher }: &mut OperationClients,
        number: usize,
    ) {
        match self {
            MeasuredOperation::Publish => {
                publisher.publish(TOPIC, b"on", QoS::AtLeastOnce).await;
                subscriber.next_message(MESSAGE_TIMEOUT).await;
            }
            MeasuredOperation::Subscribe => {
                subscriber.subscribe("plant/device-7/new", QoS::AtLeastOnce).await;
                subscriber.unsubscribe("plant/device-7/new").await;
            }
            MeasuredOperation::Retain => publisher.retain(&format!("site/{number}/state"), b"off").await,
            MeasuredOperation::FindRetained => {
                let filter = format!("site/{number}/state");
                subscriber.subscribe(&filter, QoS::AtLeastOnce).await;
                subscriber.next_message(MESSAGE_TIMEOUT).await;
                subscriber.unsubscribe(&filter).await;
            }
            MeasuredOperation::SetPolicy => {
                let name = format!("other-{number}");
                let policy =
                    json!({ "effect": "deny", "actions": ["pub"], "resources": ["closed/#"], "client_id": name });
                put(&node.api(), "policies/new", &policy).await;
            }
            MeasuredOperation::SetUser => {
                put(&node.api(), &format!("users/new-{number}"), &json!({ "password_hash": PASSWORD_HASH })).await
            }
            MeasuredOperation::Connect => RawClient::connect(node.mqtt(), &*options).await.disconnect().await,
        }
    }
}

impl GrowthScenario {
    async fn start_filled_node(&self, count: usize) -> (TestCluster, OperationClients) {
        let cluster = TestCluster::start(1).await;
        self.resource.fill(&cluster, count).await;
        let clients = OperationClients::connect(self.resource, &cluster.nodes[0]).await;
        (cluster, clients)
    }

    /// Returns, for each operation, the median ratio of its cost with ten times the state to its base cost.
    async fn measure(&self) -> Vec<f64> {
        let mut sides =
            [self.start_filled_node(self.base_count).await, self.start_filled_node(self.base_count * 10).await];
        sleep(SETTLE_TIME).await;
        let mut measured = Vec::new();
        for operation in self.operations {
            let mut ratios = Vec::new();
            // Round 0 is a warm-up.
            for round in 0..=MEASURED_ROUNDS {
                let [(base, clients), (more, other_clients)] = &mut sides;
                let cost = operation.measure(&base.nodes[0], clients, round).await;
                let more = operation.measure(&more.nodes[0], other_clients, round).await;
                if round > 0 {
                    ratios.push(more / cost);
                }
            }
            ratios.sort_unstable_by(f64::total_cmp);
            measured.push(ratios[MEASURED_ROUNDS / 2]);
        }
        measured
    }
}

#[tokio::main]
pub async fn run(arguments: GrowthArgs) -> ExitCode {
    let mut table = "| There are | | costs with ten times as many |\n|---|---|--:|\n".to_owned();
    let mut grows = false;
    for scenario in
        GROWTH_SCENARIOS.iter().filter(|scenario| arguments.only.as_ref().is_none_or(|only| only == scenario.name))
    {
        for (operation, ratio) in scenario.operations.iter().zip(scenario.measure().await) {
            grows |= ratio > MAX_COST_RATIO;
            let line = format!("| {} {} | {} | {ratio:.2}× |\n", scenario.base_count, scenario.name, operation.name());
            eprint!("{line}");
            table += &line;
        }
    }
    println!("{table}");
    if grows { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
