//! Benchmarks a history of a million clients and 20 million intervals, and fails if it misses a target.
//!
//! Run it with `cargo bench -p rollcall-presence --bench history`. `CLIENTS` and `INTERVALS` in the environment set
//! other sizes. With `HISTORY_DIR`, the store is kept there, and reused by the next run.
//!
//! Queries are timed on a reopened store, with the file in the operating system's cache.

use std::borrow::Cow;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rollcall_presence::{
    EventBatch, HistoryOrigin, HistoryRequest, PresenceFilter, PresenceStore, PresenceView, RegisteredClient,
    RegisteredClients,
};
use rollcall_schema::roster::{ConnectedEvent, DisconnectedEvent, LifecycleEvent, Reason, lifecycle_event};
use rollcall_state::roster::Roster;
use rustix::time::{ClockId, clock_gettime};

/// The global allocator. It is the broker's, so that times are comparable.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const START_MS: u64 = 1_800_000_000_000;
const HISTORY_MS: u64 = 30 * 24 * 60 * 60 * 1_000;
/// The reconnects of five seconds at 500 a second. At higher rates, a node postpones its writes.
const RECONNECTS_PER_SMALL_BATCH: u64 = 2_500;
/// One small batch takes only a tenth of a second, so the median of this many is reported.
const SMALL_BATCHES: u64 = 21;
/// A client returns after this many others have left.
const OFFLINE_CLIENTS: u64 = 10_000;
/// A prime. Stepping by it visits all clients in an order that is unrelated to that of their ids.
const CLIENT_STRIDE: u64 = 2_654_435_761;
const SAMPLED_CLIENTS: u64 = 1_000;

const MAX_CLIENT_QUERY: Duration = Duration::from_millis(10);
const MAX_FLEET_QUERY: Duration = Duration::from_secs(1);
const MAX_DISK_BYTES_PER_INTERVAL: u64 = 64;
const MAX_MEMORY_BYTES_PER_CLIENT: u64 = 100;

type BenchResult<T = ()> = Result<T, Box<dyn Error>>;

struct NoRegistry;

impl RegisteredClients for NoRegistry {
    fn keys(&self) -> Box<dyn Iterator<Item = Cow<'_, str>> + '_> {
        Box::new(std::iter::empty())
    }

    fn get(&self, _: &str) -> Option<RegisteredClient> {
        None
    }
}

/// Generates the events of a fleet, and writes them in batches as a node does.
struct EventWriter {
    store: PresenceStore,
    client_count: u64,
    batch: EventBatch,
    seq: u64,
    cpu_time: Duration,
}

fn client_id(number: u64) -> String {
    format!("site-{:02}/device-{number:08}", number % 100)
}

