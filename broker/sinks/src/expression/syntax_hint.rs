//! Explains the syntax errors of people who are used to SQL.

use std::sync::LazyLock;

use regex_lite::Regex;

/// Matches a string, a field, a word or a comparison.
static TOKEN_PATTERN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#""(\\.|[^"\\])*"|'(\\.|[^'\\])*'|\.?\??\w+|[<>=!]+"#).expect("the pattern is valid"));

/// Returns the offset of the first SQL operator in an expression that cannot be parsed, and what to write instead.
pub(super) fn find_sql_operator(source: &str) -> Option<(usize, String)> {
    TOKEN_PATTERN.find_iter(source).find_map(|token| {
        let replacement = match &*token.as_str().to_ascii_uppercase() {
            "AND" => "`&&`",
            "OR" => "`||`",
            "NOT" => "`!`",
            "=" | "===" => "`==`",
            "<>" | "!==" => "`!=`",
            "IS" => "`== null` or `has(…)`",
            "LIKE" => "`startsWith`, `contains` or `matches`",
            "IN" if token.as_str() != "in" => "`in […]`",
            _ => return None,
        };
        Some((token.start(), format!("write {replacement} instead of `{}`", token.as_str())))
    })
}
