//! Events about connections that were refused before they claimed a session. Their number is limited by token buckets,
//! so that a flood of wrong logins does not load the roster; events beyond the limit are only counted.

use std::net::{IpAddr, SocketAddr};

use metrics::Counter;
use rollcall_cluster::Cluster;
use rollcall_config as config;
use rollcall_proto::schema::roster::TurnedAway;
use rollcall_util::clock::boottime;
use tokio::sync::Semaphore;

use super::Rejected;
use super::buckets::{Buckets, Rate};

/// Events that are sent to the roster at the same time.
const AT_ONCE: usize = 4;
/// Bytes of a client id or a username in an event. A refused client may have sent 65,535.
const LONGEST: usize = 256;

#[derive(Debug)]
pub struct Refusals {
    /// Limits the events on their way to the roster, so that clients that connect do not have to wait for a thousand of
    /// them.
    turns: Semaphore,
    buckets: Buckets,
    /// Refused connections without an event.
    dropped: Counter,
}

fn rate_of(events: &config::Events) -> Rate {
    Rate { burst: events.refusal_burst, per_second: events.refusal_rate }
}

impl Refusals {
    pub fn new(events: &config::Events, dropped: Counter) -> Self {
        Refusals { turns: Semaphore::new(AT_ONCE), buckets: Buckets::new(rate_of(events), boottime()), dropped }
    }

    pub fn set_rate(&self, events: &config::Events) {
        self.buckets.set_rate(rate_of(events));
    }

    /// Makes the event about a connection, unless there were too many.
    pub async fn report(&self, cluster: &Cluster, source: IpAddr, who: TurnedAway) {
        if !self.buckets.admit(source, boottime()) {
            self.dropped.increment(1);
            return;
        }
        let username = who.username.map(|name| cut(&name));
        let who = TurnedAway { client_id: cut(&who.client_id), username, ..who };
        // Never closed.
        let _turn = self.turns.acquire().await;
        if let Err(error) = cluster.turned_away(who).await {
            tracing::debug!(%error, "a refused connection has no event");
            self.dropped.increment(1);
        }
    }

    /// The same about a certificate that was not accepted.
    pub async fn report_certificate(&self, cluster: &Cluster, source: SocketAddr, rejected: &Rejected) {
        if !self.buckets.admit(source.ip(), boottime()) {
            self.dropped.increment(1);
            return;
        }
        let _turn = self.turns.acquire().await;
        if let Err(error) = cluster.certificate_rejected(rejected.event(source.to_string())).await {
            tracing::debug!(%error, "a rejected certificate has no event");
            self.dropped.increment(1);
        }
    }
}

fn cut(text: &str) -> String {
    let mut end = text.len().min(LONGEST);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_refused_client_sends_is_cut_between_characters() {
        assert_eq!(cut("short"), "short");
        assert_eq!(cut(&"ä".repeat(200)).len(), 256);
        assert_eq!(cut(&format!("x{}", "ä".repeat(200))).len(), 255);
    }
}
