//! Formats the comparison as a Markdown table of medians, with their ratios to the first broker.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use rollcall_testkit::doc_section;
use rollcall_testkit::statistics::median;

use super::workloads::{Workload, WorkloadMetric};

/// All results so far. `Display` renders them as Markdown.
pub struct ComparisonReport {
    /// How long this machine's disk takes to sync.
    sync_time: Duration,
    brokers: Vec<&'static str>,
    rows: Vec<ComparisonRow>,
    /// Failed runs and delivery errors, which are listed below the table.
    notes: Vec<String>,
}

/// The results of one metric of one workload.
struct ComparisonRow {
    workload: &'static str,
    metric: WorkloadMetric,
    /// The values of each broker, in the order of the rounds.
    values: Vec<(&'static str, Vec<f64>)>,
}

impl ComparisonRow {
    fn median(&self, broker: &str) -> Option<f64> {
        let (_, values) = self.values.iter().find(|(name, _)| *name == broker)?;
        Some(median(values.iter().copied()))
    }
}

impl ComparisonReport {
    /// Creates a report with one column for each of `brokers`.
    pub fn new(brokers: Vec<&'static str>, sync_time: Duration) -> Self {
        ComparisonReport { sync_time, brokers, rows: Vec::new(), notes: Vec::new() }
    }

    pub fn add_note(&mut self, broker: &str, workload: &Workload, text: &str) {
        let note = format!("{broker}, \"{}\": {text}.", workload.name);
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    pub fn add(&mut self, broker: &'static str, workload: &Workload, metric: WorkloadMetric, value: f64) {
        let index = self.rows.iter().position(|row| row.workload == workload.name && row.metric == metric);
        let index = index.unwrap_or_else(|| {
            self.rows.push(ComparisonRow { workload: workload.name, metric, values: Vec::new() });
            self.rows.len() - 1
        });
        let values = &mut self.rows[index].values;
        match values.iter_mut().find(|(name, _)| *name == broker) {
            Some((_, values)) => values.push(value),
            None => values.push((broker, vec![value])),
        }
    }

    /// Writes the table into the `measured` section of `document`.
    pub fn write(&self, document: &Path) {
        doc_section::rewrite(document, "measured", &self.to_string());
    }
}

impl fmt::Display for ComparisonReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| | | {} |", self.brokers.join(" | "))?;
        writeln!(out, "|---|---|{}", "--:|".repeat(self.brokers.len()))?;
        let mut workload = "";
        for row in &self.rows {
            let name = if row.workload == workload { "" } else { row.workload };
            workload = row.workload;
            write!(out, "| {name} | {} |", row.metric.unit())?;
            let baseline = self.brokers.first().and_then(|first| row.median(first));
            for (index, broker) in self.brokers.iter().enumerate() {
                match (row.median(broker), baseline.filter(|value| index > 0 && *value > 0.0)) {
                    (None, _) => write!(out, " |")?,
                    (Some(value), None) => write!(out, " {} |", format_value(value))?,
                    (Some(value), Some(first)) => write!(out, " {} ({:.2}×) |", format_value(value), value / first)?,
                }
            }
            writeln!(out)?;
        }
        for note in &self.notes {
            writeln!(out, "\n{note}")?;
        }
        writeln!(out, "\nThis machine's disk takes {:.2} ms for a sync.", self.sync_time.as_secs_f64() * 1e3)
    }
}

/// Formats a value with at least three significant digits, and with thousands separators.
pub fn format_value(value: f64) -> String {
    if value < 10.0 {
        return format!("{value:.2}");
    }
    if value < 100.0 {
        return format!("{value:.1}");
    }
    let whole = format!("{value:.0}");
    let places = whole.len();
    let comma =
        |(index, digit)| if index > 0 && (places - index) % 3 == 0 { format!(",{digit}") } else { format!("{digit}") };
    whole.chars().enumerate().map(comma).collect()
}
