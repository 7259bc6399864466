//! What access control costs those who are let in: the same clients at two clusters side by side, one without any users and
//! policies and one with many, by turns, since the machine itself is never the same for long.

mod clients;
mod registry;

use clap::Args;

use crate::access::clients::{FIGURES, Figures, Load};
use crate::cluster::Cluster;
use crate::options::Options;

/// The log is not what is measured here.
const SETTINGS: [&str; 1] = ["events.retention=1000000"];

#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// With no users and no policies the ratios say how far the machine is to be trusted.
    #[arg(long, default_value_t = 100_000)]
    users: u32,
    #[arg(long, default_value_t = 10_000)]
    policies: u32,
    /// Times that each cluster is measured.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    #[command(flatten)]
    load: Load,
    /// What may be spent with users and policies, as a multiple of what is without.
    #[arg(long, default_value_t = 1.1)]
    most: f64,
}

/// # Errors
/// It costs more than it may.
pub async fn run(arguments: &Arguments) -> Result<(), String> {
    let settings = arguments.options.settings(&SETTINGS);
    let setup = arguments.options.setup(&settings);
    let bare = Cluster::start(&setup).await?;
    let full = Cluster::start(&setup).await?;
    let outcome = compare(&bare, &full, arguments).await;
    full.finish(bare.finish(outcome))
}

async fn compare(bare: &Cluster, full: &Cluster, arguments: &Arguments) -> Result<(), String> {
    registry::fill(full, arguments.users, arguments.policies).await?;
    let mut rounds = Vec::new();
    for round in 0..=arguments.rounds {
        // Whoever comes second finds another machine.
        let measured = if round % 2 == 0 {
            let bare = arguments.load.measure(bare).await?;
            [bare, arguments.load.measure(full).await?]
        } else {
            let full = arguments.load.measure(full).await?;
            [arguments.load.measure(bare).await?, full]
        };
        eprintln!("access: {round} of {} rounds", arguments.rounds);
        // In the first one passwords are hashed and caches filled.
        if round > 0 {
            rounds.push(measured);
        }
    }
    println!("{} users, {} policies, {} rounds", arguments.users, arguments.policies, arguments.rounds);
    judge(&rounds, arguments.most)
}

/// The middle of the rounds, for each figure.
fn judge(rounds: &[[Figures; 2]], most: f64) -> Result<(), String> {
    println!("{:<40} {:>10} {:>10} {:>7}", "", "without", "with", "ratio");
    let mut broken = Vec::new();
    for (place, name) in FIGURES.iter().enumerate() {
        let [without, with] = [0, 1].map(|which| middle(rounds.iter().map(|round| round[which][place])));
        let ratio = middle(rounds.iter().map(|[without, with]| with[place] / without[place]));
        println!("{name:<40} {without:>10.2} {with:>10.2} {ratio:>7.3}");
        if ratio > most {
            broken.push(format!("{name}: {ratio:.3} times as much, {most} are allowed"));
        }
    }
    if broken.is_empty() { Ok(()) } else { Err(broken.join("\n")) }
}

fn middle(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_unstable_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_round_decides_and_one_bad_one_does_not() {
        let round = |with: f64| [[1.0; FIGURES.len()], [with; FIGURES.len()]];
        assert!(judge(&[round(1.05), round(3.0), round(1.0)], 1.1).is_ok());
        assert!(judge(&[round(1.2), round(1.2), round(1.0)], 1.1).is_err());
    }
}
