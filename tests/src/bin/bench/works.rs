//! What the brokers are made to do, and what is told of it.

use std::process::Stdio;
use std::time::Duration;

use rollcall_tests::bench::Broker;
use rollcall_tests::binary::rollcall;
use rollcall_tests::external::command;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

pub struct Work {
    pub name: &'static str,
    /// The arguments of `rollcall bench`.
    load: &'static str,
    is_secured: bool,
    pub figures: &'static [Figure],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    /// Microseconds of the broker's CPU time for each of what the load generator counts by this name.
    Cpu(&'static str),
    /// Bytes of the broker's memory for each client.
    Memory,
    /// What the broker's CPU time is of one core while the clients are silent.
    Idle,
    /// What the load generator says, and how it is called in the table.
    Said(&'static str, &'static str),
}

use Figure::{Cpu, Idle, Memory, Said};

const MESSAGES: &[Figure] = &[Cpu("received"), Said("received_per_second", "a second")];
const CONNECTS: &[Figure] = &[Cpu("clients"), Said("per_second", "a second"), Memory, Idle];

pub const WORKS: [Work; 12] = [
    plain("10,000 clients connect", "connect --clients 10000 --at-once 1000 --stay 1h", CONNECTS),
    Work {
        name: "10,000 clients connect by TLS",
        load: "connect --clients 10000 --at-once 100 --stay 1h",
        is_secured: true,
        figures: CONNECTS,
    },
    plain(
        "5,000 clients are taken over at once",
        "takeover --clients 5000",
        &[Said("all_older_closed_s", "seconds"), Cpu("clients")],
    ),
    plain(
        "50 pairs, QoS 0, 256 B",
        "publish --shape pairs --clients 50 --qos 0 --size 256 --rate 0 --time 2s",
        MESSAGES,
    ),
    plain(
        "50 pairs, QoS 1, 256 B",
        "publish --shape pairs --clients 50 --qos 1 --size 256 --rate 0 --time 2s",
        MESSAGES,
    ),
    plain("10 to 1, QoS 0, 64 B", "publish --shape fan-in --clients 10 --qos 0 --rate 0 --time 2s", MESSAGES),
    plain("10 to 1, QoS 1, 64 B", "publish --shape fan-in --clients 10 --qos 1 --rate 0 --time 2s", MESSAGES),
    plain("1 to 500, QoS 0, 64 B", "publish --shape fan-out --clients 500 --qos 0 --rate 0 --time 6s", MESSAGES),
    plain(
        "50 pairs, QoS 1, 4,000 messages a second",
        "publish --shape pairs --clients 50 --qos 1 --size 256 --rate 80 --time 3s",
        &[Said("p50_ms", "p50, ms"), Said("p99_ms", "p99, ms"), Cpu("received")],
    ),
    plain(
        "100,000 messages for 20 absent sessions, QoS 1",
        "queue --sessions 20 --messages 5000 --inflight 100",
        &[Said("queued_per_second", "queued a second"), Said("taken_per_second", "taken a second"), Cpu("messages")],
    ),
    plain(
        "50,000 messages for one absent session, QoS 1",
        "queue --sessions 1 --messages 50000 --inflight 1000",
        &[Said("queued_per_second", "queued a second"), Cpu("messages")],
    ),
    plain(
        "500 messages one by one for an absent session, QoS 1",
        "queue --sessions 1 --messages 500 --inflight 1",
        &[Said("queued_per_second", "queued a second")],
    ),
];

const fn plain(name: &'static str, load: &'static str, figures: &'static [Figure]) -> Work {
    Work { name, load, is_secured: false, figures }
}

/// The slowest of the brokers with the longest of the works.
const LIMIT: Duration = Duration::from_secs(120);
/// For memory to be given back that was needed to connect.
const SETTLE: Duration = Duration::from_secs(1);
/// Until the clients count as silent, and how long they are watched then.
const SILENCE: Duration = Duration::from_secs(15);
const WATCHED: Duration = Duration::from_secs(10);

struct Run {
    said: Value,
    /// The broker's CPU time during the run, and bytes of its memory before it.
    cpu: Duration,
    empty: u64,
    /// Clients that stay are connected until this is dropped.
    generator: Child,
}

impl Figure {
    pub fn unit(self) -> &'static str {
        match self {
            Cpu(_) => "CPU µs each",
            Memory => "bytes each",
            Idle => "silent: % of a core",
            Said(_, unit) => unit,
        }
    }
}

impl Work {
    /// That is of a broker which has just started.
    pub fn tells_memory(&self) -> bool {
        self.figures.contains(&Memory)
    }

    /// `None` where the broker cannot do it.
    pub async fn done_by(&self, broker: &Broker) -> Option<Vec<(Figure, f64)>> {
        // Connecting and subscribing is no cost of the messages: the same clients do that alone first.
        let setup = match self.load.split_once("--time") {
            Some((clients, _)) => self.run(broker, &format!("{clients}--time 0s")).await?.cpu,
            None => Duration::ZERO,
        };
        let Run { said, cpu, empty, generator: _connected } = self.run(broker, self.load).await?;
        let cpu = cpu.saturating_sub(setup);
        let count = |name: &str| said[name].as_f64().unwrap_or_else(|| panic!("{name} in {said}"));
        let wrong = ["lost", "again_or_disordered"].map(|name| said[name].as_u64().unwrap_or(0));
        if wrong != [0, 0] {
            eprintln!("  {} lost, {} again or out of order", wrong[0], wrong[1]);
        }
        if self.tells_memory() {
            sleep(SETTLE).await;
        }
        let memory = broker.memory().saturating_sub(empty);
        let idle = if self.figures.contains(&Idle) { idle(broker).await } else { 0.0 };
        let figure = |figure: &Figure| match *figure {
            Cpu(of) => cpu.as_secs_f64() * 1e6 / count(of).max(1.0),
            Memory => memory as f64 / count("clients"),
            Idle => idle,
            Said(name, _) => count(name),
        };
        Some(self.figures.iter().map(|one| (*one, figure(one))).collect())
    }

    /// Runs `rollcall bench` with these arguments until it has printed its figures.
    async fn run(&self, broker: &Broker, arguments: &str) -> Option<Run> {
        let mut addresses = broker.addresses.clone();
        let mut load = command(&rollcall().display().to_string(), &["bench", "--json", "--patience", "15s"]);
        if self.is_secured {
            let secured = broker.secured.as_ref()?;
            addresses = vec![secured.address];
            load.arg("--ca").arg(secured.ca());
        }
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        load.args(["--to", &addresses.join(",")]).args(arguments.split(' '));
        broker.rest().await;
        let cpu = broker.cpu();
        let empty = broker.memory();
        let mut generator = load.stdout(Stdio::piped()).spawn().expect("the load generator starts");
        let mut lines = BufReader::new(generator.stdout.as_mut()?).lines();
        // What went wrong it has said itself.
        let said = timeout(LIMIT, lines.next_line()).await.ok()?.expect("it prints text")?;
        Some(Run { said: serde_json::from_str(&said).expect("JSON"), cpu: broker.cpu() - cpu, empty, generator })
    }
}

/// In hundredths of one core.
async fn idle(broker: &Broker) -> f64 {
    sleep(SILENCE).await;
    let before = broker.cpu();
    sleep(WATCHED).await;
    (broker.cpu() - before).as_secs_f64() / WATCHED.as_secs_f64() * 100.0
}
