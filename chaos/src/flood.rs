//! The `flood` command: sends thousands of invalid logins per second from one address. Clients from another address
//! must hardly be slowed down, and the number of refusal events must stay bounded.

mod invalid_logins;
mod valid_logins;

use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::Args;
use rollcall_harness::statistics::percentile;

use crate::check::fail_on_violations;
use crate::cluster::ProcessCluster;
use crate::flood::invalid_logins::{FLOOD_SOURCE_ADDRESS, FloodCounts};
use crate::flood::valid_logins::{LoginResults, ValidUsers};
use crate::gather;
use crate::options::ClusterArgs;
use crate::run::format_percentiles;

/// How many events for refused connections a node logs in a burst, by default.
const REFUSAL_EVENT_BURST: u64 = 1_000;
/// How many events for refused connections a node logs per second after the burst, by default.
const REFUSAL_EVENTS_PER_SECOND: u64 = 100;
const DROPPED_EVENTS_METRIC: &str = "rollcall_refusal_events_dropped_total";
/// How many wrong passwords from one address a node hashes in a burst, by default. An uncached valid login may wait
/// behind them.
const FAILED_LOGIN_BURST: u32 = 20;
/// How long the check waits for the next refusal to be logged or counted as dropped. A slow cluster commits the events late.
const ACCOUNTING_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct FloodArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Duration of the flood, and of the baseline measurement before it, in seconds.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u16).range(2..))]
    seconds: u16,
    /// Invalid logins per second, over all nodes.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(100..))]
    rate: u32,
    /// Use the cheapest password hash, for machines that the flood alone saturates.
    #[arg(long)]
    light: bool,
    /// Milliseconds that the flood may add to the 99th percentile of valid logins.
    #[arg(long, default_value_t = 100)]
    max_slowdown_ms: u64,
}

/// Runs the `flood` command.
///
/// # Errors
/// Fails if valid logins are slowed down, an invalid one is accepted, or too many refusals are logged.
pub async fn run(arguments: &FloodArgs) -> anyhow::Result<()> {
    let settings = arguments.options.settings(&[]);
    let cluster = ProcessCluster::start(&arguments.options.setup(&settings)).await?;
    let result = measure(&cluster, arguments).await.and_then(|violations| fail_on_violations(&violations));
    cluster.finish(result)
}

async fn measure(cluster: &ProcessCluster, arguments: &FloodArgs) -> anyhow::Result<Vec<String>> {
    let duration = Duration::from_secs(arguments.seconds.into());
    let good = ValidUsers::create(cluster, duration, arguments.light).await?;
    let baseline = good.measure_logins(cluster, 0, duration).await?;
    let after = cluster.api.get(0, "cluster").await?["seq"].as_u64().context("the cluster status has no seq")?;
    let dropped_before = count_dropped_events(cluster).await?;
    let cpu = cluster.cpu_time()?;
    let started = Instant::now();
    let (counts, flooded) = tokio::try_join!(
        invalid_logins::flood(cluster.mqtt_ports(), arguments.rate, duration),
        good.measure_logins(cluster, 1, duration)
    )?;
    let cpu = (cluster.cpu_time()? - cpu).as_secs_f64();
    let elapsed = started.elapsed();
    let refused = counts.refused;
    let rate = counts.refused as f64 / elapsed.as_secs_f64();
    println!(
        "{refused} bad logins were refused, {rate:.0} a second; the nodes used {cpu:.1} s of CPU in {elapsed:.1?}"
    );
    let mut violations = check_login_latency(
        &baseline,
        &flooded,
        cluster.size() as u32,
        Duration::from_millis(arguments.max_slowdown_ms),
    );
    if counts.accepted > 0 {
        violations.push(format!("{} wrong passwords were accepted", counts.accepted));
    }
    violations.extend(check_refusal_accounting(cluster, after, dropped_before, &counts, elapsed).await?);
    Ok(violations)
}

