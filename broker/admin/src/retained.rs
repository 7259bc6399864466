//! Routes that list and clear the retained messages of all shards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use futures_util::future::try_join_all;
use rollcall_api::messages::{ClearRetainedResponse, RetainedMessageList, RetainedMessageView};
use rollcall_cluster::{Cluster, ReadLimit, RetainedMessagePage};
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::topic::{TopicFilter, TopicNameBuf};
use rollcall_util::clock::boottime;
use serde::Deserialize;
use utoipa::IntoParams;

use super::extract::ApiQuery;
use super::paging::{self, decode_cursor, encode_cursor};
use super::problem::Problem;
use super::publish::publish_and_await_confirmation;
use crate::deferred::Deferred;
use crate::message::message_view;
use crate::responses::{BadRequest, ClusterUnavailable};

/// How many bytes of retained messages one shard may contribute to a page.
const MAX_PAGE_BYTES_PER_SHARD: usize = 1 << 20;
/// How long one request keeps deleting retained messages before it returns.
const CLEAR_REQUEST_TIME_BUDGET: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_CLEARS: usize = 64;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListRetainedQuery {
    /// Only topics that match this filter. By default all topics, except those that begin with `$`.
    filter: Option<String>,
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

fn retained_message_view(message: &Message) -> RetainedMessageView {
    let content_type = message.properties.as_ref().and_then(|properties| properties.content_type.as_ref());
    RetainedMessageView {
        message: message_view(message, message.qos, usize::MAX),
        content_type: content_type.map(ToString::to_string),
        expires_in: message.remaining_expiry_secs(boottime()),
    }
}

/// Lists retained messages.
#[utoipa::path(
    get, operation_id = "retained", path = "/api/v1/retained", tag = "messages", params(ListRetainedQuery),
    responses(
        (status = 200, description = "One page of the list", body = RetainedMessageList),
        BadRequest, ClusterUnavailable,
    )
)]
pub(super) async fn list_retained(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<ListRetainedQuery>,
) -> Result<Json<RetainedMessageList>, Problem> {
    let limit = paging::page_size_or_default(query.limit, paging::MAX_PAGE_SIZE)?;
    let after = query.cursor.as_deref().map(decode_cursor).transpose()?;
    let filter = query.filter.as_deref().unwrap_or("#");
    let page = read_retained_page_across_shards(cluster.get()?, filter, after.as_deref(), limit).await?;
    let items = page.messages.iter().map(|message| retained_message_view(message)).collect();
    Ok(Json(RetainedMessageList { items, next: page.next.as_deref().map(encode_cursor) }))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ClearRetainedQuery {
    /// Which topics to clear: a topic, or a filter such as `plant/7/#`.
    filter: String,
}

/// Clears retained messages.
///
/// It publishes an empty retained message to each topic, as an MQTT client would. Subscribers receive these messages
/// too.
#[utoipa::path(
    delete, operation_id = "clear", path = "/api/v1/retained", tag = "messages", params(ClearRetainedQuery),
    responses(
        (status = 200, description = "The messages were cleared", body = ClearRetainedResponse),
        BadRequest, ClusterUnavailable,
    )
)]
pub(super) async fn clear_retained(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    ApiQuery(query): ApiQuery<ClearRetainedQuery>,
) -> Result<Json<ClearRetainedResponse>, Problem> {
    clear_matching(cluster.get()?, router.get()?, &query.filter).await.map(Json)
}

/// Clears the retained messages that match `filter`, until the time for one request is up.
pub(super) async fn clear_matching(
    cluster: &Cluster,
    router: &Arc<Router>,
    filter: &str,
) -> Result<ClearRetainedResponse, Problem> {
    let started_at = Instant::now();
    let mut cleared = 0;
    let mut after = None;
    loop {
        let page = read_retained_page_across_shards(cluster, filter, after.as_deref(), paging::MAX_PAGE_SIZE).await?;
        let topics: Vec<String> = page.messages.iter().map(|message| message.topic.to_string()).collect();
        for batch in topics.chunks(MAX_CONCURRENT_CLEARS) {
            let clearing = batch.iter().map(|topic| {
                let empty = Message::from_server(TopicNameBuf::from_validated(topic.as_str()), "", QoS::AtLeastOnce);
                publish_and_await_confirmation(router.clone(), None, Arc::new(Message { retain: true, ..empty }))
            });
            try_join_all(clearing).await?;
        }
        cleared += topics.len();
        after = page.next;
        if after.is_none() || started_at.elapsed() > CLEAR_REQUEST_TIME_BUDGET {
            return Ok(ClearRetainedResponse { cleared, more: after.is_some() });
        }
    }
}

/// Reads one page of retained messages that match `filter`, from the topics after `after` on all shards.
async fn read_retained_page_across_shards(
    cluster: &Cluster,
    filter: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<RetainedMessagePage, Problem> {
    let parsed =
        TopicFilter::parse(filter).map_err(|error| Problem::bad_request(format!("filter={filter}: {error}")))?;
    if parsed.group.is_some() {
        return Err(Problem::bad_request(format!("filter={filter}: a shared subscription has no retained messages")));
    }
    let read_limit = ReadLimit { messages: limit, bytes: MAX_PAGE_BYTES_PER_SHARD };
    let pages = cluster.retained().ranges_for(filter).into_iter().map(async |range| {
        let read_point = cluster.retained().retained_read_point(range.shard).await?;
        cluster.retained().read_retained_page(range, filter, after, read_limit, read_point).await
    });
    Ok(RetainedMessagePage::merge(try_join_all(pages).await?, limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_shard_page(topics: &[&str], next: Option<&str>) -> RetainedMessagePage {
        let message = |topic: &&str| {
            Arc::new(Message::from_server(TopicNameBuf::from_validated((*topic).to_owned()), "", QoS::AtMostOnce))
        };
        RetainedMessagePage { messages: topics.iter().map(message).collect(), next: next.map(Into::into) }
    }

    fn merged_topics_and_cursor(pages: Vec<RetainedMessagePage>, limit: usize) -> (Vec<String>, Option<String>) {
        let RetainedMessagePage { messages, next } = RetainedMessagePage::merge(pages, limit);
        (messages.iter().map(|message| message.topic.to_string()).collect(), next)
    }

    #[test]
    fn shard_pages_merge_without_gaps() {
        let pages = || {
            vec![
                sample_shard_page(&["a", "d", "e"], None),
                sample_shard_page(&["b", "c"], Some("c")),
                sample_shard_page(&[], None),
            ]
        };
        assert_eq!(
            merged_topics_and_cursor(pages(), 9),
            (["a", "b", "c"].map(Into::into).into(), Some("c".into())),
            "the second shard may have topics between c and d"
        );
        assert_eq!(merged_topics_and_cursor(pages(), 2), (["a", "b"].map(Into::into).into(), Some("b".into())));
        assert_eq!(
            merged_topics_and_cursor(vec![sample_shard_page(&["b"], None), sample_shard_page(&["a"], None)], 2),
            (["a", "b"].map(Into::into).into(), None)
        );
        assert_eq!(
            merged_topics_and_cursor(vec![sample_shard_page(&["b"], None), sample_shard_page(&[], Some("a"))], 2),
            (vec![], Some("a".into()))
        );
    }
}
