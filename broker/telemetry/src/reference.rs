//! Renders the metrics reference from the table of metrics.

use std::fmt::Write;

use super::metric::{LabelSpec, LabelValues, MetricKind, MetricSpec};
use super::table::SECTIONS;

/// Returns the contents of `docs/metrics.md`.
pub fn markdown_reference() -> String {
    let mut out = String::from(INTRODUCTION);
    for (section, metrics) in SECTIONS {
        // Writing to a String cannot fail.
        let _ = write!(out, "\n## {section}\n\n| metric | type | unit | labels | |\n|---|---|---|---|---|\n");
        for metric in *metrics {
            let kind = metric.kind.as_str();
            let labels = labels(metric);
            let MetricSpec { name, unit, description, .. } = metric;
            let _ = writeln!(out, "| `{name}` | {kind} | {unit} | {labels} | {description} |");
        }
    }
    let _ = write!(out, "\n## Labels\n\n| label | values |\n|---|---|\n");
    for (name, values) in all_labels() {
        let _ = writeln!(out, "| {name} | {values} |");
    }
    let _ = writeln!(out, "\nHistograms have buckets up to {}.", all_buckets().join("; or "));
    out
}

/// Formats each distinct set of histogram buckets, with its unit.
fn all_buckets() -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for metric in SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        if let MetricKind::Histogram(buckets) = metric.kind {
            let bounds: Vec<String> = buckets.iter().map(f64::to_string).collect();
            let set = format!("{} {}", bounds.join(", "), metric.unit);
            if !found.contains(&set) {
                found.push(set);
            }
        }
    }
    found
}

fn labels(metric: &MetricSpec) -> String {
    metric.labels.iter().map(|label| format!("`{}`", label.name)).collect::<Vec<_>>().join(", ")
}

/// Returns each label's name and values as Markdown. A label whose values differ between metrics gets a row for each
/// set of values.
fn all_labels() -> Vec<(String, String)> {
    let mut found: Vec<(&LabelSpec, Vec<&str>)> = Vec::new();
    for metric in SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        for label in metric.labels {
            match found.iter_mut().find(|(known, _)| *known == label) {
                Some((_, metrics)) => metrics.push(metric.name),
                None => found.push((label, vec![metric.name])),
            }
        }
    }
    let quoted = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    let is_alone = |label: &LabelSpec| found.iter().filter(|(other, _)| other.name == label.name).count() == 1;
    let row = |(label, metrics): &(&LabelSpec, Vec<&str>)| {
        let of = if is_alone(label) { String::new() } else { format!(" of {}", quoted(metrics)) };
        let values = match label.values {
            LabelValues::Dynamic(what) => format!("the {what}"),
            LabelValues::Fixed(_) | LabelValues::DisconnectReasons => quoted(&label.values.known().unwrap_or_default()),
        };
        (format!("`{}`{of}", label.name), values)
    };
    found.iter().map(row).collect()
}

const INTRODUCTION: &str = "# Metrics

Generated from the table of metrics in the program (`UPDATE=1 cargo test -p rollcall` writes it anew).

Every node serves its metrics at `/metrics` on `http.bind`, in Prometheus's text format; scrape all nodes. If the HTTP interface
needs a token, give `http.metrics_token` to Prometheus (`authorization.credentials`). Counters exist from the start, with the value 0, and
begin again at 0 when the process is restarted.

The number of series only depends on the configuration and the size of the cluster: client ids, topics, user names and addresses are
never used as labels.

There are alert rules for these metrics in `helm/rollcall/files/alerts.yaml`, instructions for each alert in
[runbooks.md](runbooks.md), and dashboards for Grafana in `helm/rollcall/files/dashboards`.
";
