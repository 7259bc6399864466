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
    counters.map(|counter| samples_of(&page, counter.name).map(|(_, value)| value as u64).sum())
}

/// Returns the label values and the value of each series of a counter or gauge in the recorder's rendered text.
pub fn parse_series<'a, const N: usize>(
    page: &'a str,
    metric: &MetricSpec,
) -> impl Iterator<Item = ([&'a str; N], f64)> {
    debug_assert_eq!(metric.labels.len(), N, "{}", metric.name);
    samples_of(page, metric.name).map(|(labels, value)| {
        (std::array::from_fn(|index| label_value(labels, metric.labels[index].name).unwrap_or_default()), value)
    })
}

/// Returns how many observations of a histogram are in the bucket with `upper_bound`, in the recorder's rendered text.
pub fn count_observations(page: &str, histogram: &MetricSpec, upper_bound: &str) -> f64 {
    let name = format!("{}_bucket", histogram.name);
    let buckets = samples_of(page, &name).filter(|(labels, _)| label_value(labels, "le") == Some(upper_bound));
    buckets.map(|(_, count)| count).sum()
}

/// Returns the labels, with their braces, and the value of each sample with this name.
fn samples_of<'a>(page: &'a str, name: &str) -> impl Iterator<Item = (&'a str, f64)> {
    page.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '{']))?.rsplit_once(' ')?;
        Some((labels, value.parse().ok()?))
    })
}

/// The recorder's label values are identifiers, so they contain no separators or escapes.
fn label_value<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    labels.split(['{', ',', '}']).find_map(|label| label.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
}
