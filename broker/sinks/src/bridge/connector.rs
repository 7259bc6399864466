//! Keeps a bridge connected, and sets up each new connection: notifications, subscriptions, retained messages and
//! `$SYS`.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_cluster::{Cluster, ClusterError};
use rollcall_core::router::mailbox::Mailbox;
use rollcall_core::system_topics::SystemTopics;
use rollcall_core::system_topics::cursor::{SystemCursor, SystemSubscription};
use rollcall_proto::packet::{RetainHandling, SubscribeOptions, Version};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::error::BridgeLinkError;
use super::incoming::{InboundForwarder, subscribe_packets};
use super::link::{self, BridgeLink};
use super::notification::LocalNotifier;
use super::remote::{RemoteBroker, RemoteConnection};
use super::retained::RetainedSync;
use crate::messages::{InboxAddress, queue_retained};
use crate::outcome::{RECONNECT_BACKOFF, SharedIngressStatus};

/// How long a connection must last to reset the reconnect backoff.
const MIN_STABLE_CONNECTION_DURATION: Duration = Duration::from_secs(10);
/// The reconnect delay if the connection ended while a message was being sent.
const QUICK_RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The delay before queueing the retained messages again after a failure.
const RESEND_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SYSTEM_EVENTS_PER_READ: usize = 100;

/// Holds a bridge's current connection. A sender takes it out while using it, and it closes unless it is put back.
#[derive(Default)]
pub struct LinkSlot {
    link: Mutex<Option<BridgeLink>>,
    filled: Notify,
    /// Notified for each new connection, to wake the sink's worker.
    pub connected: Notify,
    /// True from the start of a send attempt until it ends with the connection intact.
    pub is_sending: AtomicBool,
}

impl LinkSlot {
    /// Waits for an open connection and takes it out of the slot.
    pub async fn take(&self) -> BridgeLink {
        loop {
            if let Some(link) = self.link.lock().take().filter(BridgeLink::is_open) {
                return link;
            }
            self.filled.notified().await;
        }
    }

    /// Returns a connection to the slot, unless a newer one is already there.
    pub fn put_back(&self, link: BridgeLink) {
        self.link.lock().get_or_insert(link);
    }

    fn fill(&self, link: BridgeLink) {
        *self.link.lock() = Some(link);
        self.filled.notify_one();
        self.connected.notify_one();
    }
}

/// The task that connects a bridge, serves the connection, and reconnects with backoff.
pub struct BridgeConnector {
    pub cluster: Cluster,
    pub remote: Arc<RemoteBroker>,
    pub ingress: SharedIngressStatus,
    pub retained: Arc<RetainedSync>,
    pub slot: Arc<LinkSlot>,
    pub inbox: InboxAddress,
    /// The queue for the QoS 0 messages of the bridge's session.
    pub mailbox: Arc<Mailbox>,
    pub system_topics: Arc<SystemTopics>,
    /// Whether the bridge has ever been connected. Before that, its inbox still holds all retained messages, so none
    /// need resending.
    pub has_connected_before: bool,
}

