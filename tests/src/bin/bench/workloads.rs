//! The workloads of the comparison, and the metrics that are measured for each.

use std::process::Stdio;
use std::time::Duration;

use rollcall_tests::bench::BenchBroker;
use rollcall_tests::binary::rollcall_binary;
use rollcall_tests::external::command;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

/// One invocation of `rollcall bench`, with the metrics to report.
pub struct Workload {
    pub name: &'static str,
    /// The arguments of `rollcall bench`.
    bench_args: &'static str,
    uses_tls: bool,
    pub metrics: &'static [WorkloadMetric],
}

/// A row of a workload in the comparison table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WorkloadMetric {
    /// The broker's CPU time in microseconds, divided by this field of the load generator's report.
    Cpu(&'static str),
    /// The broker's memory per client, in bytes.
    Memory,
    /// The broker's CPU usage while all clients are idle, in percent of one core.
    Idle,
    /// A field of the load generator's report, and its label in the table.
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
    tcp_workload(
        "10 to 1, QoS 0, 64 B",
        "publish --shape fan-in --clients 10 --qos 0 --rate 0 --time 2s",
        MESSAGE_METRICS,
    ),
    tcp_workload(
        "10 to 1, QoS 1, 64 B",
        "publish --shape fan-in --clients 10 --qos 1 --rate 0 --time 2s",
        MESSAGE_METRICS,
    ),
    tcp_workload(
        "1 to 500, QoS 0, 64 B",
        "publish --shape fan-out --clients 500 --qos 0 --rate 0 --time 6s",
        MESSAGE_METRICS,
    ),
    tcp_workload(
        "50 pairs, QoS 1, 4,000 messages a second",
        "publish --shape pairs --clients 50 --qos 1 --size 256 --rate 80 --time 3s",
        &[Reported("p50_ms", "p50, ms"), Reported("p99_ms", "p99, ms"), Cpu("received")],
    ),
    tcp_workload(
        "100,000 messages for 20 absent sessions, QoS 1",
        "queue --sessions 20 --messages 5000 --inflight 100",
        &[
            Reported("queued_per_second", "queued a second"),
            Reported("taken_per_second", "taken a second"),
            Cpu("messages"),
        ],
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

/// How long the load generator may take to print its report: enough for the longest workload on the slowest broker.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before memory is measured, in which the broker releases what it needed only for connecting.
const MEMORY_SETTLE_TIME: Duration = Duration::from_secs(1);
/// How long the clients are idle before the idle CPU usage is measured.
const IDLE_SETTLE_TIME: Duration = Duration::from_secs(15);
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(10);

/// The results of one invocation of the load generator.
struct WorkloadRun {
    report: Value,
    /// The broker's CPU time during the run.
    cpu: Duration,
    baseline_memory_bytes: u64,
    /// With `--stay`, the clients remain connected until this is dropped.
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
    /// Returns whether the workload measures memory, which needs a freshly started broker.
    pub fn measures_memory(&self) -> bool {
        self.metrics.contains(&Memory)
    }

    /// Runs the workload and returns its metrics, or `None` if the broker cannot run it.
    pub async fn measure(&self, broker: &BenchBroker) -> Option<Vec<(WorkloadMetric, f64)>> {
        // Connecting and subscribing must not count as a cost of the messages, so measure that alone first and subtract
        // it.
        let setup = match self.bench_args.split_once("--time") {
            Some((clients, _)) => self.run(broker, &format!("{clients}--time 0s")).await?.cpu,
            None => Duration::ZERO,
        };
        let WorkloadRun { report, cpu, baseline_memory_bytes, generator: _connected } =
            self.run(broker, self.bench_args).await?;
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
            Cpu(field) => cpu.as_secs_f64() * 1e6 / count(field).max(1.0),
            Memory => memory as f64 / count("clients"),
            Idle => idle,
            Reported(name, _) => count(name),
        };
        Some(self.metrics.iter().map(|requested| (*requested, metric(requested))).collect())
    }

    /// Runs `rollcall bench` with these arguments until it has printed its report.
    async fn run(&self, broker: &BenchBroker, arguments: &str) -> Option<WorkloadRun> {
        let mut addresses = broker.addresses.clone();
        let mut bench_args =
            command(&rollcall_binary().display().to_string(), &["bench", "--json", "--patience", "15s"]);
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
        let mut generator = bench_args.stdout(Stdio::piped()).spawn().expect("failed to start rollcall bench");
        let mut lines = BufReader::new(generator.stdout.as_mut()?).lines();
        // If the load generator fails, it has printed the error itself.
        let report = timeout(WORKLOAD_TIMEOUT, lines.next_line()).await.ok()?.expect("failed to read the report")?;
        Some(WorkloadRun {
            report: serde_json::from_str(&report).expect("the report is not JSON"),
            cpu: broker.cpu_time() - cpu,
            baseline_memory_bytes,
            generator,
        })
    }
}

/// Measures the broker's CPU usage with idle clients, in percent of one core.
async fn idle_cpu_percent(broker: &BenchBroker) -> f64 {
    sleep(IDLE_SETTLE_TIME).await;
    let before = broker.cpu_time();
    sleep(IDLE_MEASUREMENT_TIME).await;
    (broker.cpu_time() - before).as_secs_f64() / IDLE_MEASUREMENT_TIME.as_secs_f64() * 100.0
}
