//! Puts all worker threads but one on standby while that one can do all the work.
//!
//! Tokio wakes an idle worker whenever two tasks are ready. For tasks of a few microseconds, that costs more than it
//! saves. A worker on standby is blocked inside a task, so Tokio regards it as busy and does not wake it. One of them
//! watches the active worker, and ends the standby if that is overloaded or blocked.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};

/// The load is measured over at least this long.
const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(100);
/// A worker checks whether a measurement is due each time it has parked this often.
const PARKS_PER_CHECK: u32 = 16;
/// How often the active worker is checked. If it has computed for a whole interval, the standby ends.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The standby also ends if the active worker is blocked, or waits for a core, for this long.
const MAX_STALL_TIME: Duration = Duration::from_millis(40);
/// With fewer wakeups, these checks would cost more than the standby saves.
const MIN_PARKS_PER_SECOND: f64 = 300.0;
/// The highest load for one worker, in cores.
const MAX_STANDBY_LOAD: f64 = 0.85;
/// A standby is also tried up to this load, because the same work takes less time on one thread.
const MAX_TRIAL_LOAD: f64 = 1.25;
/// The minimum time after a standby before another is tried at a load above [`MAX_STANDBY_LOAD`].
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    static PARK_COUNT: Cell<u32> = const { Cell::new(0) };
}

/// The counters of all workers at one moment.
struct LoadSample {
    taken_at: Instant,
    busy_time: Duration,
    process_cpu_time: Duration,
    park_counts: Vec<u64>,
}

/// The load between two samples.
struct WorkerLoad {
    /// The CPU time of all workers, in cores.
    cores: f64,
    parks_per_second: f64,
    /// The number of workers that have parked more than a few times.
    active_workers: usize,
}

impl LoadSample {
    fn take(metrics: &RuntimeMetrics) -> Self {
        let workers = 0..metrics.num_workers();
        LoadSample {
            taken_at: Instant::now(),
            busy_time: workers.clone().map(|worker| metrics.worker_total_busy_duration(worker)).sum(),
            process_cpu_time: rollcall_platform::process_cpu_time(),
            park_counts: workers.map(|worker| metrics.worker_park_count(worker)).collect(),
        }
    }

    /// Replaces this sample with a new one and returns the load between them, unless this one is too recent.
    fn advance(&mut self, metrics: &RuntimeMetrics) -> Option<WorkerLoad> {
        if self.taken_at.elapsed() < MEASUREMENT_INTERVAL {
            return None;
        }
        let earlier = std::mem::replace(self, LoadSample::take(metrics));
        let seconds = (self.taken_at - earlier.taken_at).as_secs_f64();
        let parks = self.park_counts.iter().zip(&earlier.park_counts).map(|(now, before)| now - before);
        // A worker also counts as busy while it waits for a core, and more threads would not help with that.
        let busy_time = self.busy_time.saturating_sub(earlier.busy_time);
        let cpu_time = self.process_cpu_time.saturating_sub(earlier.process_cpu_time);
        Some(WorkerLoad {
            cores: busy_time.min(cpu_time).as_secs_f64() / seconds,
            parks_per_second: parks.clone().sum::<u64>() as f64 / seconds,
            active_workers: parks.filter(|parks| *parks > u64::from(PARKS_PER_CHECK)).count(),
        })
    }
}

/// When a standby may be tried.
#[derive(Default)]
struct StandbySchedule {
    last_sample: Option<LoadSample>,
    last_ended_at: Option<Instant>,
}

/// Starts and ends the standby of one runtime's workers.
#[derive(Default)]
pub(super) struct StandbyController {
    is_on_standby: AtomicBool,
    schedule: Mutex<StandbySchedule>,
}

/// One standby, shared by the tasks that block the workers.
#[derive(Default)]
struct Standby {
    has_watcher: AtomicBool,
    ended: OnceLock<()>,
}

impl StandbyController {
    /// Starts a standby if the load allows it. Returns whether the calling worker is the only active one.
    pub(super) fn before_park(self: &Arc<Self>, runtime: &Handle) -> bool {
        let metrics = runtime.metrics();
        if metrics.num_workers() == 1 || self.is_on_standby() {
            return true;
        }
        let park_count = PARK_COUNT.get().wrapping_add(1);
        PARK_COUNT.set(park_count);
        if park_count.is_multiple_of(PARKS_PER_CHECK) && self.try_start(&metrics) {
            let standby = Arc::new(Standby::default());
            for _ in 1..metrics.num_workers() {
                let controller = self.clone();
                let standby = standby.clone();
                runtime.spawn(async move { controller.block_worker(&standby) });
            }
        }
        false
    }

