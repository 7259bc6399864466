//! A no-op stand-in for the `base2histogram` crate, patched in to save memory.
//!
//! openraft records its batch sizes in histograms that only its `runtime-stats` feature exposes. The real crate keeps
//! tables for 16 precisions, of which openraft uses one, and they take 26 MiB in every node. This crate has the same
//! API and records nothing.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that discards every value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    #[expect(clippy::new_without_default, reason = "openraft needs none")]
    pub const fn new() -> Self {
        Histogram(PhantomData)
    }

    pub const fn record(&mut self, _value: u64) {}

    pub const fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The percentiles of a [`Histogram`]. They are always zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// A text chart of histograms that draws nothing.
#[derive(Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub const fn new() -> Self {
        AsciiChart
    }

    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
