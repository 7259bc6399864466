//! Subscriptions without an MQTT client, for reading messages over the admin API.
//!
//! Each reader has an internal session that subscribes like any client, so it receives messages from the whole cluster.

use std::sync::Arc;

use bytestring::ByteString;
use rollcall_cluster::{Cluster, ClusterError, EarlyReadIndexes};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{QoS, RetainHandling, SubscribeOptions};
use rollcall_schema::roster::Claim;
use rollcall_state::routes::reader_client_id;

use super::retained::{NewSubscription, RetainedScan, plan_retained_scans};
use super::subscribe::to_roster_subscription;
use crate::router::Router;
use crate::router::internal_session::InternalSession;
use crate::router::mailbox::MailboxLimits;

/// The limits of a reader's mailbox. The reader empties it promptly, regardless of how fast its own consumer is.
const READER_MAILBOX_LIMITS: MailboxLimits = MailboxLimits { max_messages: 10_000, max_bytes: 64 << 20 };

/// What a reader subscribes to.
pub struct ReaderOptions {
    pub filters: Vec<(ByteString, QoS)>,
    /// Whether the reader also gets the existing retained messages.
    pub retained: bool,
}

/// Reads the retained messages that existed before a reader subscribed, page by page.
pub struct RetainedReader {
    cluster: Cluster,
    scans: Vec<RetainedScan>,
}

/// Creates a reader for the user at address `peername`. Live messages arrive in the mailbox of the returned session.
///
/// # Errors
/// Returns an error if the cluster cannot create the session or its subscriptions.
pub async fn open(
    cluster: &Cluster,
    router: &Arc<Router>,
    peername: String,
    reader_options: ReaderOptions,
) -> Result<(InternalSession, RetainedReader), ClusterError> {
    let client_id = reader_client_id(rand::random());
    let claim = Claim { client_id, peername, clean_start: true, ..Claim::default() };
    let (session, _) = InternalSession::claim(cluster, router, READER_MAILBOX_LIMITS, claim).await?;
    let retain_handling = if reader_options.retained { RetainHandling::Send } else { RetainHandling::DoNotSend };
    let subscriptions: Vec<NewSubscription> = reader_options
        .filters
        .into_iter()
        .map(|(filter, qos)| {
            let options = SubscribeOptions { qos, no_local: false, retain_as_published: true, retain_handling };
            NewSubscription { filter, options, subscription_id: None }
        })
        .collect();
    let roster_subscriptions =
        subscriptions.iter().map(|new| to_roster_subscription(&new.filter, new.options, None)).collect();
    let existed = session.subscribe(roster_subscriptions).await?;
    let created = vec![subscriptions.into_iter().zip(existed).collect()];
    let scans = plan_retained_scans(cluster, created, &EarlyReadIndexes::default()).await.concat();
    Ok((session, RetainedReader { cluster: cluster.clone(), scans }))
}

impl RetainedReader {
    /// Returns the next page of retained messages, or `None` after the last. Messages that were replaced since the
    /// subscription are omitted, because they would arrive after the newer ones.
    pub async fn next_page(&mut self) -> Option<Vec<Delivery>> {
        loop {
            let mut scan = self.scans.pop()?;
            match scan.read_page(&self.cluster).await {
                Ok(page) => {
                    let (deliveries, rest) = scan.into_deliveries(page, self.cluster.retained().watermarks());
                    self.scans.extend(rest);
                    return Some(deliveries);
                }
                Err(error) => {
                    tracing::debug!(%error, shard = scan.range.shard.0, "failed to read retained messages, retrying");
                    self.scans.push(scan);
                }
            }
        }
    }
}
