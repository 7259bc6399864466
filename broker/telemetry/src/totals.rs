//! Reads this node's uptime and counter totals as numbers, for consumers other than `/metrics`.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use metrics_exporter_prometheus::PrometheusHandle;

use super::metric::MetricSpec;

static RECORDER: OnceLock<(PrometheusHandle, Instant)> = OnceLock::new();

/// Stores the recorder to read from, and starts the uptime clock. Later calls do nothing.
pub(super) fn init(recorder: PrometheusHandle) {
    RECORDER.get_or_init(|| (recorder, Instant::now()));
}

/// Returns the time since the metrics were initialized.
pub fn uptime() -> Duration {
    RECORDER.get().map(|(_, started_at)| started_at.elapsed()).unwrap_or_default()
}

/// Returns the value of each counter, summed over its labels. It parses the rendered text, because the recorder exposes
/// its values in no other form.
pub fn read_counters<const N: usize>(counters: [&MetricSpec; N]) -> [u64; N] {
    let page = RECORDER.get().map(|(recorder, _)| recorder.render()).unwrap_or_default();
    counters.map(|counter| {
        let series = page.lines().filter_map(|line| line.strip_prefix(counter.name));
        let series = series.filter(|rest| rest.starts_with([' ', '{']));
        series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    })
}
