//! Writes metrics that are computed at scrape time in the Prometheus text format.
//!
//! Unlike a series in the recorder, such a series disappears together with its subject, for example a node or a Raft
//! group.

use std::fmt::Write as _;

use super::metric::MetricSpec;

/// A builder for text in the Prometheus exposition format.
#[derive(Debug, Default)]
pub struct MetricsText(String);

impl MetricsText {
    /// Appends a metric that has no labels.
    pub fn add(&mut self, metric: &MetricSpec, value: f64) {
        self.add_labeled(metric, [([], value)]);
    }

    /// Appends all samples of a metric, each with its label values.
    pub fn add_labeled<'a, const N: usize>(
        &mut self,
        metric: &MetricSpec,
        samples: impl IntoIterator<Item = ([&'a str; N], f64)>,
    ) {
        debug_assert_eq!(metric.labels.len(), N, "{}", metric.name);
        let MetricSpec { name, description, .. } = metric;
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {description}\n# TYPE {name} {}", metric.kind.as_str());
        for (values, value) in samples {
            self.0.push_str(name);
            for (index, (label, text)) in metric.labels.iter().zip(values).enumerate() {
                let _ = write!(
                    self.0,
                    "{}{}=\"{}\"",
                    if index == 0 { '{' } else { ',' },
                    label.name,
                    escape_label_value(text)
                );
            }
            let _ = writeln!(self.0, "{} {value}", if N == 0 { "" } else { "}" });
        }
        self.0.push('\n');
    }

    pub fn into_text(self) -> String {
        self.0
    }
}

fn escape_label_value(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::super::metric::{LabelSpec, LabelValues, MetricKind};
    use super::*;

    #[test]
    fn samples_use_prometheus_text_format() {
        const LABELS: &[LabelSpec] = &[
            LabelSpec { name: "group", values: LabelValues::Dynamic("groups") },
            LabelSpec { name: "node", values: LabelValues::Dynamic("nodes") },
        ];
        let plain =
            MetricSpec { name: "a_total", kind: MetricKind::Counter, unit: "", labels: &[], description: "One." };
        let labelled = MetricSpec { name: "b", kind: MetricKind::Gauge, unit: "", labels: LABELS, description: "Two." };
        let mut page = MetricsText::default();
        page.add(&plain, 3.0);
        page.add_labeled(&labelled, [(["roster", "a\"b\\"], 0.5), (["shard-1", "c"], f64::from(u32::MAX))]);
        let expected = "# HELP a_total One.\n# TYPE a_total counter\na_total 3\n\n# HELP b Two.\n# TYPE b gauge\n\
                        b{group=\"roster\",node=\"a\\\"b\\\\\"} 0.5\nb{group=\"shard-1\",node=\"c\"} 4294967295\n\n";
        assert_eq!(page.into_text(), expected);
    }
}
