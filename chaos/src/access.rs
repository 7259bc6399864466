//! The `access` command: measures the overhead of access control.
//!
//! The same load runs against two clusters, one without users and policies and one with many. The measurements
//! alternate, because the speed of the machine drifts.

mod clients;
pub(crate) mod registry;

use clap::Args;
use rollcall_harness::statistics::median;

use crate::access::clients::{AccessLoadArgs, METRIC_NAMES, RoundMetrics};
use crate::check::fail_on_violations;
use crate::cluster::ProcessCluster;
use crate::options::ClusterArgs;

/// Node settings that retain so many events that trimming the event log does not affect the measurement.
const NODE_SETTINGS: [&str; 1] = ["events.max_stored=1000000"];

#[derive(Debug, Args)]
pub struct AccessArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Number of users. With no users and no policies, the ratios show the noise of the machine.
    #[arg(long, default_value_t = 100_000)]
    users: u32,
    /// Number of policies.
    #[arg(long, default_value_t = 10_000)]
    policies: u32,
    /// Instead, give both clusters this many users with a session, and on one put each into a tenant with all quotas.
    #[arg(long, conflicts_with_all = ["users", "policies"], value_parser = clap::value_parser!(u32).range(200..))]
    tenants: Option<u32>,
    /// How many times each cluster is measured.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    load: AccessLoadArgs,
    /// Maximum cost with users and policies, as a multiple of the cost without them.
    #[arg(long, default_value_t = 1.1)]
    max_ratio: f64,
}

/// Runs the `access` command.
///
/// # Errors
/// Fails if access control costs more than allowed.
pub async fn run(arguments: &AccessArgs) -> anyhow::Result<()> {
    let settings = arguments.options.settings(&NODE_SETTINGS);
    let setup = arguments.options.setup(&settings);
    let baseline = ProcessCluster::start(&setup).await?;
    let populated = ProcessCluster::start(&setup).await?;
    let result = compare(&baseline, &populated, arguments).await;
    populated.finish(baseline.finish(result))
}

async fn compare(baseline: &ProcessCluster, populated: &ProcessCluster, arguments: &AccessArgs) -> anyhow::Result<()> {
    let description = if let Some(count) = arguments.tenants {
        registry::populate_customers(baseline, count, false).await?;
        registry::populate_customers(populated, count, true).await?;
        format!("{count} tenants")
    } else {
        registry::populate(populated, arguments.users, arguments.policies).await?;
        format!("{} users, {} policies", arguments.users, arguments.policies)
    };
    let mut rounds = Vec::new();
    for round in 0..=arguments.rounds {
        // Alternate the order, because the second measurement of a round runs under different conditions.
        let measured = if round % 2 == 0 {
            let baseline = arguments.load.measure(baseline).await?;
            [baseline, arguments.load.measure(populated).await?]
        } else {
            let populated = arguments.load.measure(populated).await?;
            [arguments.load.measure(baseline).await?, populated]
        };
        eprintln!("access: {round} of {} rounds", arguments.rounds);
        // Round 0 is a warm-up, in which passwords are hashed and caches are filled.
        if round > 0 {
            rounds.push(measured);
        }
    }
    println!("{description}, {} rounds", arguments.rounds);
    check_overhead(&rounds, arguments.max_ratio)
}

/// Prints the median of each metric over the rounds, and fails if a median ratio exceeds `max_ratio`.
fn check_overhead(rounds: &[[RoundMetrics; 2]], max_ratio: f64) -> anyhow::Result<()> {
    println!("{:<40} {:>10} {:>10} {:>7}", "", "without", "with", "ratio");
    let mut violations = Vec::new();
    for (index, name) in METRIC_NAMES.iter().enumerate() {
        let [without, with] = [0, 1].map(|side| median(rounds.iter().map(|round| round[side][index])));
        let ratio = median(rounds.iter().map(|[without, with]| with[index] / without[index]));
        println!("{name:<40} {without:>10.2} {with:>10.2} {ratio:>7.3}");
        if ratio > max_ratio {
            violations.push(format!("{name}: {ratio:.3} times the baseline, at most {max_ratio} is allowed"));
        }
    }
    fail_on_violations(&violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_round_decides_despite_one_outlier() {
        let round = |with: f64| [[1.0; METRIC_NAMES.len()], [with; METRIC_NAMES.len()]];
        assert!(check_overhead(&[round(1.05), round(3.0), round(1.0)], 1.1).is_ok());
        assert!(check_overhead(&[round(1.2), round(1.2), round(1.0)], 1.1).is_err());
    }
}
