//! Whether an operation costs the same however much there is: the processor time that a node needs for it, with the usual number of
//! sessions, retained messages and so on, and with ten times as many. Both nodes run side by side and are measured by turns, since the
//! machine itself is never the same for long. Exits with an error if something costs a fifth more.
//!
//! `cargo build --release -p rollcall && ROLLCALL_BIN=target/release/rollcall cargo run -p rollcall-tests --features tools --bin growth`. Only an optimized
//! program tells something: others check their whole state again and again.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::Parser;
use futures_util::future::join_all;
use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_tests::binary::rollcall;
use rollcall_tests::client::{Options, RawClient};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::external::command;
use rollcall_tests::footprint::cpu;
use rollcall_tests::http::Api;
use rollcall_tests::node::Node;
use rollcall_tests::passage;
use serde_json::json;
use tokio::time::sleep;

#[derive(Debug, Parser)]
#[command(about = "Whether operations cost the same with ten times as much of everything.")]
struct Arguments {
    /// A document whose part between `<!-- growth -->` and `<!-- end -->` is written anew.
    #[arg(long)]
    write: Option<PathBuf>,
    /// Only what grows by this name.
    #[arg(long)]
    only: Option<String>,
}

/// What an operation may cost with ten times as much, as a multiple of what it costs with the usual number.
const MOST: f64 = 1.2;
/// How often each operation is done in a round.
const TIMES: usize = 300;
const ROUNDS: usize = 9;
/// For what a node does after it was filled.
const SETTLE: Duration = Duration::from_secs(10);
const LIMIT: Duration = Duration::from_secs(10);
/// Clients or requests that fill a node at the same time.
const AT_ONCE: usize = 50;
/// A password's hash by argon2id with the least memory and time that there can be: hashing is not what is measured.
const HASH: &str = "$argon2id$v=19$m=8,t=1,p=1$cm9sbGNhbGw$iv20eeHj4edF4eY4I01uOLPEVdV97qHMjp7oKfr9THg";
/// Of the client that is measured.
const TOPIC: &str = "plant/device-7/all";
const PASSWORD: &str = "password";

/// What there may be much of.
#[derive(Clone, Copy)]
enum Many {
    Sessions,
    Retained,
    Filters,
    Policies,
    Users,
}

#[derive(Clone, Copy)]
enum Operation {
    Connect,
    Publish,
    Subscribe,
    Retain,
    FindRetained,
    SetPolicy,
    SetUser,
}

struct Growth {
    many: Many,
    name: &'static str,
    usual: usize,
    operations: &'static [Operation],
}

const GROWTH: [Growth; 5] = [
    Growth {
        many: Many::Sessions,
        name: "sessions",
        usual: 10_000,
        operations: &[Operation::Connect, Operation::Subscribe, Operation::Publish],
    },
    Growth {
        many: Many::Retained,
        name: "retained messages",
        usual: 10_000,
        operations: &[Operation::Retain, Operation::FindRetained, Operation::Publish],
    },
    Growth {
        many: Many::Filters,
        name: "filters of the client",
        usual: 100,
        operations: &[Operation::Subscribe, Operation::Publish],
    },
    Growth {
        many: Many::Policies,
        name: "policies",
        usual: 100,
        operations: &[Operation::Connect, Operation::Subscribe, Operation::Publish, Operation::SetPolicy],
    },
    Growth {
        many: Many::Users,
        name: "users",
        usual: 1_000,
        operations: &[Operation::Connect, Operation::Publish, Operation::SetUser],
    },
];

impl Many {
    async fn fill(self, cluster: &TestCluster, count: usize) {
        match self {
            Many::Sessions => {
                let program = rollcall().display().to_string();
                let count = count.to_string();
                let to = cluster.nodes[0].mqtt().to_string();
                let arguments = ["bench", "--to", &to, "connect", "--clients", &count, "--leave-sessions"];
                let filled = command(&program, &arguments).stdout(Stdio::null()).status().await;
                assert!(filled.expect("it runs").success(), "the sessions are not all there");
            }
            Many::Retained => {
                let retaining = (0..AT_ONCE).map(async |one| {
                    let mut client =
                        RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5(format!("f-{one}"))).await;
                    for number in (one..count).step_by(AT_ONCE) {
                        client.retain(&format!("site/{number}/state"), b"on").await;
                    }
                });
                join_all(retaining).await;
            }
            Many::Filters => {
                let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &client().persistent()).await;
                for number in 0..count {
                    client.subscribe(&format!("filter/{number}/#"), QoS::AtLeastOnce).await;
                }
            }
            Many::Policies => {
                let policy = |number| {
                    let own = json!({ "effect": "allow", "actions": ["pub", "sub"], "resources": ["plant/${ClientId}/#"], "client_id": format!("device-{number}") });
                    (format!("policies/{number}"), own)
                };
                enter(&cluster.nodes[0].api(), count, policy).await;
            }
            Many::Users => {
                let user = |number| (format!("users/user-{number}"), json!({ "password_hash": HASH }));
                enter(&cluster.nodes[0].api(), count, user).await;
            }
        }
    }
}

async fn enter(api: &Api, count: usize, entry: impl Fn(usize) -> (String, serde_json::Value)) {
    let entering = (0..AT_ONCE).map(async |one| {
        for number in (one..count).step_by(AT_ONCE) {
            let (path, body) = entry(number);
            put(api, &path, &body).await;
        }
    });
    join_all(entering).await;
}

