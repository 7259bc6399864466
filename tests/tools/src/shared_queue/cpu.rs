//! Compares the CPU time per message and the latency of four queues at the same fixed rate.
//!
//! Each measurement starts a new cluster. It counts the CPU time of all nodes from the first message after a warm-up
//! until the last is consumed. Connecting is therefore excluded, and the nodes' background work is included.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};
use rollcall_testkit::bench::PeerDirectory;
use rollcall_testkit::statistics::median;

use super::deliveries::{DeliveryCounts, PAYLOAD_BYTES};
use super::queue::BenchQueue;
use super::{NODE_COUNT, nats, rabbitmq, rollcall};

const MIN_WARM_UP_SECONDS: u32 = 3;
/// A row whose rate is below this fraction of the requested one gets a warning.
const MIN_RATE_FRACTION: f64 = 0.95;

/// The rows of the table, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum QueueKind {
    Group,
    Session,
    Rabbitmq,
    Nats,
}

impl QueueKind {
    fn is_rollcall(self) -> bool {
        matches!(self, Self::Group | Self::Session)
    }
}

#[derive(Debug, Args)]
pub struct CpuBenchmark {
    /// The rows to measure.
    #[arg(long, value_delimiter = ',', default_value = "group,session,rabbitmq,nats")]
    only: Vec<QueueKind>,
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    publishers: u32,
    /// Messages per second from all publishers together.
    #[arg(long, default_value_t = 4_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// The length of one measurement.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// How often Rollcall's rows are measured, in alternation. Consumers move to the next node in each round.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// How often the other brokers are measured, if that is less than `--rounds`.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    peer_rounds: u16,
    /// The directory that `tests/peers/install-queues.sh` has filled.
    #[arg(long, value_name = "DIRECTORY", required_unless_present = "only")]
    peers: Option<PeerDirectory>,
}

/// The result of one round for one queue.
struct CpuMeasurement {
    label: String,
    micros_per_message: f64,
    messages_per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// The deliveries, including those of the warm-up.
    deliveries: DeliveryCounts,
}

impl CpuBenchmark {
    /// Measures the selected rows and prints the table.
    pub async fn run(&self) {
        let needs_peers = !self.only.iter().all(|kind| kind.is_rollcall());
        assert!(!needs_peers || self.peers.is_some(), "RabbitMQ and NATS need --peers");
        let mut rows: BTreeMap<QueueKind, Vec<CpuMeasurement>> = BTreeMap::new();
        for round in 0..self.rounds {
            for &kind in self.only.iter().filter(|kind| kind.is_rollcall() || round < self.peer_rounds) {
                let measurement = self.measure(self.start(kind, round.into()).await).await;
                let CpuMeasurement { label, micros_per_message, messages_per_second, deliveries, .. } = &measurement;
                eprintln!("{label}, round {}: {micros_per_message:.0} µs at {messages_per_second:.0}/s", round + 1);
                if *messages_per_second < f64::from(self.rate) * MIN_RATE_FRACTION {
                    eprintln!("warning: {label} did not reach the rate, so its cost is not comparable");
                }
                // The other brokers promise no order among several consumers.
                assert!(!kind.is_rollcall() || deliveries.out_of_order == 0, "{label}: {deliveries:?}");
                rows.entry(kind).or_default().push(measurement);
            }
        }
        self.print_table(&rows);
    }

    fn peers_dir(&self) -> &PeerDirectory {
        self.peers.as_ref().expect("RabbitMQ and NATS need --peers")
    }

    async fn start(&self, kind: QueueKind, round: usize) -> BenchQueue {
        match kind {
            QueueKind::Group => {
                let mut queue = rollcall::start_group(&[]).await;
                rollcall::join_members(&mut queue, round).await;
                queue
            }
            QueueKind::Session => rollcall::start_session(round).await,
            QueueKind::Rabbitmq => rabbitmq::start_quorum_queue(self.peers_dir()).await,
            QueueKind::Nats => nats::start_work_queue(self.peers_dir()).await,
        }
    }

    async fn measure(&self, queue: BenchQueue) -> CpuMeasurement {
        let mut publishers = queue.connect_publishers(self.publishers).await;
        let interval = Duration::from_secs(1) / self.rate;
        // Every publisher sends in the warm-up, because brokers set up state for a connection's first message.
        publishers.publish(self.publishers.max(self.rate * MIN_WARM_UP_SECONDS), interval).await;
        queue.deliveries.wait_for_all(publishers.acknowledged()).await;
        queue.deliveries.take_latencies();

        let messages = self.rate * self.seconds;
        let cpu_time_before = queue.broker.cpu_time();
        let started = Instant::now();
        publishers.publish(messages, interval).await;
        let deliveries = queue.deliveries.wait_for_all(publishers.acknowledged()).await;
        let cpu_time = queue.broker.cpu_time() - cpu_time_before;
        let latencies = queue.deliveries.take_latencies();
        CpuMeasurement {
            label: queue.label.clone(),
            micros_per_message: cpu_time.as_secs_f64() * 1e6 / f64::from(messages),
            messages_per_second: f64::from(messages) / started.elapsed().as_secs_f64(),
            p50_ms: latencies.quantile(0.5).as_secs_f64() * 1e3,
            p99_ms: latencies.quantile(0.99).as_secs_f64() * 1e3,
            deliveries,
        }
    }

    fn print_table(&self, rows: &BTreeMap<QueueKind, Vec<CpuMeasurement>>) {
        let Self { publishers, rate, seconds, .. } = self;
        println!(
            "{publishers} publishers, {rate} messages of {PAYLOAD_BYTES} bytes a second for {seconds} s, {NODE_COUNT} nodes\n"
        );
        println!(
            "| Queue | CPU µs per message | Ratio | Rounds | p50, ms | p99, ms | Messages a second | Duplicates | Out of order |"
        );
        println!("|---|--:|--:|--:|--:|--:|--:|--:|--:|");
        let mut baseline = None;
        for rounds in rows.values() {
            let label = &rounds[0].label;
            let cost = median(rounds.iter().map(|round| round.micros_per_message));
            let ratio = cost / *baseline.get_or_insert(cost);
            let costs: Vec<String> = rounds.iter().map(|round| format!("{:.0}", round.micros_per_message)).collect();
            let costs = costs.join(", ");
            let rate = median(rounds.iter().map(|round| round.messages_per_second));
            let p50 = median(rounds.iter().map(|round| round.p50_ms));
            let p99 = median(rounds.iter().map(|round| round.p99_ms));
            let duplicates: u64 = rounds.iter().map(|round| round.deliveries.duplicates).sum();
            let out_of_order: u64 = rounds.iter().map(|round| round.deliveries.out_of_order).sum();
            println!(
                "| {label} | {cost:.0} | {ratio:.2}× | {costs} | {p50:.1} | {p99:.1} | {rate:.0} | {duplicates} | {out_of_order} |"
            );
        }
        println!("\nEvery acknowledged message was consumed.");
    }
}
