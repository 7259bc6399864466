//! The query that says which clients belong to a group, by their attributes in the registry.

use serde_json::{Map, Value};

/// `attributes.NAME` compared by `=`, `<>`, `!=`, `<`, `>`, `<=`, `>=` or `IN [...]`, joined by `and`, `or` and
/// parentheses.
#[derive(Clone, Debug, PartialEq)]
pub enum Query {
    Compare(String, Operator, Vec<Value>),
    All(Vec<Query>),
    Any(Vec<Query>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Equal,
    Unequal,
    Less,
    Greater,
    AtMost,
    AtLeast,
    In,
}

const OPERATORS: [(&str, Operator); 7] = [
    ("<>", Operator::Unequal),
    ("!=", Operator::Unequal),
    ("<=", Operator::AtMost),
    (">=", Operator::AtLeast),
    ("=", Operator::Equal),
    ("<", Operator::Less),
    (">", Operator::Greater),
];
const PREFIX: &str = "attributes.";
/// How deep parentheses may be nested.
const DEEPEST: usize = 32;

#[derive(Clone, Debug, PartialEq)]
enum Token {
    Word(String),
    Literal(Value),
    Operator(Operator),
    /// `( ) [ ] ,`
    Sign(char),
}

impl Query {
    /// # Errors
    /// What is wrong with the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut parser = Parser { tokens: tokens(text)?, at: 0 };
        let query = parser.any(0)?;
        match parser.peek() {
            None => Ok(query),
            Some(token) => Err(format!("{token:?} comes where the query could end: join comparisons by and, or")),
        }
    }

    pub fn holds(&self, attributes: &Map<String, Value>) -> bool {
        match self {
            Query::All(all) => all.iter().all(|query| query.holds(attributes)),
            Query::Any(any) => any.iter().any(|query| query.holds(attributes)),
            Query::Compare(name, operator, values) => {
                // A missing attribute is unequal to everything; all other comparisons with it are false.
                let Some(found) = attributes.get(name) else { return *operator == Operator::Unequal };
                let equal = |value: &Value| match found {
                    Value::Array(several) => several.contains(value),
                    one => one == value,
                };
                let order = || match (found, values.first()) {
                    (Value::String(found), Some(Value::String(value))) => Some(found.cmp(value)),
                    (found, Some(value)) => Some(found.as_i64()?.cmp(&value.as_i64()?)),
                    (_, None) => None,
                };
                match operator {
                    Operator::Equal | Operator::In => values.iter().any(equal),
                    Operator::Unequal => !values.iter().any(equal),
                    Operator::Less => order().is_some_and(std::cmp::Ordering::is_lt),
                    Operator::Greater => order().is_some_and(std::cmp::Ordering::is_gt),
                    Operator::AtMost => order().is_some_and(std::cmp::Ordering::is_le),
                    Operator::AtLeast => order().is_some_and(std::cmp::Ordering::is_ge),
                }
            }
        }
    }
}

struct Parser {
    tokens: Vec<Token>,
    at: usize,
}

impl Parser {
    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.at)
    }

    fn next(&mut self) -> Option<Token> {
        self.at += 1;
        self.tokens.get(self.at - 1).cloned()
    }

    fn takes(&mut self, wanted: &Token) -> bool {
        let is_next = match (self.peek(), wanted) {
            (Some(Token::Word(word)), Token::Word(wanted)) => word.eq_ignore_ascii_case(wanted),
            (next, wanted) => next == Some(wanted),
        };
        self.at += usize::from(is_next);
        is_next
    }

    /// `and` binds closer than `or`.
    fn any(&mut self, depth: usize) -> Result<Query, String> {
        let mut queries = vec![self.all(depth)?];
        while self.takes(&Token::Word("or".into())) {
            queries.push(self.all(depth)?);
        }
        Ok(Query::Any(queries))
    }

    fn all(&mut self, depth: usize) -> Result<Query, String> {
        let mut queries = vec![self.one(depth)?];
        while self.takes(&Token::Word("and".into())) {
            queries.push(self.one(depth)?);
        }
        Ok(Query::All(queries))
    }

    fn one(&mut self, depth: usize) -> Result<Query, String> {
        if self.takes(&Token::Sign('(')) {
            if depth >= DEEPEST {
                return Err(format!("more than {DEEPEST} parentheses within each other"));
            }
            let inner = self.any(depth + 1)?;
            return if self.takes(&Token::Sign(')')) { Ok(inner) } else { Err("a ) is missing".into()) };
        }
        let name = match self.next() {
            Some(Token::Word(word)) if word.len() > PREFIX.len() && word.starts_with(PREFIX) => {
                word[PREFIX.len()..].to_owned()
            }
            other => return Err(format!("a comparison begins with {PREFIX}NAME, not with {other:?}")),
        };
        if self.takes(&Token::Word("in".into())) {
            return Ok(Query::Compare(name, Operator::In, self.several()?));
        }
        match (self.next(), self.next()) {
            (Some(Token::Operator(operator)), Some(Token::Literal(value))) => {
                Ok(Query::Compare(name, operator, vec![value]))
            }
            other => {
                Err(format!("{PREFIX}{name} is compared by {other:?}: give an operator, and a number or \"text\""))
            }
        }
    }

    fn several(&mut self) -> Result<Vec<Value>, String> {
        let list = "IN takes [\"a\", \"b\"]";
        if !self.takes(&Token::Sign('[')) {
            return Err(list.into());
        }
        let mut values = Vec::new();
        loop {
            let Some(Token::Literal(value)) = self.next() else { return Err(list.into()) };
            values.push(value);
            if self.takes(&Token::Sign(']')) {
                return Ok(values);
            }
            if !self.takes(&Token::Sign(',')) {
                return Err(list.into());
            }
        }
    }
}

fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length;
        if let Some((sign, operator)) = OPERATORS.iter().find(|(sign, _)| rest.starts_with(sign)) {
            tokens.push(Token::Operator(*operator));
            length = sign.len();
        } else if "()[],".contains(first) {
            tokens.push(Token::Sign(first));
            length = 1;
        } else if first == '"' || first == '\'' {
            let end = rest[1..].find(first).ok_or("a quote is not closed")?;
            tokens.push(Token::Literal(rest[1..=end].into()));
            length = end + 2;
        } else {
            let ends = |c: char| !(c.is_alphanumeric() || "._-".contains(c));
            length = rest.find(ends).unwrap_or(rest.len());
            if length == 0 {
                return Err(format!("{first:?} is nothing that a query can have"));
            }
            let word = &rest[..length];
            tokens.push(match word.parse::<i64>() {
                Ok(number) => Token::Literal(number.into()),
                Err(_) => Token::Word(word.to_owned()),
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
    fn a_query_is_about_attributes_and_and_binds_closer_than_or() {
        let attributes = json!({ "type": "sensor", "floor": 7, "tags": ["a", "b"] });
        let attributes = attributes.as_object().expect("an object");
        for (text, holds) in [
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
            assert_eq!(Query::parse(text).map(|query| query.holds(attributes)), Ok(holds), "{text}");
        }
    }

    #[test]
    fn what_is_no_query_is_refused() {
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
            assert!(Query::parse(text).is_err(), "{text}");
        }
        assert!(Query::parse(&"(".repeat(10_000)).is_err());
    }
}
