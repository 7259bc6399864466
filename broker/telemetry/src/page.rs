//! Metrics that are read when somebody asks for them, in Prometheus's text format. Unlike a counter in the recorder,
//! such a series disappears together with what it is about, for example a node or a Raft group.

use std::fmt::Write as _;

use super::metric::Metric;

#[derive(Debug, Default)]
pub struct Page(String);

impl Page {
    /// Adds a metric without labels.
    pub fn one(&mut self, metric: &Metric, value: f64) {
        self.all(metric, [([], value)]);
    }

    /// Adds all samples of a metric, each with the values of its labels.
    pub fn all<'a, const N: usize>(&mut self, metric: &Metric, samples: impl IntoIterator<Item = ([&'a str; N], f64)>) {
        debug_assert_eq!(metric.labels.len(), N, "{}", metric.name);
        let Metric { name, about, .. } = metric;
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {about}\n# TYPE {name} {}", metric.kind.word());
        for (values, value) in samples {
            self.0.push_str(name);
            for (place, (label, text)) in metric.labels.iter().zip(values).enumerate() {
                let _ = write!(self.0, "{}{}=\"{}\"", if place == 0 { '{' } else { ',' }, label.name, escaped(text));
            }
            let _ = writeln!(self.0, "{} {value}", if N == 0 { "" } else { "}" });
        }
        self.0.push('\n');
    }

    pub fn into_text(self) -> String {
        self.0
    }
}

fn escaped(text: &str) -> String {
    text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::super::metric::{Kind, Label, Values};
    use super::*;

    #[test]
    fn samples_are_written_as_prometheus_reads_them() {
        const LABELS: &[Label] = &[
            Label { name: "group", values: Values::Of("groups") },
            Label { name: "node", values: Values::Of("nodes") },
        ];
        let plain = Metric { name: "a_total", kind: Kind::Counter, unit: "", labels: &[], about: "One." };
        let labelled = Metric { name: "b", kind: Kind::Gauge, unit: "", labels: LABELS, about: "Two." };
        let mut page = Page::default();
        page.one(&plain, 3.0);
        page.all(&labelled, [(["roster", "a\"b\\"], 0.5), (["shard-1", "c"], f64::from(u32::MAX))]);
        let expected = "# HELP a_total One.\n# TYPE a_total counter\na_total 3\n\n# HELP b Two.\n# TYPE b gauge\n\
                        b{group=\"roster\",node=\"a\\\"b\\\\\"} 0.5\nb{group=\"shard-1\",node=\"c\"} 4294967295\n\n";
        assert_eq!(page.into_text(), expected);
    }
}
