//! One row of the table of metrics, and the handles for counting.

use metrics::{Counter, Gauge, Histogram};
use rollcall_proto::reason::DisconnectReason;

/// A metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Contains the unit, as is usual for Prometheus.
    pub name: &'static str,
    pub kind: Kind,
    /// What is counted or measured, in one word.
    pub unit: &'static str,
    pub labels: &'static [Label],
    /// The description.
    pub about: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Counter,
    Gauge,
    /// With the upper bounds of its buckets.
    Histogram(&'static [f64]),
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram(_) => "histogram",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    pub name: &'static str,
    pub values: Values,
}

/// The values that a label may have. Nothing that a client sends is ever one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    Words(&'static [&'static str]),
    /// Those of [`DisconnectReason`].
    Reasons,
    /// One for each of these things in the configuration or the cluster.
    Of(&'static str),
}

impl Values {
    /// All possible values, if they are known in advance.
    pub fn known(self) -> Option<Vec<&'static str>> {
        match self {
            Values::Words(words) => Some(words.to_vec()),
            Values::Reasons => Some(DisconnectReason::ALL.iter().map(|reason| reason.as_str()).collect()),
            Values::Of(_) => None,
        }
    }
}

impl Metric {
    /// `values`: one for each label, in the same order. Get a handle once and keep it. The series exists from then on,
    /// with the value 0.
    pub fn counter(&self, values: &[&str]) -> Counter {
        metrics::counter!(self.name, self.labelled(values))
    }

    /// As [`Self::counter`].
    pub fn gauge(&self, values: &[&str]) -> Gauge {
        metrics::gauge!(self.name, self.labelled(values))
    }

    /// As [`Self::counter`].
    pub fn histogram(&self, values: &[&str]) -> Histogram {
        metrics::histogram!(self.name, self.labelled(values))
    }

    fn labelled(&self, values: &[&str]) -> Vec<metrics::Label> {
        debug_assert_eq!(self.labels.len(), values.len(), "{}", self.name);
        self.labels
            .iter()
            .zip(values)
            .map(|(label, value)| metrics::Label::new(label.name, (*value).to_owned()))
            .collect()
    }
}
