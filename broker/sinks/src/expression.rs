//! Compiles and evaluates the CEL expressions of conditions, transforms and templates.
//!
//! - `rewrite`: checks the names in a parsed expression, and adds the calls that charge its `budget`
//! - `functions`: the library, with `numbers`, `collections` and `binary`; `arguments`: reads what they are called with
//! - `variables`: what an expression can read; `input`: shares the parsed payload; `json`: converts it and the results

mod arguments;
mod binary;
mod budget;
mod collections;
mod functions;
mod input;
mod json;
mod numbers;
mod rewrite;
mod syntax_hint;
mod variables;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use cel::{Context, ExecutionError, IdedExpr, Value};

use crate::outcome::with_sensitive_details;
use budget::MAX_STEPS;
use functions::ENVIRONMENT;
pub use input::{ExpressionInput, ListItem};
pub(crate) use json::trim_json;
pub use variables::VariableScope;
use variables::{ITEM_VARIABLE, is_payload};

const MAX_EXPRESSION_BYTES: usize = 4_096;
/// How deeply operators, calls and brackets may be nested. Parsing and evaluation are recursive.
const MAX_DEPTH: u16 = 24;
/// The stack of the parser. Without optimization, it needs about 200 KiB for each level.
const PARSER_STACK_BYTES: usize = 32 << 20;
/// The size limit of a payload that an expression reads, and of a result.
const MAX_VALUE_BYTES: usize = 256 << 10;
/// The limit on the items of one message, and on the work for all of them together.
const MAX_LIST_ITEMS: usize = 1_000;
const MAX_STEPS_FOR_ITEMS: usize = 10 * MAX_STEPS;
/// The library's errors quote values, which can be as large as a payload.
const MAX_ERROR_CHARS: usize = 200;

/// Why an expression is refused.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    #[error("an expression has at most {MAX_EXPRESSION_BYTES} bytes")]
    TooLong,
    #[error("line {line}, column {column}: {reason}")]
    Invalid { line: usize, column: usize, reason: String },
}

impl CompileError {
    /// Creates the error for this byte offset in the source.
    fn at(source: &str, offset: usize, reason: String) -> Self {
        let lines_before = source[..source.floor_char_boundary(offset)].rsplit('\n');
        let column = lines_before.clone().next().map_or(0, |line| line.chars().count()) + 1;
        CompileError::Invalid { line: lines_before.count(), column, reason }
    }
}

/// Why an expression has no result for a message.
#[derive(Debug, thiserror::Error)]
pub enum EvaluationError {
    #[error("it needs more than {MAX_STEPS} steps for this message")]
    TooMuchWork,
    #[error("the payload is larger than the {MAX_VALUE_BYTES} bytes that an expression can read")]
    PayloadTooLarge,
    #[error("the result is larger than {MAX_VALUE_BYTES} bytes")]
    ResultTooLarge,
    #[error("the result is neither true nor false")]
    NotBoolean,
    #[error("the result is not a list")]
    NotList,
    #[error("this message deletes a retained one, so it has no value for this. Clear its outputs yourself")]
    Deletion,
    #[error("the list has more than {MAX_LIST_ITEMS} items")]
    TooManyItems,
    #[error("all items together need more than {MAX_STEPS_FOR_ITEMS} steps")]
    TooMuchWorkForItems,
    #[error("the result has a value that JSON cannot express, such as an infinite number")]
    NotJson,
    #[error("{}", describe("the payload is not JSON", .0))]
    PayloadNotJson(ExecutionError),
    #[error("{}", describe("it cannot be evaluated", .0))]
    Execution(#[from] ExecutionError),
}

fn describe(summary: &str, error: &ExecutionError) -> String {
    let details: String = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
    with_sensitive_details(summary, &details)
}

/// The encoded result of an expression.
#[derive(Debug, PartialEq)]
pub enum ExpressionOutput {
    Null,
    /// A string, a timestamp or a duration, without quotes.
    Text(Bytes),
    Binary(Bytes),
    Json(Bytes),
}

impl ExpressionOutput {
    /// Returns the bytes, or `None` for null.
    pub fn into_bytes(self) -> Option<Bytes> {
        match self {
            Self::Null => None,
            Self::Text(bytes) | Self::Binary(bytes) | Self::Json(bytes) => Some(bytes),
        }
    }
}

/// Variables by name, each with the sorted fields that are read, or `None` if it is used as a whole.
type UsedVariables = BTreeMap<&'static str, Option<Vec<String>>>;

/// A compiled expression.
#[derive(Debug)]
pub struct Expression {
    tree: IdedExpr,
    /// The variables that it reads. No others are computed.
    variables: UsedVariables,
    /// The steps of its operators and literals, which every evaluation is charged.
    base_steps: usize,
}

impl Expression {
    /// # Errors
    /// Fails for a syntax error, an unknown variable or function, or an expression that is too large.
    pub fn compile(source: &str, scope: VariableScope) -> Result<Self, CompileError> {
        if source.len() > MAX_EXPRESSION_BYTES {
            return Err(CompileError::TooLong);
        }
        let parser = ENVIRONMENT.parser().max_recursion_depth(MAX_DEPTH);
        let parsed = stacker::grow(PARSER_STACK_BYTES, || parser.parse_with_source_info(source));
        let (tree, source_info) = parsed.map_err(|errors| {
            if let Some((offset, hint)) = syntax_hint::find_sql_operator(source) {
                return CompileError::at(source, offset, hint);
            }
            let first = errors.errors.into_iter().next();
            let ((line, column), reason) = first.map(|error| (error.pos, error.msg)).unwrap_or_default();
            // The list of all tokens that may follow does not help.
            let reason = reason.split(" expecting {").next().unwrap_or_default().to_owned();
            CompileError::Invalid { line: line.max(1) as usize, column: column.max(1) as usize, reason }
        })?;
        rewrite::check_and_rewrite(tree, &source_info, scope)
    }

