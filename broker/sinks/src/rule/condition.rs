//! Evaluates the conditions of sinks.
//!
//! The router does so on the publisher's node, before a message is queued. A sink's backlog does it for what has not
//! passed the router's filter: events, wills, Kafka's records, and messages from before the sink had a condition.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use rollcall_access::registry::parse_value;
use rollcall_cluster::Cluster;
use rollcall_core::router::filter::{FilterResult, MessageFilter, SessionFilters, yield_after_steps};
use rollcall_proto::message::Message;
use rollcall_proto::topic::DEAD_LETTER_PREFIX;
use rollcall_util::clock::wall_ms;

use super::counts::ConditionCounter;
use crate::bridge::path::{BridgeHop, BridgePath};
use crate::expression::Expression;
use crate::messages::CLIENT_ID_PREFIX;
use crate::record::SinkRecord;
use crate::{SINKS_SECTION, SinkEntry};

/// The compiled conditions of all sinks, on one node.
pub(crate) struct SinkConditions {
    cluster: Cluster,
    by_sink: RwLock<BTreeMap<String, CachedCondition>>,
}

#[derive(Default)]
struct CachedCondition {
    /// The registry entry from which it was compiled.
    definition: Bytes,
    condition: Option<Arc<SinkCondition>>,
}

struct SinkCondition {
    expression: Expression,
    counter: Arc<ConditionCounter>,
}

impl SinkConditions {
    pub fn new(cluster: Cluster) -> Self {
        SinkConditions { cluster, by_sink: RwLock::default() }
    }

    /// Returns the condition that the sink has in the registry now, so a change is in force once it is acknowledged.
    fn get(&self, sink: &str) -> Option<Arc<SinkCondition>> {
        let roster = self.cluster.roster();
        let definition = roster.registry_entry(SINKS_SECTION, sink)?;
        // The cache keeps its buffer alive, so the same address means the same content.
        let is_current = |cached: &&CachedCondition| std::ptr::eq(&*cached.definition, &**definition);
        if let Some(cached) = self.by_sink.read().get(sink).filter(is_current) {
            return cached.condition.clone();
        }
        let definition = definition.clone();
        drop(roster);
        // A sink whose condition does not compile cannot start, so its messages wait unfiltered.
        let compile =
            |SinkEntry { sink, .. }| Expression::compile(sink.condition.as_ref()?, sink.variable_scope()).ok();
        let expression = parse_value(&definition).and_then(compile);
        let mut by_sink = self.by_sink.write();
        let cached = by_sink.entry(sink.to_owned()).or_default();
        let counter = cached.condition.take().map(|previous| previous.counter.clone());
        cached.definition = definition;
        cached.condition = expression.map(|expression| {
            let counter = counter.unwrap_or_else(|| Arc::new(ConditionCounter::new(sink)));
            Arc::new(SinkCondition { expression, counter })
        });
        cached.condition.clone()
    }

    /// Adds what this node has counted to the registry, and forgets the sinks that are not in `definitions`. It also
    /// compiles new conditions, so that their metrics start at 0.
    pub async fn store_counts(&self, definitions: &BTreeMap<String, Bytes>) {
        self.by_sink.write().retain(|sink, _| definitions.contains_key(sink));
        for sink in definitions.keys() {
            if let Some(condition) = self.get(sink) {
                condition.counter.store(&self.cluster, sink).await;
            }
        }
    }
}

impl SessionFilters for SinkConditions {
    fn filter_of(&self, client_id: &str) -> Option<Arc<dyn MessageFilter>> {
        Some(self.get(client_id.strip_prefix(CLIENT_ID_PREFIX)?)?)
    }
}

impl SinkCondition {
    fn evaluate_at(&self, message: &Message, time_ms: u64) -> FilterResult {
        let (outcome, steps) = self.expression.matches(message, time_ms);
        FilterResult { outcome: outcome.map_err(Into::into), steps }
    }
}

impl MessageFilter for SinkCondition {
    fn evaluate(&self, message: &Message) -> FilterResult {
        self.evaluate_at(message, wall_ms())
    }

    fn count(&self, result: FilterResult) {
        self.counter.add(result);
    }
}

/// Decides which records of one sink's backlog enter its queue.
pub struct BacklogFilter {
    pub(crate) conditions: Arc<SinkConditions>,
    pub sink: String,
    /// The sink's name in the path of a message, if it republishes.
    pub hop: Option<BridgeHop>,
}

impl BacklogFilter {
    /// Evaluates and counts the condition. `record` is called only if the sink has one.
    pub async fn matches(&self, record: impl FnOnce() -> Arc<SinkRecord>) -> bool {
        let Some(condition) = self.conditions.get(&self.sink) else { return true };
        let record = record();
        let result = condition.evaluate_at(&record.message, record.timestamp_ms);
        let is_match = result.is_match();
        yield_after_steps(result.steps).await;
        condition.count(result);
        is_match
    }

    /// Returns whether a message is skipped because this sink, or too many others, have republished it before.
    pub fn skips_as_loop(&self, message: &Message) -> bool {
        // A group keeps no copy of a dead letter that a sink has stored, so that must become the sink's dead letter.
        !message.topic.starts_with(DEAD_LETTER_PREFIX)
            && self.hop.as_ref().is_some_and(|hop| BridgePath::has_looped_at_rule(message, hop))
    }
}
