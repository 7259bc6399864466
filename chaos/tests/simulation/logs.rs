//! Prints the nodes' logs as `RUST_LOG` asks, and keeps those of the cluster and its storage.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::ensure;
use parking_lot::Mutex;
use rollcall_simulator::clock;
use tokio::sync::Notify;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};

const KEPT_TARGETS: [&str; 3] = ["rollcall_cluster", "rollcall_storage", "rollcall_util"];
/// The modules whose debug lines are kept too, because faults are aimed at them.
const KEPT_DEBUG_TARGETS: [&str; 2] = ["rollcall_cluster::shard::receipts", "rollcall_cluster::replica::shard::bodies"];

/// Parts of the messages with which a node calls itself diverged, sets data aside, or repairs a body file.
const REPAIR_MESSAGES: [&str; 3] = ["differs from", "set files aside", "the message store"];

/// The node and the fields of each kept log line.
static KEPT_LINES: Mutex<Vec<(Option<usize>, String)>> = Mutex::new(Vec::new());
/// Notified after each kept line.
static LINE_ADDED: Notify = Notify::const_new();
static TRIGGER: Mutex<Option<LineTrigger>> = Mutex::new(None);

/// An action that runs once, while a node logs `text`. A task that waits for the line runs only after the node's current work.
pub struct LineTrigger {
    pub text: &'static str,
    pub action: fn(),
}

pub fn init() {
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false).with_timer(VirtualTimer);
    let kept = Targets::new()
        .with_targets(KEPT_TARGETS.map(|target| (target, Level::INFO)))
        .with_targets(KEPT_DEBUG_TARGETS.map(|target| (target, Level::DEBUG)));
    let keeper = LineKeeper.with_filter(kept);
    tracing_subscriber::registry().with(lines.with_filter(EnvFilter::from_default_env())).with(keeper).init();
}

/// Returns how many lines of all nodes contain `text`.
pub fn count(text: &str) -> u64 {
    KEPT_LINES.lock().iter().filter(|(_, line)| line.contains(text)).count() as u64
}

/// Returns the node and the numeric fields of each line that contains `text`.
pub fn numbers_in_lines(text: &str) -> Vec<(usize, Vec<u64>)> {
    let numbers_in = |line: &str| line.split([' ', '-', '"']).filter_map(|word| word.parse().ok()).collect();
    let lines = KEPT_LINES.lock();
    let matching = lines.iter().filter(|(_, line)| line.contains(text));
    matching.filter_map(|(node, line)| Some(((*node)?, numbers_in(line)))).collect()
}

/// Replaces the trigger. Returns the previous one, unless it has run.
pub fn set_trigger(trigger: Option<LineTrigger>) -> Option<LineTrigger> {
    std::mem::replace(&mut TRIGGER.lock(), trigger)
}

/// Waits until a node logs `text`, and returns that node and the line.
pub async fn wait_for_line(text: &str) -> (Option<usize>, String) {
    let first = KEPT_LINES.lock().len();
    loop {
        LINE_ADDED.notified().await;
        if let Some(line) = KEPT_LINES.lock().iter().skip(first).find(|(_, line)| line.contains(text)) {
            return line.clone();
        }
    }
}

/// Returns the nodes that have logged any of `texts`, and forgets those lines.
pub fn take_nodes_that_logged(texts: &[&str]) -> BTreeSet<usize> {
    let matches = |(_, line): &mut (Option<usize>, String)| texts.iter().any(|text| line.contains(text));
    KEPT_LINES.lock().extract_if(.., matches).filter_map(|(node, _)| node).collect()
}

/// Fails if a node outside `damaged` has called itself diverged or set data aside since the last call. Returns how many
/// healthy nodes there are.
pub fn check_that_only_damaged_nodes_repair(damaged: &BTreeSet<usize>, node_count: usize) -> anyhow::Result<u64> {
    let repaired = take_nodes_that_logged(&REPAIR_MESSAGES);
    let healthy: Vec<_> = repaired.difference(damaged).collect();
    ensure!(healthy.is_empty(), "P14: the healthy nodes {healthy:?} have called themselves diverged or set data aside");
    Ok(node_count.saturating_sub(damaged.len()) as u64)
}

struct LineKeeper;

impl<S: Subscriber> Layer<S> for LineKeeper {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| line.push_str(&format!("{value:?} ")));
        if let Some(trigger) = TRIGGER.lock().take_if(|trigger| line.contains(trigger.text)) {
            (trigger.action)();
        }
        KEPT_LINES.lock().push((clock::current_node(), line));
        LINE_ADDED.notify_waiters();
    }
}

/// Begins each log line with the virtual time and the node.
struct VirtualTimer;

impl FormatTime for VirtualTimer {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        write!(line, "{:8.3} ", clock::now().as_secs_f64())?;
        clock::current_node().map_or(Ok(()), |node| write!(line, "node-{node}"))
    }
}
