//! A client for the presence routes of the HTTP API. It follows pages and parses the answers.

use anyhow::{Context as _, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::api::AdminApi;
use crate::history::presence::{
    AnswerContent, GroupUptime, ListFilter, PresenceAnswer, PresenceInterval, PresenceRecord, TimeRange, sorted_strings,
};

const PAGE_SIZE: u64 = 1000;
const CURVE_POINTS: u64 = 10;

/// A request to one of the presence routes.
#[derive(Debug, Clone)]
pub enum PresenceQuery {
    Record {
        client_id: String,
        at_ms: Option<u64>,
    },
    List(ListFilter),
    /// Without a range, the node chooses it.
    History {
        client_id: String,
        range: Option<TimeRange>,
    },
    GroupUptime {
        group: &'static str,
        range: TimeRange,
    },
}

/// Queries any node.
#[derive(Clone)]
pub struct PresenceApi(pub AdminApi);

impl PresenceApi {
    /// Returns the `seq` up to which a node's presence history is complete.
    pub async fn fetch_seq(&self, node: usize) -> anyhow::Result<u64> {
        number(&self.0.get(node, "presence?limit=1").await?, "seq")
    }

    /// Sends a query to a node.
    ///
    /// # Errors
    /// Fails on an error status or a malformed answer, or if the pages are not all from the same `seq`.
    pub async fn query(&self, node: usize, query: &PresenceQuery) -> anyhow::Result<PresenceAnswer> {
        let answered = match query {
            PresenceQuery::Record { client_id, at_ms } => self.fetch_record(node, client_id, *at_ms).await,
            PresenceQuery::List(filter) => self.fetch_list(node, *filter).await,
            PresenceQuery::History { client_id, range } => self.fetch_history(node, client_id, *range).await,
            PresenceQuery::GroupUptime { group, range } => self.fetch_group_uptime(node, group, *range).await,
        };
        let (seq, content) = answered.with_context(|| format!("node-{node} failed to answer {query:?}"))?;
        Ok(PresenceAnswer { node, seq, content })
    }

    async fn fetch_record(
        &self,
        node: usize,
        client_id: &str,
        at_ms: Option<u64>,
    ) -> anyhow::Result<(u64, AnswerContent)> {
        let body = self.0.get(node, &format!("presence/{}?{}", escape(client_id), parameter("at", at_ms))).await?;
        let content = AnswerContent::Record { client_id: client_id.to_owned(), at_ms, record: parse_record(&body)? };
        Ok((number(&body, "seq")?, content))
    }

    async fn fetch_list(&self, node: usize, filter: ListFilter) -> anyhow::Result<(u64, AnswerContent)> {
        let filters =
            [parameter("at", filter.at_ms), parameter("online", filter.online), parameter("group", filter.group)];
        let path = format!("presence?limit={PAGE_SIZE}{}", filters.concat());
        let pages = self.get_pages(node, &path, &["seq", "count"]).await?;
        let mut items = Vec::new();
        for page in &pages {
            for item in array(page, "items")? {
                items.push(parse_record(item)?);
            }
        }
        let count = number(&pages[0], "count")?;
        Ok((number(&pages[0], "seq")?, AnswerContent::List { filter, items, count }))
    }

    async fn fetch_history(
        &self,
        node: usize,
        client_id: &str,
        range: Option<TimeRange>,
    ) -> anyhow::Result<(u64, AnswerContent)> {
        let path = format!("presence/{}/history?{}", escape(client_id), range_parameters(range));
        let pages = self.get_pages(node, &path, &["seq"]).await?;
        let mut intervals = Vec::new();
        // The first page has the newest intervals.
        for page in pages.iter().rev() {
            for interval in array(page, "intervals")? {
                intervals.push(parse_interval(interval)?);
            }
        }
        let first = &pages[0];
        let uptime = first["uptime"].as_f64().with_context(|| format!("invalid uptime {}", first["uptime"]))?;
        let content = AnswerContent::History {
            client_id: client_id.to_owned(),
            requested: range,
            range: parse_range(first)?,
            intervals,
            uptime,
        };
        Ok((number(first, "seq")?, content))
    }

    async fn fetch_group_uptime(
        &self,
        node: usize,
        group: &'static str,
        range: TimeRange,
    ) -> anyhow::Result<(u64, AnswerContent)> {
        let path = format!("presence-groups/{group}/uptime?points={CURVE_POINTS}{}", range_parameters(Some(range)));
        let body = self.0.get(node, &path).await?;
        let mut curve = Vec::new();
        for point in array(&body, "curve")? {
            let online = point["online"].as_f64().with_context(|| format!("invalid point {point}"))?;
            curve.push((number(point, "at")?, online));
        }
        let uptime = GroupUptime {
            range: parse_range(&body)?,
            clients: number(&body, "clients")?,
            uptime: body["uptime"].as_f64(),
            step_ms: number(&body, "step")?,
            curve,
        };
        Ok((number(&body, "seq")?, AnswerContent::GroupUptime { group, requested: range, uptime }))
    }

    /// Returns all pages, at least one. They must agree on `constant_fields`.
    async fn get_pages(&self, node: usize, path: &str, constant_fields: &[&str]) -> anyhow::Result<Vec<Value>> {
        let mut pages = vec![self.0.get(node, path).await?];
        while let Some(cursor) = pages.last().and_then(|page| page["next"].as_str()) {
            let page = self.0.get(node, &format!("{path}&cursor={}", escape(cursor))).await?;
            ensure!(page["next"] != cursor, "the cursor {cursor} does not advance");
            for field in constant_fields {
                ensure!(page[field] == pages[0][field], "{field} changed from {} to {}", pages[0][field], page[field]);
            }
            pages.push(page);
        }
        Ok(pages)
    }
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Formats an optional query parameter, with the `&` before it.
fn parameter(name: &str, value: Option<impl std::fmt::Display>) -> String {
    value.map(|value| format!("&{name}={value}")).unwrap_or_default()
}

fn range_parameters(range: Option<TimeRange>) -> String {
    range.map(|range| format!("&since={}&until={}", range.since_ms, range.until_ms)).unwrap_or_default()
}

fn parse_range(body: &Value) -> anyhow::Result<TimeRange> {
    Ok(TimeRange { since_ms: number(body, "since")?, until_ms: number(body, "until")? })
}

fn parse_record(record: &Value) -> anyhow::Result<PresenceRecord> {
    let refusal = &record["last_refusal"];
    Ok(PresenceRecord {
        client_id: text(record, "clientid"),
        online: record["online"].as_bool().with_context(|| format!("online is not a boolean in {record}"))?,
        since_ms: record["since"].as_u64(),
        reason: text(record, "reason"),
        username: text(record, "username"),
        peer: text(record, "peername"),
        node: text(record, "node"),
        groups: sorted_strings(&record["groups"]),
        last_refusal: refusal["at"].as_u64().map(|at_ms| (text(refusal, "reason"), at_ms)),
    })
}

fn parse_interval(interval: &Value) -> anyhow::Result<PresenceInterval> {
    Ok(PresenceInterval {
        connected_at_ms: number(interval, "connected_at")?,
        disconnected_at_ms: interval["disconnected_at"].as_u64(),
        reason: text(interval, "reason"),
        node: text(interval, "node"),
        peer: text(interval, "peername"),
    })
}

fn text(object: &Value, field: &str) -> String {
    object[field].as_str().unwrap_or_default().to_owned()
}

fn number(object: &Value, field: &str) -> anyhow::Result<u64> {
    object[field].as_u64().with_context(|| format!("{field} is not a number: {}", object[field]))
}

fn array<'a>(object: &'a Value, field: &str) -> anyhow::Result<&'a Vec<Value>> {
    object[field].as_array().with_context(|| format!("{field} is not an array: {}", object[field]))
}
