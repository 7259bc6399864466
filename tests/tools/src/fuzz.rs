//! Fuzzes the codec or a running broker with mutated MQTT packets. It fails at the first crash, hang, wrong result or
//! memory growth, and prints the cause.
//!
//! `cargo run --profile bench -p rollcall-tools -- fuzz codec|live --seconds 600`

mod codec;
mod live;
mod mutate;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};

/// Fuzzes the codec or a live broker with mutated MQTT packets.
#[derive(Debug, Args)]
pub struct FuzzArgs {
    #[arg(value_name = "WHAT")]
    target: FuzzTarget,
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Random seed for the inputs. Timing still varies between runs.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FuzzTarget {
    Codec,
    Live,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: FuzzArgs) -> ExitCode {
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let duration = Duration::from_secs(arguments.seconds);
    eprintln!("fuzz: seed {seed}, {} s", arguments.seconds);
    let result = match arguments.target {
        FuzzTarget::Codec => codec::run(duration, seed),
        FuzzTarget::Live => live::run(duration, seed).await,
    };
    match result {
        Ok(report) => {
            println!("fuzz: {report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("fuzz: FOUND {error:#}");
            ExitCode::FAILURE
        }
    }
}
