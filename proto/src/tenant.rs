//! Maps between the names that a tenant's clients use, and the *full names* under which the cluster knows them.
//!
//! | | Own name | Full name in the tenant `acme` |
//! |---|---|---|
//! | Topic or client id | `a/b` | `$tenant/acme/a/b` |
//! | Shared subscription | `$share/g/a/#` | `$share/$tenant:acme:g/$tenant/acme/a/#` |
//! | Filter for events | `$events/#` | the same, because the event log is read per session |
//!
//! The functions here only read names. Whether the cluster gives them a meaning is for the caller to check.

mod share;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use crate::topic::{self, DEAD_LETTER_PREFIX, RECEIPT_PREFIX, SHARE_PREFIX, TopicFilter};
pub use share::QueueUse;

/// As the `tenant` of a user, this takes it out of its tenant. An empty value does not, because a template whose variable is
/// missing produces that.
pub const NO_TENANT: &str = "/";

/// The start of every full topic and client id.
pub const TENANT_PREFIX: &str = "$tenant/";
/// The start of the full name of a shared subscription's group, which cannot contain a slash.
const GROUP_PREFIX: &str = "$tenant:";
const MAX_NAME_LEN: usize = 64;
/// How much longer a full name can be. A shared subscription names its tenant twice.
pub(crate) const MAX_ADDED_LEN: usize = 2 * (TENANT_PREFIX.len() + MAX_NAME_LEN + 1);

/// One customer of a shared cluster. It is compared, ordered and printed as its name.
#[derive(Clone, PartialEq, Eq)]
pub struct Tenant {
    /// `$tenant/NAME/`.
    prefix: Arc<str>,
}

/// A string cannot be the name of a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the name of a tenant has 1 to {MAX_NAME_LEN} characters from A-Z, a-z, 0-9, _, . and -")]
pub struct InvalidTenantName;

impl Tenant {
    /// # Errors
    /// If `name` does not match `[A-Za-z0-9_.-]{1,64}`.
    pub fn parse(name: &str) -> Result<Self, InvalidTenantName> {
        is_valid_name(name).then(|| Tenant::from_valid_name(name)).ok_or(InvalidTenantName)
    }

    /// Returns the tenant that a full topic or client id belongs to.
    pub fn of(full_name: &str) -> Option<Self> {
        name_in(full_name).map(Tenant::from_valid_name)
    }

    fn from_valid_name(name: &str) -> Self {
        Tenant { prefix: [TENANT_PREFIX, name, "/"].concat().into() }
    }

    pub fn name(&self) -> &str {
        &self.prefix[TENANT_PREFIX.len()..self.prefix.len() - 1]
    }

    /// Returns `$tenant/NAME/`.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the full name of a topic or client id. It may be too long for a packet.
    pub fn full_name(&self, own_name: &str) -> String {
        [&self.prefix, own_name].concat()
    }

    /// Returns a topic or client id as the tenant's clients know it, or `None` if it is not the tenant's.
    #[inline]
    pub fn own_name<'a>(&self, full_name: &'a str) -> Option<&'a str> {
        full_name.strip_prefix(&*self.prefix).filter(|own_name| !own_name.is_empty())
    }

    /// Returns the full name of a shared subscription's group. It names the tenant, so that the tenant's clients cannot join a
    /// group with which the platform reads their topics.
    pub fn full_group_name(&self, own_name: &str) -> String {
        [GROUP_PREFIX, self.name(), ":", own_name].concat()
    }

    /// Returns the full form of a filter in a SUBSCRIBE or UNSUBSCRIBE.
    pub fn full_filter(&self, TopicFilter { group, filter }: TopicFilter<'_>) -> String {
        match group {
            Some(group) => [SHARE_PREFIX, &self.full_group_name(group), "/", &self.prefix, filter].concat(),
            None if topic::is_events_filter(filter) => filter.to_owned(),
            None => self.full_name(filter),
        }
    }

    /// Reverses [`Self::full_filter`]. Returns `None` if that cannot have produced the filter.
    pub fn own_filter<'a>(&self, full: TopicFilter<'a>) -> Option<TopicFilter<'a>> {
        match full.group.map(split_group_name) {
            None if topic::is_events_filter(full.filter) => Some(full),
            None => Some(TopicFilter { group: None, filter: self.own_name(full.filter)? }),
            Some(Some((tenant, group))) if tenant == self.name() => {
                Some(TopicFilter { group: Some(group), filter: self.own_name(full.filter)? })
            }
            Some(_) => None,
        }
    }

    /// Returns the Response Topic that the tenant's clients get for a message, if any. One that the platform has chosen outside all
    /// tenants passes unchanged, so a response to it stays in this tenant.
    pub fn own_response_topic<'a>(&self, full_name: &'a str) -> Option<&'a str> {
        if full_name.starts_with(TENANT_PREFIX) { self.own_name(full_name) } else { Some(full_name) }
    }
}

