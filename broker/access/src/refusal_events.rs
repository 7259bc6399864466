//! Logs and emits events about connections that were refused before they claimed a session.
//!
//! The events are rate-limited, so that a flood of failed logins does not overload the roster. Refusals above the limit
//! are only counted.

use std::net::{IpAddr, SocketAddr};

use metrics::Counter;
use rollcall_cluster::Cluster;
use rollcall_config as config;
use rollcall_schema::roster::ConnectionRefused;
use rollcall_util::bucket::BucketRate;
use rollcall_util::clock::boottime;
use tokio::sync::Semaphore;

use super::buckets::SourceRateLimiter;
use super::{AccessDirectory, RejectedCertificate, refusal_log};

/// The maximum number of events that are being proposed to the roster at once.
const MAX_CONCURRENT_EVENTS: usize = 4;
/// The length to which client ids and usernames are truncated in an event. A refused client may have sent 65,535 bytes.
const MAX_NAME_BYTES: usize = 256;

/// Reports refused connections and rejected certificates as events, within a rate limit.
#[derive(Debug)]
pub struct RefusalReporter {
    /// Limits the events in flight, so that connecting clients do not queue behind thousands of them.
    permits: Semaphore,
    rate_limiter: SourceRateLimiter,
    /// Counts the refusals for which no event was emitted.
    dropped: Counter,
}

fn refusal_event_rate(events: &config::EventsSection) -> BucketRate {
    BucketRate::new(events.refusal_burst, events.refusal_rate)
}

impl RefusalReporter {
    pub fn new(events: &config::EventsSection, dropped: Counter) -> Self {
        RefusalReporter {
            permits: Semaphore::new(MAX_CONCURRENT_EVENTS),
            rate_limiter: SourceRateLimiter::new(refusal_event_rate(events)),
            dropped,
        }
    }

    pub fn set_rate(&self, events: &config::EventsSection) {
        self.rate_limiter.set_rate(refusal_event_rate(events));
    }

    /// Logs a refused connection and emits the event about it, each within its rate limit.
    pub async fn report(
        &self,
        cluster: &Cluster,
        directory: &AccessDirectory,
        source: IpAddr,
        event: ConnectionRefused,
    ) {
        if let Some(suppressed) = refusal_log::admit_line(Some(source)) {
            tracing::info!(
                peername = event.peername,
                client_id = truncate_name(&event.client_id),
                username = event.username.as_deref().map(truncate_name),
                reason = event.reason().as_str_name().trim_start_matches("REASON_").to_lowercase(),
                cause = event.detail,
                suppressed,
                "refused connection"
            );
        }
        if !self.rate_limiter.try_acquire(source, boottime()) {
            self.dropped.increment(1);
            return;
        }
        let registered_key =
            event.username.as_deref().and_then(|name| directory.registered_key(&cluster.roster(), name));
        let registered_name = registered_key.unwrap_or_default();
        let username = event.username.map(|name| truncate_name(&name));
        let event =
            ConnectionRefused { client_id: truncate_name(&event.client_id), username, registered_name, ..event };
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        if let Err(error) = cluster.sessions().record_rejected_connection(event).await {
            tracing::debug!(%error, "failed to emit the event for a refused connection");
            self.dropped.increment(1);
        }
    }

    /// Logs a rejected certificate and emits the event about it, each within its rate limit.
    pub async fn report_certificate(&self, cluster: &Cluster, source: SocketAddr, rejected: &RejectedCertificate) {
        if let Some(suppressed) = refusal_log::admit_line(Some(source.ip())) {
            let RejectedCertificate { peer_certificate, status, detail } = rejected;
            let subject = truncate_name(peer_certificate.subject());
            let cause = if detail.is_empty() { status.as_str() } else { detail };
            tracing::info!(peername = %source, subject, cause, suppressed, "refused client certificate");
        }
        if !self.rate_limiter.try_acquire(source.ip(), boottime()) {
            self.dropped.increment(1);
            return;
        }
        let _permit = self.permits.acquire().await;
        if let Err(error) = cluster.sessions().record_rejected_certificate(rejected.to_event(source.to_string())).await
        {
            tracing::debug!(%error, "failed to emit the event for a rejected certificate");
            self.dropped.increment(1);
        }
    }
}

fn truncate_name(text: &str) -> String {
    let mut end = text.len().min(MAX_NAME_BYTES);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_truncated_at_a_character_boundary() {
        assert_eq!(truncate_name("short"), "short");
        assert_eq!(truncate_name(&"ä".repeat(200)).len(), 256);
        assert_eq!(truncate_name(&format!("x{}", "ä".repeat(200))).len(), 255);
    }
}
