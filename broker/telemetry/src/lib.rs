//! Logging and Prometheus metrics.
//!
//! - `table` declares all metrics, and `reference` renders `docs/reference/metrics.md` from it.
//! - `meters`, `traffic`, `groups` and `probe` count and time events as they happen.
//! - `exposition` and `process` produce the values that are read at scrape time.
//! - `totals` reads counters back as numbers, for the `$SYS` topics and for health warnings.
//! - `activity` keeps a history of samples, for the charts in the web UI.
//! - `sketch` finds the busiest clients and topics in bounded memory.
//! - `log_format` formats log lines, and escapes client-supplied text in them.
//! - `log_limit` limits the lines that clients can cause.
//! - `log_output` writes them to standard error without blocking.
//! - `log_tail` keeps the latest log lines in memory, for the admin API.

pub mod activity;
pub mod exposition;
mod log_format;
mod log_limit;
pub mod log_output;
pub mod log_tail;
pub mod meters;
mod metric;
pub mod presence_groups;
pub mod probe;
pub mod process;
mod reference;
pub mod sketch;
pub mod table;
#[cfg(test)]
mod tests;
pub mod totals;
pub mod traffic;

use std::io::IsTerminal;
use std::sync::LazyLock;

use clap::ValueEnum;
use metrics::{describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use parking_lot::Mutex;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

use log_format::JsonLineWriter;
pub use log_format::json_layer;
use log_output::QueuedStderr;
pub use metric::{LabelValues, MetricKind, MetricSpec};
pub use metrics_exporter_prometheus::{BuildError as MetricsError, PrometheusHandle, PrometheusRecorder};
pub use reference::markdown_reference;

/// The output format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

/// Installs the global `tracing` subscriber, which writes to stderr and to the in-memory log tail. Call
/// [`log_output::flush`] before the process ends.
///
/// Without a `format`, logs are human-readable on a terminal and JSON otherwise. `RUST_LOG` sets the level.
pub fn init_logging(format: Option<LogFormat>) {
    // openraft logs errors whenever a group stops, even in a normal shutdown, and we log real group failures ourselves.
    // Likewise, the Kafka client logs every retry.
    let filter = EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| EnvFilter::new("info,openraft=off,rdkafka=off,librdkafka=off"));
    let is_terminal = std::io::stderr().is_terminal();
    let format = format.unwrap_or(if is_terminal { LogFormat::Human } else { LogFormat::Json });
    let logs = match format {
        LogFormat::Human => log_format::human_layer(|| QueuedStderr, is_terminal).boxed(),
        LogFormat::Json => log_format::json_layer(|| JsonLineWriter(QueuedStderr)).boxed(),
    };
    let outputs = tracing_subscriber::registry().with(logs).with(log_tail::layer());
    // This only fails if a subscriber is already installed, which then receives the logs.
    let _ = outputs.with(log_limit::ClientLineLimiter::default()).with(filter).try_init();
}

/// Installs the global Prometheus recorder. Later calls return the same handle.
///
/// If a program that embeds the broker has installed its own recorder, counters and histograms go to that one.
///
/// # Errors
/// Fails if a histogram in the table has no buckets.
pub fn init_metrics() -> Result<PrometheusHandle, MetricsError> {
    static INSTALLED: Mutex<Option<PrometheusHandle>> = Mutex::new(None);
    let mut installed = INSTALLED.lock();
    if let Some(handle) = &*installed {
        return Ok(handle.clone());
    }
    LazyLock::force(&process::START_TIME_SECS);
    let recorder = new_recorder()?;
    let handle = installed.insert(recorder.handle()).clone();
    if metrics::set_global_recorder(recorder).is_err() {
        tracing::info!("another metrics recorder is installed: /metrics will lack counters and histograms");
        all_metrics().for_each(describe);
    }
    totals::init(handle.clone());
    Ok(handle)
}

/// Creates a Prometheus recorder with the buckets and descriptions of all metrics.
///
/// # Errors
/// Fails if a histogram in the table has no buckets.
pub fn new_recorder() -> Result<PrometheusRecorder, MetricsError> {
    let mut builder = PrometheusBuilder::new();
    for metric in all_metrics() {
        if let MetricKind::Histogram(buckets) = metric.kind {
            builder = builder.set_buckets_for_metric(Matcher::Full(metric.name.into()), buckets)?;
        }
    }
    let recorder = builder.build_recorder();
    metrics::with_local_recorder(&recorder, || all_metrics().for_each(describe));
    Ok(recorder)
}

fn all_metrics() -> impl Iterator<Item = &'static MetricSpec> {
    table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics)
}

fn describe(metric: &MetricSpec) {
    match metric.kind {
        MetricKind::Counter => describe_counter!(metric.name, metric.description),
        MetricKind::Gauge => describe_gauge!(metric.name, metric.description),
        MetricKind::Histogram(_) => describe_histogram!(metric.name, metric.description),
    }
}
