//! Checks the table of metrics against Prometheus conventions and the generated reference.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::*;

#[test]
fn metrics_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, markdown_reference()).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == markdown_reference(),
        "docs/reference/metrics.md is stale: run UPDATE=1 cargo test -p rollcall-telemetry"
    );
}

#[test]
fn names_follow_the_conventions_of_prometheus() {
    let names: BTreeSet<&str> = all_metrics().map(|metric| metric.name).collect();
    assert_eq!(names.len(), all_metrics().count(), "duplicate metric name");
    for MetricSpec { name, kind, unit, description, .. } in all_metrics() {
        assert!(name.starts_with("rollcall_") || name.starts_with("process_"), "{name}");
        assert_eq!(
            name.ends_with("_total"),
            *kind == MetricKind::Counter,
            "{name}: counters, and only they, end in _total"
        );
        for base in ["seconds", "bytes"] {
            assert_eq!(*unit == base, name.contains(&format!("_{base}")), "{name}");
        }
        assert!(description.ends_with('.') && !description.contains('\n'), "{name}");
    }
}

#[test]
fn recorder_of_an_embedding_program_gets_the_descriptions() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(recorder).unwrap();
    init_metrics().unwrap();
    let MetricSpec { name, description, .. } = all_metrics().find(|metric| metric.kind == MetricKind::Counter).unwrap();
    metrics::counter!(*name).increment(1);
    assert!(handle.render().contains(&format!("# HELP {name} {description}")));
}

#[test]
fn histogram_buckets_are_strictly_increasing() {
    for metric in all_metrics() {
        if let MetricKind::Histogram(buckets) = metric.kind {
            assert!(buckets.is_sorted_by(|a, b| a < b), "{}", metric.name);
        }
    }
}
