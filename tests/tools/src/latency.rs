//! Measures the latency of live and stored messages at rising rates, until each broker no longer keeps up.

mod plot;

use std::path::PathBuf;

use clap::Args;
use rollcall_testkit::bench::raise_open_file_limit;

use crate::bench::contestants::Contestant;
use crate::bench::measurement::WorkloadRun;
use crate::bench::workloads::{P50, P99, RECEIVE_RATE, WorkloadMetric, tcp_workload};
use crate::bench::{BrokerSelection, disk};

/// The messages per second of all publishers together.
const MESSAGE_RATES: [u32; 12] = [100, 200, 400, 600, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 100_000];
/// NATS and RabbitMQ cannot serve many more persistent subscribers on two cores.
const CLIENT_PAIR_COUNT: u32 = 100;
/// A broker keeps up if it delivers this share of the rate.
const MIN_DELIVERED_SHARE: f64 = 0.9;

/// The latency of messages at rising rates, beside other brokers.
#[derive(Debug, Args)]
pub struct LatencyArgs {
    #[command(flatten)]
    selection: BrokerSelection,
    /// Write the plot to this SVG file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

/// The results of one broker, for live or for stored messages.
pub struct LatencyCurve {
    pub broker: &'static str,
    pub is_stored: bool,
    /// One for each rate at which the broker has kept up.
    pub points: Vec<LatencyPoint>,
}

#[derive(Clone, Copy)]
pub struct LatencyPoint {
    pub rate: u32,
    pub p50_ms: f64,
    pub p99_ms: f64,
    cpu_us: f64,
}

impl LatencyArgs {
    /// Returns the round with the median p50, or `None` if the broker has failed to keep up in any round.
    async fn measure(&self, contestant: &Contestant, is_stored: bool, rate: u32) -> Option<LatencyPoint> {
        let persistent = if is_stored { " --persistent --concurrency 1" } else { "" };
        let each = rate / CLIENT_PAIR_COUNT;
        let bench_args = format!("fleet --publishers {CLIENT_PAIR_COUNT} --rate {each} --time 2s{persistent}");
        let workload = tcp_workload("latency", bench_args.leak(), &[]);
        let mut rounds = Vec::new();
        for _ in 0..self.selection.rounds {
            let broker = contestant.start(&workload, &self.selection).await;
            let run = WorkloadRun::start(self.selection.generator(), &workload, broker).await?;
            if run.delivery_errors().is_some() || run.value(RECEIVE_RATE)? < f64::from(rate) * MIN_DELIVERED_SHARE {
                return None;
            }
            let cpu_us = run.value(WorkloadMetric::Cpu)?;
            rounds.push(LatencyPoint { rate, p50_ms: run.value(P50)?, p99_ms: run.value(P99)?, cpu_us });
        }
        rounds.sort_unstable_by(|one, other| one.p50_ms.total_cmp(&other.p50_ms));
        rounds.get(rounds.len() / 2).copied()
    }
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: LatencyArgs) {
    raise_open_file_limit();
    println!("This machine's disk takes {:.2} ms for a sync.\n", disk::median_sync_time().as_secs_f64() * 1e3);
    println!("| Broker | Messages | A second | p50, ms | p99, ms | CPU µs each |\n|---|---|--:|--:|--:|--:|");
    let mut curves = Vec::new();
    for (is_stored, kind) in [(false, "live"), (true, "stored")] {
        for contestant in arguments.selection.contestants() {
            let mut points = Vec::new();
            for rate in MESSAGE_RATES {
                let Some(point) = arguments.measure(contestant, is_stored, rate).await else { break };
                let LatencyPoint { p50_ms, p99_ms, cpu_us, .. } = point;
                println!("| {} | {kind} | {rate} | {p50_ms:.2} | {p99_ms:.2} | {cpu_us:.0} |", contestant.name);
                points.push(point);
            }
            curves.push(LatencyCurve { broker: contestant.name, is_stored, points });
        }
    }
    if let Some(file) = &arguments.plot {
        std::fs::write(file, plot::render(&curves)).expect("failed to write the plot");
    }
}