async fn put(api: &Api, path: &str, body: &serde_json::Value) {
    let answer = api.request(Method::PUT, &format!("/api/v1/{path}"), Some(body)).await.expect("an answer");
    assert!(answer.status().is_success(), "{path}: {}", answer.text().await.unwrap_or_default());
}

/// One of the many, where they are clients: it has the filters.
fn client() -> Options {
    Options::v5("device-7")
}

/// The clients that an operation is done with.
struct Clients {
    /// Of the one that comes and goes.
    options: Options,
    subscriber: RawClient,
    publisher: RawClient,
}

impl Clients {
    async fn of(many: Many, node: &Node) -> Self {
        let options = client();
        let options = if matches!(many, Many::Filters) { options.persistent() } else { options };
        let options = if matches!(many, Many::Users) { options.user("user-7", PASSWORD) } else { options };
        let mut subscriber = RawClient::connect(node.mqtt(), &options).await;
        subscriber.subscribe(TOPIC, QoS::AtLeastOnce).await;
        let publisher = RawClient::connect(node.mqtt(), &Options::v5("publisher")).await;
        Clients { options: Options { client_id: "device-8".into(), ..options }, subscriber, publisher }
    }
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Connect => "a client connects and disconnects",
            Operation::Publish => "a message, QoS 1",
            Operation::Subscribe => "SUBSCRIBE and UNSUBSCRIBE",
            Operation::Retain => "a message is retained",
            Operation::FindRetained => "a subscriber gets a retained message",
            Operation::SetPolicy => "a policy changes",
            Operation::SetUser => "a user is new",
        }
    }

    /// Microseconds of the node each time.
    async fn measure(self, node: &Node, clients: &mut Clients, round: usize) -> f64 {
        let before = cpu(node.pid());
        for number in 0..TIMES {
            self.perform(node, clients, round * TIMES + number).await;
        }
        (cpu(node.pid()) - before).as_secs_f64() * 1e6 / TIMES as f64
    }

    async fn perform(self, node: &Node, Clients { options, subscriber, publisher }: &mut Clients, number: usize) {
        match self {
            Operation::Publish => {
                publisher.publish(TOPIC, b"on", QoS::AtLeastOnce).await;
                subscriber.message(LIMIT).await;
            }
            Operation::Subscribe => {
                subscriber.subscribe("plant/device-7/new", QoS::AtLeastOnce).await;
                subscriber.unsubscribe("plant/device-7/new").await;
            }
            Operation::Retain => publisher.retain(&format!("site/{number}/state"), b"off").await,
            Operation::FindRetained => {
                let filter = format!("site/{number}/state");
                subscriber.subscribe(&filter, QoS::AtLeastOnce).await;
                subscriber.message(LIMIT).await;
                subscriber.unsubscribe(&filter).await;
            }
            Operation::SetPolicy => {
                let name = format!("other-{number}");
                let policy =
                    json!({ "effect": "deny", "actions": ["pub"], "resources": ["closed/#"], "client_id": name });
                put(&node.api(), "policies/new", &policy).await;
            }
            Operation::SetUser => {
                put(&node.api(), &format!("users/new-{number}"), &json!({ "password_hash": HASH })).await
            }
            Operation::Connect => RawClient::connect(node.mqtt(), &*options).await.disconnect().await,
        }
    }
}

impl Growth {
    async fn side(&self, count: usize) -> (TestCluster, Clients) {
        let cluster = TestCluster::start(1).await;
        self.many.fill(&cluster, count).await;
        let clients = Clients::of(self.many, &cluster.nodes[0]).await;
        (cluster, clients)
    }

    /// How many times as much each operation costs with ten times as many: the middle of the rounds.
    async fn measure(&self) -> Vec<f64> {
        let mut sides = [self.side(self.usual).await, self.side(self.usual * 10).await];
        sleep(SETTLE).await;
        let mut measured = Vec::new();
        for operation in self.operations {
            let mut ratios = Vec::new();
            // The first round is for warmth.
            for round in 0..=ROUNDS {
                let [(usual, clients), (more, other_clients)] = &mut sides;
                let cost = operation.measure(&usual.nodes[0], clients, round).await;
                let more = operation.measure(&more.nodes[0], other_clients, round).await;
                if round > 0 {
                    ratios.push(more / cost);
                }
            }
            ratios.sort_unstable_by(f64::total_cmp);
            measured.push(ratios[ROUNDS / 2]);
        }
        measured
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut table = "| There are | | costs with ten times as many |\n|---|---|--:|\n".to_owned();
    let mut grows = false;
    for growth in GROWTH.iter().filter(|growth| arguments.only.as_ref().is_none_or(|only| only == growth.name)) {
        for (operation, ratio) in growth.operations.iter().zip(growth.measure().await) {
            grows |= ratio > MOST;
            let line = format!("| {} {} | {} | {ratio:.2}× |\n", growth.usual, growth.name, operation.name());
            eprint!("{line}");
            table += &line;
        }
    }
    println!("{table}");
    if let Some(document) = &arguments.write {
        passage::rewrite(document, "growth", &table);
    }
    if grows { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
