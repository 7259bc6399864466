//! What the brokers are made to do, and what is told of it.

use std::process::Stdio;
use std::time::Duration;

use rollcall_tests::bench::BenchBroker;
use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::external::command;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

pub struct Workload {
    pub name: &'static str,
    /// The arguments of `rollcall bench`.
    bench_args: &'static str,
    uses_tls: bool,
    pub metrics: &'static [WorkloadMetric],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WorkloadMetric {
    /// Microseconds of the broker's CPU time for each of what the load generator counts by this name.
    Cpu(&'static str),
    /// Bytes of the broker's memory for each client.
    Memory,
    /// What the broker's CPU time is of one core while the clients are silent.
    Idle,
    /// What the load generator says, and how it is called in the table.
    Reported(&'static str, &'static str),
}

use WorkloadMetric::{Cpu, Idle, Memory, Reported};

const MESSAGE_METRICS: &[WorkloadMetric] = &[Cpu("received"), Reported("received_per_second", "a second")];
const CONNECT_METRICS: &[WorkloadMetric] = &[Cpu("clients"), Reported("per_second", "a second"), Memory, Idle];

pub const WORKLOADS: [Workload; 12] = [
    tcp_workload("10,000 clients connect", "connect --clients 10000 --at-once 1000 --stay 1h", CONNECT_METRICS),
    Workload {
        name: "10,000 clients connect by TLS",
        bench_args: "connect --clients 10000 --at-once 100 --stay 1h",
        uses_tls: true,
        metrics: CONNECT_METRICS,
    },
    tcp_workload(
        "5,000 clients are taken over at once",
        "takeover --clients 5000",
        &[Reported("all_older_closed_s", "seconds"), Cpu("clients")],
    ),
    tcp_workload(
        "50 pairs, QoS 0, 256 B",
        "publish --shape pairs --clients 50 --qos 0 --size 256 --rate 0 --time 2s",
        MESSAGE_METRICS,
    ),
    tcp_workload(
        "50 pairs, QoS 1, 256 B",
        "publish --shape pairs --clients 50 --qos 1 --size 256 --rate 0 --time 2s",
        MESSAGE_METRICS,
    ),
    tcp_workload("10 to 1, QoS 0, 64 B", "publish --shape fan-in --clients 10 --qos 0 --rate 0 --time 2s", MESSAGE_METRICS),
    tcp_workload("10 to 1, QoS 1, 64 B", "publish --shape fan-in --clients 10 --qos 1 --rate 0 --time 2s", MESSAGE_METRICS),
    tcp_workload("1 to 500, QoS 0, 64 B", "publish --shape fan-out --clients 500 --qos 0 --rate 0 --time 6s", MESSAGE_METRICS),
    tcp_workload(
        "50 pairs, QoS 1, 4,000 messages a second",
        "publish --shape pairs --clients 50 --qos 1 --size 256 --rate 80 --time 3s",
        &[Reported("p50_ms", "p50, ms"), Reported("p99_ms", "p99, ms"), Cpu("received")],
    ),
    tcp_workload(
        "100,000 messages for 20 absent sessions, QoS 1",
        "queue --sessions 20 --messages 5000 --inflight 100",
        &[Reported("queued_per_second", "queued a second"), Reported("taken_per_second", "taken a second"), Cpu("messages")],
    ),
    tcp_workload(
        "50,000 messages for one absent session, QoS 1",
        "queue --sessions 1 --messages 50000 --inflight 1000",
        &[Reported("queued_per_second", "queued a second"), Cpu("messages")],
    ),
    tcp_workload(
        "500 messages one by one for an absent session, QoS 1",
        "queue --sessions 1 --messages 500 --inflight 1",
        &[Reported("queued_per_second", "queued a second")],
    ),
];

const fn tcp_workload(name: &'static str, bench_args: &'static str, metrics: &'static [WorkloadMetric]) -> Workload {
    Workload { name, bench_args, uses_tls: false, metrics }
}

/// The slowest of the brokers with the longest of the works.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// For memory to be given back that was needed to connect.
const MEMORY_SETTLE_TIME: Duration = Duration::from_secs(1);
/// Until the clients count as silent, and how long they are watched then.
const IDLE_SETTLE_TIME: Duration = Duration::from_secs(15);
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(10);

struct WorkloadRun {
    report: Value,
    /// The broker's CPU time during the run, and bytes of its memory before it.
    cpu: Duration,
    baseline_memory_bytes: u64,
    /// Clients that stay are connected until this is dropped.
    generator: Child,
}

impl WorkloadMetric {
    pub fn unit(self) -> &'static str {
        match self {
            Cpu(_) => "CPU µs each",
            Memory => "bytes each",
            Idle => "silent: % of a core",
            Reported(_, unit) => unit,
        }
    }
}

