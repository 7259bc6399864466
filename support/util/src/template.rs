//! Parser for templates with `${name}` variables, shared by policies, HTTP authentication and sinks.
//!
//! It only splits the text. Each caller decides which names exist and what they expand to.

/// A piece of a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Segment<'a> {
    /// Text outside of variables. Never empty.
    Literal(&'a str),
    /// The name between `${` and `}`.
    Variable(&'a str),
}

/// A template has a `${` without a closing brace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a variable lacks its closing brace")]
pub struct UnclosedVariable;

/// Splits `template` into literal text and variables. An error is always the last item.
pub fn segments(template: &str) -> impl Iterator<Item = Result<Segment<'_>, UnclosedVariable>> {
    let mut rest = template;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some(variable) = rest.strip_prefix("${") else {
            let (literal, after) = rest.split_at(rest.find("${").unwrap_or(rest.len()));
            rest = after;
            return Some(Ok(Segment::Literal(literal)));
        };
        let Some((name, after)) = variable.split_once('}') else {
            rest = "";
            return Some(Err(UnclosedVariable));
        };
        rest = after;
        Some(Ok(Segment::Variable(name)))
    })
}

#[cfg(test)]
mod tests {
    use super::Segment::{Literal, Variable};
    use super::*;

    #[test]
    fn literals_and_variables_are_returned_in_order() {
        let parsed: Result<Vec<_>, _> = segments("$a/${b}${$}{c}").collect();
        assert_eq!(parsed, Ok(vec![Literal("$a/"), Variable("b"), Variable("$"), Literal("{c}")]));
    }

    #[test]
    fn unclosed_variable_ends_the_template_with_an_error() {
        let parsed: Vec<_> = segments("a/${b").collect();
        assert_eq!(parsed, [Ok(Literal("a/")), Err(UnclosedVariable)]);
    }
}
