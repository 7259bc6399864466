//! Limits every log line that is about a client, so that no statement can forget to.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_util::bucket::{BucketRate, TokenBucket};
use rollcall_util::clock::boottime;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use crate::log_output::DROPPED_LINES;

/// How often one log statement may write a line about a client.
const RATE_PER_STATEMENT: BucketRate = BucketRate::one_per(Duration::from_secs(6), 10);
/// A line with one of these fields is about a client, one of its connections, or one of its messages in a sink.
const CLIENT_FIELDS: [&str; 5] = ["client_id", "peername", "device", "topic", "outcome"];

/// A layer that drops lines about clients beyond their rate.
#[derive(Default)]
pub(crate) struct ClientLineLimiter(Mutex<HashMap<Identifier, TokenBucket>>);

fn is_limited(line: &Metadata<'_>) -> bool {
    let has_field = |name| line.fields().field(name).is_some();
    // An operator has asked for debug lines, the audit log must be complete, and `suppressed` comes from another limiter.
    let is_exempt = *line.level() > Level::INFO || line.target() == "audit" || has_field("suppressed");
    !is_exempt && CLIENT_FIELDS.into_iter().any(has_field)
}

impl<S: Subscriber> Layer<S> for ClientLineLimiter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let line = event.metadata();
        if !is_limited(line)
            || self.0.lock().entry(line.callsite()).or_default().try_take(1.0, RATE_PER_STATEMENT, boottime())
        {
            return true;
        }
        DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    struct LineCounter(Arc<AtomicUsize>);

    impl<S: Subscriber> Layer<S> for LineCounter {
        fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn lines_of_a_thousand(log: impl Fn()) -> usize {
        let count = Arc::new(AtomicUsize::new(0));
        let subscriber = tracing_subscriber::registry().with(LineCounter(count.clone()));
        tracing::subscriber::with_default(subscriber.with(ClientLineLimiter::default()), || {
            (0..1_000).for_each(|_| log());
        });
        count.load(Ordering::Relaxed)
    }

    #[test]
    fn only_lines_about_clients_are_limited() {
        assert!((10..20).contains(&lines_of_a_thousand(|| tracing::info!(client_id = "pump", "limit reached"))));
        assert_eq!(lines_of_a_thousand(|| tracing::info!(shard = 1, "became leader")), 1_000);
        assert_eq!(lines_of_a_thousand(|| tracing::info!(target: "audit", peername = "::1", "HTTP request")), 1_000);
    }
}
