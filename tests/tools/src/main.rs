//! Benchmarks, fuzzers and other programs that measure the broker, as subcommands. `cargo xtask` runs them.
//!
//! A tool that needs only plain MQTT 3.1.1 load runs `rollcall bench`, as `bench` and `latency` do. It has its own
//! clients only for what that lacks, such as JSON payloads, misbehaviour, the backoff of a device, or AMQP and NATS.

mod backlog;
mod bench;
mod budget;
mod delayed;
mod forwarding;
mod fuzz;
mod growth;
mod hostile;
mod latency;
mod reconnects;
mod record;
mod rule;
mod shared_queue;
mod sizing;
mod upgrade;

use std::process::ExitCode;

use clap::Parser;

/// Programs that measure the broker.
#[derive(Debug, Parser)]
enum Tool {
    Backlog(backlog::BacklogArgs),
    Bench(bench::ComparisonArgs),
    Budget(budget::BudgetArgs),
    Delayed(delayed::DelayedArgs),
    Forwarding(forwarding::ForwardingCostArgs),
    Fuzz(fuzz::FuzzArgs),
    Growth(growth::GrowthArgs),
    Hostile(hostile::HostileArgs),
    Latency(latency::LatencyArgs),
    Reconnects(reconnects::ReconnectsArgs),
    Record(record::RecordArgs),
    Rule(rule::RuleCostArgs),
    #[command(subcommand)]
    SharedQueue(shared_queue::SharedQueueCommand),
    /// Checks the memory in the sizing guide against 15,000 devices.
    Sizing,
    Upgrade(upgrade::UpgradeArgs),
}

fn main() -> ExitCode {
    match Tool::parse() {
        Tool::Backlog(arguments) => return backlog::run(arguments),
        Tool::Bench(arguments) => bench::run(arguments),
        Tool::Budget(arguments) => return budget::run(arguments),
        Tool::Delayed(arguments) => return delayed::run(arguments),
        Tool::Forwarding(arguments) => forwarding::run(arguments),
        Tool::Fuzz(arguments) => return fuzz::run(arguments),
        Tool::Growth(arguments) => return growth::run(arguments),
        Tool::Hostile(arguments) => return hostile::run(arguments),
        Tool::Latency(arguments) => latency::run(arguments),
        Tool::Reconnects(arguments) => return reconnects::run(arguments),
        Tool::Record(arguments) => return record::run(arguments),
        Tool::Rule(arguments) => rule::run(arguments),
        Tool::SharedQueue(command) => shared_queue::run(command),
        Tool::Sizing => return sizing::run(),
        Tool::Upgrade(arguments) => upgrade::run(arguments),
    }
    ExitCode::SUCCESS
}
