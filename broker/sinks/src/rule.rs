//! The rule of a sink: its condition, its transform, and the expressions in its templates.
//!
//! - `condition`: evaluates conditions for the router and for backlogs; `counts`: stores how often they matched
//! - `trial`: shows what a rule makes of a sample

mod condition;
pub mod counts;
pub mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_proto::message::Message;
use rollcall_util::blocking::spawn_blocking;

use crate::bridge::path::BridgePath;
use crate::definition::{Sink, SinkKind};
use crate::destination::{Destination, SendAttempt};
use crate::expression::{CompileError, EvaluationError, Expression, ExpressionOutput};
use crate::format::JSON_CONTENT_TYPE;
use crate::outcome::SendOutcome;
use crate::record::SinkRecord;
use crate::template::{RecordTemplate, RecordTemplateError};
pub(crate) use condition::{BacklogFilter, SinkConditions};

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

/// The outcome for the first records of a batch. The others were not sent.
pub(crate) struct PartialOutcome {
    pub records: usize,
    pub outcome: SendOutcome,
}

/// The compiled expressions of a sink.
pub(crate) struct SinkRule {
    condition: Option<Expression>,
    transform: Option<Expression>,
    /// The expressions in all templates by their source, each with the field that has it.
    template_expressions: BTreeMap<Arc<str>, (String, Expression)>,
    /// Whether the output is retained, so that the deletion of a retained message must be passed on unchanged.
    retains: bool,
}

impl SinkRule {
    pub fn compile(sink: &Sink) -> Result<Self, InvalidRuleError> {
        let compile = |field: &str, source: &str| {
            Expression::compile(source, sink.variable_scope())
                .map_err(|source| InvalidRuleError::Expression { field: field.to_owned(), source })
        };
        let condition = sink.condition.as_deref().map(|source| compile("condition", source)).transpose()?;
        let transform = sink.transform.as_deref().map(|source| compile("transform", source)).transpose()?;
        let mut template_expressions = BTreeMap::new();
        for (field, text) in sink.templates().filter(|_| sink.has_rule()) {
            let template = parse_template(&field, text)?;
            if template.has_username() && sink.receives_events() {
                return Err(InvalidRuleError::UsernameOfEvent { field });
            }
            for source in template.expressions() {
                template_expressions.insert(source.into(), (field.clone(), compile(&field, source)?));
            }
        }
        let retains = sink.retain || sink.r#type == SinkKind::Bridge;
        Ok(SinkRule { condition, transform, template_expressions, retains })
    }

    /// Applies the rule to a batch, and sends it up to the first record for which the rule fails. The queue keeps the
    /// original records, so a dead letter can be retried with a corrected rule.
    pub async fn send(self: Arc<Self>, destination: Arc<dyn Destination>, mut attempt: SendAttempt) -> PartialOutcome {
        if self.transform.is_some() || !self.template_expressions.is_empty() {
            let records = attempt.records;
            // A whole batch may take too long for a thread that also serves clients.
            let applied = if records.len() == 1 {
                Ok(self.apply_until_failure(&records))
            } else {
                spawn_blocking(move || self.apply_until_failure(&records)).await
            };
            attempt.records = match applied {
                Ok(Ok(records)) => records,
                Ok(Err(error)) => return PartialOutcome { records: 1, outcome: SendOutcome::rejected(error) },
                Err(error) => return PartialOutcome { records: 1, outcome: SendOutcome::retry_later(error) },
            };
        }
        PartialOutcome { records: attempt.records.len(), outcome: destination.send(attempt).await }
    }

    /// Returns the results before the first failure, or the error if the first record fails.
    fn apply_until_failure(&self, records: &[Arc<SinkRecord>]) -> Result<Vec<Arc<SinkRecord>>, RuleError> {
        let mut results = records.iter().map(|record| self.apply(record));
        let first = results.next().transpose()?;
        Ok(first.into_iter().chain(results.map_while(Result::ok)).map(Arc::new).collect())
    }

    /// Returns the record with its transformed payload and the values for its templates. All expressions read the
    /// original record.
    pub fn apply(&self, record: &SinkRecord) -> Result<SinkRecord, RuleError> {
        let render = |field: &str, expression: &Expression| {
            let rendered = expression.render(&record.message, record.timestamp_ms);
            rendered.map_err(|source| RuleError { field: field.to_owned(), source })
        };
        let mut result = record.clone();
        let is_deletion = self.retains && record.message.retain && record.message.payload.is_empty();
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
