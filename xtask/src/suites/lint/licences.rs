//! Checks the licences, bans and sources of all dependencies against `deny.toml`.
//!
//! `cargo deny check` also checks advisories, but it takes minutes to build.

use std::iter::Peekable;

use serde_json::Value;

use crate::context::StepContext;
use crate::error::{Error, Result, WithPath};

const CRATES_IO: &str = "registry+https://github.com/rust-lang/crates.io-index";

pub fn check(context: &StepContext<'_>) -> Result {
    let path = context.path("deny.toml");
    let policy: toml::Table = toml::from_str(&std::fs::read_to_string(&path).with_path(&path)?)?;
    let policy = serde_json::to_value(policy)?;
    let mut cargo = context.cargo();
    cargo.args(["metadata", "--locked", "--all-features", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&context.log.capture(&mut cargo)?)?;

    let packages: Vec<Value> = serde_json::from_value(metadata["packages"].clone())?;
    context.log.write_line(&format!("checking {} packages", packages.len()));
    let violations: Vec<_> = packages
        .iter()
        .flat_map(|package| package_violations(&policy, package, &dependents(&metadata, package)))
        .collect();
    if violations.is_empty() { Ok(()) } else { Err(Error::DeniedDependencies(violations)) }
}

/// The names of the packages that depend directly on `package`.
fn dependents<'a>(metadata: &'a Value, package: &Value) -> Vec<&'a str> {
    let depends = |node: &&Value| items(&node["dependencies"]).any(|id| *id == package["id"]);
    let ids: Vec<_> = items(&metadata["resolve"]["nodes"]).filter(depends).map(|node| &node["id"]).collect();
    let packages = items(&metadata["packages"]).filter(|other| ids.contains(&&other["id"]));
    packages.filter_map(|other| other["name"].as_str()).collect()
}

/// Returns how one package violates `deny.toml`: by its licence, by a ban, or by its source.
fn package_violations(policy: &Value, package: &Value, dependents: &[&str]) -> Vec<String> {
    let name = package["name"].as_str().unwrap_or_default();
    let version = package["version"].as_str().unwrap_or_default();
    let licence = package["license"].as_str().unwrap_or("none");

    let exceptions = items(&policy["licenses"]["exceptions"]).filter(|exception| exception["crate"] == name);
    let allowed = items(&policy["licenses"]["allow"]).chain(exceptions.flat_map(|entry| items(&entry["allow"])));
    let allowed: Vec<_> = allowed.filter_map(Value::as_str).collect();

    let mut violations = Vec::new();
    if !is_satisfied(licence, &allowed) {
        violations.push(format!("{name} {version}: the licence `{licence}` is not allowed"));
    }
    // As in cargo-deny, a ban with `wrappers` lets only those packages depend on the crate.
    let is_wrapped = |ban: &Value| {
        !dependents.is_empty() && dependents.iter().all(|name| items(&ban["wrappers"]).any(|wrapper| wrapper == name))
    };
    if items(&policy["bans"]["deny"]).any(|ban| ban["crate"] == name && !is_wrapped(ban)) {
        violations.push(format!("{name} {version}: banned; `cargo tree --invert {name}` shows what depends on it"));
    }
    if let Some(source) = package["source"].as_str().filter(|source| *source != CRATES_IO) {
        violations.push(format!("{name} {version}: the source {source} is not crates.io"));
    }
    violations
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns whether the `allowed` licences satisfy an SPDX expression. A malformed expression is not satisfied.
fn is_satisfied(expression: &str, allowed: &[&str]) -> bool {
    // `/` is the old spelling of OR.
    let expression = expression.replace('/', " OR ").replace('(', " ( ").replace(')', " ) ");
    let mut parser = SpdxParser { tokens: expression.split_whitespace().peekable(), allowed };
    parser.alternatives() == Some(true) && parser.tokens.next().is_none()
}

/// Evaluates an SPDX expression by recursive descent. Each method returns `None` for a syntax error.
struct SpdxParser<'a> {
    tokens: Peekable<std::str::SplitWhitespace<'a>>,
    allowed: &'a [&'a str],
}

impl SpdxParser<'_> {
    fn alternatives(&mut self) -> Option<bool> {
        let mut satisfied = self.conjunction()?;
        while self.tokens.next_if_eq(&"OR").is_some() {
            satisfied |= self.conjunction()?;
        }
        Some(satisfied)
    }

    fn conjunction(&mut self) -> Option<bool> {
        let mut satisfied = self.term()?;
        while self.tokens.next_if_eq(&"AND").is_some() {
            satisfied &= self.term()?;
        }
        Some(satisfied)
    }

    fn term(&mut self) -> Option<bool> {
        let token = self.tokens.next()?;
        if token == "(" {
            let satisfied = self.alternatives()?;
            return self.tokens.next_if_eq(&")").map(|_| satisfied);
        }
        let licence = match self.tokens.next_if_eq(&"WITH") {
            Some(_) => format!("{token} WITH {}", self.tokens.next()?),
            None => token.to_owned(),
        };
        Some(self.allowed.contains(&licence.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn spdx_expressions_follow_operator_precedence() {
        let allowed = ["MIT", "ISC", "Apache-2.0 WITH LLVM-exception"];
        for expression in ["MIT/GPL-3.0", "(GPL-3.0 OR MIT) AND ISC", "MIT OR ISC AND GPL-3.0", allowed[2]] {
            assert!(is_satisfied(expression, &allowed), "{expression}");
        }
        for expression in ["", "Apache-2.0", "(MIT OR ISC) AND GPL-3.0", "MIT WITH other", "(MIT", "MIT GPL-3.0"] {
            assert!(!is_satisfied(expression, &allowed), "{expression}");
        }
    }

    #[test]
    fn licence_ban_and_source_are_each_reported() {
        let policy = json!({
            "licenses": { "allow": ["MIT"], "exceptions": [{ "crate": "excepted", "allow": ["Unlicense"] }] },
            "bans": { "deny": [{ "crate": "banned" }] },
        });
        let count = |name, licence, source| {
            package_violations(
                &policy,
                &json!({ "name": name, "version": "1.0.0", "license": licence, "source": source }),
                &["user"],
            )
            .len()
        };
        assert_eq!(count("excepted", "Unlicense", CRATES_IO), 0);
        assert_eq!(count("other", "Unlicense", CRATES_IO), 1);
        assert_eq!(count("banned", "MIT", CRATES_IO), 1);
        assert_eq!(count("other", "MIT", "git+https://example.com/other"), 1);
    }

    #[test]
    fn only_its_wrappers_may_depend_on_a_banned_crate() {
        let policy = json!({ "licenses": { "allow": ["MIT"] }, "bans": { "deny": [{ "crate": "banned", "wrappers": ["one"] }] } });
        let package = json!({ "name": "banned", "license": "MIT" });
        assert_eq!(package_violations(&policy, &package, &["one"]).len(), 0);
        assert_eq!(package_violations(&policy, &package, &["one", "other"]).len(), 1);
    }
}
