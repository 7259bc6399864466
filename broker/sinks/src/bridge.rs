//! A bridge: the cluster is a client of another broker, with a persistent session at both ends.
//!
//! - `configured`: a bridge from the configuration
//! - `mapping`: which topics go which way, and their names on each side
//! - `remote`: how to connect; `link`: one connection while it lasts
//! - `outgoing`: sends what the sink's worker hands over; `incoming`: publishes what the other broker sends
//! - `receipts`: the state of QoS 2 in both directions
//! - `trail`: the brokers that a message has passed, which breaks loops

mod configured;
mod incoming;
mod link;
pub mod mapping;
mod outgoing;
mod receipts;
mod remote;
pub mod trail;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::outcome::{Backoff, Outcome, SharedIntake};
use super::record::Record;
use crate::destination::{Attempt, Batching, Destination, send_async};
pub use configured::configured;
pub use incoming::Incoming;
use link::Link;
use outgoing::Outgoing;
pub use receipts::Receipts;
pub use remote::Remote;

/// How long a batch waits for a connection before it counts as failed.
const LINK_WAIT: Duration = Duration::from_secs(5);
/// A connection that ends sooner does not shorten the wait for the next one.
const STABLE: Duration = Duration::from_secs(10);

pub struct Bridge {
    outgoing: Outgoing,
    slot: Arc<Slot>,
    intake: SharedIntake,
    /// Connects again and again, until this is dropped.
    _task: JoinSet<()>,
}

/// The present connection. It is taken out while it is used, and closes if it is not put back.
#[derive(Default)]
struct Slot {
    link: Mutex<Option<Link>>,
    filled: Notify,
}

impl Bridge {
    pub fn start(incoming: Incoming) -> Self {
        let outgoing = Outgoing::new(incoming.remote.clone(), Some(incoming.receipts.clone()));
        let (slot, intake) = (Arc::<Slot>::default(), incoming.intake.clone());
        Bridge { _task: JoinSet::from_iter([stay_connected(incoming, slot.clone())]), outgoing, slot, intake }
    }

    async fn send_batch(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let Ok(mut link) = timeout(LINK_WAIT, self.slot.take()).await else {
            return Err(Outcome::down(self.intake.lock().error.as_deref().unwrap_or("it is not connected yet")));
        };
        let sent = self.outgoing.send(&mut link, records).await;
        if !matches!(sent, Err(Outcome::Down(_))) {
            // There may be a newer one by now.
            self.slot.link.lock().get_or_insert(link);
        }
        sent
    }

    /// Connects with a clean session of its own, and sends the record if its topic goes out.
    pub async fn test(remote: Remote, record: Arc<Record>) -> Result<(), Outcome> {
        let remote = Arc::new(remote.for_test());
        let (mut link, running) = link::open(remote.connect().await.map_err(Outcome::Down)?, None);
        let (outgoing, records) = (Outgoing::new(remote, None), [record]);
        tokio::select! {
            sent = outgoing.send(&mut link, &records) => sent,
            why = running => Err(Outcome::Down(why)),
        }
    }
}

impl Destination for Bridge {
    fn batching(&self, _config: &rollcall_config::Sinks) -> Batching {
        Batching::ORDERED
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_async(async move { self.send_batch(&attempt.records).await })
    }
}

impl Slot {
    async fn take(&self) -> Link {
        loop {
            if let Some(link) = self.link.lock().take().filter(Link::is_open) {
                return link;
            }
            self.filled.notified().await;
        }
    }
}

async fn stay_connected(mut incoming: Incoming, slot: Arc<Slot>) {
    let (remote, intake, mut backoff) = (incoming.remote.clone(), incoming.intake.clone(), Backoff::default());
    loop {
        let why = match remote.connect().await {
            Ok(connected) => {
                let (began, (link, running)) = (Instant::now(), link::open(connected, Some(&mut incoming)));
                (*slot.link.lock(), intake.lock().error) = (Some(link), None);
                slot.filled.notify_one();
                let why = running.await;
                if began.elapsed() > STABLE {
                    backoff = Backoff::default();
                }
                why
            }
            Err(why) => why,
        };
        intake.lock().error = Some(why);
        sleep(backoff.fail()).await;
    }
}
