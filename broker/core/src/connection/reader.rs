//! Reading messages without an MQTT client. Each reader has a session of its own, which is subscribed like any client's, so it gets
//! the messages of the whole cluster.

use std::sync::Arc;

use bytestring::ByteString;
use rollcall_cluster::{Cluster, Unavailable};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{QoS, RetainHandling, SubscribeOptions};
use rollcall_proto::schema::roster::Claim;

use super::retained::{NewSubscription, RetainedQuery, retained_queries};
use super::subscribe::to_logged;
use crate::router::Router;
use crate::router::mailbox::MailboxLimits;
use crate::router::own_session::OwnSession;

/// The client ids of readers begin with this.
const PREFIX: &str = "$messages/";
/// Of live messages that the reader has not taken yet. It takes them at once, whether or not anybody reads them from it.
const LIMITS: MailboxLimits = MailboxLimits { messages: 10_000, bytes: 64 << 20 };

/// What a reader subscribes to.
pub struct Wanted {
    pub filters: Vec<(ByteString, QoS)>,
    /// Whether it also gets the messages that are retained already.
    pub retained: bool,
}

/// The retained messages that were there before the subscription.
pub struct Retained {
    cluster: Cluster,
    queries: Vec<RetainedQuery>,
}

/// Subscribes for somebody at the address `peername`. Live messages come to the mailbox of the session.
///
/// # Errors
/// [`Unavailable`]
pub async fn open(
    cluster: &Cluster,
    router: &Arc<Router>,
    peername: String,
    wanted: Wanted,
) -> Result<(OwnSession, Retained), Unavailable> {
    let client_id = format!("{PREFIX}{:016x}", rand::random::<u64>());
    let claim = Claim { client_id, peername, clean_start: true, ..Claim::default() };
    let (session, _) = OwnSession::claim(cluster, router, LIMITS, claim).await?;
    let retain_handling = if wanted.retained { RetainHandling::Send } else { RetainHandling::DoNotSend };
    let subscriptions: Vec<NewSubscription> = wanted
        .filters
        .into_iter()
        .map(|(filter, qos)| {
            let options = SubscribeOptions { qos, no_local: false, retain_as_published: true, retain_handling };
            NewSubscription { filter, options, subscription_id: None }
        })
        .collect();
    let logged = subscriptions.iter().map(|new| to_logged(&new.filter, new.options, None)).collect();
    let existed = session.subscribe(logged).await?;
    let queries = retained_queries(cluster, subscriptions.into_iter().zip(existed).collect()).await;
    Ok((session, Retained { cluster: cluster.clone(), queries }))
}

impl Retained {
    /// Some more of them; `None` after the last. Those that were replaced meanwhile are left out, as they would come after the newer
    /// ones.
    pub async fn next(&mut self) -> Option<Vec<Delivery>> {
        loop {
            let mut query = self.queries.pop()?;
            match query.page(&self.cluster).await {
                Ok(page) => {
                    let (deliveries, rest) = query.deliveries(page, self.cluster.newest());
                    self.queries.extend(rest);
                    return Some(deliveries);
                }
                Err(error) => {
                    tracing::debug!(%error, shard = query.shard.0, "retained messages cannot be read now");
                    self.queries.push(query);
                }
            }
        }
    }
}