/// Prints the latencies of valid logins with and without the flood, and returns the violations.
///
/// All `nodes` share one machine, so a login may wait for the password hashes of each of them.
fn check_login_latency(
    baseline: &LoginResults,
    flooded: &LoginResults,
    nodes: u32,
    max_slowdown: Duration,
) -> Vec<String> {
    println!("{:<28} {:>32} {:>32}", "good logins", "without: p50, p99, longest", "under the flood");
    let mut violations = Vec::new();
    let kinds = [
        ("with a remembered password", &baseline.cached, &flooded.cached, 0),
        ("for the first time", &baseline.first, &flooded.first, FAILED_LOGIN_BURST * nodes),
    ];
    for (name, baseline, flooded, hashes_ahead) in kinds {
        let [before, under] = [baseline, flooded].map(|results| results.iter().flatten().copied().collect::<Vec<_>>());
        println!(
            "{name:<28} {:>32} {:>32}",
            format_percentiles(&before).join(" "),
            format_percentiles(&under).join(" ")
        );
        let failed: Vec<_> = baseline.iter().chain(flooded).filter_map(|result| result.as_ref().err()).collect();
        if let Some(first) = failed.first() {
            violations.push(format!("{} logins {name} failed, the first with {first:?}", failed.len()));
        }
        let queueing_delay = percentile(&before, 0.5).unwrap_or_default() * hashes_ahead;
        let [before, under] = [before, under].map(|latencies| percentile(&latencies, 0.99).unwrap_or(Duration::MAX));
        let allowed = before.saturating_add(max_slowdown + queueing_delay);
        if under > allowed {
            violations.push(format!("99 % of the logins {name} took up to {under:.1?}, {allowed:.1?} are allowed"));
        }
    }
    violations
}

/// Checks that each refusal is either an event or counted as dropped, and that the events respect their rate limit.
async fn check_refusal_accounting(
    cluster: &ProcessCluster,
    after: u64,
    before: u64,
    counts: &FloodCounts,
    elapsed: Duration,
) -> anyhow::Result<Vec<String>> {
    let min_refusals = counts.refused;
    let max_refusals = counts.refused + counts.unknown;
    let mut accounted_count = 0;
    let mut progressed_at = Instant::now();
    let (events, dropped) = loop {
        let events = gather::fetch_events_after(cluster, 0, after).await?;
        let of_flood = |peer: &str| peer.starts_with(&format!("{FLOOD_SOURCE_ADDRESS}:"));
        let events = events.iter().filter(|event| event["peername"].as_str().is_some_and(of_flood)).count() as u64;
        let dropped = count_dropped_events(cluster).await? - before;
        if events + dropped > accounted_count {
            accounted_count = events + dropped;
            progressed_at = Instant::now();
        }
        if accounted_count >= min_refusals || progressed_at.elapsed() > ACCOUNTING_TIMEOUT {
            break (events, dropped);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let allowed = cluster.size() as u64 * (REFUSAL_EVENT_BURST + REFUSAL_EVENTS_PER_SECOND * (elapsed.as_secs() + 1));
    println!("{events} of them are events, at most {allowed} may be; {dropped} are counted in {DROPPED_EVENTS_METRIC}");
    let mut violations = Vec::new();
    if events > allowed {
        violations.push(format!("{events} refusals are events, at most {allowed} may be"));
    }
    if !(min_refusals..=max_refusals).contains(&(events + dropped)) {
        violations.push(format!(
            "{events} logged and {dropped} dropped events do not add up to {min_refusals} to {max_refusals} refusals"
        ));
    }
    Ok(violations)
}

async fn count_dropped_events(cluster: &ProcessCluster) -> anyhow::Result<u64> {
    let mut sum = 0;
    for node in 0..cluster.size() {
        sum += cluster.fetch_counter(node, DROPPED_EVENTS_METRIC).await?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::link::ConnectionError;

    #[test]
    fn slow_or_failed_logins_under_flood_are_violations() {
        let logins = |ms| LoginResults {
            cached: vec![Ok(Duration::from_millis(ms))],
            first: vec![Ok(Duration::from_millis(50))],
        };
        let max_slowdown = Duration::from_millis(100);
        assert!(check_login_latency(&logins(1), &logins(99), 3, max_slowdown).is_empty());
        assert_eq!(check_login_latency(&logins(1), &logins(102), 3, max_slowdown).len(), 1);
        let refused =
            LoginResults { first: vec![Err(ConnectionError::Refused(0x86)), Ok(Duration::ZERO)], ..logins(1) };
        assert_eq!(check_login_latency(&logins(1), &refused, 3, max_slowdown).len(), 1);
    }
}
