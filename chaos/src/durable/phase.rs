//! The phases of the workload of persistent sessions.

/// The current phase, which is broadcast to all publishers and subscribers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadPhase {
    /// Publishers publish, while subscribers connect and disconnect.
    Publishing,
    /// Publishers wait for their last acknowledgements.
    AwaitingAcks,
    /// All subscribers are online and receive the remaining messages.
    Draining,
    /// All clients disconnect.
    Done,
}
