//! The types with which `table` declares metrics, and the creation of handles from them.

use metrics::{Counter, Gauge, Histogram};
use rollcall_proto::reason::DisconnectReason;

/// The declaration of a metric: its name, type, labels and help text.
#[derive(Clone, Copy, Debug)]
pub struct MetricSpec {
    /// The exported name. It ends with the unit, as is usual for Prometheus.
    pub name: &'static str,
    pub kind: MetricKind,
    /// What is counted or measured, in one word.
    pub unit: &'static str,
    pub labels: &'static [LabelSpec],
    /// The help text, for `/metrics` and `docs/reference/metrics.md`.
    pub description: &'static str,
}

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MetricKind {
    Counter,
    Gauge,
    /// A histogram with these upper bucket bounds.
    Histogram(&'static [f64]),
}

impl MetricKind {
    /// Returns the type's name in the Prometheus text format.
    pub fn as_str(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram(_) => "histogram",
        }
    }
}

/// The declaration of a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LabelSpec {
    pub name: &'static str,
    pub values: LabelValues,
}

/// The values that a label can have. They never come from clients, which bounds the number of series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabelValues {
    /// A fixed list of values.
    Fixed(&'static [&'static str]),
    /// The names of all [`DisconnectReason`]s.
    DisconnectReasons,
    /// One value for each of the described things, which depend on the configuration or the cluster.
    Dynamic(&'static str),
}

impl LabelValues {
    /// Returns all possible values, or `None` if they are only known at run time.
    pub fn known(self) -> Option<Vec<&'static str>> {
        match self {
            LabelValues::Fixed(words) => Some(words.to_vec()),
            LabelValues::DisconnectReasons => {
                Some(DisconnectReason::ALL.iter().map(|reason| reason.as_str()).collect())
            }
            LabelValues::Dynamic(_) => None,
        }
    }
}

impl MetricSpec {
    /// Registers the counter with these label `values`, given in the order of `labels`. The series exists from then on,
    /// with the value 0. Keep the handle instead of calling this for each event.
    pub fn counter(&self, values: &[&str]) -> Counter {
        metrics::counter!(self.name, self.label_pairs(values))
    }

    /// Registers the gauge with these label values, like [`Self::counter`].
    pub fn gauge(&self, values: &[&str]) -> Gauge {
        metrics::gauge!(self.name, self.label_pairs(values))
    }

    /// Registers the histogram with these label values, like [`Self::counter`].
    pub fn histogram(&self, values: &[&str]) -> Histogram {
        metrics::histogram!(self.name, self.label_pairs(values))
    }

    fn label_pairs(&self, values: &[&str]) -> Vec<metrics::Label> {
        debug_assert_eq!(self.labels.len(), values.len(), "{}", self.name);
        self.labels
            .iter()
            .zip(values)
            .map(|(label, value)| metrics::Label::new(label.name, (*value).to_owned()))
            .collect()
    }
}
