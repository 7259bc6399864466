//! Measures a shared subscription as a work queue on three nodes: its CPU time per message beside a persistent session,
//! RabbitMQ and NATS, its memory with a large backlog, and what that backlog does to the latency of other clients.
//!
//! ```sh
//! tests/peers/install-queues.sh ~/peers
//! cargo run --profile bench -p rollcall-tools -- shared-queue cpu --peers ~/peers
//! cargo run --profile bench -p rollcall-tools -- shared-queue backlog
//! cargo run --profile bench -p rollcall-tools -- shared-queue interference
//! ```
//!
//! `ROLLCALL_BIN` selects the broker binary. The program fails if an acknowledged message is not consumed, or if
//! Rollcall delivers a publisher's messages out of order.

mod backlog;
mod bystander;
mod connection;
mod cpu;
mod deliveries;
mod interference;
mod nats;
mod publishers;
mod queue;
mod rabbitmq;
mod rollcall;

use clap::Subcommand;
use rollcall_testkit::bench::raise_open_file_limit;

const NODE_COUNT: u16 = 3;
const CONSUMER_COUNT: usize = 10;
/// The limit of unacknowledged messages per consumer, in every broker.
const CONSUMER_WINDOW: u16 = 1_000;

/// Measures a shared subscription as a work queue on three nodes.
#[derive(Debug, Subcommand)]
pub enum SharedQueueCommand {
    /// Compare the brokers' CPU time per message at a fixed rate.
    Cpu(cpu::CpuBenchmark),
    /// Queue messages in a group without members, report the nodes' memory, and drain the queue.
    Backlog(backlog::BacklogBenchmark),
    /// Measure another client's latency while a backlog fills, is copied and drains.
    Interference(interference::InterferenceBenchmark),
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(command: SharedQueueCommand) {
    raise_open_file_limit();
    match command {
        SharedQueueCommand::Cpu(benchmark) => benchmark.run().await,
        SharedQueueCommand::Backlog(benchmark) => benchmark.run().await,
        SharedQueueCommand::Interference(benchmark) => benchmark.run().await,
    }
}
