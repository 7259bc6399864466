//! A parser for EMQX's dialect of HOCON, whose multi-line strings are misread by standard HOCON libraries.
//!
//! Every scalar becomes a string. Substitutions are rejected: an export has none.

use serde_json::{Map, Value, json};

/// Maximum nesting of objects and lists.
const MAX_DEPTH: usize = 64;

/// A syntax error in a HOCON document, with its line.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct HoconError {
    line: usize,
    kind: HoconErrorKind,
}

#[derive(Debug, thiserror::Error)]
enum HoconErrorKind {
    #[error("expected the end")]
    TrailingInput,
    #[error("the included file cannot be read")]
    UnreadableInclude,
    #[error("expected = or {{")]
    MissingSeparator,
    #[error("expected )")]
    UnclosedParenthesis,
    #[error("there are too many levels")]
    TooDeep,
    #[error("a string does not end")]
    UnterminatedString,
    #[error("write the value in place of ${{…}}")]
    Substitution,
    #[error("expected a name, a value or a closing bracket")]
    UnexpectedToken,
}

type ParseResult<T> = Result<T, HoconErrorKind>;

/// `include "PATH"`, or `include required("PATH")`.
pub struct IncludeDirective {
    pub path: String,
    pub is_required: bool,
}

/// A callback that returns the settings of an included file, or `None` if it cannot be read.
type IncludeResolver<'a> = &'a mut dyn FnMut(&IncludeDirective) -> Option<Value>;

/// Parses a document that has no includes.
pub fn parse(text: &str) -> Result<Value, HoconError> {
    parse_with_includes(text, &mut |_| None)
}

/// Parses a document, and calls `resolve` for each include.
pub fn parse_with_includes<'a>(text: &'a str, resolve: IncludeResolver<'a>) -> Result<Value, HoconError> {
    let mut parser = HoconParser { rest: text, resolve };
    let parsed = if parser.eat("{") { parser.parse_object(Some("}"), 0) } else { parser.parse_object(None, 0) };
    let parsed = parsed
        .and_then(|value| if parser.eat_terminator(None) { Ok(value) } else { Err(HoconErrorKind::TrailingInput) });
    parsed.map_err(|kind| {
        let consumed = &text[..text.len() - parser.rest.len()];
        HoconError { line: consumed.matches('\n').count() + 1, kind }
    })
}

/// Merges `later` into `earlier`. Objects are merged recursively, and all other values are replaced.
pub fn merge(earlier: &mut Value, later: Value) {
    match (earlier, later) {
        (Value::Object(earlier), Value::Object(later)) => {
            later.into_iter().for_each(|(key, value)| merge(earlier.entry(key).or_insert(Value::Null), value));
        }
        (earlier, later) => *earlier = later,
    }
}

struct HoconParser<'a> {
    rest: &'a str,
    resolve: IncludeResolver<'a>,
}

impl HoconParser<'_> {
    /// Skips whitespace and comments, and consumes `token` if it follows. Returns whether it did.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        while self.rest.starts_with('#') || self.rest.starts_with("//") {
            self.rest = self.rest.split_once('\n').unwrap_or_default().1.trim_start();
        }
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes an optional comma and then `end`, if it follows. `None` stands for the end of the input.
    fn eat_terminator(&mut self, end: Option<&str>) -> bool {
        self.eat(",");
        self.eat(end.unwrap_or_default()) && (end.is_some() || self.rest.is_empty())
    }

    fn parse_object(&mut self, end: Option<&str>, depth: usize) -> ParseResult<Value> {
        let mut object = Value::Object(Map::new());
        while !self.eat_terminator(end) {
            let mut path = vec![self.parse_string(".")?];
            while self.eat(".") {
                path.push(self.parse_string(".")?);
            }
            if !self.eat("=") && !self.eat(":") && !self.rest.starts_with(['{', '[']) {
                let include = self.parse_include(&path)?;
                merge(&mut object, (self.resolve)(&include).ok_or(HoconErrorKind::UnreadableInclude)?);
                continue;
            }
            let value = self.parse_value(depth + path.len())?;
            merge(&mut object, path.into_iter().rfold(value, |value, key| Map::from_iter([(key, value)]).into()));
        }
        Ok(object)
    }

    /// Parses the rest of an include directive. `key` is the word before it, which no value followed.
    fn parse_include(&mut self, key: &[String]) -> ParseResult<IncludeDirective> {
        if key != ["include"] {
            return Err(HoconErrorKind::MissingSeparator);
        }
        let is_required = self.eat("required(");
        let path = self.parse_string(")")?;
        if is_required && !self.eat(")") {
            Err(HoconErrorKind::UnclosedParenthesis)
        } else {
            Ok(IncludeDirective { path, is_required })
        }
    }

    fn parse_value(&mut self, depth: usize) -> ParseResult<Value> {
        if depth > MAX_DEPTH {
            Err(HoconErrorKind::TooDeep)
        } else if self.eat("{") {
            self.parse_object(Some("}"), depth)
        } else if self.eat("[") {
            let mut items = Vec::new();
            while !self.eat_terminator(Some("]")) {
                items.push(self.parse_value(depth + 1)?);
            }
            Ok(items.into())
        } else {
            let is_quoted = self.rest.starts_with('"');
            self.parse_string("").map(|text| if text == "null" && !is_quoted { Value::Null } else { json!(text) })
        }
    }

    /// Parses a quoted or unquoted string. An unquoted one also ends at any character in `ends`.
    fn parse_string(&mut self, ends: &str) -> ParseResult<String> {
        const TRIPLE_QUOTE: &str = r#"""""#;
        if self.eat(TRIPLE_QUOTE) {
            let (text, rest) = self.rest.split_once(TRIPLE_QUOTE).ok_or(HoconErrorKind::UnterminatedString)?;
            self.rest = rest;
            return Ok(text.strip_prefix("~\n").map_or_else(|| text.to_owned(), unindent));
        }
        if self.eat("\"") {
            return take_quoted(&mut self.rest, '"').ok_or(HoconErrorKind::UnterminatedString);
        }
        if self.rest.starts_with("${") {
            return Err(HoconErrorKind::Substitution);
        }
        let end = self.rest.find(|c: char| c.is_whitespace() || "{}[],:=#\"".contains(c) || ends.contains(c));
        let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        if word.is_empty() { Err(HoconErrorKind::UnexpectedToken) } else { Ok(word.to_owned()) }
    }
}

/// Removes the common indentation and the closing `~` from a multi-line string that began with `"""~`.
fn unindent(text: &str) -> String {
    let lines = text.strip_suffix('~').unwrap_or(text).split('\n');
    let indent = lines.clone().filter_map(|line| line.find(|c| c != ' ')).min().unwrap_or(0);
    lines.map(|line| line.get(indent..).unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

/// Consumes a string up to its closing `quote`. Escapes that HOCON and Erlang share are decoded, and others are kept as
/// written.
pub fn take_quoted(rest: &mut &str, quote: char) -> Option<String> {
    let mut text = String::new();
    let mut chars = rest.chars();
    loop {
        match chars.next()? {
            '\\' => match chars.next()? {
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                plain @ ('\\' | '"' | '\'') => text.push(plain),
                other => text.extend(['\\', other]),
            },
            end if end == quote => break,
            other => text.push(other),
        }
    }
    *rest = chars.as_str();
    Some(text)
}
