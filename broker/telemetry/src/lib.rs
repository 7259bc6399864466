//! Logs and metrics.
//!
//! - `table`: all metrics; `reference`: the same for people
//! - `meters`, `traffic` and `probe`: what is counted and measured as it happens
//! - `page` and `process`: values that are read when somebody asks for the metrics
//! - `totals`: counters as numbers, for the system topics
//! - `activity`: samples of these values, for the charts on the live page
//! - `log_format`: how clients' text is written to the log
//! - `log_tail`: the last lines of the log, for the live page

pub mod activity;
mod log_format;
pub mod log_tail;
pub mod meters;
mod metric;
pub mod exposition;
pub mod probe;
pub mod process;
mod reference;
pub mod table;
#[cfg(test)]
mod tests;
pub mod totals;
pub mod traffic;

use std::io::IsTerminal;
use std::sync::LazyLock;

use clap::ValueEnum;
use metrics::{describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

use log_format::JsonLineWriter;
pub use metric::{MetricKind, MetricSpec, LabelValues};
pub use metrics_exporter_prometheus::BuildError as MetricsError;
pub use reference::markdown_reference;

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people to read.
    Human,
    /// One JSON object on each line.
    Json,
}

/// Logs go to stderr, and the last lines stay in memory. The default format is for people if that is a terminal, and JSON otherwise. `RUST_LOG` sets the
/// level.
pub fn init_logging(format: Option<LogFormat>) {
    // openraft reports errors whenever a group stops, also at a shutdown. Why a group has failed, we log ourselves.
    // The same goes for the Kafka client, which reports each retry.
    let filter = EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| EnvFilter::new("info,openraft=off,rdkafka=off,librdkafka=off"));
    let terminal = std::io::stderr().is_terminal();
    let logs = tracing_subscriber::fmt::layer().with_ansi(terminal);
    let format = format.unwrap_or(if terminal { LogFormat::Human } else { LogFormat::Json });
    let logs = match format {
        LogFormat::Human => {
            logs.with_writer(std::io::stderr).with_target(false).fmt_fields(log_format::human_fields()).boxed()
        }
        LogFormat::Json => logs.with_writer(|| JsonLineWriter(std::io::stderr())).json().flatten_event(true).boxed(),
    };
    // This only fails if there is a subscriber already. Then the logs go there.
    let _ = tracing_subscriber::registry().with(logs).with(log_tail::layer()).with(filter).try_init();
}

/// Installs the recorder for the `metrics` macros, with the descriptions in the table. Later calls return the same one.
///
/// If the program that embeds the broker has installed a recorder of its own, counters and histograms go to that one.
///
/// # Errors
/// If a histogram in the table has no buckets.
pub fn init_metrics() -> Result<PrometheusHandle, MetricsError> {
    static INSTALLED: Mutex<Option<PrometheusHandle>> = Mutex::new(None);
    let mut installed = INSTALLED.lock();
    if let Some(handle) = &*installed {
        return Ok(handle.clone());
    }
    LazyLock::force(&process::START_TIME_SECS);
    let recorder = recorder_builder()?.build_recorder();
    let handle = installed.insert(recorder.handle()).clone();
    if metrics::set_global_recorder(recorder).is_err() {
        tracing::info!("another metrics recorder is installed: /metrics will lack counters and histograms");
    }
    totals::init(handle.clone());
    for metric in table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        match metric.kind {
            MetricKind::Counter => describe_counter!(metric.name, metric.description),
            MetricKind::Gauge => describe_gauge!(metric.name, metric.description),
            MetricKind::Histogram(_) => describe_histogram!(metric.name, metric.description),
        }
    }
    Ok(handle)
}

fn recorder_builder() -> Result<PrometheusBuilder, MetricsError> {
    let mut builder = PrometheusBuilder::new();
    for metric in table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        if let MetricKind::Histogram(buckets) = metric.kind {
            builder = builder.set_buckets_for_metric(Matcher::Full(metric.name.into()), buckets)?;
        }
    }
    Ok(builder)
}
