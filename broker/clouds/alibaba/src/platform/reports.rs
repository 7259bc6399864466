//! What devices say about their firmware, as it arrives: which version they run, how far an upgrade is, whether there
//! is a new version.

use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use metrics::Counter;
use rollcall_proto::message::Message;
use rollcall_telemetry::table;
use tokio::sync::{mpsc, oneshot};

use crate::device::DeviceId;

/// Queues, and so reports that are handled at the same time.
const AT_ONCE: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Version,
    Progress,
    /// The device asks for firmware. `Get` is answered even if there is none.
    Request,
    Get,
}

pub struct Report {
    pub device: DeviceId,
    pub kind: Kind,
    pub payload: Bytes,
    /// Dropped once the report was handled.
    pub handled: oneshot::Sender<()>,
}

/// All reports of one device go through the same queue, and so stay in order.
pub struct Reports {
    queues: Vec<mpsc::Sender<Report>>,
    hasher: RandomState,
    dropped: Counter,
}

/// Only topics of the device itself count: `/ota/device/…/{ProductKey}/{DeviceName}` and
/// `/sys/{ProductKey}/{DeviceName}/…`.
fn kind_of(topic: &str, device: &DeviceId) -> Option<Kind> {
    let (rest, is_ota) = match topic.strip_prefix("/ota/device/") {
        Some(rest) => (rest, true),
        None => (topic.strip_prefix("/sys/")?, false),
    };
    let DeviceId { product_key, device_name } = device;
    if !is_ota {
        let rest = rest.strip_prefix(&**product_key)?.strip_prefix('/')?.strip_prefix(&**device_name)?;
        return (rest == "/thing/ota/firmware/get").then_some(Kind::Get);
    }
    let (kind, of) = rest.split_once('/')?;
    let is_own = of.strip_prefix(&**product_key).and_then(|of| of.strip_prefix('/')) == Some(&**device_name);
    match kind {
        "inform" if is_own => Some(Kind::Version),
        "progress" if is_own => Some(Kind::Progress),
        "request" if is_own => Some(Kind::Request),
        _ => None,
    }
}

impl Reports {
    /// `room`: how many reports may wait.
    pub fn new(room: usize) -> (Self, Vec<mpsc::Receiver<Report>>) {
        let (queues, heard) = (0..AT_ONCE).map(|_| mpsc::channel(room.div_ceil(AT_ONCE))).unzip();
        (Reports { queues, hasher: RandomState::new(), dropped: table::DEVICE_REPORTS_DROPPED.counter(&[]) }, heard)
    }

    /// `None` if the message is no report. The channel closes once the report was handled, or dropped.
    pub fn submit(&self, device: &DeviceId, message: &Message) -> Option<oneshot::Receiver<()>> {
        let kind = kind_of(&message.topic, device)?;
        let (handled, waiting) = oneshot::channel();
        let queue = &self.queues[self.hasher.hash_one(device) as usize % AT_ONCE];
        // A copy, because the payload is a part of a larger buffer that would be kept with it.
        let report =
            Report { device: device.clone(), kind, payload: Bytes::copy_from_slice(&message.payload), handled };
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
    fn a_report_is_known_by_its_topic_which_names_the_device() {
        let device = DeviceId::new("pk", "dn").expect("a device");
        for (topic, kind) in [
            ("/ota/device/inform/pk/dn", Some(Kind::Version)),
            ("/ota/device/progress/pk/dn", Some(Kind::Progress)),
            ("/ota/device/request/pk/dn", Some(Kind::Request)),
            ("/sys/pk/dn/thing/ota/firmware/get", Some(Kind::Get)),
            ("/ota/device/inform/pk/other", None),
            ("/ota/device/upgrade/pk/dn", None),
            ("/sys/pk/dn/thing/event/property/post", None),
        ] {
            assert_eq!(kind_of(topic, &device), kind, "{topic}");
        }
    }
}
