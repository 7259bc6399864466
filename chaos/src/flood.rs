//! Thousands of bad logins a second from one address: clients from another address must hardly feel it, and the log gets a
//! bounded part of it.

mod bad;
mod good;

use std::time::{Duration, Instant};

use clap::Args;

use crate::cluster::Cluster;
use crate::flood::bad::{Answered, SOURCE};
use crate::flood::good::{Good, Logins};
use crate::gather;
use crate::options::Options;
use crate::run::{percentile, shown};

/// Events of refused connections that a node makes at once, and each second: the defaults.
const BURST: u64 = 1_000;
const RATE: u64 = 100;
const DROPPED: &str = "rollcall_refusal_events_dropped_total";
/// Wrong passwords of one address that a node checks at once, by default: a right one that it has not seen waits for them.
const WRONG_BURST: u32 = 20;
/// Until the last refusal is an event or is counted.
const COUNTED: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Seconds that the flood lasts, and as many before it without one.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u16).range(2..))]
    seconds: u16,
    /// Bad logins each second, at all nodes together.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(100..))]
    rate: u32,
    /// Passwords are hashed as lightly as can be: for machines that the flood fills by itself.
    #[arg(long)]
    light: bool,
    /// Milliseconds that 99 % of the good logins may take longer under the flood.
    #[arg(long, default_value_t = 100)]
    most_ms: u64,
}

/// # Errors
/// Others feel it, somebody was let in, or the log has more of it than it should.
pub async fn run(arguments: &Arguments) -> Result<(), String> {
    let settings = arguments.options.settings(&[]);
    let cluster = Cluster::start(&arguments.options.setup(&settings)).await?;
    let outcome = match measure(&cluster, arguments).await {
        Ok(broken) if broken.is_empty() => Ok(()),
        Ok(broken) => Err(broken.join("\n")),
        Err(error) => Err(error),
    };
    cluster.finish(outcome)
}

async fn measure(cluster: &Cluster, arguments: &Arguments) -> Result<Vec<String>, String> {
    let time = Duration::from_secs(arguments.seconds.into());
    let good = Good::enter(cluster, time, arguments.light).await?;
    let quiet = good.log_in(cluster, 0, time).await?;
    let after = cluster.get(0, "cluster").await?["seq"].as_u64().ok_or("the cluster has no position")?;
    let dropped = dropped(cluster).await?;
    let cpu = cluster.cpu()?;
    let begun = Instant::now();
    let (answered, flooded) =
        tokio::try_join!(bad::flood(cluster.mqtt_ports(), arguments.rate, time), good.log_in(cluster, 1, time))?;
    let cpu = (cluster.cpu()? - cpu).as_secs_f64();
    let took = begun.elapsed();
    let refused = answered.refused;
    let rate = answered.refused as f64 / took.as_secs_f64();
    println!("{refused} bad logins were refused, {rate:.0} a second; the nodes used {cpu:.1} s of CPU in {took:.1?}");
    let mut broken = slower(&quiet, &flooded, cluster.size() as u32, Duration::from_millis(arguments.most_ms));
    if answered.let_in > 0 {
        broken.push(format!("{} wrong passwords were taken for right", answered.let_in));
    }
    broken.extend(counted(cluster, after, dropped, &answered, took).await?);
    Ok(broken)
}

/// The `nodes` share one machine.
fn slower(quiet: &Logins, flooded: &Logins, nodes: u32, most: Duration) -> Vec<String> {
    println!("{:<28} {:>32} {:>32}", "good logins", "without: p50, p99, longest", "under the flood");
    let mut broken = Vec::new();
    let kinds = [
        ("with a remembered password", &quiet.remembered, &flooded.remembered, 0),
        ("for the first time", &quiet.first, &flooded.first, WRONG_BURST * nodes),
    ];
    for (name, quiet, flooded, hashed_before) in kinds {
        let [before, under] = [quiet, flooded].map(|took| took.iter().flatten().copied().collect::<Vec<_>>());
        println!("{name:<28} {:>32} {:>32}", shown(&before).join(" "), shown(&under).join(" "));
        let failed: Vec<_> = quiet.iter().chain(flooded).filter_map(|took| took.as_ref().err()).collect();
        if let Some(first) = failed.first() {
            broken.push(format!("{} logins {name} failed, the first by {first:?}", failed.len()));
        }
        let waits = percentile(&before, 0.5).unwrap_or_default() * hashed_before;
        let [before, under] = [before, under].map(|took| percentile(&took, 0.99).unwrap_or(Duration::MAX));
        let allowed = before.saturating_add(most + waits);
        if under > allowed {
            broken.push(format!("99 % of the logins {name} took up to {under:.1?}, {allowed:.1?} are allowed"));
        }
    }
    broken
}

/// Each refusal is an event or is counted, and only so many are events.
async fn counted(
    cluster: &Cluster,
    after: u64,
    before: u64,
    answered: &Answered,
    took: Duration,
) -> Result<Vec<String>, String> {
    let least = answered.refused;
    let most = answered.refused + answered.unknown;
    let begun = Instant::now();
    let (events, dropped) = loop {
        let events = gather::events_after(cluster, 0, after).await?;
        let of_flood = |peer: &str| peer.starts_with(&format!("{SOURCE}:"));
        let events = events.iter().filter(|event| event["peername"].as_str().is_some_and(of_flood)).count() as u64;
        let dropped = dropped(cluster).await? - before;
        if events + dropped >= least || begun.elapsed() > COUNTED {
            break (events, dropped);
        }
        tokio::time::sleep(LOOK).await;
    };
    let allowed = cluster.size() as u64 * (BURST + RATE * (took.as_secs() + 1));
    println!("{events} of them are events, at most {allowed} may be; {dropped} are counted in {DROPPED}");
    let mut broken = Vec::new();
    if events > allowed {
        broken.push(format!("{events} refusals are events, at most {allowed} may be"));
    }
    if !(least..=most).contains(&(events + dropped)) {
        broken.push(format!("{events} events and {dropped} counted are not the {least} (to {most}) refusals"));
    }
    Ok(broken)
}

async fn dropped(cluster: &Cluster) -> Result<u64, String> {
    let mut sum = 0;
    for node in 0..cluster.size() {
        sum += cluster.counter(node, DROPPED).await?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::link::Lost;

    #[test]
    fn logins_that_a_flood_holds_up_are_found() {
        let logins =
            |ms| Logins { remembered: vec![Ok(Duration::from_millis(ms))], first: vec![Ok(Duration::from_millis(50))] };
        let most = Duration::from_millis(100);
        assert!(slower(&logins(1), &logins(99), 3, most).is_empty());
        assert_eq!(slower(&logins(1), &logins(102), 3, most).len(), 1);
        let refused = Logins { first: vec![Err(Lost::Refused(0x86)), Ok(Duration::ZERO)], ..logins(1) };
        assert_eq!(slower(&logins(1), &refused, 3, most).len(), 1);
    }
}
