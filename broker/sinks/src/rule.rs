//! The rule of a sink: its condition, its `for_each`, its transform, and the expressions in its templates.
//!
//! - `condition`: evaluates conditions for the router and for backlogs; `counts`: stores how often they matched
//! - `batch`: applies the rest to each attempt; `limiter`: shares the threads between rules and clients
//! - `trial`: shows what a rule makes of a sample

mod batch;
mod condition;
pub mod counts;
mod limiter;
pub mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::message::Message;

use crate::bridge::path::BridgePath;
use crate::definition::SinkKind;
use crate::expression::{CompileError, EvaluationError, Expression, ExpressionInput, ExpressionOutput, VariableScope};
use crate::format::JSON_CONTENT_TYPE;
use crate::record::{SinkRecord, is_deletion};
use crate::sink::Sink;
use crate::template::{RecordTemplate, RecordTemplateError};
pub(crate) use batch::{PartialOutcome, RuleSender};
pub(crate) use condition::{BacklogFilter, SinkConditions};
use limiter::EvaluationLimiter;

/// Why a sink's rule is refused.
#[derive(Debug, thiserror::Error)]
pub enum InvalidRuleError {
    #[error("{field}: {source}")]
    Expression { field: String, source: CompileError },
    #[error("{field}: {source}")]
    Template { field: String, source: RecordTemplateError },
    #[error("{field}: ${{Username}} is for messages; an event has ${{{{ event.username }}}}, which may not be proved")]
    UsernameOfEvent { field: String },
}

/// Why a rule has no result for a record.
#[derive(Debug, thiserror::Error)]
#[error("{field}: {source}")]
pub(crate) struct RuleError {
    field: String,
    source: EvaluationError,
}

/// Recognizes the records that delete a retained message, which a sink must pass on unchanged.
#[derive(Clone, Copy)]
enum DeletionKind {
    /// The sink retains nothing.
    None,
    EmptyRetained,
    /// Kafka's records have no RETAIN flag.
    Tombstone,
}

impl DeletionKind {
    fn of(sink: &Sink) -> Self {
        match sink.kind() {
            SinkKind::Bridge => Self::EmptyRetained,
            _ if !sink.retain => Self::None,
            SinkKind::KafkaSource => Self::Tombstone,
            SinkKind::Webhook
            | SinkKind::Topic
            | SinkKind::File
            | SinkKind::Pull
            | SinkKind::Kafka
            | SinkKind::Postgres => Self::EmptyRetained,
        }
    }

    fn matches(self, message: &Message) -> bool {
        match self {
            Self::None => false,
            Self::EmptyRetained => is_deletion(message),
            Self::Tombstone => message.payload.is_empty(),
        }
    }

    /// Evaluates a condition. A deletion passes one that cannot be evaluated, because it has no payload to read.
    fn evaluate(self, condition: &Expression, input: &mut ExpressionInput<'_>) -> Result<bool, EvaluationError> {
        condition.matches(input).or_else(|error| if self.matches(input.message) { Ok(true) } else { Err(error) })
    }
}

/// The compiled expressions of a sink.
pub(crate) struct SinkRule {
    condition: Option<Expression>,
    for_each: Option<Expression>,
    transform: Option<Expression>,
    /// The expressions in all templates by their source, each with the field that has it.
    template_expressions: BTreeMap<Arc<str>, (String, Expression)>,
    deletions: DeletionKind,
}