    pub(super) fn is_on_standby(&self) -> bool {
        self.is_on_standby.load(Ordering::Acquire)
    }

    fn try_start(&self, metrics: &RuntimeMetrics) -> bool {
        let Some(mut schedule) = self.schedule.try_lock() else { return false };
        let load = schedule.last_sample.get_or_insert_with(|| LoadSample::take(metrics)).advance(metrics);
        let is_trial_due = schedule.last_ended_at.is_none_or(|ended_at| ended_at.elapsed() >= TRIAL_INTERVAL);
        let max_load = if is_trial_due { MAX_TRIAL_LOAD } else { MAX_STANDBY_LOAD };
        load.is_some_and(|load| load.parks_per_second >= MIN_PARKS_PER_SECOND && load.cores <= max_load)
            && !self.is_on_standby.swap(true, Ordering::AcqRel)
    }

    /// Blocks the calling worker until the standby ends.
    fn block_worker(&self, standby: &Standby) {
        hand_over_tasks();
        if standby.has_watcher.swap(true, Ordering::AcqRel) {
            standby.ended.wait();
            return;
        }
        watch_active_worker(&Handle::current().metrics());
        standby.ended.get_or_init(|| ());
        *self.schedule.lock() = StandbySchedule { last_sample: None, last_ended_at: Some(Instant::now()) };
        self.is_on_standby.store(false, Ordering::Release);
    }
}

/// Makes sure that nothing waits for the calling worker while it is blocked.
fn hand_over_tasks() {
    // This moves the tasks that only this worker could run, such as those that have yielded, to where others can steal
    // them. Rarely, another thread becomes the worker meanwhile. The watcher then sees two active workers.
    tokio::task::block_in_place(|| ());
    // A second ready task wakes another worker, which steals those tasks and takes over polling the sockets.
    tokio::spawn(async {});
    tokio::spawn(async {});
}

/// Blocks until the standby should end: the active worker is stalled, overloaded or almost idle, or is not alone.
fn watch_active_worker(metrics: &RuntimeMetrics) {
    let mut sample = LoadSample::take(metrics);
    let mut progress = WorkerProgress::snapshot(metrics);
    let is_unsuitable = |load: WorkerLoad| {
        load.cores > MAX_STANDBY_LOAD || load.parks_per_second < MIN_PARKS_PER_SECOND / 2.0 || load.active_workers > 1
    };
    loop {
        std::thread::sleep(STALL_CHECK_INTERVAL);
        if progress.is_stalled(metrics) || sample.advance(metrics).is_some_and(is_unsuitable) {
            return;
        }
    }
}

/// The last time at which a worker was seen to run out of tasks.
struct WorkerProgress {
    seen_at: Instant,
    process_cpu_time: Duration,
    /// How often the workers have parked or woken up.
    transitions: u64,
    is_any_parked: bool,
}

impl WorkerProgress {
    fn snapshot(metrics: &RuntimeMetrics) -> Self {
        let mut counts = (0..metrics.num_workers()).map(|worker| metrics.worker_park_unpark_count(worker));
        WorkerProgress {
            seen_at: Instant::now(),
            process_cpu_time: rollcall_platform::process_cpu_time(),
            transitions: counts.clone().sum(),
            is_any_parked: counts.any(|count| count % 2 == 1),
        }
    }

    /// Returns whether the active worker has not run out of tasks for too long.
    fn is_stalled(&mut self, metrics: &RuntimeMetrics) -> bool {
        let current = WorkerProgress::snapshot(metrics);
        if current.is_any_parked || current.transitions != self.transitions {
            *self = current;
            return false;
        }
        let cpu_time = current.process_cpu_time.saturating_sub(self.process_cpu_time);
        let elapsed = current.seen_at - self.seen_at;
        cpu_time >= elapsed.mul_f64(MAX_STANDBY_LOAD) || elapsed >= MAX_STALL_TIME
    }
}
