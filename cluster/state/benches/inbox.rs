//! Benchmarks a shard: time per command, memory per message, and how long the clone for a snapshot delays `apply`.
//!
//! Run it with `cargo bench -p rollcall-state --bench inbox`. It measures CPU time, so that other processes have little
//! effect.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime};
use rollcall_schema::message::WireMessage;
use rollcall_schema::shard::{
    Acknowledge, Enqueue, InboxLimits, InboxTarget, OpenInbox, SetRetained, ShardBatch, ShardCommand, shard_command,
};
use rollcall_state::inbox::Shard;

/// The global allocator. It is the broker's, so that time and memory are comparable.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const INBOX_COUNT: usize = 1_000_000;
const COMMANDS_PER_BATCH: usize = 500;

/// A shard, and the time that applying batches to it has taken.
struct ShardBench {
    shard: Shard,
    batch_number: u64,
    max_batch_time: Duration,
    total_time: Duration,
}

impl ShardBench {
    fn apply(&mut self, kinds: impl IntoIterator<Item = shard_command::Kind>) {
        self.batch_number += 1;
        let commands: Vec<_> = kinds.into_iter().map(|kind| ShardCommand { kind: Some(kind) }).collect();
        let batch = ShardBatch { node: 1, node_epoch: 1, number: self.batch_number, commands, ..ShardBatch::default() };
        let start = thread_cpu_time();
        let effects = self.shard.apply(LogIndex(1), LogTime(1_000), &batch);
        let took = thread_cpu_time() - start;
        self.total_time += took;
        self.max_batch_time = self.max_batch_time.max(took);
        std::hint::black_box(effects);
    }

    /// Applies the commands in batches, and prints the time per command and of the slowest batch.
    fn apply_all(&mut self, label: &str, kinds: impl IntoIterator<Item = shard_command::Kind>) {
        (self.max_batch_time, self.total_time) = Default::default();
        let mut kinds = kinds.into_iter().peekable();
        let mut count = 0;
        while kinds.peek().is_some() {
            let batch: Vec<_> = kinds.by_ref().take(COMMANDS_PER_BATCH).collect();
            count += batch.len();
            self.apply(batch);
        }
        let each = self.total_time.as_nanos() / count as u128;
        println!("{label:<46} {each:>6} ns each, slowest batch of {COMMANDS_PER_BATCH} {:>8.2?}", self.max_batch_time);
    }
}

fn client_id(number: usize) -> String {
    format!("site-12/device-{number:08}")
}

fn message(number: usize) -> Bytes {
    let topic = format!("site/12/device/{number}/command").into();
    let payload = vec![7; 100].into();
    WireMessage { topic, payload, qos: 1, publisher: "backend-1".into(), ..WireMessage::default() }
        .encode_to_vec()
        .into()
}

fn open(number: usize) -> shard_command::Kind {
    let limits = Some(InboxLimits { max_messages: 1000, max_bytes: 64 << 20, overflow: 0 });
    shard_command::Kind::Open(OpenInbox {
        client_id: client_id(number),
        incarnation: 1,
        epoch: 1,
        roster_index: 1,
        limits,
        ..OpenInbox::default()
    })
}

fn enqueue(number: usize) -> shard_command::Kind {
    let target = InboxTarget { client_id: client_id(number), incarnation: 1, qos: 1, ..InboxTarget::default() };
    shard_command::Kind::Enqueue(Enqueue { message: message(number), targets: vec![target], ..Enqueue::default() })
}

fn acknowledge(number: usize, position: u64) -> shard_command::Kind {
    shard_command::Kind::Acknowledge(Acknowledge {
        client_id: client_id(number),
        incarnation: 1,
        epoch: 1,
        completed: vec![position],
        sent_up_to: position,
        ..Acknowledge::default()
    })
}

fn retain(number: usize) -> shard_command::Kind {
    shard_command::Kind::Retain(SetRetained { message: message(number), ..SetRetained::default() })
}

/// Returns all inbox numbers in an order that defeats CPU caches.
fn scattered_numbers() -> impl Iterator<Item = usize> {
    (0..INBOX_COUNT).map(|number| number.wrapping_mul(7_919) % INBOX_COUNT)
}

fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or_default() * 4096
}

/// Prints the growth of resident memory per inbox since `before`, and returns the current size.
fn report_memory_growth(label: &str, before: u64) -> u64 {
    let resident = resident_bytes();
    println!("{label:<46} {:>6} bytes each", resident.saturating_sub(before) / INBOX_COUNT as u64);
    resident
}

/// Clones the shard as a snapshot would, then applies the commands while the clone is alive. Returns the clone.
fn apply_during_snapshot(
    bench: &mut ShardBench,
    label: &str,
    kinds: impl IntoIterator<Item = shard_command::Kind>,
) -> Shard {
    let start = thread_cpu_time();
    let snapshot = bench.shard.clone();
    println!("{:<46} {:>8.2?}", "a clone", thread_cpu_time() - start);
    bench.apply_all(label, kinds);
    snapshot
}

fn main() {
    let mut bench = ShardBench {
        shard: Shard::new(GroupId(1)),
        batch_number: 0,
        max_batch_time: Duration::ZERO,
        total_time: Duration::ZERO,
    };
    println!("{INBOX_COUNT} inboxes, messages of {} bytes", message(0).len());
    let mut memory = resident_bytes();
    bench.apply_all("Open", (0..INBOX_COUNT).map(open));
    memory = report_memory_growth("an idle inbox", memory);
    bench.apply_all("Enqueue, one inbox each", scattered_numbers().map(enqueue));
    memory = report_memory_growth("a message alone in its inbox", memory);
    bench.apply_all("Enqueue, the second message", scattered_numbers().map(enqueue));
    memory = report_memory_growth("the second message", memory);
    bench.apply_all("Acknowledge of the second", scattered_numbers().map(|number| acknowledge(number, 2)));
    bench.apply_all("Retain, a topic each", scattered_numbers().map(retain));
    report_memory_growth("a retained message", memory);
    bench.apply_all("Enqueue to one inbox of 1,000, dropping oldest", (0..INBOX_COUNT).map(|_| enqueue(0)));

    println!("\na snapshot at {INBOX_COUNT} inboxes and {} messages", bench.shard.body_count());
    let snapshot =
        apply_during_snapshot(&mut bench, "Enqueue after it", scattered_numbers().take(100_000).map(enqueue));
    drop(apply_during_snapshot(
        &mut bench,
        "Acknowledge after it",
        scattered_numbers().take(100_000).map(|number| acknowledge(number, 1)),
    ));
    drop(apply_during_snapshot(&mut bench, "Retain after it", scattered_numbers().take(100_000).map(retain)));
    let start = thread_cpu_time();
    let mut written = Vec::new();
    snapshot.write_to(&mut written, &|_| Ok(Bytes::new())).expect("failed to write snapshot");
    println!("{:<46} {:>8.2?}, {} MB", "writing it", thread_cpu_time() - start, written.len() >> 20);
    let start = thread_cpu_time();
    let read = Shard::read_from(&mut written.as_slice()).expect("failed to read snapshot");
    println!("{:<46} {:>8.2?}", "reading it", thread_cpu_time() - start);
    let start = thread_cpu_time();
    let page = read.find_retained("site/12/device/+/command", None, 1000, None, LogTime(1_000));
    println!("{:<46} {:>8.2?}, {} items", "a page of retained messages", thread_cpu_time() - start, page.items.len());
}
