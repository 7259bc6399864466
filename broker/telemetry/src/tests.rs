use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::*;

fn all() -> impl Iterator<Item = &'static Metric> {
    table::SECTIONS.iter().flat_map(|(_, metrics)| *metrics)
}

#[test]
fn the_reference_in_docs_is_the_one_the_program_has() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, reference()).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(written == reference(), "docs/metrics.md is stale: run UPDATE=1 cargo nextest run -p rollcall");
}

#[test]
fn names_follow_the_conventions_of_prometheus() {
    let names: BTreeSet<&str> = all().map(|metric| metric.name).collect();
    assert_eq!(names.len(), all().count(), "a name that is there twice");
    for Metric { name, kind, unit, about, .. } in all() {
        assert!(name.starts_with("rollcall_") || name.starts_with("process_"), "{name}");
        assert_eq!(name.ends_with("_total"), *kind == Kind::Counter, "{name}: counters, and only they, end in _total");
        for base in ["seconds", "bytes"] {
            assert_eq!(*unit == base, name.contains(&format!("_{base}")), "{name}");
        }
        assert!(about.ends_with('.') && !about.contains('\n'), "{name}");
    }
}

#[test]
fn buckets_rise() {
    for metric in all() {
        if let Kind::Histogram(buckets) = metric.kind {
            assert!(buckets.is_sorted_by(|a, b| a < b), "{}", metric.name);
        }
    }
}
