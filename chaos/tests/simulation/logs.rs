//! Prints the nodes' logs as `RUST_LOG` asks, and counts the snapshots that they install.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};

use crate::clock;

const INSTALL_TARGET: &str = "rollcall_cluster::cluster::server";
const INSTALL_MESSAGE: &str = "installed snapshot from leader";

static INSTALLED_SNAPSHOTS: AtomicU64 = AtomicU64::new(0);

pub fn init() {
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false).with_timer(VirtualTimer);
    let counter = InstallCounter.with_filter(Targets::new().with_target(INSTALL_TARGET, Level::INFO));
    tracing_subscriber::registry().with(lines.with_filter(EnvFilter::from_default_env())).with(counter).init();
}

/// Returns how often a node has caught up from a snapshot.
pub fn installed_snapshots() -> u64 {
    INSTALLED_SNAPSHOTS.load(Ordering::Relaxed)
}

struct InstallCounter;

impl<S: Subscriber> Layer<S> for InstallCounter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| {
            INSTALLED_SNAPSHOTS.fetch_add(u64::from(format!("{value:?}") == INSTALL_MESSAGE), Ordering::Relaxed);
        });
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
