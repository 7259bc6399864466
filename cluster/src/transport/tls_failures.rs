//! Remembers the addresses at which a node runs, but is kept out by a certificate. It would otherwise look stopped.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

/// How long a failure is reported. Leaders call each member at least once a second.
const FAILURE_TTL: Duration = Duration::from_secs(5);

/// The last rejected handshake with each address, and its time.
#[derive(Default)]
pub(crate) struct TlsFailures(Mutex<BTreeMap<String, (String, BootTime)>>);

impl TlsFailures {
    /// Records the error of a connection to `address`, if one side has rejected the other's certificate.
    pub(super) fn record(&self, address: &str, error: &io::Error) {
        let reason = match error.get_ref().and_then(|source| source.downcast_ref()) {
            Some(error @ rustls::Error::InvalidCertificate(_)) => format!("its certificate is rejected ({error})"),
            Some(error @ rustls::Error::AlertReceived(_)) => format!("it rejects the others' certificates ({error})"),
            Some(_) | None => return,
        };
        let now = boottime();
        let mut failures = self.0.lock();
        failures.retain(|_, (_, failed_at)| now < *failed_at + FAILURE_TTL);
        failures.insert(address.to_owned(), (reason, now));
    }

    pub(crate) fn recent(&self, address: &str) -> Option<String> {
        let (reason, failed_at) = self.0.lock().get(address)?.clone();
        (boottime() < failed_at + FAILURE_TTL).then_some(reason)
    }
}
