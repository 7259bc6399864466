//! Addresses in block rules and policies, and of trusted proxies: a single address, a network, or a pattern.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::glob;

/// `10.1.2.3`, `10.0.0.0/8` or `10.0.*`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Addresses {
    text: String,
    meaning: Meaning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Meaning {
    Network(IpNet),
    /// May contain `*` and `?`, and is compared with the address as text.
    Pattern,
    /// Not valid. Old rules in the registry may contain this, as they were not checked when they were entered.
    Nothing,
}

impl From<String> for Addresses {
    fn from(text: String) -> Self {
        let meaning = match network(text.trim()) {
            Some(network) => Meaning::Network(network),
            None if is_pattern(text.trim()) => Meaning::Pattern,
            None => Meaning::Nothing,
        };
        Addresses { text, meaning }
    }
}

impl From<Addresses> for String {
    fn from(addresses: Addresses) -> Self {
        addresses.text
    }
}

impl Addresses {
    /// # Errors
    /// The text cannot match any address.
    pub fn check(&self) -> Result<(), String> {
        let text = &self.text;
        match self.meaning {
            Meaning::Nothing => {
                Err(format!("{text:?} is no address, no network like 10.0.0.0/8 and no pattern like 10.0.*"))
            }
            Meaning::Network(_) | Meaning::Pattern => Ok(()),
        }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match &self.meaning {
            Meaning::Network(network) => network.contains(&address),
            Meaning::Pattern => glob::matches(self.text.trim(), &address.to_string()),
            Meaning::Nothing => false,
        }
    }
}

fn network(text: &str) -> Option<IpNet> {
    let network = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))?;
    // IPv4 addresses that are mapped to IPv6 count as IPv4.
    let IpNet::V6(six) = network else { return Some(network) };
    let four = six.addr().to_ipv4_mapped().zip(six.prefix_len().checked_sub(96));
    Some(four.and_then(|(address, length)| Ipv4Net::new(address, length).ok()).map_or(network, IpNet::V4))
}

/// Whether the pattern can match any address.
fn is_pattern(text: &str) -> bool {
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

    fn are(text: &str) -> Addresses {
        text.to_owned().into()
    }

    #[test]
    fn one_address_a_network_and_a_pattern_contain_what_people_mean() {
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
            let addresses = are(text);
            assert_eq!(addresses.check(), Ok(()));
            assert!(addresses.contains(inside.parse().expect("an address")), "{text} and {inside}");
            assert!(!outside.parse().is_ok_and(|outside| addresses.contains(outside)), "{text} and {outside}");
            assert_eq!(String::from(addresses), text, "it stays as it was written");
        }
    }

    #[test]
    fn what_no_address_can_be_is_refused() {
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
            assert!(are(text).check().is_err(), "{text}");
            assert!(!are(text).contains([127, 0, 0, 1].into()), "{text}");
        }
    }
}