    /// Evaluates a condition.
    ///
    /// # Errors
    /// Fails like [`Self::render`], or if the result is not a boolean.
    pub fn matches(&self, input: &mut ExpressionInput<'_>) -> Result<bool, EvaluationError> {
        if let Value::Bool(is_match) = self.evaluate(input)? { Ok(is_match) } else { Err(EvaluationError::NotBoolean) }
    }

    /// Evaluates a `for_each`.
    ///
    /// # Errors
    /// Fails like [`Self::render`], or if the result is not a list within the limit.
    pub fn items(&self, input: &mut ExpressionInput<'_>) -> Result<Vec<ListItem>, EvaluationError> {
        let Value::List(items) = self.evaluate(input)? else { return Err(EvaluationError::NotList) };
        if items.len() > MAX_LIST_ITEMS {
            return Err(EvaluationError::TooManyItems);
        }
        Ok(items.iter().cloned().map(ListItem).collect())
    }

    /// Evaluates a transform, or an expression in a template.
    ///
    /// # Errors
    /// Fails if the expression has no result for this message, or exceeds a limit.
    pub fn render(&self, input: &mut ExpressionInput<'_>) -> Result<ExpressionOutput, EvaluationError> {
        let limited = |bytes: Vec<u8>| {
            if bytes.len() > MAX_VALUE_BYTES { Err(EvaluationError::ResultTooLarge) } else { Ok(Bytes::from(bytes)) }
        };
        Ok(match self.evaluate(input)? {
            Value::Bytes(bytes) => ExpressionOutput::Binary(limited(bytes.to_vec())?),
            value => match json::from_cel(&value).ok_or(EvaluationError::NotJson)? {
                serde_json::Value::Null => ExpressionOutput::Null,
                serde_json::Value::String(text) => ExpressionOutput::Text(limited(text.into())?),
                json => ExpressionOutput::Json(limited(json.to_string().into())?),
            },
        })
    }

    fn evaluate(&self, input: &mut ExpressionInput<'_>) -> Result<Value, EvaluationError> {
        if input.has_item() && input.steps() > MAX_STEPS_FOR_ITEMS {
            return Err(EvaluationError::TooMuchWorkForItems);
        }
        // A client chooses the operands, so a fault in the library must not stop the node (P13).
        let (result, steps) = budget::measure(|| catch_unwind(AssertUnwindSafe(|| self.execute(input))));
        input.charged_steps += steps.min(MAX_STEPS);
        // `||` and `&&` can absorb the error of an exhausted budget.
        if steps > MAX_STEPS {
            return Err(EvaluationError::TooMuchWork);
        }
        result.unwrap_or_else(|_| Err(ExecutionError::InternalError("panic".into()).into()))
    }

    fn execute(&self, input: &mut ExpressionInput<'_>) -> Result<Value, EvaluationError> {
        budget::charge(self.base_steps)?;
        let ExpressionInput { message, time_ms, .. } = *input;
        let shared =
            input.variables(self.variables.iter().find_map(|(name, fields)| is_payload(name).then_some(fields)))?;
        let mut context = Context::with_env(ENVIRONMENT.clone());
        context.set_variable_resolver(&shared);
        for name in self.variables.keys().filter(|name| !is_payload(name) && **name != ITEM_VARIABLE) {
            context.add_variable_as_val(*name, variables::value_of(name, message, time_ms)?);
        }
        let to_error = if shared.is_json { EvaluationError::Execution } else { EvaluationError::PayloadNotJson };
        context.resolve(&self.tree).map_err(to_error)
    }
}

#[cfg(test)]
mod tests;
