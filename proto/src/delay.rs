//! The topics `$delayed/SECONDS/TOPIC`, which ask for a message to be published later.

use crate::tenant::{self, TENANT_PREFIX};
use crate::topic::{SpecialTopic, TopicNameBuf};

/// The start of such a topic. Inside a tenant, it follows `$tenant/NAME/`.
pub const DELAYED_PREFIX: &str = "$delayed/";

/// The parts of `$delayed/SECONDS/TOPIC`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayedTopic {
    /// A number that does not fit is [`u32::MAX`], which is above every limit.
    pub delay_secs: u32,
    /// The full name of the topic on which the message is to be published.
    pub topic: TopicNameBuf,
}

/// Why a topic below `$delayed/` cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.description())]
pub enum InvalidDelayedTopic {
    Malformed,
    /// The rest of the topic has a meaning to the server, or has a delay itself.
    SpecialTarget,
}

impl InvalidDelayedTopic {
    pub fn description(self) -> &'static str {
        match self {
            Self::Malformed => {
                "the topic of a delayed message is $delayed/SECONDS/TOPIC, with a whole number of seconds"
            }
            Self::SpecialTarget => "a delayed message cannot be for one of the broker's own topics, or have two delays",
        }
    }
}

/// Returns whether a topic, or a tenant's topic, is below `$delayed/`.
#[inline]
pub fn is_delayed(topic: &str, has_tenants: bool) -> bool {
    split_tenant(topic, has_tenants).1.starts_with(DELAYED_PREFIX)
}

/// Splits a full name into `$tenant/NAME/`, which may be empty, and the rest.
#[inline]
fn split_tenant(topic: &str, has_tenants: bool) -> (&str, &str) {
    let own_name = tenant::split(topic).filter(|_| has_tenants).map_or(topic, |(_, own_name)| own_name);
    topic.split_at(topic.len() - own_name.len())
}

impl DelayedTopic {
    /// Parses a valid topic name. Returns `None` if it is not below `$delayed/`.
    ///
    /// # Errors
    /// If it is, but names no delay or no topic that a message can be delayed for.
    pub fn parse(topic: &str, has_tenants: bool) -> Result<Option<Self>, InvalidDelayedTopic> {
        let (tenant_prefix, own_name) = split_tenant(topic, has_tenants);
        let Some(rest) = own_name.strip_prefix(DELAYED_PREFIX) else { return Ok(None) };
        let (digits, target) = rest.split_once('/').ok_or(InvalidDelayedTopic::Malformed)?;
        if target.is_empty() || digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(InvalidDelayedTopic::Malformed);
        }
        let topic = [tenant_prefix, target].concat();
        let (target_tenant, own_target) = split_tenant(&topic, has_tenants);
        // Without tenants, such a topic is authorized as an ordinary one. But they may be on when the message is due.
        let names_no_tenant = target_tenant.is_empty() && topic.starts_with(TENANT_PREFIX);
        if names_no_tenant || SpecialTopic::of(own_target).is_some() || own_target.starts_with(DELAYED_PREFIX) {
            return Err(InvalidDelayedTopic::SpecialTarget);
        }
        let delay_secs = digits.parse().unwrap_or(u32::MAX);
        Ok(Some(DelayedTopic { delay_secs, topic: TopicNameBuf::from_validated(topic) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(topic: &str, has_tenants: bool) -> Result<Option<(u32, String)>, InvalidDelayedTopic> {
        Ok(DelayedTopic::parse(topic, has_tenants)?.map(|parsed| (parsed.delay_secs, parsed.topic.to_string())))
    }

    #[test]
    fn delay_is_removed_and_the_tenant_is_kept() {
        for (topic, delay_secs, target) in [
            ("$delayed/10/a/b", 10, "a/b"),
            ("$delayed/007//", 7, "/"),
            ("$delayed/99999999999/a", u32::MAX, "a"),
            ("$tenant/acme/$delayed/0/a", 0, "$tenant/acme/a"),
            ("$delayed/1/$tenant/acme/a", 1, "$tenant/acme/a"),
            ("$tenant/acme/$delayed/1/$tenant/other/a", 1, "$tenant/acme/$tenant/other/a"),
        ] {
            assert_eq!(parse(topic, true), Ok(Some((delay_secs, target.to_owned()))), "{topic}");
        }
    }

    #[test]
    fn other_topics_have_no_delay() {
        for topic in ["a", "$delayed", "$delayedx/1/a", "a/$delayed/1/b", "$tenant/acme/$delayed/1/a"] {
            assert_eq!(parse(topic, false), Ok(None), "{topic}");
        }
    }

    #[test]
    fn malformed_topics_are_refused() {
        for rest in ["", "5", "5/", "/a", "-1/a", "1.5/a", "5s/a", " 5/a", "a/b"] {
            assert_eq!(parse(&format!("$delayed/{rest}"), true), Err(InvalidDelayedTopic::Malformed), "{rest}");
        }
    }

    #[test]
    fn delay_does_not_lead_to_a_topic_of_the_broker() {
        for target in ["$SYS/a", "$events/a", "$receipts/a", "$dead-letter/g/a", "$delayed/1/a"] {
            for prefix in ["$delayed/1/", "$tenant/acme/$delayed/1/", "$delayed/1/$tenant/acme/"] {
                let topic = format!("{prefix}{target}");
                assert_eq!(parse(&topic, true), Err(InvalidDelayedTopic::SpecialTarget), "{topic}");
            }
        }
        assert_eq!(parse("$delayed/1/$tenant/acme/a", false), Err(InvalidDelayedTopic::SpecialTarget));
        assert_eq!(parse("$delayed/1/$tenant/acme", true), Err(InvalidDelayedTopic::SpecialTarget));
    }
}
