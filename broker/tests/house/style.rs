//! Style rules that Clippy has no lint for: errors are not strings, and a `let` does not pack several bindings.

use rollcall_testkit::binary::{read_source, rust_files};

const BRACKETS: &[[&str; 2]] = &[["(", ")"], ["[", "]"], ["{", "}"]];

/// Returns the length in bytes of the line comment, string literal or character literal at the start of `text`.
fn comment_or_literal_len(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    if let Some(after_prefix) = text.strip_prefix("br").or_else(|| text.strip_prefix('r')) {
        let after_hashes = after_prefix.trim_start_matches('#');
        let content = after_hashes.strip_prefix('"')?;
        let terminator = format!("\"{}", "#".repeat(after_prefix.len() - after_hashes.len()));
        return Some(text.len() - content.len() + content.find(&terminator)? + terminator.len());
    }
    let quote = text.chars().next().filter(|first| matches!(first, '"' | '\''))?;
    let is_lifetime = quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'');
    if is_lifetime {
        return None;
    }
    let mut chars = text.char_indices().skip(1);
    while let Some((offset, c)) = chars.next() {
        if c == '\\' {
            chars.next();
        } else if c == quote {
            return Some(offset + 1);
        }
    }
    None
}

/// Splits Rust source into words, `->` and single punctuation characters, without comments and quoted literals.
fn tokenize(mut text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(len) = comment_or_literal_len(text) {
            text = text[len..].trim_start();
            continue;
        }
        let len = if is_word(first) {
            text.find(|c| !is_word(c)).unwrap_or(text.len())
        } else if text.starts_with("->") {
            2
        } else {
            first.len_utf8()
        };
        let (token, rest) = text.split_at(len);
        tokens.push(token);
        text = rest.trim_start();
    }
    tokens
}

/// Returns the index of the first of `targets` that is not nested in a pair of `brackets`.
fn find_unnested(tokens: &[&str], targets: &[&str], brackets: &[[&str; 2]]) -> Option<usize> {
    let mut depth = 0_i32;
    tokens.iter().position(|token| {
        let is_match = depth == 0 && targets.contains(token);
        depth += i32::from(brackets.iter().any(|[open, _]| open == token));
        depth -= i32::from(brackets.iter().any(|[_, close]| close == token));
        is_match
    })
}

/// Returns whether `tokens` start with `Result<_, String>`.
fn is_string_result(tokens: &[&str]) -> bool {
    let ["Result", "<", arguments @ ..] = tokens else { return false };
    let Some(end) = find_unnested(arguments, &[">"], &[["<", ">"]]) else { return false };
    matches!(arguments[..end], [.., ",", "String"] | [.., ",", "String", ","])
}

/// Returns the name of the function that `tokens` start with, if its signature has `Result<_, String>`.
fn function_with_string_error<'a>(tokens: &[&'a str]) -> Option<&'a str> {
    let ["fn", name, rest @ ..] = tokens else { return None };
    if *name == "(" {
        // A function pointer type.
        return None;
    }
    let signature = &rest[..find_unnested(rest, &["{", ";"], BRACKETS)?];
    (0..signature.len()).any(|start| is_string_result(&signature[start..])).then_some(*name)
}

/// Returns the pattern of the statement that `tokens` start with, if it has the form `let (a, b) = (x, y);`.
fn packed_let_pattern(tokens: &[&str]) -> Option<String> {
    let ["let", "(", after_let @ ..] = tokens else { return None };
    let (pattern, rest) = after_let.split_at(find_unnested(after_let, &[")"], BRACKETS)?);
    let [")", "=", "(", after_equals @ ..] = rest else { return None };
    let (values, rest) = after_equals.split_at(find_unnested(after_equals, &[")"], BRACKETS)?);
    let is_tuple = find_unnested(values, &[","], BRACKETS).is_some();
    (is_tuple && rest.starts_with(&[")", ";"])).then(|| pattern.join(" ").replace(" ,", ","))
}

/// Returns a description of each violation in one file.
fn style_violations(source: &str) -> Vec<String> {
    let tokens = tokenize(source);
    let mut found = Vec::new();
    for start in 0..tokens.len() {
        if let Some(name) = function_with_string_error(&tokens[start..]) {
            found.push(format!("`fn {name}` has a `String` error: use an error type"));
        }
        if let Some(pattern) = packed_let_pattern(&tokens[start..]) {
            found.push(format!("`let ({pattern})` packs several bindings: use one `let` for each"));
        }
    }
    found
}

#[test]
fn no_signature_has_string_error_and_no_let_packs_bindings() {
    let mut errors = Vec::new();
    for path in rust_files() {
        let found = style_violations(&read_source(&path));
        errors.extend(found.iter().map(|violation| format!("{}: {violation}", path.display())));
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn violations_are_detected_only_in_code() {
    for source in [
        "fn f<'a>(x: &'a [u8; 4]) -> Result<Vec<(u8, u8)>, String> {}",
        "fn f<F>(f: F) where F: Future<Output = Result<fn() -> u8, String>>;",
        "let quote = '\"'; let (a, mut b) = (f(1, 2), \"text\");",
    ] {
        assert_eq!(style_violations(source).len(), 1, "{source}");
    }
    for source in [
        "fn f() -> Result<String, Error> {}",
        "fn f() -> Result<BTreeMap<u8, String>> {}",
        "// fn f() -> Result<(), String> {}",
        "let text = r#\"\" let (a, b) = (1, 2); \"#;",
        "let (a, b) = (x + y).split(1, 2);",
        "let (Some(a), Some(b)) = (x, y) else { return };",
    ] {
        assert_eq!(style_violations(source), [""; 0], "{source}");
    }
}
