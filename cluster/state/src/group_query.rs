//! The query language that selects the members of a client group by their attributes.

use serde_json::{Map, Value};

/// A parsed client group query. It compares `attributes.NAME` using `=`, `<>`, `!=`, `<`, `>`, `<=`, `>=` or `IN`, and
/// combines comparisons with `and`, `or` and parentheses.
#[derive(Clone, Debug, PartialEq)]
pub enum PresenceGroupQuery {
    Compare(String, ComparisonOperator, Vec<Value>),
    All(Vec<PresenceGroupQuery>),
    Any(Vec<PresenceGroupQuery>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComparisonOperator {
    Equal,
    Unequal,
    Less,
    Greater,
    AtMost,
    AtLeast,
    In,
}

const OPERATOR_SYMBOLS: [(&str, ComparisonOperator); 7] = [
    ("<>", ComparisonOperator::Unequal),
    ("!=", ComparisonOperator::Unequal),
    ("<=", ComparisonOperator::AtMost),
    (">=", ComparisonOperator::AtLeast),
    ("=", ComparisonOperator::Equal),
    ("<", ComparisonOperator::Less),
    (">", ComparisonOperator::Greater),
];
const ATTRIBUTE_PREFIX: &str = "attributes.";
/// The maximum nesting depth of parentheses.
const MAX_NESTING_DEPTH: usize = 32;

/// A syntax error in a client group query.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum QueryError {
    #[error("{0:?} comes where the query could end: join comparisons by and, or")]
    TrailingToken(QueryToken),
    #[error("more than {MAX_NESTING_DEPTH} parentheses within each other")]
    TooDeep,
    #[error("a ) is missing")]
    UnclosedParenthesis,
    #[error("a comparison begins with {ATTRIBUTE_PREFIX}NAME, not with {0:?}")]
    ExpectedAttribute(Option<QueryToken>),
    #[error("{ATTRIBUTE_PREFIX}{name} is compared by {found:?}: give an operator, and a number or \"text\"")]
    ExpectedComparison { name: String, found: Box<(Option<QueryToken>, Option<QueryToken>)> },
    #[error("IN takes [\"a\", \"b\"]")]
    MalformedList,
    #[error("a quote is not closed")]
    UnclosedQuote,
    #[error("unexpected character {0:?}")]
    UnexpectedCharacter(char),
}

/// A lexical token of a query. Its `Debug` form appears in error messages.
#[derive(Clone, Debug, PartialEq)]
pub enum QueryToken {
    Word(String),
    Literal(Value),
    Operator(ComparisonOperator),
    /// One of `( ) [ ] ,`.
    Sign(char),
}

impl PresenceGroupQuery {
    /// Parses a query.
    ///
    /// # Errors
    /// Returns the first syntax error.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let mut parser = QueryParser { tokens: tokenize(text)?, position: 0 };
        let query = parser.parse_or(0)?;
        match parser.peek() {
            None => Ok(query),
            Some(token) => Err(QueryError::TrailingToken(token.clone())),
        }
    }

    /// Returns whether a client with these attributes belongs to the group.
    pub fn matches(&self, attributes: &Map<String, Value>) -> bool {
        match self {
            PresenceGroupQuery::All(all) => all.iter().all(|query| query.matches(attributes)),
            PresenceGroupQuery::Any(any) => any.iter().any(|query| query.matches(attributes)),
            PresenceGroupQuery::Compare(name, operator, values) => {
                // A missing attribute is unequal to everything; all other comparisons with it are false.
                let Some(found) = attributes.get(name) else { return *operator == ComparisonOperator::Unequal };
                let equal = |value: &Value| match found {
                    Value::Array(items) => items.contains(value),
                    one => one == value,
                };
                let order = || match (found, values.first()) {
                    (Value::String(found), Some(Value::String(value))) => Some(found.cmp(value)),
                    (found, Some(value)) => Some(found.as_i64()?.cmp(&value.as_i64()?)),
                    (_, None) => None,
                };
                match operator {
                    ComparisonOperator::Equal | ComparisonOperator::In => values.iter().any(equal),
                    ComparisonOperator::Unequal => !values.iter().any(equal),
                    ComparisonOperator::Less => order().is_some_and(std::cmp::Ordering::is_lt),
                    ComparisonOperator::Greater => order().is_some_and(std::cmp::Ordering::is_gt),
                    ComparisonOperator::AtMost => order().is_some_and(std::cmp::Ordering::is_le),
                    ComparisonOperator::AtLeast => order().is_some_and(std::cmp::Ordering::is_ge),
                }
            }
        }
    }
}

struct QueryParser {
    tokens: Vec<QueryToken>,
    position: usize,
}

impl QueryParser {
    fn peek(&self) -> Option<&QueryToken> {
        self.tokens.get(self.position)
    }

    fn next(&mut self) -> Option<QueryToken> {
        self.position += 1;
        self.tokens.get(self.position - 1).cloned()
    }

    fn consume_if(&mut self, expected: &QueryToken) -> bool {
        let is_next = match (self.peek(), expected) {
            (Some(QueryToken::Word(word)), QueryToken::Word(expected)) => word.eq_ignore_ascii_case(expected),
            (next, expected) => next == Some(expected),
        };
        self.position += usize::from(is_next);
        is_next
    }

