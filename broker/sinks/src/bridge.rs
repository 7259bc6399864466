//! A bridge: the cluster is a client of another broker, with a persistent session at both ends.
//!
//! - `configured`: a bridge from the configuration
//! - `mapping`: which topics go which way, and their names on each side
//! - `remote`: how to connect; `connector`: keeps it connected; `link`: one connection while it lasts
//! - `retained`: makes retained messages agree after an outage; `notification`: announces the state of the connection
//! - `outgoing`: sends what the sink's worker hands over; `incoming`: publishes what the other broker sends
//! - `receipts`: the state of QoS 2 in both directions
//! - `trail`: the brokers that a message has passed, which breaks loops

mod configured;
mod connector;
mod incoming;
mod link;
pub mod mapping;
mod notification;
mod outgoing;
mod receipts;
mod remote;
mod retained;
pub mod trail;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_cluster::{Cluster, InboxReader};
use rollcall_core::router::Router;
use rollcall_core::router::own_session::OwnSession;
use rollcall_core::system_topics::SystemTopics;
use rollcall_proto::packet::PacketId;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::outcome::{Outcome, SharedIntake};
use super::record::Record;
use crate::destination::{Attempt, Batching, Destination, send_async};
use crate::journal::Position;
use crate::messages::InboxAddress;
pub use configured::configured;
use connector::{Connector, LinkSlot};
use incoming::Incoming;
use outgoing::Outgoing;
use receipts::Receipts;
pub use remote::Remote;
use retained::RetainedSync;

/// How long a batch waits for a connection before it counts as failed.
const LINK_WAIT: Duration = Duration::from_secs(5);

/// The end of a bridge in this cluster.
pub struct LocalEnd<'a> {
    pub cluster: &'a Cluster,
    pub router: &'a Arc<Router>,
    pub system_topics: &'a Arc<SystemTopics>,
    pub session: &'a OwnSession,
    pub reader: &'a InboxReader,
    pub position: &'a Position,
    /// Bytes that an incoming payload may have.
    pub max_payload_bytes: usize,
}

pub struct Bridge {
    outgoing: Outgoing,
    slot: Arc<LinkSlot>,
    retained: Arc<RetainedSync>,
    intake: SharedIntake,
    /// Connects again and again, until this is dropped.
    _task: JoinSet<()>,
}

impl Bridge {
    pub fn start(remote: Remote, local: &LocalEnd<'_>, intake: SharedIntake) -> Self {
        let remote = Arc::new(remote);
        let slot = Arc::<LinkSlot>::default();
        let retained = Arc::<RetainedSync>::default();
        let receipts = Receipts::new(local.cluster, local.session, local.reader);
        intake.lock().must_resend_retained = local.position.must_resend_retained;
        let incoming = Incoming {
            remote: remote.clone(),
            router: local.router.clone(),
            receipts: receipts.clone(),
            intake: intake.clone(),
            retained: retained.clone(),
            largest: local.max_payload_bytes,
            held: local.reader.state().held.iter().copied().filter_map(PacketId::new).collect(),
        };
        let connector = Connector {
            cluster: local.cluster.clone(),
            remote: remote.clone(),
            intake: intake.clone(),
            retained: retained.clone(),
            slot: slot.clone(),
            inbox: InboxAddress::of(local.session, local.reader),
            mailbox: local.session.mailbox.clone(),
            system_topics: local.system_topics.clone(),
            has_connected_before: local.position.delivered + local.position.received > 0,
        };
        let task = JoinSet::from_iter([connector.run(incoming).in_current_span()]);
        Bridge { outgoing: Outgoing::new(remote, Some(receipts)), slot, retained, intake, _task: task }
    }

    async fn send_batch(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let Ok(mut link) = timeout(LINK_WAIT, self.slot.take()).await else {
            return Err(Outcome::down(self.intake.lock().error.as_deref().unwrap_or("it is not connected yet")));
        };
        self.slot.is_sending.store(true, Ordering::Relaxed);
        let sent = self.outgoing.send(&mut link, records).await;
        if link.is_open() && !matches!(sent, Err(Outcome::Down(_))) {
            self.slot.is_sending.store(false, Ordering::Relaxed);
            self.slot.put_back(link);
        }
        sent
    }

    /// Connects with a clean session of its own, and sends the record if its topic goes out.
    pub async fn test(remote: Remote, record: Arc<Record>) -> Result<(), Outcome> {
        let remote = Arc::new(remote.for_test());
        let (mut link, running) = link::open(remote.connect().await.map_err(Outcome::Down)?, None);
        let outgoing = Outgoing::new(remote, None);
        let records = [record];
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

    fn connected(&self) -> Option<&Notify> {
        Some(&self.slot.connected)
    }

    fn observe_queue(&self, times: &mut dyn Iterator<Item = u64>) {
        self.retained.observe_queue(times);
    }
}
