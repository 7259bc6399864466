//! Detects policies that are valid, but can never match.

use rollcall_proto::topic::SHARE_PREFIX;

use super::{Policy, PolicyAction, PolicyEffect, PolicyError, ResourceMatch, USERNAME_VARIABLE};

impl Policy {
    /// Validates a policy that an operator writes, and also refuses it if it, or one of its resources, can never match.
    ///
    /// Policies from files, tokens and imports need only pass [`Self::check`], because refusing those locks clients out.
    ///
    /// # Errors
    /// Returns the first field that is invalid or has no effect.
    pub fn check_effective(&self) -> Result<(), PolicyError> {
        self.check()?;
        let never_matches = |field: &str, reason| Err(PolicyError::NeverMatches { field: field.to_owned(), reason });
        for (field, name) in [("username", &self.username), ("client_id", &self.client_id)] {
            if name.as_deref() == Some("") {
                return never_matches(field, "it is empty; omit it to match every client");
            }
        }
        if self.allows_only_anonymous_clients() && self.username.is_some() {
            return never_matches("username", NO_PROVEN_USERNAME);
        }
        for resource in &self.resources {
            if let Some(reason) = self.reason_for_no_match(resource) {
                return never_matches(&format!("resources: {resource:?}"), reason);
            }
        }
        Ok(())
    }

    fn allows_only_anonymous_clients(&self) -> bool {
        self.effect == PolicyEffect::Allow && self.anonymous == Some(true)
    }

    fn reason_for_no_match(&self, resource: &str) -> Option<&'static str> {
        let is_for_subscriptions = self.actions.contains(&PolicyAction::Subscribe);
        let is_exact = self.matching == Some(ResourceMatch::Exact);
        if let Some(shared) = resource.strip_prefix(SHARE_PREFIX) {
            let (group, filter) = shared.split_once('/').unwrap_or((shared, ""));
            if !is_for_subscriptions {
                return Some("only subscriptions name a group, so it needs the action sub");
            }
            if group.is_empty() || (filter.is_empty() && group != "#") {
                return Some("write $share/GROUP/FILTER, or $share/GROUP/# for the whole group");
            }
            if is_exact && ["+", "#"].contains(&group) {
                return Some("with match = exact, a wildcard does not stand for a group");
            }
        }
        if is_exact && !is_for_subscriptions && resource.contains(['+', '#']) {
            return Some("with match = exact, a wildcard matches only itself, and topics have none");
        }
        let needs_username = resource.contains(&format!("${{{USERNAME_VARIABLE}}}"));
        (needs_username && self.allows_only_anonymous_clients()).then_some(NO_PROVEN_USERNAME)
    }
}

const NO_PROVEN_USERNAME: &str = "an anonymous client has proved no username";
