//! Combines what the nodes know about the last publishes of a client.

use std::cmp::Reverse;

use rollcall_api::sessions::{self as api, ClientPublishes, PublishedTopic};
use rollcall_cluster::Cluster;
use rollcall_core::accounting::TrafficAccounting;
use rollcall_core::accounting::publish_log::{MAX_TOPICS_PER_CLASS, PublishOutcome, RateLimit};
use rollcall_core::router::mailbox::Mailbox;
use rollcall_proto::client_id::ClientId;
use rollcall_util::clock::boottime;
use serde::{Deserialize, Serialize};

use super::similar_filter::find_similar_filter;
use crate::auth::role::Role;
use crate::warnings::warning::wall_ms_ago;

/// A client's publishes on one node, or on all.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PublishSummary {
    unmatched: u64,
    /// Newest first.
    topics: Vec<SummaryTopic>,
    throttled_by: Option<RateLimit>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SummaryTopic {
    topic: String,
    outcome: PublishOutcome,
    at_ms: u64,
}

impl PublishSummary {
    pub(super) fn local(accounting: &TrafficAccounting, client_id: &ClientId, mailbox: Option<&Mailbox>) -> Self {
        let mut log = accounting.departed_publishers.log_of(client_id).unwrap_or_default();
        mailbox.and_then(|mailbox| mailbox.read_publish_log(|current| log.append(current)));
        let now = boottime();
        let throttled_by = log.throttled_by(now).filter(|_| mailbox.is_some());
        let topics = log.topics.into_iter().rev().map(|logged| SummaryTopic {
            topic: logged.topic,
            outcome: logged.outcome,
            at_ms: wall_ms_ago(now.since(logged.at)),
        });
        PublishSummary { unmatched: log.unmatched, topics: topics.collect(), throttled_by }
    }

    pub(super) fn merge<'a>(of_nodes: impl Iterator<Item = &'a PublishSummary>) -> Self {
        let mut merged = PublishSummary::default();
        let mut topics = Vec::new();
        for summary in of_nodes {
            merged.unmatched += summary.unmatched;
            merged.throttled_by = merged.throttled_by.or(summary.throttled_by);
            topics.extend_from_slice(&summary.topics);
        }
        topics.sort_by_key(|topic| Reverse(topic.at_ms));
        for topic in topics {
            if merged.topics.iter().all(|newer| newer.topic != topic.topic) {
                merged.topics.push(topic);
            }
        }
        merged.topics.truncate(2 * MAX_TOPICS_PER_CLASS);
        merged
    }

    /// Call this on a blocking thread: the search for similar filters can take milliseconds.
    pub(super) fn into_view(self, cluster: &Cluster, role: Role) -> ClientPublishes {
        // Viewers must not see topics.
        let topics = if role.may_read_messages() { self.topics } else { Vec::new() };
        let last_topics = topics.into_iter().map(|SummaryTopic { topic, outcome, at_ms }| {
            let has_no_subscriber = matches!(outcome, PublishOutcome::Unmatched | PublishOutcome::Retained);
            let similar_filter = has_no_subscriber.then(|| find_similar_filter(cluster, &topic)).flatten();
            let outcome = match outcome {
                PublishOutcome::Delivered => api::PublishOutcome::Delivered,
                PublishOutcome::Retained => api::PublishOutcome::Retained,
                PublishOutcome::Unmatched => api::PublishOutcome::Unmatched,
                PublishOutcome::Denied => api::PublishOutcome::Denied,
            };
            PublishedTopic { topic, outcome: outcome.into(), at: at_ms, similar_filter }
        });
        ClientPublishes {
            unmatched: self.unmatched,
            last_topics: last_topics.collect(),
            throttled_by: self.throttled_by.map(|limit| limit.description().to_owned()),
        }
    }
}