impl BridgeConnector {
    /// Connects and reconnects until the task is aborted.
    pub async fn run(mut self, mut incoming: InboundForwarder) {
        let notification = self.remote.notification.as_ref();
        let mut notifier = notification.map(|notification| {
            LocalNotifier::new(notification, self.cluster.clone(), incoming.router.clone(), &self.inbox.client_id)
        });
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            if let Some(notifier) = &mut notifier {
                notifier.set_connected(false).await;
            }
            let reason = match self.remote.connect().await {
                Ok(connected) => {
                    if let Some(notifier) = &mut notifier {
                        notifier.set_connected(true).await;
                    }
                    let began = Instant::now();
                    let reason = self.serve(connected, &mut incoming).await;
                    if began.elapsed() > MIN_STABLE_CONNECTION_DURATION {
                        backoff.reset();
                    }
                    if let Some(notifier) = &mut notifier {
                        notifier.set_connected(false).await;
                    }
                    reason.to_string()
                }
                Err(error) => error.to_string(),
            };
            self.ingress.lock().error = Some(reason);
            // If a message has caused the disconnect, the worker paces the retries, and other messages must get through.
            let was_sending = self.slot.is_sending.swap(false, Ordering::Relaxed);
            sleep(if was_sending { QUICK_RECONNECT_DELAY } else { backoff.next_delay_with_jitter() }).await;
        }
    }

    /// Serves one connection, and returns why it ended.
    async fn serve(&mut self, connected: RemoteConnection, incoming: &mut InboundForwarder) -> BridgeLinkError {
        let is_resumed = connected.ack.session_present;
        let sends_retained = self.remote.outgoing_retain && connected.ack.properties.retain_available != Some(false);
        let has_lost_session = std::mem::replace(&mut self.has_connected_before, true) && !is_resumed;
        {
            let mut ingress = self.ingress.lock();
            ingress.error = None;
            ingress.must_resend_retained |= has_lost_session && sends_retained;
        }
        // A new session must subscribe at once, and only MQTT 5 can do that without getting the retained messages.
        let can_defer_fetch = is_resumed || connected.version == Version::V5;
        let needs_flush = can_defer_fetch && self.remote.mapping.has_two_way_topics();
        self.retained.begin(needs_flush);
        let (link, running) = link::open(connected, Some(incoming));
        let setting_up = async {
            self.set_up_connection(link, needs_flush).await;
            std::future::pending().await
        };
        tokio::select! {
            reason = running => reason,
            reason = setting_up => reason,
            Err(error) = self.forward_system_topics() => BridgeLinkError::SystemTopics(error),
        }
    }

    /// Subscribes, announces the connection, hands it to the worker, and synchronizes retained messages.
    ///
    /// Send errors are ignored here, because the connection reports its own end.
    async fn set_up_connection(&self, mut link: BridgeLink, needs_flush: bool) {
        let mapping = &self.remote.mapping;
        let sender = link.sender();
        if !needs_flush {
            let _ = sender.send(subscribe_packets(mapping, RetainHandling::Send)).await;
        } else if link.version == Version::V5 {
            let _ = sender.send(subscribe_packets(mapping, RetainHandling::DoNotSend)).await;
        }
        // Otherwise the last SUBACK sets this.
        if mapping.incoming.filters().is_empty() {
            self.ingress.lock().has_connected = Some(true);
        }
        if let Some(notification) = &self.remote.notification {
            notification.publish_remotely(&mut link).await;
        }
        self.slot.fill(link);
        if needs_flush {
            self.retained.flush(&self.slot.connected).await;
            let _ = sender.send(subscribe_packets(mapping, RetainHandling::Send)).await;
        }
        if mapping.has_two_way_topics() {
            self.retained.wait_for_fetch().await;
        }
        while self.ingress.lock().must_resend_retained {
            match self.resend_retained().await {
                Ok(()) => self.ingress.lock().must_resend_retained = false,
                Err(error) => {
                    tracing::warn!(%error, "failed to queue the retained messages for a bridge");
                    sleep(RESEND_RETRY_INTERVAL).await;
                }
            }
        }
        self.retained.finish();
    }

    /// Queues the retained messages on outgoing topics that the remote broker lacks.
    async fn resend_retained(&self) -> Result<(), ClusterError> {
        for filter in self.remote.mapping.outgoing.filters().keys() {
            let select = |message| self.retained.copy_to_resend(message, &self.inbox.client_id);
            queue_retained(&self.cluster, &self.inbox, filter, select).await?;
        }
        Ok(())
    }

    /// Forwards this node's `$SYS` messages. They bypass the router, so the bridge reads them the way a client
    /// connection does.
    async fn forward_system_topics(&self) -> std::io::Result<Infallible> {
        let client_id = self.inbox.client_id.clone();
        let mut cursor = SystemCursor::new(self.system_topics.clone(), self.cluster.clone(), client_id);
        let options = SubscribeOptions { retain_as_published: true, ..SubscribeOptions::default() };
        let since = self.cluster.events().last();
        for filter in self.remote.mapping.outgoing.filters().into_keys().filter(|filter| filter.starts_with("$SYS")) {
            let topic_filter = filter.as_str().into();
            cursor.subscribe(SystemSubscription {
                filter: filter.into(),
                topic_filter,
                options,
                subscription_id: None,
                since,
            });
        }
        loop {
            cursor.changed().await;
            self.mailbox.deliver_all(cursor.next_messages(MAX_SYSTEM_EVENTS_PER_READ, |_| true)?.into_iter());
            // A long backlog of events must not starve the connection.
            tokio::task::yield_now().await;
        }
    }
}
