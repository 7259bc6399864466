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
use futures_util::future::BoxFuture;
use rollcall_proto::message::Message;
use rollcall_util::blocking::spawn_blocking;

use crate::bridge::path::BridgePath;
use crate::definition::Sink;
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

/// The compiled expressions of a sink.
pub(crate) struct SinkRule {
    condition: Option<Expression>,
    transform: Option<Expression>,
    /// The expressions in all templates by their source, each with the field that has it.
    template_expressions: BTreeMap<Arc<str>, (String, Expression)>,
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
        Ok(SinkRule { condition, transform, template_expressions })
    }

    /// Applies the rule to a batch and sends it. The queue keeps the original records, so a dead letter can be retried
    /// with a corrected rule.
    pub fn send(
        self: Arc<Self>,
        destination: Arc<dyn Destination>,
        attempt: SendAttempt,
    ) -> BoxFuture<'static, SendOutcome> {
        if self.transform.is_none() && self.template_expressions.is_empty() {
            return destination.send(attempt);
        }
        Box::pin(async move {
            let records = attempt.records;
            // A whole batch may take too long for a thread that also serves clients.
            let applying = spawn_blocking(move || -> Result<Vec<_>, RuleError> {
                records.iter().map(|record| self.apply(record).map(Arc::new)).collect()
            });
            match applying.await {
                Ok(Ok(records)) => destination.send(SendAttempt { records, ..attempt }).await,
                Ok(Err(error)) => SendOutcome::rejected(error),
                Err(error) => SendOutcome::retry_later(error),
            }
        })
    }

    /// Returns the record with its transformed payload and the values for its templates. All expressions read the
    /// original record.
    pub fn apply(&self, record: &SinkRecord) -> Result<SinkRecord, RuleError> {
        let render = |field: &str, expression: &Expression| {
            let rendered = expression.render(&record.message, record.timestamp_ms);
            rendered.map_err(|source| RuleError { field: field.to_owned(), source })
        };
        let mut result = record.clone();
        if let Some(transform) = self.transform.as_ref().filter(|_| !record.awaits_pubrel) {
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
