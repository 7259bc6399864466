//! A message as the input of several expressions, which share the work of parsing its payload.

use cel::common::types::{CelBytes, CelString};
use cel::common::value::{CowVal, Val};
use cel::context::VariableResolver;
use rollcall_proto::message::Message;

use super::EvaluationError;
use super::budget::{self, BYTES_PER_STEP};
use super::json::{self, RawFields, trim_json};
use super::variables::{ITEM_VARIABLE, is_payload, read_payload};

/// One element of the list that a rule's `for_each` has returned.
pub struct ListItem(pub(super) cel::Value);

/// What expressions are evaluated for.
pub struct ExpressionInput<'a> {
    pub message: &'a Message,
    pub(super) time_ms: u64,
    item: Option<Box<dyn Val>>,
    /// The result of splitting the payload into fields, once that was tried.
    fields: Option<Result<RawFields<'a>, serde_json::Error>>,
    parsed: Vec<ParsedPayload<'a>>,
    /// The steps of all evaluations. Each is charged as if it were alone, so that no rule's result depends on the others.
    pub(super) charged_steps: usize,
    /// The part of those that an earlier evaluation had already done.
    saved_steps: usize,
}

struct ParsedPayload<'a> {
    /// The fields that were parsed, or `None` for the whole payload.
    fields: Option<Vec<String>>,
    value: Box<dyn Val + 'a>,
    is_json: bool,
    steps: usize,
}

/// The variables that an evaluation borrows from its input.
pub(super) struct SharedVariables<'a> {
    payload: Option<&'a dyn Val>,
    item: Option<&'a dyn Val>,
    /// False if the payload is needed as JSON, and is not.
    pub is_json: bool,
}

impl VariableResolver for SharedVariables<'_> {
    fn resolve<'b>(&'b self, name: &str) -> Option<CowVal<'b, 'b>> {
        let value = if name == ITEM_VARIABLE { self.item? } else { self.payload.filter(|_| is_payload(name))? };
        Some(CowVal::Borrowed(value))
    }
}

impl<'a> ExpressionInput<'a> {
    pub fn new(message: &'a Message, time_ms: u64) -> Self {
        ExpressionInput {
            message,
            time_ms,
            item: None,
            fields: None,
            parsed: Vec::new(),
            charged_steps: 0,
            saved_steps: 0,
        }
    }

    /// Returns the work of all evaluations so far.
    pub fn steps(&self) -> usize {
        self.charged_steps.saturating_sub(self.saved_steps)
    }

    pub(super) fn has_item(&self) -> bool {
        self.item.is_some()
    }

    /// Sets the variable `item`, and charges for the copy of the topic and the properties that its result needs.
    pub fn set_item(&mut self, ListItem(item): ListItem) {
        self.charged_steps += self.message.content_len().saturating_sub(self.message.payload.len()) / BYTES_PER_STEP;
        self.item = item.try_into().ok();
    }

    /// Returns the item and, if `payload_fields` is set, the payload with at least those fields.
    pub(super) fn variables(
        &mut self,
        payload_fields: Option<&Option<Vec<String>>>,
    ) -> Result<SharedVariables<'_>, EvaluationError> {
        let index = payload_fields.map(|fields| self.load_payload(fields.as_deref())).transpose()?;
        let parsed = index.map(|index| &self.parsed[index]);
        Ok(SharedVariables {
            payload: parsed.map(|parsed| &*parsed.value as _),
            item: self.item.as_ref().map(|item| &**item as _),
            is_json: parsed.is_none_or(|parsed| parsed.is_json),
        })
    }

    /// Parses the payload unless that was done before, and returns its index in `parsed`.
    fn load_payload(&mut self, fields: Option<&[String]>) -> Result<usize, EvaluationError> {
        if let Some(index) = self.parsed.iter().position(|parsed| parsed.fields.as_deref() == fields) {
            self.saved_steps += self.parsed[index].steps;
            budget::charge(self.parsed[index].steps)?;
            return Ok(index);
        }
        let steps_before = budget::used_steps();
        let payload = read_payload(self.message)?;
        let json = self.parse(trim_json(payload), fields);
        // A parse that has exhausted this budget may still fit into that of another expression.
        budget::charge(0)?;
        let is_json = json.is_some();
        let value = json.unwrap_or_else(|| match std::str::from_utf8(payload) {
            Ok(text) => Box::new(CelString::from(text)),
            Err(_) => Box::new(CelBytes::from(payload)),
        });
        let steps = budget::used_steps() - steps_before;
        self.parsed.push(ParsedPayload { fields: fields.map(<[_]>::to_vec), value, is_json, steps });
        Ok(self.parsed.len() - 1)
    }

    fn parse(&mut self, payload: &'a [u8], names: Option<&[String]>) -> Option<Box<dyn Val + 'a>> {
        let Some(names) = names else { return json::parse(payload) };
        let is_split = self.fields.is_some();
        let Ok(fields) = self.fields.get_or_insert_with(|| serde_json::from_slice(payload)) else {
            return json::parse(payload);
        };
        let wanted = names.iter().filter_map(|name| fields.get_key_value(name.as_str()));
        if is_split {
            let wanted_bytes: usize = wanted.clone().map(|(_, raw)| raw.get().len()).sum();
            self.saved_steps += (payload.len() - wanted_bytes) / BYTES_PER_STEP;
        }
        json::parse_fields(wanted)
    }
}
