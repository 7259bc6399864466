//! A client for the presence routes of the HTTP API. It follows pages and parses the answers.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use reqwest::{StatusCode, Url};
use serde_json::Value;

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

/// Queries any node. Clones share their keep-alive connections.
#[derive(Clone)]
pub struct PresenceApi {
    http: reqwest::Client,
    http_ports: Arc<[u16]>,
}

impl PresenceApi {
    pub fn new(http_ports: Arc<[u16]>, request_timeout: Duration) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder().timeout(request_timeout).build()?;
        Ok(Self { http, http_ports })
    }

    /// Returns the `seq` up to which a node's presence history is complete.
    pub async fn fetch_seq(&self, node: usize) -> anyhow::Result<u64> {
        let url = self.url(node, &["presence"], &[("limit", Some(1))])?;
        number(&self.get(url).await?, "seq")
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
        let body = self.get(self.url(node, &["presence", client_id], &[("at", at_ms)])?).await?;
        let content = AnswerContent::Record { client_id: client_id.to_owned(), at_ms, record: parse_record(&body)? };
        Ok((number(&body, "seq")?, content))
    }

    async fn fetch_list(&self, node: usize, filter: ListFilter) -> anyhow::Result<(u64, AnswerContent)> {
        let mut url = self.url(node, &["presence"], &[("at", filter.at_ms), ("limit", Some(PAGE_SIZE))])?;
        url.query_pairs_mut().extend_pairs(filter.online.map(|online| ("online", online.to_string())));
        url.query_pairs_mut().extend_pairs(filter.group.map(|group| ("group", group)));
        let pages = self.get_pages(&url, &["seq", "count"]).await?;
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
        let url = self.url(node, &["presence", client_id, "history"], &range_parameters(range))?;
        let pages = self.get_pages(&url, &["seq"]).await?;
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
        let mut url = self.url(node, &["presence-groups", group, "uptime"], &range_parameters(Some(range)))?;
        url.query_pairs_mut().append_pair("points", &CURVE_POINTS.to_string());
        let body = self.get(url).await?;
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

    fn url(&self, node: usize, segments: &[&str], parameters: &[(&str, Option<u64>)]) -> anyhow::Result<Url> {
        let mut url = Url::parse(&format!("http://127.0.0.1:{}/api/v1", self.http_ports[node]))?;
        url.path_segments_mut().ok().context("the URL has no path")?.extend(segments);
        for (name, value) in parameters {
            url.query_pairs_mut().extend_pairs(value.map(|value| (name, value.to_string())));
        }
        Ok(url)
    }

    /// Returns all pages, at least one. They must agree on `constant_fields`.
    async fn get_pages(&self, url: &Url, constant_fields: &[&str]) -> anyhow::Result<Vec<Value>> {
        let mut pages = vec![self.get(url.clone()).await?];
        while let Some(cursor) = pages.last().and_then(|page| page["next"].as_str()) {
            let mut next_url = url.clone();
            next_url.query_pairs_mut().append_pair("cursor", cursor);
            let page = self.get(next_url).await?;
            ensure!(page["next"] != cursor, "the cursor {cursor} does not advance");
            for field in constant_fields {
                ensure!(page[field] == pages[0][field], "{field} changed from {} to {}", pages[0][field], page[field]);
            }
            pages.push(page);
        }
        Ok(pages)
    }

    async fn get(&self, url: Url) -> anyhow::Result<Value> {
        let response = self.http.get(url).send().await?;
        let status = response.status();
        if status != StatusCode::OK {
            bail!("status {status}: {}", response.text().await.unwrap_or_default());
        }
        Ok(response.json().await?)
    }
}

fn range_parameters(range: Option<TimeRange>) -> [(&'static str, Option<u64>); 2] {
    [("since", range.map(|range| range.since_ms)), ("until", range.map(|range| range.until_ms))]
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
