//! The rates of log lines about connected clients.

use std::time::Duration;

use rollcall_util::bucket::BucketRate;
use rollcall_util::clock::boottime;
use rollcall_util::throttle::LogLimiter;

const NODE_RATE: BucketRate = BucketRate::one_per(Duration::from_secs(6), 10);
const CLIENT_RATE: BucketRate = BucketRate::one_per(Duration::from_secs(60), 1);

/// Limits one kind of line to one a minute for each client id, and ten a minute for the node.
pub(crate) struct ClientLogLimiter(LogLimiter<String>);

impl Default for ClientLogLimiter {
    fn default() -> Self {
        ClientLogLimiter(LogLimiter::new(NODE_RATE, CLIENT_RATE))
    }
}

impl ClientLogLimiter {
    /// See [`LogLimiter::admit`].
    pub(crate) fn admit(&self, client_id: &str) -> Option<u64> {
        self.0.admit(client_id, boottime())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_is_logged_once_and_only_ten_clients_at_once() {
        let limiter = ClientLogLimiter::default();
        assert_eq!(["a", "a", "b"].map(|client_id| limiter.admit(client_id)), [Some(0), None, Some(1)]);
        assert_eq!((0..100).filter_map(|number| limiter.admit(&number.to_string())).count(), 8);
    }
}
