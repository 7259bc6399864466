//! Compiles and evaluates the CEL expressions of conditions, transforms and templates.
//!
//! - `rewrite`: checks the names in a parsed expression, and adds the calls that charge its `budget`
//! - `functions`: the library, and arithmetic that mixes integers and floats
//! - `variables`: what an expression can read; `json`: converts between JSON and CEL's values

mod budget;
mod functions;
mod json;
mod rewrite;
mod variables;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use cel::{Context, ExecutionError, IdedExpr, Value};
use rollcall_proto::message::Message;

use crate::outcome::with_sensitive_details;
use budget::MAX_STEPS;
use functions::ENVIRONMENT;
pub use variables::VariableScope;

const MAX_EXPRESSION_BYTES: usize = 4_096;
/// How deeply operators, calls and brackets may be nested. Parsing and evaluation are recursive.
const MAX_DEPTH: u16 = 24;
/// The stack of the parser. Without optimization, it needs about 200 KiB for each level.
const PARSER_STACK_BYTES: usize = 32 << 20;
/// The size limit of a payload that an expression reads, and of a result.
const MAX_VALUE_BYTES: usize = 256 << 10;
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
            let first = errors.errors.into_iter().next();
            let ((line, column), reason) = first.map(|error| (error.pos, error.msg)).unwrap_or_default();
            CompileError::Invalid { line: line.max(1) as usize, column: column.max(1) as usize, reason }
        })?;
        rewrite::check_and_rewrite(tree, &source_info, scope)
    }

    /// Evaluates a condition. Also returns the steps that it took.
    pub fn matches(&self, message: &Message, time_ms: u64) -> (Result<bool, EvaluationError>, usize) {
        let (result, steps) = self.evaluate(message, time_ms);
        let to_bool =
            |value| if let Value::Bool(is_match) = value { Ok(is_match) } else { Err(EvaluationError::NotBoolean) };
        (result.and_then(to_bool), steps)
    }

    /// Evaluates a transform, or an expression in a template.
    ///
    /// # Errors
    /// Fails if the expression has no result for this message, or exceeds a limit.
    pub fn render(&self, message: &Message, time_ms: u64) -> Result<ExpressionOutput, EvaluationError> {
        let limited = |bytes: Vec<u8>| {
            if bytes.len() > MAX_VALUE_BYTES { Err(EvaluationError::ResultTooLarge) } else { Ok(Bytes::from(bytes)) }
        };
        Ok(match self.evaluate(message, time_ms).0? {
            Value::Bytes(bytes) => ExpressionOutput::Binary(limited(bytes.to_vec())?),
            value => match json::from_cel(&value).ok_or(EvaluationError::NotJson)? {
                serde_json::Value::Null => ExpressionOutput::Null,
                serde_json::Value::String(text) => ExpressionOutput::Text(limited(text.into())?),
                json => ExpressionOutput::Json(limited(json.to_string().into())?),
            },
        })
    }

    fn evaluate(&self, message: &Message, time_ms: u64) -> (Result<Value, EvaluationError>, usize) {
        // A client chooses the operands, so a fault in the library must not stop the node (P13).
        let (result, steps) = budget::measure(|| catch_unwind(AssertUnwindSafe(|| self.execute(message, time_ms))));
        // `||` and `&&` can absorb the error of an exhausted budget.
        if steps > MAX_STEPS {
            return (Err(EvaluationError::TooMuchWork), MAX_STEPS);
        }
        (result.unwrap_or_else(|_| Err(ExecutionError::InternalError("panic".into()).into())), steps)
    }

    fn execute(&self, message: &Message, time_ms: u64) -> Result<Value, EvaluationError> {
        budget::charge(self.base_steps)?;
        let mut context = Context::with_env(ENVIRONMENT.clone());
        let mut is_json = true;
        for (name, fields) in &self.variables {
            let value = variables::value_of(name, fields.as_deref(), message, time_ms, &mut is_json)?;
            context.add_variable_as_val(*name, value);
        }
        let to_error = if is_json { EvaluationError::Execution } else { EvaluationError::PayloadNotJson };
        context.resolve(&self.tree).map_err(to_error)
    }
}

#[cfg(test)]
mod tests;
