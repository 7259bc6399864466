//! Fills a declared group without members, compares the nodes' resident memory with `inbox.max_memory`, and drains it.

use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use rollcall_testkit::footprint::{peak_memory_bytes, resident_memory_bytes};

use super::deliveries::PAYLOAD_BYTES;
use super::queue::BenchQueue;
use super::{CONSUMER_COUNT, rollcall};

#[derive(Debug, Args)]
pub struct BacklogBenchmark {
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    publishers: u32,
    /// Messages from all publishers together.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1..=10_000_000))]
    messages: u32,
    /// The value of `inbox.max_memory`, in MiB.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..))]
    inbox_memory: u32,
}

impl BacklogBenchmark {
    /// Runs the benchmark and prints its report.
    pub async fn run(&self) {
        let Self { publishers: publisher_count, messages, inbox_memory } = *self;
        let mut queue = rollcall::start_group(&[&format!("inbox.max_memory={inbox_memory}MiB")]).await;
        let mut publishers = queue.connect_publishers(publisher_count).await;
        let idle = mib_per_node(&queue, resident_memory_bytes);

        let started = Instant::now();
        publishers.publish(messages, Duration::ZERO).await;
        let queue_rate = f64::from(messages) / started.elapsed().as_secs_f64();
        eprintln!("{messages} messages are queued after {:.1?}", started.elapsed());
        queue.broker.wait_until_idle().await;
        let full = mib_per_node(&queue, resident_memory_bytes);
        let filling_peak = mib_per_node(&queue, peak_memory_bytes);

        let started = Instant::now();
        rollcall::join_members(&mut queue, 0).await;
        let deliveries = queue.deliveries.wait_for_all(publishers.acknowledged()).await;
        let drain_rate = f64::from(messages) / started.elapsed().as_secs_f64();
        let peak = mib_per_node(&queue, peak_memory_bytes);
        assert_eq!(deliveries.out_of_order, 0, "messages arrived out of order");

        println!("{messages} messages of {PAYLOAD_BYTES} bytes from {publisher_count} publishers");
        println!("Resident memory in MiB, with ratios to an `inbox.max_memory` of {inbox_memory} MiB\n");
        println!("| Node | Idle, with publishers | Backlog adds | Peak while filling | Peak including the drain |");
        println!("|---|--:|--:|--:|--:|");
        for (node, idle) in idle.into_iter().enumerate() {
            let cells = [&full, &filling_peak, &peak].map(|sample| {
                let added = sample[node] - idle;
                format!("{added:+.0} ({:.2}×)", added / f64::from(inbox_memory))
            });
            println!("| node-{node} | {idle:.0} | {} |", cells.join(" | "));
        }
        println!("\nQueued at {queue_rate:.0} a second, and drained by {CONSUMER_COUNT} members at {drain_rate:.0}.");
        println!("All arrived in each publisher's order, with {} duplicates.", deliveries.duplicates);
    }
}

/// Returns the result of `read_bytes` for each node's process, in MiB.
fn mib_per_node(queue: &BenchQueue, read_bytes: fn(u32) -> u64) -> Vec<f64> {
    queue.broker.pids().iter().map(|&pid| read_bytes(pid) as f64 / f64::from(1 << 20)).collect()
}
