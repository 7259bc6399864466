//! Detects policies that are accepted, but probably do not do what their author intends.

use super::{Policy, PolicyEffect};
use crate::principal::RuleSubject;

impl Policy {
    /// Returns whether a client could gain another's rights, or avoid a denial, by choosing its client id.
    pub fn relies_on_client_id(&self) -> bool {
        let is_allow = self.effect == PolicyEffect::Allow;
        // A user who picks among the rights of that same user gains nothing.
        let is_own = |resource: &str| is_allow && resource.split('/').any(|level| level == "${Username}");
        let in_resources = self.resources.iter().any(|resource| resource.contains("${ClientId}") && !is_own(resource));
        let in_condition = match self.client_id.as_deref() {
            None | Some("*") => false,
            Some(_) if is_allow => !matches!(self.exact_subject(), Some(RuleSubject::User(_))),
            // Mosquitto's rules against ids with MQTT wildcards are about the id itself, not about who has it.
            Some(pattern) => !pattern.contains(['+', '#']),
        };
        in_resources || in_condition
    }

    /// Returns a warning for each kind of text in the policy that looks like a variable, but is not replaced.
    pub fn placeholder_warnings(&self) -> Vec<&'static str> {
        let has_mosquitto_placeholder = |text: &str| text.contains("%c") || text.contains("%u");
        let mut warnings = Vec::new();
        if self.resources.iter().map(String::as_str).any(has_mosquitto_placeholder) {
            warnings.push("%c and %u are matched literally: write ${ClientId} and ${Username} instead");
        }
        let mut names = self.username.iter().chain(&self.client_id);
        if names.any(|name| name.contains("${") || has_mosquitto_placeholder(name)) {
            warnings.push("%c, %u and variables are matched literally in username and client_id");
        }
        warnings
    }
}
