//! What the roster costs at a million sessions, or as many as `SESSIONS` says: time per command, memory per session, how long a
//! snapshot holds up `apply`, and how long a node that starts again takes to read one. Exits with an error where a bound is
//! broken. `cargo bench -p rollcall-cluster --bench roster` prints it. Time is that of the processor, so that other programs
//! count little.

use std::fs::File;
use std::io::{BufReader, BufWriter, Write as _};
use std::ops::Range;
use std::time::Duration;

use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::roster::{
    Batch, Claim, Command, NodeUp, Release, Subscribe, Subscription, SubscriptionOptions, command,
};
use rollcall_state::roster::Roster;
use rustix::time::{ClockId, clock_gettime};

/// As the broker has it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Commands of one entry.
const BATCH: usize = 500;
const FEWEST_A_SECOND: f64 = 500_000.0;
/// Bytes.
const MOST_EACH: u64 = 500;
/// For one entry while a snapshot is written.
const LONGEST: Duration = Duration::from_millis(50);

struct Bench {
    roster: Roster,
    number: u64,
    broken: bool,
}

impl Bench {
    fn apply(&mut self, node_epoch: u64, kinds: impl IntoIterator<Item = command::Kind>) -> Duration {
        self.number += 1;
        let commands = kinds.into_iter().map(|kind| Command { kind: Some(kind) }).collect();
        let batch = Batch { node: 1, node_epoch, number: self.number, commands, ..Batch::default() };
        let start = now();
        let effects = self.roster.apply(LogTime(1_000), &batch);
        let took = now() - start;
        std::hint::black_box(effects);
        took
    }

    /// One for each of the sessions that are named by their numbers.
    fn apply_all(
        &mut self,
        what: &str,
        at_least: f64,
        numbers: impl Iterator<Item = usize>,
        kind: fn(usize) -> command::Kind,
    ) {
        let mut numbers = numbers.peekable();
        let mut count = 0;
        let mut total = Duration::ZERO;
        let mut longest = Duration::ZERO;
        while numbers.peek().is_some() {
            let kinds: Vec<_> = numbers.by_ref().take(BATCH).map(kind).collect();
            count += kinds.len();
            let took = self.apply(1, kinds);
            total = total + took;
            longest = longest.max(took);
        }
        let rate = count as f64 / total.as_secs_f64();
        println!("{what:<40} {rate:>10.0} a second, the longest entry of {BATCH} {longest:>8.2?}");
        self.check(rate >= at_least && longest <= LONGEST);
    }

    fn check(&mut self, holds: bool) {
        if !holds {
            println!("{:>40}", "^ breaks its bound");
            self.broken = true;
        }
    }
}

fn now() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Bytes of this process that are in memory.
fn resident() -> u64 {
    let told = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    told.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or_default() * 4096
}

/// 23 bytes.
fn id(number: usize) -> String {
    format!("site-12/device-{number:08}")
}

fn claim(number: usize) -> command::Kind {
    command::Kind::Claim(Claim {
        client_id: id(number),
        connection: number as u64,
        protocol_level: 4,
        keep_alive: 60,
        session_expiry: 3_600,
        username: Some("fleet-north".into()),
        peername: "10.11.12.13:54321".into(),
        sockname: "10.0.0.1:8883".into(),
        ..Claim::default()
    })
}

/// To one filter of 40 bytes.
fn subscribe(number: usize) -> command::Kind {
    let filter = format!("site/12/device/{number:08}/commands/+/set/#");
    let options = Some(SubscriptionOptions { qos: 1, ..SubscriptionOptions::default() });
    let subscriptions = vec![Subscription { filter, options }];
    command::Kind::Subscribe(Subscribe {
        client_id: id(number),
        epoch: 1,
        subscriptions,
        max_filters: 100,
        max_bytes: 0,
    })
}

fn release(number: usize) -> command::Kind {
    command::Kind::Release(Release { client_id: id(number), epoch: 1, ..Release::default() })
}

fn main() {
    let sessions = std::env::var("SESSIONS").map_or(1_000_000, |text| text.parse().expect("SESSIONS is a number"));
    // Neighbours in this order are far apart in the roster.
    let scattered = |range: Range<usize>| range.map(move |number| number.wrapping_mul(7_919) % sessions);
    let mut bench = Bench { roster: Roster::default(), number: 0, broken: false };
    bench.apply(0, [command::Kind::NodeUp(NodeUp { boot: 1, name: "node-1".into(), ..NodeUp::default() })]);
    let empty = resident();
    bench.apply_all("connect", FEWEST_A_SECOND, 0..sessions, claim);
    bench.apply_all("subscribe", FEWEST_A_SECOND, scattered(0..sessions), subscribe);
    let each = (resident() - empty) / sessions as u64;
    println!("{:<40} {each:>10} bytes", "a session with its subscription");
    bench.check(each <= MOST_EACH);
    let start = now();
    let snapshot = bench.roster.clone();
    println!("{:<40} {:>10.2?}", "a clone for a snapshot", now() - start);
    // Then the first change to each page copies it.
    bench.apply_all("disconnect while it is written", 0.0, scattered(0..sessions / 10), release);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let start = now();
    let mut out = BufWriter::new(File::create(file.path()).expect("it opens"));
    snapshot.write_to(&mut out).and_then(|()| out.flush()).expect("the disk takes it");
    drop(snapshot);
    bench.apply_all("disconnect", FEWEST_A_SECOND, scattered(sessions / 10..sessions / 5), release);
    let bytes = file.as_file().metadata().expect("it is there").len();
    println!("{:<40} {:>10.2?}, {} MB", "writing it", now() - start, bytes >> 20);
    let start = now();
    let read = Roster::read_from(&mut BufReader::new(File::open(file.path()).expect("it opens"))).expect("it is whole");
    println!("{:<40} {:>10.2?}", "reading it, as a node that starts", now() - start);
    assert_eq!(read.session_count(), sessions);
    if bench.broken {
        std::process::exit(1);
    }
}
