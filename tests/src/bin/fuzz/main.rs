//! Bytes that are almost MQTT: against the codec, and against a broker that other clients use meanwhile. Ends with a
//! failure at the first crash, hang, wrong answer or growth, and prints what led to it.
//!
//! `cargo run --release -p rollcall-tests --features tools --bin fuzz -- codec|live --seconds 600`

mod codec;
mod live;
mod mutate;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};

#[derive(Debug, Parser)]
#[command(about = "Bytes that are almost MQTT, against the codec or a live broker.")]
struct FuzzArgs {
    what: FuzzTarget,
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Chooses the bytes; who is faster than whom stays open.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FuzzTarget {
    Codec,
    Live,
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let arguments = FuzzArgs::parse();
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let duration = Duration::from_secs(arguments.seconds);
    eprintln!("fuzz: seed {seed}, {} s", arguments.seconds);
    let result = match arguments.what {
        FuzzTarget::Codec => codec::run(duration, seed),
        FuzzTarget::Live => live::run(duration, seed).await,
    };
    match result {
        Ok(report) => {
            println!("fuzz: {report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("fuzz: FOUND {error}");
            ExitCode::FAILURE
        }
    }
}
