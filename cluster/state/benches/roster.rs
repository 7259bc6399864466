//! Benchmarks the roster with a million sessions, or with `SESSIONS` from the environment: time per command, memory per
//! session, how long a snapshot delays `apply`, and how long a restarting node takes to read one. It fails if a bound
//! is exceeded.
//!
//! Run it with `cargo bench -p rollcall-state --bench roster`. It measures CPU time, so that other processes have
//! little effect.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark is not part of the state machine")]

use std::fs::File;
use std::io::{BufReader, BufWriter, Write as _};
use std::ops::Range;
use std::time::Duration;

use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{
    Claim, NodeUp, Release, RosterBatch, RosterCommand, SubscribeCommand, Subscription, SubscriptionOptions,
    roster_command,
};
use rollcall_state::roster::Roster;
use rustix::time::{ClockId, clock_gettime};

/// The global allocator. It is the broker's, so that time and memory are comparable.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const COMMANDS_PER_BATCH: usize = 500;
const MIN_COMMANDS_PER_SEC: f64 = 500_000.0;
const MAX_BYTES_PER_SESSION: u64 = 500;
/// The longest that applying one batch may take, even while a snapshot is written.
const MAX_PAUSE: Duration = Duration::from_millis(50);

struct RosterBench {
    roster: Roster,
    batch_number: u64,
    bound_exceeded: bool,
}

impl RosterBench {
    fn apply(&mut self, node_epoch: u64, kinds: impl IntoIterator<Item = roster_command::Kind>) -> Duration {
        self.batch_number += 1;
        let commands = kinds.into_iter().map(|kind| RosterCommand { kind: Some(kind) }).collect();
        let batch = RosterBatch { node: 1, node_epoch, number: self.batch_number, commands, ..RosterBatch::default() };
        let start = thread_cpu_time();
        let effects = self.roster.apply(LogTime(1_000), &batch);
        let took = thread_cpu_time() - start;
        std::hint::black_box(effects);
        took
    }

    /// Applies one command per session number, in batches. Prints the rate and checks it against the bounds.
    fn apply_all(
        &mut self,
        label: &str,
        min_rate: f64,
        numbers: impl Iterator<Item = usize>,
        kind: fn(usize) -> roster_command::Kind,
    ) {
        let mut numbers = numbers.peekable();
        let mut count = 0;
        let mut total = Duration::ZERO;
        let mut max_pause = Duration::ZERO;
        while numbers.peek().is_some() {
            let kinds: Vec<_> = numbers.by_ref().take(COMMANDS_PER_BATCH).map(kind).collect();
            count += kinds.len();
            let took = self.apply(1, kinds);
            total += took;
            max_pause = max_pause.max(took);
        }
        let rate = count as f64 / total.as_secs_f64();
        println!("{label:<40} {rate:>10.0} a second, slowest batch of {COMMANDS_PER_BATCH} {max_pause:>8.2?}");
        self.check_bound(rate >= min_rate && max_pause <= MAX_PAUSE);
    }

    fn check_bound(&mut self, holds: bool) {
        if !holds {
            println!("{:>40}", "^ exceeds its bound");
            self.bound_exceeded = true;
        }
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or_default() * 4096
}

/// Returns a client id of 23 bytes.
fn client_id(number: usize) -> String {
    format!("site-12/device-{number:08}")
}

fn claim(number: usize) -> roster_command::Kind {
    roster_command::Kind::Claim(Claim {
        client_id: client_id(number),
        connection: number as u64,
        protocol_level: 4,
        keep_alive_secs: 60,
        session_expiry_secs: 3_600,
        username: Some("fleet-north".into()),
        peername: "10.11.12.13:54321".into(),
        sockname: "10.0.0.1:8883".into(),
        ..Claim::default()
    })
}

/// Returns a command that subscribes to one filter of 40 bytes.
fn subscribe(number: usize) -> roster_command::Kind {
    let filter = format!("site/12/device/{number:08}/commands/+/set/#");
    let options = Some(SubscriptionOptions { qos: 1, ..SubscriptionOptions::default() });
    let subscriptions = vec![Subscription { filter, options }];
    roster_command::Kind::Subscribe(SubscribeCommand {
        client_id: client_id(number),
        epoch: 1,
        subscriptions,
        max_filters: 100,
        max_bytes: 0,
        ..SubscribeCommand::default()
    })
}

fn release(number: usize) -> roster_command::Kind {
    roster_command::Kind::Release(Release { client_id: client_id(number), epoch: 1, ..Release::default() })
}

fn main() {
    let sessions = std::env::var("SESSIONS").map_or(1_000_000, |text| text.parse().expect("SESSIONS is a number"));
    // Visit the sessions in an order that defeats CPU caches.
    let scattered = |range: Range<usize>| range.map(move |number| number.wrapping_mul(7_919) % sessions);
    let mut bench = RosterBench { roster: Roster::default(), batch_number: 0, bound_exceeded: false };
    bench.apply(0, [roster_command::Kind::NodeUp(NodeUp { boot_id: 1, name: "node-1".into(), ..NodeUp::default() })]);
    let empty = resident_bytes();
    bench.apply_all("connect", MIN_COMMANDS_PER_SEC, 0..sessions, claim);
    bench.apply_all("subscribe", MIN_COMMANDS_PER_SEC, scattered(0..sessions), subscribe);
    let bytes_per_session = (resident_bytes() - empty) / sessions as u64;
    println!("{:<40} {bytes_per_session:>10} bytes", "a session with its subscription");
    bench.check_bound(bytes_per_session <= MAX_BYTES_PER_SESSION);
    let start = thread_cpu_time();
    let snapshot = bench.roster.clone();
    println!("{:<40} {:>10.2?}", "a clone for a snapshot", thread_cpu_time() - start);
    // While the clone is alive, the first write to each page copies that page.
    bench.apply_all("disconnect while it is written", 0.0, scattered(0..sessions / 10), release);
    let file = tempfile::NamedTempFile::new().expect("failed to create temp file");
    let start = thread_cpu_time();
    let mut out = BufWriter::new(File::create(file.path()).expect("failed to create file"));
    snapshot.write_to(&mut out).and_then(|()| out.flush()).expect("failed to write snapshot");
    drop(snapshot);
    bench.apply_all("disconnect", MIN_COMMANDS_PER_SEC, scattered(sessions / 10..sessions / 5), release);
    let bytes = file.as_file().metadata().expect("failed to stat snapshot").len();
    println!("{:<40} {:>10.2?}, {} MB", "writing it", thread_cpu_time() - start, bytes >> 20);
    let start = thread_cpu_time();
    let read = Roster::read_from(&mut BufReader::new(File::open(file.path()).expect("failed to open snapshot")))
        .expect("failed to read snapshot");
    println!("{:<40} {:>10.2?}", "reading it, as a node that starts", thread_cpu_time() - start);
    assert_eq!(read.sessions().count(), sessions);
    if bench.bound_exceeded {
        std::process::exit(1);
    }
}
