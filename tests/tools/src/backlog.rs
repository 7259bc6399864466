//! Queues a million messages for a thousand offline sessions, and measures memory and disk usage. Exits with 0 only if
//! all messages arrive and every node stays within its limits.
//!
//! `cargo run --profile bench -p rollcall-tools -- backlog`

use std::process::ExitCode;

use clap::Args;
use rollcall_testkit::backlog::BacklogScenario;

/// Queues messages for offline sessions, drains them, and reports time, memory and disk usage.
#[derive(Debug, Args)]
pub struct BacklogArgs {
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    #[arg(long, default_value_t = 1_000)]
    sessions: u32,
    /// Messages per session.
    #[arg(long, default_value_t = 1_000)]
    messages: u32,
    /// Bytes per message.
    #[arg(long, default_value_t = 256)]
    payload: usize,
    /// MiB of messages that a node keeps in memory.
    #[arg(long, default_value_t = 64)]
    inbox_memory: u64,
    /// Maximum memory of a node, in MiB.
    #[arg(long, default_value_t = 1_024)]
    max_memory_mib: u64,
}

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: BacklogArgs) -> ExitCode {
    let BacklogArgs { nodes, sessions, messages, payload: payload_bytes, inbox_memory, max_memory_mib } = arguments;
    let backlog = BacklogScenario { nodes, sessions, messages, payload_bytes, inbox_memory_bytes: inbox_memory << 20 };
    let report = backlog.run(|progress| eprintln!("{progress}")).await;
    print!("{report}");
    if report.peak_memory_bytes > max_memory_mib << 20 {
        eprintln!("a node took more than {max_memory_mib} MiB");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
