//! Converts the claims of a token into the values of `${Claim.…}` in policies.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;

use super::Claims;
use crate::ClientAttributes;
use crate::policy::lists::insert_list;

/// An object with a longer path is skipped, because each of its members would keep a copy of that path.
const MAX_OBJECT_PATH_BYTES: usize = 256;

/// Returns all claims, and the members of objects by their dotted path, such as `realm_access.roles`.
///
/// A name may contain dots itself. If that makes a path ambiguous, the value that is nested least wins.
pub(super) fn claims_by_path(claims: &Claims) -> BTreeMap<String, &Value> {
    let mut by_path = BTreeMap::new();
    let mut objects = VecDeque::from([(String::new(), claims)]);
    while let Some((prefix, object)) = objects.pop_front() {
        for (name, value) in object {
            let path = format!("{prefix}{name}");
            if let Value::Object(members) = value
                && path.len() <= MAX_OBJECT_PATH_BYTES
            {
                objects.push_back((format!("{path}."), members));
            }
            by_path.entry(path).or_insert(value);
        }
    }
    by_path
}

/// Returns the attributes for all claims that are strings, numbers, booleans or lists.
pub(super) fn claim_attributes(by_path: &BTreeMap<String, &Value>) -> ClientAttributes {
    let mut attributes = ClientAttributes::new();
    for (path, value) in by_path {
        let variable = format!("Claim.{path}");
        if let Some(elements) = value.as_array() {
            insert_list(&mut attributes, &variable, elements.iter().map(element_text));
        } else if let Some(text) = scalar_text(value) {
            attributes.insert(variable, text);
        }
    }
    attributes
}

fn element_text(element: &Value) -> Option<String> {
    let text = scalar_text(element)?;
    // Keycloak writes groups as paths by default: `/berlin`.
    Some(text.strip_prefix('/').unwrap_or(&text).to_owned())
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(value) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::packet::QoS;
    use serde_json::json;

    use super::*;
    use crate::PolicyEffect::{self, Allow, Deny};
    use crate::policy::origin::PolicyOrigin;
    use crate::{NO_ATTRIBUTES, Policy, PolicyAction, Principal};

    /// Returns those of the space-separated `topics` that a policy matches for a client with these claims.
    fn matched(effect: PolicyEffect, resource: &str, claims: &Value, topics: &str) -> String {
        let attributes = claim_attributes(&claims_by_path(claims.as_object().unwrap()));
        let principal = Principal {
            client_id: "c",
            username: None,
            is_proven: true,
            is_superuser: false,
            address: [10, 1, 2, 3].into(),
            listener: "tcp",
            attributes: [&NO_ATTRIBUTES, &attributes, &NO_ATTRIBUTES],
            client: None,
            policies: &[],
        };
        let policy = Policy::new(effect, PolicyAction::Publish, vec![resource.to_owned()]);
        let resolved = policy.resolve_for(principal, PolicyOrigin::Token);
        let topics = topics.split(' ').filter(|topic| resolved.matches_publish(topic, QoS::AtMostOnce, false));
        topics.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_element_of_a_list_is_allowed_or_denied() {
        let claims = json!({ "groups": ["/berlin", "paris", 7] });
        for effect in [Allow, Deny] {
            assert_eq!(matched(effect, "${Claim.groups}/#", &claims, "berlin/a paris 7 rome"), "berlin/a paris 7");
        }
    }

    #[test]
    fn dots_lead_into_objects_unless_a_claim_has_that_name() {
        for claims in [
            json!({ "a": { "b": { "c": ["yes"] } } }),
            json!({ "a": { "b.c": "yes" } }),
            json!({ "a": { "b": { "c": "no" } }, "a.b.c": ["yes"] }),
        ] {
            assert_eq!(matched(Allow, "${Claim.a.b.c}", &claims, "yes no"), "yes", "{claims}");
        }
    }

    #[test]
    fn unusable_element_allows_nothing_and_denies_any_value() {
        for element in json!(["+", "#", "/#", "a/b", "/a/b", "", "$SYS", "a\0b", null, ["a"]]).as_array().unwrap() {
            let claims = json!({ "groups": [element, "own"] });
            assert_eq!(matched(Allow, "${Claim.groups}/#", &claims, "own a a/b /a $SYS/a"), "own", "{element}");
            assert_eq!(matched(Deny, "${Claim.groups}/#", &claims, "own other"), "own other", "{element}");
        }
    }

    #[test]
    fn lists_combine_and_a_repeated_variable_has_one_value() {
        let claims = json!({ "x": ["a", "b"], "y": [1, 2] });
        let topics = matched(Allow, "${Claim.x}/${Claim.y}/${Claim.x}", &claims, "a/1/a a/2/a b/1/b b/2/b a/1/b");
        assert_eq!(topics, "a/1/a a/2/a b/1/b b/2/b");
    }

    #[test]
    fn empty_list_and_too_many_combinations_count_as_missing() {
        for (length, allowed, denied) in [(0, "", "0/0 a/b"), (32, "0/0", "0/0"), (33, "", "0/0 a/b")] {
            let list: Vec<u32> = (0..length).collect();
            let claims = json!({ "x": list, "y": list });
            assert_eq!(matched(Allow, "${Claim.x}/${Claim.y}", &claims, "0/0 a/b"), allowed, "{length}");
            assert_eq!(matched(Deny, "${Claim.x}/${Claim.y}", &claims, "0/0 a/b"), denied, "{length}");
        }
    }
}