impl Workload {
    /// That is of a broker which has just started.
    pub fn measures_memory(&self) -> bool {
        self.metrics.contains(&Memory)
    }

    /// `None` where the broker cannot do it.
    pub async fn measure(&self, broker: &BenchBroker) -> Option<Vec<(WorkloadMetric, f64)>> {
        // Connecting and subscribing is no cost of the messages: the same clients do that alone first.
        let setup = match self.bench_args.split_once("--time") {
            Some((clients, _)) => self.run(broker, &format!("{clients}--time 0s")).await?.cpu,
            None => Duration::ZERO,
        };
        let WorkloadRun { report, cpu, baseline_memory_bytes, generator: _connected } = self.run(broker, self.bench_args).await?;
        let cpu = cpu.saturating_sub(setup);
        let count = |name: &str| report[name].as_f64().unwrap_or_else(|| panic!("{name} in {report}"));
        let errors = ["lost", "again_or_disordered"].map(|name| report[name].as_u64().unwrap_or(0));
        if errors != [0, 0] {
            eprintln!("  {} lost, {} again or out of order", errors[0], errors[1]);
        }
        if self.measures_memory() {
            sleep(MEMORY_SETTLE_TIME).await;
        }
        let memory = broker.resident_memory_bytes().saturating_sub(baseline_memory_bytes);
        let idle = if self.metrics.contains(&Idle) { idle_cpu_percent(broker).await } else { 0.0 };
        let metric = |metric: &WorkloadMetric| match *metric {
            Cpu(of) => cpu.as_secs_f64() * 1e6 / count(of).max(1.0),
            Memory => memory as f64 / count("clients"),
            Idle => idle,
            Reported(name, _) => count(name),
        };
        Some(self.metrics.iter().map(|requested| (*requested, metric(requested))).collect())
    }

    /// Runs `rollcall bench` with these arguments until it has printed its figures.
    async fn run(&self, broker: &BenchBroker, arguments: &str) -> Option<WorkloadRun> {
        let mut addresses = broker.addresses.clone();
        let mut bench_args = command(&rollcall_binary().display().to_string(), &["bench", "--json", "--patience", "15s"]);
        if self.uses_tls {
            let tls = broker.tls.as_ref()?;
            addresses = vec![tls.address];
            bench_args.arg("--ca").arg(tls.ca_path());
        }
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        bench_args.args(["--to", &addresses.join(",")]).args(arguments.split(' '));
        broker.wait_until_idle().await;
        let cpu = broker.cpu_time();
        let baseline_memory_bytes = broker.resident_memory_bytes();
        let mut generator = bench_args.stdout(Stdio::piped()).spawn().expect("the load generator starts");
        let mut lines = BufReader::new(generator.stdout.as_mut()?).lines();
        // What went wrong it has said itself.
        let report = timeout(WORKLOAD_TIMEOUT, lines.next_line()).await.ok()?.expect("it prints text")?;
        Some(WorkloadRun { report: serde_json::from_str(&report).expect("JSON"), cpu: broker.cpu_time() - cpu, baseline_memory_bytes, generator })
    }
}

/// In hundredths of one core.
async fn idle_cpu_percent(broker: &BenchBroker) -> f64 {
    sleep(IDLE_SETTLE_TIME).await;
    let before = broker.cpu_time();
    sleep(IDLE_MEASUREMENT_TIME).await;
    (broker.cpu_time() - before).as_secs_f64() / IDLE_MEASUREMENT_TIME.as_secs_f64() * 100.0
}
