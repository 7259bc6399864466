//! Retained messages: what the whole cluster keeps, and how to clear it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::{Json, extract::State};
use futures_util::future::try_join_all;
use rollcall_cluster::{Cluster, Most, RetainedMessages};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::topic::Filter;
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    extract::QueryOf,
    message::MessageView,
    paging::{self, cursor, position},
    problem::Problem,
    publish::deliver,
    state::AdminState,
};

/// Bytes of messages that each shard may have on one page.
const PAGE_BYTES: usize = 1 << 20;
/// How long one request may clear messages.
const CLEAR_TIME: Duration = Duration::from_secs(10);
/// Messages that are cleared at once.
const AT_ONCE: usize = 64;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RetainedQuery {
    /// Only topics that match this filter. By default all topics, except those that begin with `$`.
    filter: Option<String>,
    /// Messages on one page: 1 to 1000, 100 by default.
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// A page of retained messages, sorted by topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct RetainedList {
    items: Vec<RetainedView>,
    /// Send it as `cursor` to get the next page; null on the last page. Other pages may be short or even empty: one request
    /// searches only some of many topics, and returns only some megabytes.
    next: Option<String>,
}

/// A retained message.
#[derive(Debug, Serialize, ToSchema)]
pub struct RetainedView {
    #[serde(flatten)]
    message: MessageView,
    /// The content type, if its publisher gave one (MQTT 5.0).
    content_type: Option<String>,
    /// Seconds until the message expires; null means never.
    expires_in: Option<u32>,
}

impl From<&Message> for RetainedView {
    fn from(message: &Message) -> Self {
        let content_type = message.properties.as_ref().and_then(|properties| properties.content_type.as_ref());
        Self {
            message: MessageView::new(message, message.qos, usize::MAX),
            content_type: content_type.map(ToString::to_string),
            expires_in: message.remaining_expiry(boottime()),
        }
    }
}

/// Lists retained messages.
#[utoipa::path(
    get, path = "/api/v1/retained", tag = "messages", params(RetainedQuery),
    responses(
        (status = 200, description = "One page of the list", body = RetainedList),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting, or the cluster did not answer in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn retained(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<RetainedQuery>,
) -> Result<Json<RetainedList>, Problem> {
    let limit = paging::limit(query.limit, paging::MOST)?;
    let after = query.cursor.as_deref().map(position).transpose()?;
    let filter = query.filter.as_deref().unwrap_or("#");
    let page = page(state.cluster()?, filter, after.as_deref(), limit).await?;
    let items = page.messages.iter().map(|message| RetainedView::from(&**message)).collect();
    Ok(Json(RetainedList { items, next: page.next.as_deref().map(cursor) }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ClearQuery {
    /// Which topics to clear: a topic, or a filter such as `plant/7/#`.
    filter: String,
}

/// The result of clearing retained messages.
#[derive(Debug, Serialize, ToSchema)]
pub struct Cleared {
    /// How many messages were cleared.
    cleared: usize,
    /// Whether there may be more: one request clears as many as it can in 10 seconds.
    more: bool,
}

/// Clears retained messages.
///
/// This does what clients do to clear a topic: it publishes an empty retained message, which subscribers get, too.
#[utoipa::path(
    delete, path = "/api/v1/retained", tag = "messages", params(ClearQuery),
    responses(
        (status = 200, description = "The messages were cleared", body = Cleared),
        (status = 400, description = "The filter is missing or not valid", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting, or the cluster did not answer in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn clear(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<ClearQuery>,
) -> Result<Json<Cleared>, Problem> {
    let cluster = state.cluster()?;
    let router = state.router()?;
    let began = Instant::now();
    let mut cleared = 0;
    let mut after = None;
    loop {
        let page = page(cluster, &query.filter, after.as_deref(), paging::MOST).await?;
        for some in page.messages.chunks(AT_ONCE) {
            let clearing = some.iter().map(|message| {
                let empty = Message::from_server(message.topic.clone(), "", QoS::AtLeastOnce);
                deliver(router.clone(), None, Arc::new(Message { retain: true, ..empty }))
            });
            try_join_all(clearing).await?;
        }
        cleared += page.messages.len();
        after = page.next;
        if after.is_none() || began.elapsed() > CLEAR_TIME {
            return Ok(Json(Cleared { cleared, more: after.is_some() }));
        }
    }
}

/// What is retained under topics after `after`, on all shards.
async fn page(cluster: &Cluster, filter: &str, after: Option<&str>, limit: usize) -> Result<RetainedMessages, Problem> {
    let parsed = Filter::parse(filter).map_err(|error| Problem::bad_request(format!("filter={filter}: {error}")))?;
    if parsed.group.is_some() {
        return Err(Problem::bad_request(format!("filter={filter}: a shared subscription has no retained messages")));
    }
    let shards = if parsed.has_wildcard() { cluster.all_shards() } else { vec![cluster.shard_of(filter)] };
    let most = Most { messages: limit, bytes: PAGE_BYTES };
    let pages = shards.into_iter().map(async |shard| {
        let mark = cluster.retained_mark(shard).await?;
        cluster.retained(shard, filter, after, most, mark).await
    });
    Ok(merge(try_join_all(pages).await?, limit))
}

/// Puts the pages of the shards in order. Where one of them goes on, nothing is known about the topics after that.
fn merge(pages: Vec<RetainedMessages>, limit: usize) -> RetainedMessages {
    let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
    let mut messages: Vec<_> = pages.into_iter().flat_map(|page| page.messages).collect();
    if let Some(last) = &next {
        messages.retain(|message| *message.topic <= **last);
    }
    messages.sort_unstable_by(|one, other| one.topic.cmp(&other.topic));
    if messages.len() > limit {
        messages.truncate(limit);
        next = messages.last().map(|message| message.topic.to_string());
    }
    RetainedMessages { messages, next }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(topics: &[&str], next: Option<&str>) -> RetainedMessages {
        let message = |topic: &&str| Arc::new(Message::from_server((*topic).to_owned(), "", QoS::AtMostOnce));
        RetainedMessages { messages: topics.iter().map(message).collect(), next: next.map(Into::into) }
    }

    fn merged(pages: Vec<RetainedMessages>, limit: usize) -> (Vec<String>, Option<String>) {
        let RetainedMessages { messages, next } = merge(pages, limit);
        (messages.iter().map(|message| message.topic.to_string()).collect(), next)
    }

    #[test]
    fn the_pages_of_the_shards_become_one_without_gaps() {
        let pages = || vec![page(&["a", "d", "e"], None), page(&["b", "c"], Some("c")), page(&[], None)];
        assert_eq!(merged(pages(), 9), (["a", "b", "c"].map(Into::into).into(), Some("c".into())), "d may not be next");
        assert_eq!(merged(pages(), 2), (["a", "b"].map(Into::into).into(), Some("b".into())));
        assert_eq!(merged(vec![page(&["b"], None), page(&["a"], None)], 2), (["a", "b"].map(Into::into).into(), None));
        assert_eq!(merged(vec![page(&["b"], None), page(&[], Some("a"))], 2), (vec![], Some("a".into())));
    }
}
