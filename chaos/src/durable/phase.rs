//! The times of a run.

/// What clients do at one time of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadPhase {
    /// Publishers publish; subscribers come and go.
    Publishing,
    /// Publishers wait for their last acknowledgements.
    AwaitingAcks,
    /// All subscribers are there and receive what is left.
    Draining,
    Done,
}
