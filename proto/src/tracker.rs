//! Follows one delivery through the queues in memory, and reports how it has ended.
//!
//! The report is made when the last copy of the delivery is dropped. So no path can forget it, and none can make it twice.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use crate::reason::ReasonCode;
use crate::session::DropReason;

/// How far a delivery has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryStage {
    Queued,
    /// It was passed to the connection, and is not acknowledged yet.
    InFlight,
    /// It was passed to the connection at QoS 0, which has no acknowledgement.
    Sent,
    /// The client has sent PUBACK or PUBREC with this code.
    Answered(ReasonCode),
    Dropped(DropReason),
    /// The client may not receive it.
    Forbidden,
}

type Report = Box<dyn FnOnce(DeliveryStage) + Send + Sync>;

/// The progress of one delivery, shared by its copies.
#[derive(Clone)]
pub struct DeliveryTracker(Arc<TrackerState>);

struct TrackerState {
    stage: Mutex<DeliveryStage>,
    report: Option<Report>,
}

impl DeliveryTracker {
    /// `report` gets the last stage. It may be called while the lock of a queue is held, so it must not block or deliver.
    pub fn new(report: impl FnOnce(DeliveryStage) + Send + Sync + 'static) -> Self {
        let state = TrackerState { stage: Mutex::new(DeliveryStage::Queued), report: Some(Box::new(report)) };
        DeliveryTracker(Arc::new(state))
    }

    #[cold]
    pub fn set_stage(&self, stage: DeliveryStage) {
        *self.0.stage.lock().unwrap_or_else(PoisonError::into_inner) = stage;
    }
}

impl Drop for TrackerState {
    fn drop(&mut self) {
        if let Some(report) = self.report.take() {
            report(*self.stage.get_mut().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

impl PartialEq for DeliveryTracker {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for DeliveryTracker {}

impl fmt::Debug for DeliveryTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DeliveryTracker").field(&self.0.stage).finish()
    }
}