impl EventWriter {
    fn push(&mut self, step: u64, time_ms: u64, body: lifecycle_event::Body) -> BenchResult {
        let number = step % self.client_count * CLIENT_STRIDE % self.client_count;
        self.seq += 1;
        self.batch.push(&LifecycleEvent {
            seq: self.seq,
            time_ms,
            client_id: client_id(number),
            epoch: 1,
            node_name: format!("node-{}", step % 3),
            username: Some(format!("user-{number:08}")),
            peername: format!(
                "10.{}.{}.{}:{}",
                number >> 16 & 255,
                number >> 8 & 255,
                number & 255,
                30_000 + step % 30_000
            ),
            body: Some(body),
            ..LifecycleEvent::default()
        });
        if self.batch.is_full() { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> BenchResult {
        let started = thread_cpu_time();
        self.store.append(&std::mem::take(&mut self.batch))?;
        self.store.sync()?;
        self.cpu_time += thread_cpu_time() - started;
        Ok(())
    }

    /// Connects all clients, lets each of them reconnect in turn, and finally disconnects them all.
    fn write_history(&mut self, interval_count: u64) -> BenchResult {
        let connected = || lifecycle_event::Body::Connected(ConnectedEvent::default());
        let ended = DisconnectedEvent { reason: Reason::KeepaliveTimeout.into(), ..DisconnectedEvent::default() };
        for step in 0..self.client_count {
            self.push(step, START_MS, connected())?;
        }
        let lag = OFFLINE_CLIENTS.min(self.client_count / 2);
        for step in 0..interval_count {
            let time_ms = START_MS + step * HISTORY_MS / interval_count;
            self.push(step, time_ms, lifecycle_event::Body::Disconnected(ended.clone()))?;
            if let Some(returning) = step.checked_sub(lag).filter(|step| step + self.client_count < interval_count) {
                self.push(returning, time_ms, connected())?;
            }
        }
        self.flush()
    }

    /// Lets a few clients visit once more, and returns the CPU time of that batch per visit.
    fn write_small_batch(&mut self, number: u64) -> BenchResult<Duration> {
        let before = self.cpu_time;
        let first_step = number * RECONNECTS_PER_SMALL_BATCH;
        for step in first_step..first_step + RECONNECTS_PER_SMALL_BATCH {
            self.push(step, START_MS + HISTORY_MS, lifecycle_event::Body::Connected(ConnectedEvent::default()))?;
            self.push(step, START_MS + HISTORY_MS, lifecycle_event::Body::Disconnected(DisconnectedEvent::default()))?;
        }
        self.flush()?;
        Ok((self.cpu_time - before) / RECONNECTS_PER_SMALL_BATCH as u32)
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn resident_bytes() -> BenchResult<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm")?;
    Ok(statm.split(' ').nth(1).ok_or("no resident size")?.parse::<u64>()? * 4096)
}

fn size_from_env(name: &str, default: u64) -> BenchResult<u64> {
    Ok(std::env::var(name).map_or(Ok(default), |text| text.parse())?)
}

/// Returns the slowest of the sampled clients' record queries, and that of their history queries.
fn time_client_queries(view: &PresenceView, client_count: u64) -> BenchResult<[Duration; 2]> {
    let mut slowest = [Duration::ZERO; 2];
    for sample in 0..SAMPLED_CLIENTS {
        let client_id = client_id(sample * CLIENT_STRIDE % client_count);
        let started = Instant::now();
        view.client(&client_id, None, &NoRegistry)?.ok_or("a client is missing")?;
        slowest[0] = slowest[0].max(started.elapsed());
        let started = Instant::now();
        let request = HistoryRequest { since_ms: None, until_ms: None, cursor: None, limit: 1_000 };
        let history = view.history(&client_id, request, &NoRegistry)?.ok_or("a client is missing")?;
        slowest[1] = slowest[1].max(started.elapsed());
        assert!(!history.intervals.is_empty());
    }
    Ok(slowest)
}

/// Returns the slowest query for the first page and the count of online clients, at several times.
fn time_fleet_queries(view: &PresenceView) -> BenchResult<Duration> {
    let mut slowest = Duration::ZERO;
    for percent in [1, 25, 50, 75, 99] {
        let at_ms = Some(START_MS + HISTORY_MS * percent / 100);
        let started = Instant::now();
        let page =
            view.list(&PresenceFilter { at_ms, online: Some(true), ..Default::default() }, &NoRegistry, None, 100)?;
        println!("the fleet at {percent} % of the history: {:.2?}, {} online", started.elapsed(), page.count);
        slowest = slowest.max(started.elapsed());
    }
    Ok(slowest)
}

fn build_store(dir: &Path, client_count: u64, interval_count: u64) -> BenchResult {
    let store = PresenceStore::create(dir, 1, HistoryOrigin::COMPLETE)?;
    store.install()?;
    let mut writer =
        EventWriter { store, client_count, batch: EventBatch::default(), seq: 0, cpu_time: Duration::ZERO };
    writer.write_history(interval_count)?;
    let per_interval = writer.cpu_time.div_f64(interval_count as f64);
    println!("CPU time to index an interval: {per_interval:.1?} in full batches");
    let mut times =
        (0..SMALL_BATCHES).map(|number| writer.write_small_batch(number)).collect::<BenchResult<Vec<_>>>()?;
    times.sort();
    println!("in a batch of {RECONNECTS_PER_SMALL_BATCH}: {:.1?}", times[times.len() / 2]);
    Ok(())
}

fn main() -> BenchResult {
    let client_count = size_from_env("CLIENTS", 1_000_000)?;
    let interval_count = size_from_env("INTERVALS", 20_000_000)?;
    println!("{client_count} clients, {interval_count} intervals, all offline at the end");
    let temp_dir = tempfile::tempdir()?;
    let dir = std::env::var_os("HISTORY_DIR").map_or_else(|| temp_dir.path().to_owned(), PathBuf::from);
    if PresenceStore::file_bytes(&dir) == 0 {
        build_store(&dir, client_count, interval_count)?;
    }

    let started = Instant::now();
    let store = PresenceStore::open(&dir)?.ok_or("the store is missing")?;
    println!("opening and verifying: {:.1?}", started.elapsed());
    let disk_bytes = PresenceStore::file_bytes(&dir) / interval_count;
    println!("disk: {disk_bytes} bytes per interval, of which {} are in use", store.used_bytes()? / interval_count);
    let view = store.view(Roster::default(), START_MS + HISTORY_MS)?;
    let [record, history] = time_client_queries(&view, client_count)?;
    println!("one client, slowest of {SAMPLED_CLIENTS}: record {record:.2?}, history {history:.2?}");
    let fleet = time_fleet_queries(&view)?;
    let memory_bytes = resident_bytes()? / client_count;
    println!("memory of the whole process after the queries: {memory_bytes} bytes per client");

    assert!(record.max(history) <= MAX_CLIENT_QUERY, "a query about one client is too slow");
    assert!(fleet <= MAX_FLEET_QUERY, "a query about the fleet is too slow");
    assert!(disk_bytes <= MAX_DISK_BYTES_PER_INTERVAL, "the history takes too much disk space");
    assert!(memory_bytes <= MAX_MEMORY_BYTES_PER_CLIENT, "offline clients take too much memory");
    Ok(())
}
