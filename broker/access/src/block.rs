//! Block rules: clients that may not connect, whatever policies say.

use rollcall_util::addresses::Addresses;
use rollcall_util::glob;
use serde::{Deserialize, Serialize};

use super::Who;
use super::who::{Named, is_called};

/// Give one of client id, username and address. All may contain the wildcards `*` and `?`; the address may also be a
/// network: `10.0.0.0/8`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Block {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    ip: Option<Addresses>,
    /// `*` and `?` in `username` and `client_id` are ordinary characters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    literal: bool,
    /// When the rule ends, in milliseconds since 1970. Left out: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

impl Block {
    /// For exactly this client. `None` if its id has wildcards in it, which would stand for others too.
    pub fn of_client(client_id: &str) -> Option<Self> {
        let client_id = (!glob::has_wildcard(client_id)).then(|| client_id.to_owned())?;
        Some(Self { client_id: Some(client_id), username: None, ip: None, literal: false, expires_at: None })
    }

    /// Whether nodes below the feature level `MIGRATION` could not read it.
    pub fn needs_migration_level(&self) -> bool {
        self.literal
    }

    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn check(&self) -> Result<(), String> {
        let named = [self.client_id.is_some(), self.username.is_some(), self.ip.is_some()];
        if named.into_iter().filter(|is_named| *is_named).count() != 1 {
            return Err("give one of client_id, username and ip".into());
        }
        self.ip.as_ref().map_or(Ok(()), |ip| ip.check().map_err(|error| format!("ip: {error}")))
    }

    /// The one user or client that it is about, if it is about one alone.
    pub(super) fn named(&self) -> Option<Named<'_>> {
        Named::of(&self.username, &self.client_id, self.literal)
    }

    pub(super) fn is_about_address(&self) -> bool {
        self.ip.is_some()
    }

    /// `now` is in milliseconds since 1970.
    pub(super) fn hits(&self, who: Who<'_>, now: u64) -> bool {
        if self.expires_at.is_some_and(|at| at <= now) {
            return false;
        }
        let hits = |pattern: &Option<String>, text: Option<&str>| {
            pattern.as_deref().zip(text).is_some_and(|(pattern, text)| is_called(pattern, self.literal, text))
        };
        hits(&self.client_id, Some(who.client_id))
            || hits(&self.username, who.username)
            || self.ip.as_ref().is_some_and(|ip| ip.contains(who.address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_names_one_thing_and_ends_when_it_says() {
        let rule = |text: &str| serde_json::from_str::<Block>(text).expect("a rule");
        let address = "::ffff:10.0.0.9".parse().expect("an address");
        let attributes = [&crate::NO_ATTRIBUTES; 3];
        let who = Who {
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
            assert!(rule(hit).check().is_ok() && rule(hit).hits(who, 10), "{hit}");
        }
        assert!(!rule(r#"{"ip":"10.0.*","expires_at":11}"#).hits(who, 11));
        assert!(!rule(r#"{"username":"*"}"#).hits(Who { username: None, ..who }, 10));
        for bad in ["{}", r#"{"ip":"10.0.0.1","username":"a"}"#, r#"{"ip":"127.0.0.300"}"#] {
            assert!(rule(bad).check().is_err(), "{bad}");
        }
    }
}
