//! Matches IP addresses, for block rules, policies and trusted proxies.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::glob;

/// The text of an [`AddressMatcher`] is not an address, a network or a pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an address, a network like 10.0.0.0/8 or a pattern like 10.0.*")]
pub struct InvalidAddressMatcher {
    /// The text as it was written.
    pub text: String,
}

/// Matches IP addresses against a single address (`10.1.2.3`), a network (`10.0.0.0/8`) or a wildcard pattern
/// (`10.0.*`). It serializes as its original text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct AddressMatcher {
    text: String,
    kind: MatcherKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MatcherKind {
    Network(IpNet),
    /// Contains `*` or `?`, and is compared with the address as text.
    Pattern,
    /// Matches nothing. Old rules in the registry may be invalid, because they were not checked when they were entered.
    Invalid,
}

impl From<String> for AddressMatcher {
    fn from(text: String) -> Self {
        let kind = match parse_network(text.trim()) {
            Some(network) => MatcherKind::Network(network),
            None if is_valid_address_pattern(text.trim()) => MatcherKind::Pattern,
            None => MatcherKind::Invalid,
        };
        AddressMatcher { text, kind }
    }
}

impl From<AddressMatcher> for String {
    fn from(addresses: AddressMatcher) -> Self {
        addresses.text
    }
}

impl AddressMatcher {
    /// Checks that the text is an address, a network or a pattern.
    ///
    /// # Errors
    /// If it cannot match any address.
    pub fn validate(&self) -> Result<(), InvalidAddressMatcher> {
        match self.kind {
            MatcherKind::Invalid => Err(InvalidAddressMatcher { text: self.text.clone() }),
            MatcherKind::Network(_) | MatcherKind::Pattern => Ok(()),
        }
    }

    /// Returns whether `address` matches. An IPv4 address that is mapped to IPv6 counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match &self.kind {
            MatcherKind::Network(network) => network.contains(&address),
            MatcherKind::Pattern => glob::matches(self.text.trim(), &address.to_string()),
            MatcherKind::Invalid => false,
        }
    }
}

fn parse_network(text: &str) -> Option<IpNet> {
    let network = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))?;
    // IPv4 addresses that are mapped to IPv6 count as IPv4.
    let IpNet::V6(six) = network else { return Some(network) };
    let four = six.addr().to_ipv4_mapped().zip(six.prefix_len().checked_sub(96));
    Some(four.and_then(|(address, length)| Ipv4Net::new(address, length).ok()).map_or(network, IpNet::V4))
}

/// Returns whether `text` is a wildcard pattern that can match some address.
fn is_valid_address_pattern(text: &str) -> bool {
    if !glob::has_wildcard(text) {
        return false;
    }
    if text.contains(':') || text.contains(|letter: char| letter.is_ascii_alphabetic()) {
        return text.chars().all(|letter| letter.is_ascii_hexdigit() || ":.*?".contains(letter));
    }
    let parts: Vec<&str> = text.split('.').collect();
    let is_number = |pattern: &str| (0..=u8::MAX).any(|number| glob::matches(pattern, &number.to_string()));
    // A star may stand for several numbers, so only what comes before it is checked.
    let fits = |part: &&str| is_number(part.split_inclusive('*').next().unwrap_or_default());
    parts.iter().all(fits) && (parts.len() == 4 || parts.len() < 4 && text.contains('*'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matcher(text: &str) -> AddressMatcher {
        text.to_owned().into()
    }

    #[test]
    fn single_address_network_and_pattern_match() {
        for (text, inside, outside) in [
            ("10.1.2.3", "10.1.2.3", "10.1.2.4"),
            (" 10.1.2.3 ", "::ffff:10.1.2.3", "10.1.2.4"),
            ("10.0.0.0/8", "10.200.0.1", "11.0.0.1"),
            ("10.0.0.7/8", "10.200.0.1", "11.0.0.1"),
            ("::ffff:10.0.0.0/104", "10.200.0.1", "11.0.0.1"),
            ("10.0.*", "10.0.3.4", "10.1.3.4"),
            ("10.0.0.?", "10.0.0.7", "10.0.0.17"),
            ("*", "2001:db8::1", "no address"),
            ("2001:db8::/32", "2001:db8::1", "2001:db9::1"),
            ("2001:db8:*", "2001:db8::1", "2001:db9::1"),
        ] {
            let addresses = matcher(text);
            assert_eq!(addresses.validate(), Ok(()));
            assert!(addresses.contains(inside.parse().expect("invalid IP address")), "{text} and {inside}");
            assert!(!outside.parse().is_ok_and(|outside| addresses.contains(outside)), "{text} and {outside}");
            assert_eq!(String::from(addresses), text, "it stays as it was written");
        }
    }

    #[test]
    fn text_that_matches_no_address_is_invalid() {
        for text in [
            "",
            "nonsense",
            "127.0.0.300",
            "300.*",
            "10.0.0",
            "10.0.0.0/33",
            "10.0.0.?.1",
            "1.2.3.4.*",
            "1.2.?",
            "host*",
        ] {
            assert!(matcher(text).validate().is_err(), "{text}");
            assert!(!matcher(text).contains([127, 0, 0, 1].into()), "{text}");
        }
    }
}
