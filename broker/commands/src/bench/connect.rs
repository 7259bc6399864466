//! The `connect` and `takeover` benchmarks: how fast a broker accepts new clients, and clients that reuse a connected
//! client's id.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::{sleep, sleep_until};

use super::client::BenchClient;
use super::cpu::CpuMeter;
use super::error::BenchError;
use super::stats::{LatencySamples, parse_rate_arg, rate_per_second, rounded_seconds};
use super::target::TargetBroker;
use crate::terminal::{parse_duration_arg, progress_bar};

#[derive(Debug, Args)]
pub struct ConnectBenchmark {
    /// How many clients connect
    #[arg(long, default_value_t = 1_000)]
    clients: u32,
    /// How many connect at the same time
    #[arg(long = "concurrency", value_name = "NUMBER", default_value_t = 100)]
    concurrency: usize,
    /// How many clients connect per second, instead of as many as possible
    #[arg(long, value_parser = parse_rate_arg)]
    rate: Option<f64>,
    /// How long the clients stay connected after the results are printed
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration_arg)]
    stay: Duration,
    /// Disconnect each client at once, and leave its persistent session on the broker
    #[arg(long, conflicts_with = "stay")]
    leave_sessions: bool,
}

#[derive(Debug, Args)]
pub struct TakeoverBenchmark {
    /// How many clients are replaced
    #[arg(long, default_value_t = 1_000)]
    clients: u32,
    /// How many of the first clients connect at the same time
    #[arg(long = "concurrency", value_name = "NUMBER", default_value_t = 100)]
    concurrency: usize,
}

/// Connects `clients` clients, at most `concurrency` at a time and at most `rate` per second.
///
/// Returns the open connections (none unless `keep_connected`), the latency of each connect, and the total time.
async fn connect_clients(
    target: &TargetBroker,
    clients: u32,
    concurrency: usize,
    rate: Option<f64>,
    is_clean: bool,
    keep_connected: bool,
) -> Result<(Vec<BenchClient>, LatencySamples, Duration), BenchError> {
    let bar = progress_bar(clients.into(), "{wide_bar} {pos} of {len} clients are connected, {elapsed}");
    let started = Instant::now();
    let connecting = stream::iter(0..clients).map(|number| async move {
        if let Some(rate) = rate {
            sleep_until((started + Duration::from_secs_f64(f64::from(number) / rate)).into()).await;
        }
        let started = Instant::now();
        let client = BenchClient::connect(target, &number.to_string(), is_clean).await?;
        let elapsed = started.elapsed();
        if keep_connected {
            return Ok((Some(client), elapsed));
        }
        client.disconnect().await?;
        Ok::<_, BenchError>((None, elapsed))
    });
    let mut connecting = connecting.buffer_unordered(concurrency.max(1));
    let mut connected = Vec::new();
    let mut latencies = LatencySamples::default();
    while let Some((client, elapsed)) = connecting.try_next().await? {
        connected.extend(client);
        latencies.add(elapsed);
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok((connected, latencies, started.elapsed()))
}

fn build_report(clients: u32, latencies: LatencySamples, elapsed: Duration) -> Value {
    let mut report = json!({ "clients": clients, "seconds": rounded_seconds(elapsed), "per_second": rate_per_second(clients.into(), elapsed) });
    latencies.write_to(&mut report);
    report
}

impl ConnectBenchmark {
    /// Connects the clients, passes the report to `print`, keeps them connected for `--stay`, and disconnects them. The
    /// report comes first so that the broker can be inspected meanwhile.
    pub async fn run_and_print(&self, target: &TargetBroker, print: impl Fn(&Value)) -> Result<(), BenchError> {
        let ConnectBenchmark { clients, concurrency, rate, stay, leave_sessions } = *self;
        let meter = CpuMeter::start(&target.broker_pids)?;
        let (connected, latencies, elapsed) =
            connect_clients(target, clients, concurrency, rate, !leave_sessions, !leave_sessions).await?;
        let cpu = meter.stop()?;
        let mut report = build_report(clients, latencies, elapsed);
        cpu.write_to(&mut report, clients.into());
        print(&report);
        sleep(stay).await;
        stream::iter(connected).map(BenchClient::disconnect).buffer_unordered(concurrency.max(1)).try_collect().await
    }
}

impl TakeoverBenchmark {
    /// Connects the clients, then connects all of them again at the same time, and reports on the second round.
    pub async fn run(&self, target: &Arc<TargetBroker>) -> Result<Value, BenchError> {
        let (older, ..) = connect_clients(target, self.clients, self.concurrency, None, true, true).await?;
        target.start_second_round();
        let closed = older.into_iter().map(|mut client| async move { while client.read_more().await.is_ok() {} });
        let closed =
            tokio::spawn(async move { stream::iter(closed).buffer_unordered(usize::MAX).collect::<()>().await });
        let meter = CpuMeter::start(&target.broker_pids)?;
        let (newer, latencies, elapsed) =
            connect_clients(target, self.clients, self.clients as usize, None, true, true).await?;
        let started = Instant::now();
        let expected = "the older connections' end";
        let timeout_error =
            || BenchError::Timeout { client_id: target.prefix.clone(), expected, timeout: target.response_timeout };
        // The task neither panics nor is aborted.
        let _ = tokio::time::timeout(target.response_timeout, closed).await.map_err(|_| timeout_error())?;
        let mut report = build_report(self.clients, latencies, elapsed);
        report["all_older_closed_s"] = rounded_seconds(elapsed + started.elapsed());
        meter.stop()?.write_to(&mut report, self.clients.into());
        stream::iter(newer)
            .map(BenchClient::disconnect)
            .buffer_unordered(self.concurrency.max(1))
            .try_collect::<()>()
            .await?;
        Ok(report)
    }
}
