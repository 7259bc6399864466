//! Delays the TLS handshakes beyond `connect_rate`. A refusal would come after the handshake, and the client would repeat it.
//!
//! The newest connection goes first. Under overload, the oldest has used up most of its client's timeout, and would leave
//! before its CONNACK.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_access::quota::{ConnectionReservation, SharedQuotas};
use rollcall_util::clock::boottime;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// How often the quotas are checked while connections wait. A refund can make room at any time.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The waiting connections of one listener.
#[derive(Default)]
pub(super) struct HandshakePacer {
    /// In order of arrival.
    waiting: Mutex<VecDeque<oneshot::Sender<ConnectionReservation>>>,
    /// One of the waiting connections holds this, and checks the quotas for all of them.
    checking: tokio::sync::Mutex<()>,
}

impl HandshakePacer {
    /// Waits until the quotas allow a connection. Without a reservation, its CONNECT must be charged to them.
    pub(super) async fn wait_for_turn(
        &self,
        quotas: &SharedQuotas,
        max_wait: Duration,
    ) -> Option<ConnectionReservation> {
        if !quotas.limits_connections() {
            return None;
        }
        let turn = self.enqueue();
        let checking = async {
            let _checking = self.checking.lock().await;
            loop {
                self.admit_newest(quotas);
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            reservation = timeout(max_wait, turn) => reservation.ok()?.ok(),
            never = checking => never,
        }
    }

    fn enqueue(&self) -> oneshot::Receiver<ConnectionReservation> {
        let (sender, turn) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        // All wait for the same time, so those that have timed out are at the front.
        while waiting.front().is_some_and(oneshot::Sender::is_closed) {
            waiting.pop_front();
        }
        waiting.push_back(sender);
        turn
    }

    fn admit_newest(&self, quotas: &SharedQuotas) {
        let mut waiting = self.waiting.lock();
        while let Some(reservation) = quotas.try_reserve_connection(boottime())
            && let Some(newest) = waiting.pop_back()
        {
            // If that connection no longer waits, the reservation is refunded.
            drop(newest.send(reservation));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;
    use rollcall_config::RateLimits;

    use super::*;

    #[tokio::test]
    async fn newest_connection_gets_the_turn_of_a_failed_handshake() {
        let rates = RateLimits { connect_rate: Some(1), publish_rate: None, publish_byte_rate: None };
        // The bucket does not refill before this time.
        let quotas = SharedQuotas::default().with_quota(&rates);
        let pacer = HandshakePacer::default();
        let wait = || pacer.wait_for_turn(&quotas, Duration::from_secs(60));
        let failed = wait().await.unwrap();
        let mut older = pin!(wait());
        let mut newer = pin!(wait());
        assert!(poll!(&mut older).is_pending() && poll!(&mut newer).is_pending());
        drop(failed);
        tokio::select! {
            _ = older => panic!("the older connection went first"),
            reservation = newer => assert!(reservation.is_some()),
        }
    }
}
