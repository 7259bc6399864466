//! Matches glob patterns, in which `*` stands for any number of characters and `?` for exactly one.

/// Returns whether `pattern` contains `*` or `?`.
pub fn has_wildcard(pattern: &str) -> bool {
    pattern.contains(['*', '?'])
}

/// Returns whether `pattern` matches all of `text`. It takes time proportional to the product of their lengths at
/// worst.
pub fn matches(pattern: &str, text: &str) -> bool {
    let mut pattern = pattern.chars();
    let mut text = text.chars();
    // The pattern after the last `*`, and the text after the characters that this `*` stands for.
    let mut retry: Option<(std::str::Chars<'_>, std::str::Chars<'_>)> = None;
    loop {
        let here = text.clone();
        let ahead = pattern.next();
        let fits = match (ahead, text.next()) {
            (Some('*'), _) => {
                retry = Some((pattern.clone(), here.clone()));
                text = here;
                continue;
            }
            (None, None) => return true,
            (Some('?'), Some(_)) => true,
            (Some(wanted), Some(found)) => wanted == found,
            (Some(_), None) => return false,
            (None, Some(_)) => false,
        };
        if !fits {
            let Some((after_star, mut rest)) = retry.take() else { return false };
            if rest.next().is_none() {
                return false;
            }
            retry = Some((after_star.clone(), rest.clone()));
            pattern = after_star;
            text = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_and_question_mark_wildcards_match() {
        for (pattern, text) in
            [("", ""), ("*", ""), ("a*c", "abbc"), ("*a*b", "xaxbxb"), ("?ö?", "xöx"), ("a**", "a"), ("*.b", "a.b.b")]
        {
            assert!(matches(pattern, text), "{pattern} and {text}");
        }
        for (pattern, text) in [("", "a"), ("?", ""), ("a*c", "abcd"), ("*a", "ab"), ("a?", "a"), ("A", "a")] {
            assert!(!matches(pattern, text), "{pattern} and {text}");
        }
    }

    #[test]
    fn many_stars_do_not_backtrack_exponentially() {
        assert!(!matches(&"*a".repeat(200), &"b".repeat(20_000)));
        assert!(!matches(&format!("{}b", "*a".repeat(200)), &"a".repeat(20_000)));
    }
}
