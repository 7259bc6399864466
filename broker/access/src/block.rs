//! Block rules, which ban clients by client id, username or address regardless of any policy.

use rollcall_proto::tenant::InvalidTenantName;
use rollcall_util::addresses::{AddressMatcher, InvalidAddressMatcher};
use rollcall_util::glob;
use serde::{Deserialize, Serialize};

use super::Principal;
use super::principal::{RuleSubject, matches_name_pattern};
use crate::principal::{check_rule_tenant, client_id_for_rule};

/// Why a block rule is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BlockRuleError {
    #[error("give one of client_id, username and ip")]
    NotOneCriterion,
    #[error("ip: {0}")]
    InvalidIp(InvalidAddressMatcher),
    #[error("tenant: {0}")]
    InvalidTenant(#[from] InvalidTenantName),
}

/// A rule that bans clients. Set exactly one of `client_id`, `username` and `ip`. Each may contain the wildcards `*`
/// and `?`, and `ip` may also be a network such as `10.0.0.0/8`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schema(as = Block))]
pub struct BlockRule {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    ip: Option<AddressMatcher>,
    /// Bans only clients of this tenant, or with `*` of any tenant. `client_id` is then their own id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    /// Treat `*` and `?` in `username` and `client_id` as ordinary characters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    literal: bool,
    /// When the rule expires, in milliseconds since 1970. By default it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

impl BlockRule {
    /// Creates a rule for exactly this client id. Returns `None` if the id contains wildcards, which would match other
    /// clients too.
    pub fn for_client(client_id: &str) -> Option<Self> {
        let client_id = (!glob::has_wildcard(client_id)).then(|| client_id.to_owned())?;
        Some(Self {
            client_id: Some(client_id),
            username: None,
            ip: None,
            tenant: None,
            literal: false,
            expires_at: None,
        })
    }

    /// Validates the rule.
    ///
    /// # Errors
    /// Fails unless exactly one criterion is set and it is valid.
    pub fn check(&self) -> Result<(), BlockRuleError> {
        let criteria = [self.client_id.is_some(), self.username.is_some(), self.ip.is_some()];
        if criteria.into_iter().filter(|is_set| *is_set).count() != 1 {
            return Err(BlockRuleError::NotOneCriterion);
        }
        if let Some(ip) = &self.ip {
            ip.validate().map_err(BlockRuleError::InvalidIp)?;
        }
        Ok(check_rule_tenant(self.tenant.as_deref())?)
    }

    /// Returns the single user or client that the rule names, if it uses no wildcards.
    pub(super) fn exact_subject(&self) -> Option<RuleSubject<'_>> {
        RuleSubject::from_patterns(&self.username, &self.client_id, self.literal, self.tenant.is_some())
    }

    pub(super) fn is_address_rule(&self) -> bool {
        self.ip.is_some()
    }

    /// Returns whether the rule bans this client at `now_ms`, in milliseconds since the Unix epoch.
    pub(super) fn matches(&self, principal: Principal<'_>, now_ms: u64) -> bool {
        if self.expires_at.is_some_and(|expires_at_ms| expires_at_ms <= now_ms) {
            return false;
        }
        let Some(client_id) = client_id_for_rule(self.tenant.as_deref(), principal.client_id) else { return false };
        let matches_name = |pattern: &Option<String>, text: Option<&str>| {
            pattern
                .as_deref()
                .zip(text)
                .is_some_and(|(pattern, text)| matches_name_pattern(pattern, self.literal, text))
        };
        matches_name(&self.client_id, Some(client_id))
            || matches_name(&self.username, principal.username)
            || self.ip.as_ref().is_some_and(|ip| ip.contains(principal.address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_has_exactly_one_criterion_and_expires() {
        let rule = |text: &str| serde_json::from_str::<BlockRule>(text).expect("invalid block rule");
        let address = "::ffff:10.0.0.9".parse().expect("invalid address");
        let attributes = [&crate::NO_ATTRIBUTES; 3];
        let principal = Principal {
            client_id: "pump-7",
            username: Some("eve"),
            is_proven: false,
            is_superuser: false,
            address,
            listener: "tcp",
            attributes,
            client: None,
            policies: &[],
        };
        for hit in [
            r#"{"client_id":"pump-*"}"#,
            r#"{"username":"e?e"}"#,
            r#"{"ip":"10.0.*","expires_at":11}"#,
            r#"{"ip":"10.0.0.0/8"}"#,
        ] {
            assert!(rule(hit).check().is_ok() && rule(hit).matches(principal, 10), "{hit}");
        }
        assert!(!rule(r#"{"ip":"10.0.*","expires_at":11}"#).matches(principal, 11));
        assert!(!rule(r#"{"username":"*"}"#).matches(Principal { username: None, ..principal }, 10));
        for bad in ["{}", r#"{"ip":"10.0.0.1","username":"a"}"#, r#"{"ip":"127.0.0.300"}"#] {
            assert!(rule(bad).check().is_err(), "{bad}");
        }
    }
}