impl Ord for Tenant {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl PartialOrd for Tenant {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<str> for Tenant {
    fn borrow(&self) -> &str {
        self.name()
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.name(), f)
    }
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Splits a full topic or client id into the tenant's name and the own name.
#[inline]
pub fn split(full_name: &str) -> Option<(&str, &str)> {
    let (tenant, own_name) = full_name.strip_prefix(TENANT_PREFIX)?.split_once('/')?;
    (is_valid_name(tenant) && !own_name.is_empty()).then_some((tenant, own_name))
}

/// Returns the name of the tenant that a full topic or client id belongs to.
#[inline]
pub fn name_in(full_name: &str) -> Option<&str> {
    split(full_name).map(|(tenant, _)| tenant)
}

/// Returns the topic of the message that a platform's receipt or dead letter is about, or else `topic` itself. The tenant of
/// that topic has caused the message.
#[inline]
pub fn causing_topic(topic: &str) -> &str {
    let of_dead_letter = || Some(topic.strip_prefix(DEAD_LETTER_PREFIX)?.split_once('/')?.1);
    topic.strip_prefix(RECEIPT_PREFIX).or_else(of_dead_letter).unwrap_or(topic)
}

/// Returns the name of the tenant whose share of a platform's queue a message on this topic counts towards.
#[inline]
pub fn holder_of(topic: &str) -> Option<&str> {
    name_in(causing_topic(topic))
}

/// Splits the full name of a group into the tenant's name and the own name.
pub fn split_group_name(full_name: &str) -> Option<(&str, &str)> {
    full_name.strip_prefix(GROUP_PREFIX)?.split_once(':')
}

/// Returns the name of the tenant whose clients can make this shared subscription.
pub fn name_in_shared_subscription(subscription: &str) -> Option<&str> {
    let (group, filter) = subscription.strip_prefix(SHARE_PREFIX)?.split_once('/')?;
    let (tenant, _) = split_group_name(group)?;
    (name_in(filter) == Some(tenant)).then_some(tenant)
}

/// Returns whether a topic or a filter, shared or not, is below `$tenant/`. No other filter can match a tenant's topic.
#[inline]
pub fn is_below_tenants(topic_or_filter: &str) -> bool {
    let shared = topic_or_filter.strip_prefix(SHARE_PREFIX).and_then(|rest| rest.split_once('/'));
    shared.map_or(topic_or_filter, |(_, filter)| filter).starts_with(TENANT_PREFIX)
}

/// Returns whether no client may choose this id once the cluster has tenants. `$tenant` itself is included, because rules
/// often build a filter such as `ID/#` from it.
pub fn is_reserved_client_id(client_id: &str) -> bool {
    client_id.starts_with(TENANT_PREFIX) || Some(client_id) == TENANT_PREFIX.strip_suffix('/')
}

/// Returns whether a topic is below `$tenant/`, but is none on which a tenant's client could publish.
#[inline]
pub fn is_reserved_topic(topic: &str) -> bool {
    topic.starts_with(TENANT_PREFIX) && split(topic).is_none_or(|(_, own_name)| topic::is_reserved(own_name))
}

/// Returns whether a topic has a tenant's dead letters or receipts.
pub fn is_derived(topic: &str) -> bool {
    split(topic).is_some_and(|(_, own_name)| topic::is_derived(own_name))
}

/// Like [`topic::original_of_derived`], for a full name that may be a tenant's.
pub fn original_of_derived(topic: &str) -> Option<String> {
    match split(topic) {
        Some((tenant, own_name)) => Some([TENANT_PREFIX, tenant, "/", topic::original_of_derived(own_name)?].concat()),
        None => topic::original_of_derived(topic).map(str::to_owned),
    }
}

/// Returns whether a wildcard directly after `$tenant/NAME/` must not match this topic. That is the first level to a tenant,
/// where a wildcard does not match `$` [MQTT-4.7.2-1], and has no parent level to match.
#[inline]
pub fn is_hidden_from_first_wildcard(topic: &str) -> bool {
    topic.starts_with(TENANT_PREFIX) && split(topic).is_none_or(|(_, own_name)| own_name.starts_with('$'))
}

/// Like [`topic::matches`], with the rule of [`is_hidden_from_first_wildcard`].
pub fn matches(filter: &str, topic: &str) -> bool {
    let has_first_wildcard = || filter.split('/').nth(2).is_some_and(|level| matches!(level, "+" | "#"));
    topic::matches(filter, topic) && !(is_hidden_from_first_wildcard(topic) && has_first_wildcard())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trie::TopicTrie;

    /// Returns all texts of one to three of these levels.
    fn combinations(levels: &[&str]) -> Vec<String> {
        let extend = |starts: &[String]| -> Vec<String> {
            starts.iter().flat_map(|start| levels.iter().map(move |level| format!("{start}/{level}"))).collect()
        };
        let one: Vec<String> = levels.iter().map(ToString::to_string).collect();
        let two = extend(&one);
        [extend(&two), two, one].concat()
    }

    #[test]
    fn name_matches_its_pattern() {
        for name in ["a", "Acme_1.eu-west", &"x".repeat(64)] {
            assert_eq!(Tenant::parse(name).unwrap().name(), name);
        }
        for name in ["", "a/b", "+", "#", "*", "a b", "a:b", "ä", "$a", &"x".repeat(65)] {
            assert_eq!(Tenant::parse(name), Err(InvalidTenantName), "{name}");
        }
    }

    #[test]
    fn full_filter_matches_what_the_own_filter_would_and_nothing_else() {
        let acme = Tenant::parse("a").unwrap();
        let mut topics = combinations(&["a", "", "$a", "$tenant"]);
        topics.retain(|name| topic::validate_name(name).is_ok());
        for own in combinations(&["a", "", "$a", "$tenant", "+", "#"]) {
            let Ok(parsed) = TopicFilter::parse(&own) else { continue };
            let full = acme.full_filter(parsed);
            let mut trie = TopicTrie::new();
            trie.set_has_tenants(true);
            trie.get_or_insert_with(&full, || ());
            let full_topics = topics.iter().flat_map(|name| [acme.full_name(name), format!("$tenant/aa/{name}")]);
            // Nobody can publish on a tenant's prefix alone.
            for name in full_topics.chain(topics.clone()).filter(|name| name != acme.prefix()) {
                let is_expected = acme.own_name(&name).is_some_and(|name| topic::matches(&own, name));
                let mut is_found = false;
                trie.for_each_match(&name, |()| is_found = true);
                assert_eq!((is_found, matches(&full, &name)), (is_expected, is_expected), "{own} and {name}");
            }
        }
    }

    #[test]
    fn own_filter_reverses_full_filter_only_in_the_same_tenant() {
        let [acme, other] = ["acme", "acm"].map(|name| Tenant::parse(name).unwrap());
        for own in ["#", "/", "$share/g/#", "$share/$tenant:acm:g/$tenant/acm/x", "$tenant/acm/x", "$events"] {
            let own = TopicFilter::parse(own).unwrap();
            let full = acme.full_filter(own);
            assert!(is_below_tenants(&full), "{full}");
            assert_eq!(acme.own_filter(TopicFilter::parse(&full).unwrap()), Some(own));
            assert_eq!(other.own_filter(TopicFilter::parse(&full).unwrap()), None);
            assert_eq!(name_in_shared_subscription(&full), own.group.map(|_| "acme"));
        }
        assert_eq!(name_in_shared_subscription("$share/g/$tenant/acme/#"), None);
    }

    #[test]
    fn response_topic_never_shows_a_prefix() {
        let acme = Tenant::parse("acme").unwrap();
        assert_eq!(acme.own_response_topic("$tenant/acme/reply"), Some("reply"));
        assert_eq!(acme.own_response_topic("backend/reply"), Some("backend/reply"));
        assert_eq!(acme.own_response_topic("$tenant/other/reply"), None);
    }
}
