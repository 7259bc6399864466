//! One row of the table of metrics, and the handles for counting.

use metrics::{Counter, Gauge, Histogram};
use rollcall_proto::reason::DisconnectReason;

/// A metric.
#[derive(Clone, Copy, Debug)]
pub struct MetricSpec {
    /// Contains the unit, as is usual for Prometheus.
    pub name: &'static str,
    pub kind: MetricKind,
    /// What is counted or measured, in one word.
    pub unit: &'static str,
    pub labels: &'static [LabelSpec],
    /// The description.
    pub description: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MetricKind {
    Counter,
    Gauge,
    /// With the upper bounds of its buckets.
    Histogram(&'static [f64]),
}

impl MetricKind {
    pub fn as_str(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram(_) => "histogram",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LabelSpec {
    pub name: &'static str,
    pub values: LabelValues,
}

/// The values that a label may have. Nothing that a client sends is ever one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabelValues {
    Fixed(&'static [&'static str]),
    /// Those of [`DisconnectReason`].
    DisconnectReasons,
    /// One for each of these things in the configuration or the cluster.
    Dynamic(&'static str),
}

impl LabelValues {
    /// All possible values, if they are known in advance.
    pub fn known(self) -> Option<Vec<&'static str>> {
        match self {
            LabelValues::Fixed(words) => Some(words.to_vec()),
            LabelValues::DisconnectReasons => Some(DisconnectReason::ALL.iter().map(|reason| reason.as_str()).collect()),
            LabelValues::Dynamic(_) => None,
        }
    }
}

impl MetricSpec {
    /// `values`: one for each label, in the same order. Get a handle once and keep it. The series exists from then on,
    /// with the value 0.
    pub fn counter(&self, values: &[&str]) -> Counter {
        metrics::counter!(self.name, self.label_pairs(values))
    }

    /// As [`Self::counter`].
    pub fn gauge(&self, values: &[&str]) -> Gauge {
        metrics::gauge!(self.name, self.label_pairs(values))
    }

    /// As [`Self::counter`].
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
