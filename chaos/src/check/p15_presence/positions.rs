//! Bounds the real time at which each event was logged, without trusting any node's clock.
//!
//! A connect is logged between the client's request and its CONNACK. Every other event is logged between the connects
//! around it, and a run has many of those per second.

use crate::check::p15_presence::clients::MatchedConnection;
use crate::history::RunTime;

/// The time bounds of the connects that clients have recorded, in log order.
pub struct LogPositions {
    seqs: Vec<u64>,
    /// The latest request of any connect up to this one.
    earliest: Vec<RunTime>,
    /// The earliest CONNACK of any connect from this one on.
    latest: Vec<RunTime>,
}

impl LogPositions {
    /// `connections` must be sorted by the `seq` of their connects.
    pub fn new(connections: &[MatchedConnection<'_>]) -> Self {
        let seqs = connections.iter().map(|connection| connection.connect.logged.seq).collect();
        let mut earliest: Vec<RunTime> = connections.iter().map(|connection| connection.record.requested_at).collect();
        let mut latest: Vec<RunTime> = connections.iter().map(|connection| connection.granted_at).collect();
        for index in 1..connections.len() {
            earliest[index] = earliest[index].max(earliest[index - 1]);
        }
        for index in (1..connections.len()).rev() {
            latest[index - 1] = latest[index - 1].min(latest[index]);
        }
        Self { seqs, earliest, latest }
    }

    /// Returns a time before which the event cannot have been logged.
    pub fn earliest(&self, seq: u64) -> RunTime {
        let index = self.seqs.partition_point(|known| *known <= seq).checked_sub(1);
        index.map_or(RunTime::ZERO, |index| self.earliest[index])
    }

    /// Returns a time by which the event was logged, or `None` if no recorded connect follows it.
    pub fn latest(&self, seq: u64) -> Option<RunTime> {
        self.latest.get(self.seqs.partition_point(|known| *known < seq)).copied()
    }
}