    /// Parses terms joined by `or`, which binds less tightly than `and`.
    fn parse_or(&mut self, depth: usize) -> Result<PresenceGroupQuery, QueryError> {
        let mut queries = vec![self.parse_and(depth)?];
        while self.consume_if(&QueryToken::Word("or".into())) {
            queries.push(self.parse_and(depth)?);
        }
        Ok(PresenceGroupQuery::Any(queries))
    }

    fn parse_and(&mut self, depth: usize) -> Result<PresenceGroupQuery, QueryError> {
        let mut queries = vec![self.parse_term(depth)?];
        while self.consume_if(&QueryToken::Word("and".into())) {
            queries.push(self.parse_term(depth)?);
        }
        Ok(PresenceGroupQuery::All(queries))
    }

    fn parse_term(&mut self, depth: usize) -> Result<PresenceGroupQuery, QueryError> {
        if self.consume_if(&QueryToken::Sign('(')) {
            if depth >= MAX_NESTING_DEPTH {
                return Err(QueryError::TooDeep);
            }
            let inner = self.parse_or(depth + 1)?;
            return if self.consume_if(&QueryToken::Sign(')')) {
                Ok(inner)
            } else {
                Err(QueryError::UnclosedParenthesis)
            };
        }
        let name = match self.next() {
            Some(QueryToken::Word(word))
                if word.len() > ATTRIBUTE_PREFIX.len() && word.starts_with(ATTRIBUTE_PREFIX) =>
            {
                word[ATTRIBUTE_PREFIX.len()..].to_owned()
            }
            other => return Err(QueryError::ExpectedAttribute(other)),
        };
        if self.consume_if(&QueryToken::Word("in".into())) {
            return Ok(PresenceGroupQuery::Compare(name, ComparisonOperator::In, self.parse_list()?));
        }
        match (self.next(), self.next()) {
            (Some(QueryToken::Operator(operator)), Some(QueryToken::Literal(value))) => {
                Ok(PresenceGroupQuery::Compare(name, operator, vec![value]))
            }
            found => Err(QueryError::ExpectedComparison { name, found: Box::new(found) }),
        }
    }

    fn parse_list(&mut self) -> Result<Vec<Value>, QueryError> {
        if !self.consume_if(&QueryToken::Sign('[')) {
            return Err(QueryError::MalformedList);
        }
        let mut values = Vec::new();
        loop {
            let Some(QueryToken::Literal(value)) = self.next() else { return Err(QueryError::MalformedList) };
            values.push(value);
            if self.consume_if(&QueryToken::Sign(']')) {
                return Ok(values);
            }
            if !self.consume_if(&QueryToken::Sign(',')) {
                return Err(QueryError::MalformedList);
            }
        }
    }
}

fn tokenize(text: &str) -> Result<Vec<QueryToken>, QueryError> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length;
        if let Some((sign, operator)) = OPERATOR_SYMBOLS.iter().find(|(sign, _)| rest.starts_with(sign)) {
            tokens.push(QueryToken::Operator(*operator));
            length = sign.len();
        } else if "()[],".contains(first) {
            tokens.push(QueryToken::Sign(first));
            length = 1;
        } else if first == '"' || first == '\'' {
            let end = rest[1..].find(first).ok_or(QueryError::UnclosedQuote)?;
            tokens.push(QueryToken::Literal(rest[1..=end].into()));
            length = end + 2;
        } else {
            let ends_word = |c: char| !(c.is_alphanumeric() || "._-".contains(c));
            length = rest.find(ends_word).unwrap_or(rest.len());
            if length == 0 {
                return Err(QueryError::UnexpectedCharacter(first));
            }
            let word = &rest[..length];
            tokens.push(match word.parse::<i64>() {
                Ok(number) => QueryToken::Literal(number.into()),
                Err(_) => QueryToken::Word(word.to_owned()),
            });
        }
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn query_compares_attributes_and_respects_precedence() {
        let attributes = json!({ "type": "sensor", "floor": 7, "tags": ["a", "b"] });
        let attributes = attributes.as_object().expect("expected a JSON object");
        for (text, expected) in [
            ("attributes.type = \"sensor\"", true),
            ("attributes.floor > 6 and attributes.floor <= 7", true),
            ("attributes.floor IN [1, 2] OR attributes.type IN ['sensor', 'fan']", true),
            ("attributes.type = 'fan' or attributes.floor = 7 and attributes.floor = 8", false),
            ("(attributes.type = 'sensor' or attributes.floor = 7) and attributes.floor <> 8", true),
            ("attributes.tags = 'b'", true),
            ("attributes.none = 1", false),
            ("attributes.none != 1", true),
            ("attributes.type > 5", false),
        ] {
            assert_eq!(PresenceGroupQuery::parse(text).map(|query| query.matches(attributes)), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_query_is_rejected() {
        for text in [
            "",
            "type = 1",
            "attributes.a",
            "attributes.a = b",
            "attributes.a = 1 attributes.b = 2",
            "(attributes.a = 1",
            "attributes.a IN []",
            "attributes.a = \"b",
            "attributes.a ~ 1",
        ] {
            assert!(PresenceGroupQuery::parse(text).is_err(), "{text}");
        }
        assert!(PresenceGroupQuery::parse(&"(".repeat(10_000)).is_err());
    }
}
