//! Warnings about counters that rise too fast: failed handshakes, refusals, drops, timeouts and slow syncs.

use std::collections::BTreeMap;

use rollcall_api::warnings::WarningKind;
use rollcall_core::listener::failures::HandshakeFailure;
use rollcall_telemetry::table;
use rollcall_telemetry::totals::{count_observations, parse_series};

use super::history::{SAMPLES_PER_MINUTE, SampleHistory};
use super::warning::ClusterWarning;

/// More drops or refusals than this for one reason need attention.
pub(super) const MAX_EVENTS_PER_MINUTE: u64 = 60;
/// Drops and refusals are no longer reported when this many samples had none.
const QUIET_SAMPLES: usize = 2;
/// Drops that publishers or subscribers have asked for.
pub(super) const INTENDED_DROP_REASONS: [&str; 6] =
    ["expired", "offline", "too_large", "session_ended", "cancelled", "refused"];
/// Scanners and bad networks cause a few failed handshakes on any listener.
const MIN_FAILED_HANDSHAKES: u64 = 3;
pub(super) const MIN_KEEP_ALIVE_TIMEOUTS: u64 = 10;
/// Failed handshakes and timeouts need attention when they affect one in this many connections.
pub(super) const CONNECTIONS_PER_FAILURE: u64 = 20;
/// A bucket bound of the sync histogram.
pub(super) const SLOW_SYNC_SECONDS: &str = "0.1";
pub(super) const SYNCS_PER_SLOW_SYNC: u64 = 10;
const MIN_SLOW_SYNCS: u64 = 10;

/// A counter whose increase is evaluated.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum WatchedCounter {
    AcceptedSockets { listener: String },
    FailedHandshakes { listener: String, reason: String },
    RefusedConnections { reason: String },
    DroppedMessages { reason: String },
    KeepAliveTimeouts,
    SharedDeadLetters,
    Syncs,
    SlowSyncs,
}

/// The counters of this node during the last ten minutes. Those that are 0 are left out.
#[derive(Default)]
pub(super) struct CounterHistory(SampleHistory<BTreeMap<WatchedCounter, u64>, { 10 * SAMPLES_PER_MINUTE }>);

impl CounterHistory {
    /// Adds a sample from the text of the node's metrics recorder, and returns the current warnings.
    pub fn observe(&mut self, metrics: &str) -> Vec<ClusterWarning> {
        self.0.push(read_watched_counters(metrics));
        let connections: f64 = parse_series(metrics, &table::LIVE_CONNECTIONS).map(|([_], count)| count).sum();
        let counters = self.0.ago(0).into_iter().flat_map(BTreeMap::keys);
        counters.filter_map(|counter| self.warning_for(counter, connections as u64)).collect()
    }

    /// Returns how much a counter has risen within the last `samples`, or since the start if that was later.
    fn increase(&self, counter: &WatchedCounter, samples: usize) -> u64 {
        let value = |ago| self.0.ago(ago).and_then(|sample| sample.get(counter)).copied().unwrap_or(0);
        value(0).saturating_sub(value(samples))
    }

    fn warning_for(&self, counter: &WatchedCounter, connections: u64) -> Option<ClusterWarning> {
        let in_minutes = |minutes| self.increase(counter, minutes * SAMPLES_PER_MINUTE);
        let is_frequent = in_minutes(1) > MAX_EVENTS_PER_MINUTE && self.increase(counter, QUIET_SAMPLES) > 0;
        let warn_if = |condition: bool, about, text: String| condition.then(|| ClusterWarning::new(about, text));
        match counter {
            WatchedCounter::AcceptedSockets { .. } | WatchedCounter::Syncs => None,
            WatchedCounter::FailedHandshakes { listener, reason } => {
                self.handshake_warning(listener, reason, in_minutes(1))
            }
            WatchedCounter::RefusedConnections { reason } => warn_if(
                is_frequent && reason != "tcp_closed",
                WarningKind::ConnectionsRefused,
                format!("more than one connection a second is refused: rollcall ctl events --reason {reason}"),
            ),
            WatchedCounter::DroppedMessages { reason } => warn_if(
                is_frequent && !INTENDED_DROP_REASONS.contains(&reason.as_str()),
                WarningKind::MessagesDropped,
                format!("more than one message a second is dropped ({reason}): rollcall ctl top clients --by dropped"),
            ),
            WatchedCounter::KeepAliveTimeouts => warn_if(
                in_minutes(5) > MIN_KEEP_ALIVE_TIMEOUTS + connections / CONNECTIONS_PER_FAILURE,
                WarningKind::KeepAliveTimeouts,
                format!("{} clients exceeded their keep alive in the last five minutes", in_minutes(5)),
            ),
            WatchedCounter::SharedDeadLetters => warn_if(
                in_minutes(10) > 0,
                WarningKind::SharedDeadLetters,
                "a shared group has produced dead letters in the last ten minutes: rollcall ctl shared-groups".into(),
            ),
            WatchedCounter::SlowSyncs => {
                let syncs = self.increase(&WatchedCounter::Syncs, 5 * SAMPLES_PER_MINUTE);
                warn_if(
                    in_minutes(1) > 0 && in_minutes(5) > MIN_SLOW_SYNCS.max(syncs / SYNCS_PER_SLOW_SYNC),
                    WarningKind::DiskSlow,
                    format!(
                        "the disk took more than {SLOW_SYNC_SECONDS} s for {} of its last {syncs} syncs",
                        in_minutes(5)
                    ),
                )
            }
        }
    }

