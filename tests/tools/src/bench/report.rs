//! Formats the comparison as a Markdown table of medians, with their ratios to Mosquitto.

use std::fmt;
use std::time::Duration;

use rollcall_testkit::statistics::median;

use super::workloads::{Workload, WorkloadMetric};

/// The ratios refer to this broker, or to the first one if it does not take part.
const REFERENCE_BROKER: &str = "mosquitto";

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

    /// Renders the rows of these workloads, each given by its name and its label.
    pub fn table(&self, workloads: &[(&str, &str)]) -> String {
        let mut table =
            format!("| | | {} |\n|---|---|{}\n", self.brokers.join(" | "), "--:|".repeat(self.brokers.len()));
        for (name, label) in workloads {
            for (index, row) in self.rows.iter().filter(|row| row.workload == *name).enumerate() {
                let label = if index == 0 { label } else { "" };
                let cells: String = self.brokers.iter().map(|broker| self.cell(row, broker) + " |").collect();
                table += &format!("| {label} | {} |{cells}\n", row.metric.unit());
            }
        }
        table
    }

    fn cell(&self, row: &ComparisonRow, broker: &str) -> String {
        let reference = if self.brokers.contains(&REFERENCE_BROKER) { REFERENCE_BROKER } else { self.brokers[0] };
        match (row.median(broker), row.median(reference).filter(|value| broker != reference && *value > 0.0)) {
            (None, _) => String::new(),
            (Some(value), None) => format!(" {}", format_value(value)),
            (Some(value), Some(other)) => format!(" {} ({}×)", format_value(value), format_ratio(value / other)),
        }
    }

    /// Renders the speed of the disk, and the runs that went wrong.
    pub fn footnotes(&self) -> String {
        let disk = format!("The machine's own disk takes {:.2} ms for a sync.\n", self.sync_time.as_secs_f64() * 1e3);
        self.notes.iter().fold(disk, |text, note| format!("{text}\n{note}\n"))
    }
}

impl fmt::Display for ComparisonReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut workloads: Vec<_> = self.rows.iter().map(|row| (row.workload, row.workload)).collect();
        workloads.dedup();
        write!(out, "{}\n{}", self.table(&workloads), self.footnotes())
    }
}

/// Formats a ratio with two significant digits, or as a whole number.
fn format_ratio(ratio: f64) -> String {
    let decimals = (1.0 - ratio.log10().floor()).clamp(0.0, 4.0) as usize;
    format!("{ratio:.decimals$}")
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
