//! Recognizes and queues the firmware (OTA) reports that devices publish: their version, their progress, and requests
//! for firmware.

use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use metrics::Counter;
use rollcall_proto::message::Message;
use rollcall_telemetry::table;
use tokio::sync::{mpsc, oneshot};

use crate::alibaba::device::DeviceId;

/// The number of queues, and so of reports that are handled concurrently.
const REPORT_QUEUE_COUNT: usize = 64;

/// The kind of a firmware report, which follows from its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtaReportKind {
    Version,
    Progress,
    /// A request for firmware, which only gets a reply if there is some.
    Request,
    /// A request for firmware, which always gets a reply.
    Get,
}

/// A firmware report that is waiting to be handled.
pub struct OtaReport {
    pub device: DeviceId,
    pub kind: OtaReportKind,
    pub payload: Bytes,
    /// Dropped once the report is handled, which wakes the publisher.
    pub handled: oneshot::Sender<()>,
}

/// The queues of firmware reports. All reports of one device use the same queue, and so stay in order.
pub struct OtaReportQueues {
    queues: Vec<mpsc::Sender<OtaReport>>,
    hasher: RandomState,
    dropped: Counter,
}

/// Returns the kind of report on one of the device's own topics: `/ota/device/…/{ProductKey}/{DeviceName}` or
/// `/sys/{ProductKey}/{DeviceName}/…`.
fn classify_topic(topic: &str, device: &DeviceId) -> Option<OtaReportKind> {
    let (rest, is_ota) = match topic.strip_prefix("/ota/device/") {
        Some(rest) => (rest, true),
        None => (topic.strip_prefix("/sys/")?, false),
    };
    let DeviceId { product_key, device_name } = device;
    if !is_ota {
        let rest = rest.strip_prefix(&**product_key)?.strip_prefix('/')?.strip_prefix(&**device_name)?;
        return (rest == "/thing/ota/firmware/get").then_some(OtaReportKind::Get);
    }
    let (kind, device_levels) = rest.split_once('/')?;
    let is_own = device_levels.strip_prefix(&**product_key).and_then(|device_levels| device_levels.strip_prefix('/'))
        == Some(&**device_name);
    match kind {
        "inform" if is_own => Some(OtaReportKind::Version),
        "progress" if is_own => Some(OtaReportKind::Progress),
        "request" if is_own => Some(OtaReportKind::Request),
        _ => None,
    }
}

impl OtaReportQueues {
    /// Creates queues for `capacity` reports in total, and returns their receivers.
    pub fn new(capacity: usize) -> (Self, Vec<mpsc::Receiver<OtaReport>>) {
        let (queues, receivers) =
            (0..REPORT_QUEUE_COUNT).map(|_| mpsc::channel(capacity.div_ceil(REPORT_QUEUE_COUNT))).unzip();
        (
            OtaReportQueues { queues, hasher: RandomState::new(), dropped: table::DEVICE_REPORTS_DROPPED.counter(&[]) },
            receivers,
        )
    }

    /// Queues the message if it is a report. The returned channel closes once the report is handled, or dropped because
    /// its queue is full.
    pub fn submit(&self, device: &DeviceId, message: &Message) -> Option<oneshot::Receiver<()>> {
        let kind = classify_topic(&message.topic, device)?;
        let (handled, waiting) = oneshot::channel();
        let queue = &self.queues[self.hasher.hash_one(device) as usize % REPORT_QUEUE_COUNT];
        // Copy the payload, because it is a slice of a larger buffer that it would keep alive.
        let report =
            OtaReport { device: device.clone(), kind, payload: Bytes::copy_from_slice(&message.payload), handled };
        if queue.try_send(report).is_err() {
            self.dropped.increment(1);
        }
        Some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_recognized_only_on_the_devices_own_topics() {
        let device = DeviceId::new("pk", "dn").expect("invalid device id");
        for (topic, kind) in [
            ("/ota/device/inform/pk/dn", Some(OtaReportKind::Version)),
            ("/ota/device/progress/pk/dn", Some(OtaReportKind::Progress)),
            ("/ota/device/request/pk/dn", Some(OtaReportKind::Request)),
            ("/sys/pk/dn/thing/ota/firmware/get", Some(OtaReportKind::Get)),
            ("/ota/device/inform/pk/other", None),
            ("/ota/device/upgrade/pk/dn", None),
            ("/sys/pk/dn/thing/event/property/post", None),
        ] {
            assert_eq!(classify_topic(topic, &device), kind, "{topic}");
        }
    }
}