    fn handshake_warning(&self, listener: &str, reason: &str, count: u64) -> Option<ClusterWarning> {
        use HandshakeFailure::{Closed, ProxyInvalid, ProxyMissing, ProxyUnexpected};
        let failure =
            HandshakeFailure::ALL.into_iter().find(|failure| failure.as_str() == reason && *failure != Closed)?;
        let accepted =
            self.increase(&WatchedCounter::AcceptedSockets { listener: listener.into() }, SAMPLES_PER_MINUTE);
        let is_from_proxy = matches!(failure, ProxyMissing | ProxyInvalid | ProxyUnexpected);
        let min_count = if is_from_proxy { 1 } else { MIN_FAILED_HANDSHAKES.max(accepted / CONNECTIONS_PER_FAILURE) };
        let text = format!(
            "handshakes on the listener {listener} have failed in the last minute ({reason}). Likely cause: {}",
            failure.likely_cause()
        );
        (count >= min_count).then(|| ClusterWarning::new(WarningKind::HandshakesFailing, text))
    }
}

fn read_watched_counters(metrics: &str) -> BTreeMap<WatchedCounter, u64> {
    let mut values = Vec::new();
    for ([listener], value) in parse_series(metrics, &table::ACCEPTED_SOCKETS) {
        values.push((WatchedCounter::AcceptedSockets { listener: listener.into() }, value));
    }
    for ([listener, reason], value) in parse_series(metrics, &table::HANDSHAKE_FAILURES) {
        values.push((WatchedCounter::FailedHandshakes { listener: listener.into(), reason: reason.into() }, value));
    }
    for ([reason], value) in parse_series(metrics, &table::CLIENT_REFUSED) {
        values.push((WatchedCounter::RefusedConnections { reason: reason.into() }, value));
    }
    for ([reason], value) in parse_series(metrics, &table::MESSAGES_DROPPED) {
        values.push((WatchedCounter::DroppedMessages { reason: reason.into() }, value));
    }
    for ([], value) in parse_series(metrics, &table::SHARED_DEAD_LETTERS) {
        values.push((WatchedCounter::SharedDeadLetters, value));
    }
    let timeouts =
        parse_series(metrics, &table::CLIENT_DISCONNECTED).find(|([reason], _)| *reason == "keepalive_timeout");
    let expected: f64 = parse_series(metrics, &table::TIMEOUTS_WITH_GRACE).map(|([], value)| value).sum();
    values.extend(timeouts.map(|(_, value)| (WatchedCounter::KeepAliveTimeouts, value - expected)));
    let syncs = count_observations(metrics, &table::LOG_SYNC_SECONDS, "+Inf");
    let fast_syncs = count_observations(metrics, &table::LOG_SYNC_SECONDS, SLOW_SYNC_SECONDS);
    values.extend([(WatchedCounter::Syncs, syncs), (WatchedCounter::SlowSyncs, syncs - fast_syncs)]);
    values.into_iter().filter(|(_, value)| *value > 0.0).map(|(counter, value)| (counter, value as u64)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_warn_above_their_threshold_and_until_they_stop_rising() {
        let context = "rollcall_accepted_sockets_total{listener=\"tls\"} 200\n\
                       rollcall_live_connections{listener=\"tls\"} 100\n\
                       rollcall_log_sync_seconds_bucket{le=\"0.1\"} 180";
        for (series, threshold, about) in [
            (r#"handshake_failures_total{listener="tls",reason="proxy_missing"}"#, 1, WarningKind::HandshakesFailing),
            (r#"handshake_failures_total{listener="tls",reason="tls_missing"}"#, 10, WarningKind::HandshakesFailing),
            (r#"client_refused_total{reason="not_authenticated"}"#, 61, WarningKind::ConnectionsRefused),
            (r#"messages_dropped_total{reason="forbidden"}"#, 61, WarningKind::MessagesDropped),
            (r#"client_disconnected_total{reason="keepalive_timeout"}"#, 16, WarningKind::KeepAliveTimeouts),
            ("shared_dead_letters_total", 1, WarningKind::SharedDeadLetters),
            (r#"log_sync_seconds_bucket{le="+Inf"}"#, 201, WarningKind::DiskSlow),
        ] {
            let mut history = CounterHistory::default();
            let mut kinds_at = |value: u64| -> Vec<WarningKind> {
                let warnings = history.observe(&format!("{context}\nrollcall_{series} {value}\n"));
                warnings.iter().map(|warning| warning.about).collect()
            };
            assert_eq!(kinds_at(threshold - 1), [], "{series}");
            assert_eq!(kinds_at(threshold), [about], "{series}");
            assert!((0..10 * SAMPLES_PER_MINUTE).any(|_| kinds_at(threshold).is_empty()), "{series}");
        }
    }

    #[test]
    fn health_checks_and_intended_drops_do_not_warn() {
        let metrics = "rollcall_handshake_failures_total{listener=\"tls\",reason=\"closed\"} 999\n\
                       rollcall_client_refused_total{reason=\"tcp_closed\"} 999\n\
                       rollcall_messages_dropped_total{reason=\"expired\"} 999";
        assert!(CounterHistory::default().observe(metrics).is_empty());
    }
}