impl SinkRule {
    pub fn compile(sink: &Sink) -> Result<Self, InvalidRuleError> {
        let compile = |field: &str, source: &str, has_item| {
            Expression::compile(source, VariableScope { has_item, ..sink.variable_scope() })
                .map_err(|source| InvalidRuleError::Expression { field: field.to_owned(), source })
        };
        let condition = sink.rule.condition.as_deref().map(|source| compile("condition", source, false)).transpose()?;
        let for_each = sink.rule.for_each.as_deref().map(|source| compile("for_each", source, false)).transpose()?;
        let has_item = for_each.is_some();
        let transform = sink.rule.transform.as_deref().or(has_item.then_some("item"));
        let transform = transform.map(|source| compile("transform", source, has_item)).transpose()?;
        let mut template_expressions = BTreeMap::new();
        for (field, text) in sink.rule.templates.iter().filter(|_| sink.has_rule()) {
            let template = parse_template(field, text)?;
            if template.has_username() && sink.receives_events() {
                return Err(InvalidRuleError::UsernameOfEvent { field: field.clone() });
            }
            for source in template.expressions() {
                template_expressions.insert(source.into(), (field.clone(), compile(field, source, has_item)?));
            }
        }
        Ok(SinkRule { condition, for_each, transform, template_expressions, deletions: DeletionKind::of(sink) })
    }

    fn changes_records(&self) -> bool {
        self.transform.is_some() || !self.template_expressions.is_empty()
    }

    /// Returns what is sent for a record, whose message `input` must have: one result, or one for each item.
    pub fn apply(
        &self,
        record: &SinkRecord,
        input: &mut ExpressionInput<'_>,
    ) -> Result<Vec<Arc<SinkRecord>>, RuleError> {
        let Some(for_each) = self.for_each.as_ref().filter(|_| !self.deletions.matches(&record.message)) else {
            return Ok(vec![self.render(record, input)?.into()]);
        };
        let items = for_each.items(input).map_err(|source| RuleError { field: "for_each".to_owned(), source })?;
        let render_item = |(item_index, item)| {
            input.set_item(item);
            Ok(SinkRecord { id: format!("{}-{item_index}", record.id), item_index, ..self.render(record, input)? }
                .into())
        };
        items.into_iter().enumerate().map(render_item).collect()
    }

    /// Returns the record with its transformed payload and the values for its templates.
    fn render(&self, record: &SinkRecord, input: &mut ExpressionInput<'_>) -> Result<SinkRecord, RuleError> {
        let is_deletion = self.deletions.matches(&record.message);
        let mut render = |field: &str, expression: &Expression| {
            let output =
                expression.render(input).map_err(|error| if is_deletion { EvaluationError::Deletion } else { error });
            output.map_err(|source| RuleError { field: field.to_owned(), source })
        };
        let mut result = record.clone();
        if let Some(transform) = self.transform.as_ref().filter(|_| !is_deletion && !record.awaits_pubrel) {
            result.message = Arc::new(with_payload(&record.message, render("transform", transform)?));
        }
        for (source, (field, expression)) in &self.template_expressions {
            if let Some(value) = render(field, expression)?.into_bytes() {
                result.expression_values.insert(source.clone(), value);
            }
        }
        Ok(result)
    }
}

fn parse_template(field: &str, text: &str) -> Result<RecordTemplate, InvalidRuleError> {
    RecordTemplate::new(text).map_err(|source| InvalidRuleError::Template { field: field.to_owned(), source })
}

/// Returns a copy of the message with another payload, and with the properties that describe it.
fn with_payload(original: &Message, output: ExpressionOutput) -> Message {
    let (payload, content_type, is_text) = match output {
        ExpressionOutput::Null => (Bytes::from_static(b"null"), JSON_CONTENT_TYPE, true),
        ExpressionOutput::Json(json) => (json, JSON_CONTENT_TYPE, true),
        ExpressionOutput::Text(text) => (text, "text/plain; charset=utf-8", true),
        ExpressionOutput::Binary(bytes) => (bytes, "application/octet-stream", false),
    };
    let mut message = Message { payload, ..original.clone() };
    let properties = message.properties.get_or_insert_default();
    properties.content_type = Some(content_type.into());
    properties.payload_format = Some(is_text);
    // The path is only valid with a fingerprint of the new payload.
    if let Some(path) = BridgePath::from_message(original) {
        path.write_to(&mut message);
    }
    message
}
