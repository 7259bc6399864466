//! Limits the log lines about refused clients. A stranger can cause them at will, so all kinds share one limit.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;
use std::time::Duration;

use rollcall_util::bucket::BucketRate;
use rollcall_util::clock::boottime;
use rollcall_util::throttle::LogLimiter;

use crate::buckets::RateSource as _;

const NODE_RATE: BucketRate = BucketRate::one_per(Duration::from_millis(500), 100);
const SOURCE_RATE: BucketRate = BucketRate::one_per(Duration::from_secs(1), 30);
/// Stands for the lines that name no address.
const NO_SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// It is global, as the log is.
static LIMITER: LazyLock<LogLimiter<IpAddr>> = LazyLock::new(|| LogLimiter::new(NODE_RATE, SOURCE_RATE));

/// Returns `None` if the line must be left out. Otherwise returns how many were left out before it, which it should state.
pub(crate) fn admit_line(source: Option<IpAddr>) -> Option<u64> {
    LIMITER.admit(&source.unwrap_or(NO_SOURCE).bucket_key(), boottime())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_one_address_does_not_hide_the_refusal_of_another() {
        let limiter = LogLimiter::new(NODE_RATE, SOURCE_RATE);
        let admit = |host| limiter.admit(&IpAddr::from([192, 0, 2, host]), boottime());
        let written = (0..1_000).filter_map(|_| admit(1)).count();
        assert!(written < 100, "{written}");
        assert!(admit(2).is_some());
    }
}
