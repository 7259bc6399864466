//! Name constraints, by which an authority limits the names in the certificates below it [RFC 5280 §4.2.1.10].

use std::mem::discriminant;

use x509_parser::extensions::{self, GeneralName, GeneralSubtree};

use crate::names::NormalizedName;

/// The limit on names times constraints for one certificate and one authority.
const MAX_COMPARISONS: usize = 250_000;
/// The `otherName` for email addresses that are not ASCII [RFC 8398].
const UTF8_MAILBOX_OID: &str = "1.3.6.1.5.5.7.8.9";

/// A name in a certificate, or the base of a constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SubjectName {
    Dns(String),
    Email(String),
    Uri(String),
    /// An address, which in a constraint is followed by a mask.
    Ip(Vec<u8>),
    Directory(NormalizedName),
    /// A name that cannot be compared, with the OID of its type if it is an `otherName`.
    Other(Option<String>),
    /// A name that cannot be decoded. It violates every constraint.
    Malformed,
}

impl SubjectName {
    pub fn new(name: &GeneralName<'_>) -> Self {
        match name {
            GeneralName::DNSName(name) => SubjectName::Dns((*name).to_owned()),
            GeneralName::RFC822Name(address) => SubjectName::Email((*address).to_owned()),
            GeneralName::URI(uri) => SubjectName::Uri((*uri).to_owned()),
            GeneralName::IPAddress(bytes) => SubjectName::Ip(bytes.to_vec()),
            GeneralName::DirectoryName(name) => SubjectName::Directory(NormalizedName::new(name)),
            // An empty address satisfies no constraint on addresses.
            GeneralName::OtherName(oid, _) if oid.to_id_string() == UTF8_MAILBOX_OID => {
                SubjectName::Email(String::new())
            }
            GeneralName::OtherName(oid, _) => SubjectName::Other(Some(oid.to_id_string())),
            GeneralName::X400Address(_) | GeneralName::EDIPartyName(_) | GeneralName::RegisteredID(_) => {
                SubjectName::Other(None)
            }
            GeneralName::Invalid(..) => SubjectName::Malformed,
        }
    }

    fn has_type_of(&self, other: &SubjectName) -> bool {
        match (self, other) {
            (SubjectName::Other(one), SubjectName::Other(other)) => one == other,
            (SubjectName::Malformed, _) | (_, SubjectName::Malformed) => true,
            _ => discriminant(self) == discriminant(other),
        }
    }

    /// Returns whether the name is in the subtree `base` of the same type, or `None` if that cannot be decided.
    fn is_within(&self, base: &SubjectName) -> Option<bool> {
        match (self, base) {
            (SubjectName::Dns(name), SubjectName::Dns(base)) => Some(is_dns_name_within(name, base)),
            (SubjectName::Email(address), SubjectName::Email(base)) => is_email_within(address, base),
            (SubjectName::Uri(uri), SubjectName::Uri(base)) => Some(is_host_within(uri_host(uri)?, base)),
            (SubjectName::Ip(address), SubjectName::Ip(base)) => is_address_within(address, base),
            (SubjectName::Directory(name), SubjectName::Directory(base)) => Some(name.is_within(base)),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct NameConstraints {
    permitted: Vec<SubjectName>,
    excluded: Vec<SubjectName>,
}

impl NameConstraints {
    pub fn new(constraints: &extensions::NameConstraints<'_>) -> Self {
        let bases = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| {
            subtrees.iter().flatten().map(|subtree| SubjectName::new(&subtree.base)).collect()
        };
        NameConstraints {
            permitted: bases(&constraints.permitted_subtrees),
            excluded: bases(&constraints.excluded_subtrees),
        }
    }

    pub fn permits_all(&self, names: &[SubjectName]) -> bool {
        names.len() * (self.permitted.len() + self.excluded.len()) <= MAX_COMPARISONS
            && names.iter().all(|name| self.permits(name))
    }

    fn permits(&self, name: &SubjectName) -> bool {
        let mut permitted = self.permitted.iter().filter(|base| base.has_type_of(name)).peekable();
        let mut excluded = self.excluded.iter().filter(|base| base.has_type_of(name));
        (permitted.peek().is_none() || permitted.any(|base| name.is_within(base) == Some(true)))
            && excluded.all(|base| name.is_within(base) == Some(false))
    }
}

/// Returns what precedes `suffix` in `name`, ignoring the case of letters.
fn strip_suffix_ignoring_case<'a>(name: &'a str, suffix: &str) -> Option<&'a str> {
    let (head, tail) = name.split_at_checked(name.len().checked_sub(suffix.len())?)?;
    tail.eq_ignore_ascii_case(suffix).then_some(head)
}

fn is_dns_name_within(name: &str, base: &str) -> bool {
    strip_suffix_ignoring_case(name, base)
        .is_some_and(|head| head.is_empty() || head.ends_with('.') || base.is_empty() || base.starts_with('.'))
}

/// Compares the host of an email address or URI. A base with a leading dot stands for all hosts below it.
fn is_host_within(host: &str, base: &str) -> bool {
    strip_suffix_ignoring_case(host, base).is_some_and(|head| head.is_empty() != base.starts_with('.'))
}

fn is_email_within(address: &str, base: &str) -> Option<bool> {
    let (mailbox, host) = address.rsplit_once('@')?;
    Some(match base.rsplit_once('@') {
        Some((base_mailbox, base_host)) => {
            (base_mailbox.is_empty() || base_mailbox == mailbox) && base_host.eq_ignore_ascii_case(host)
        }
        None => is_host_within(host, base),
    })
}

/// Returns the host name of a URI. There is none if it has an IPv6 address or user information.
fn uri_host(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    authority.split(':').next().filter(|host| !host.is_empty() && !authority.contains(['@', '[']))
}

fn is_address_within(address: &[u8], base: &[u8]) -> Option<bool> {
    if ![4, 16].contains(&address.len()) || ![8, 32].contains(&base.len()) {
        return None;
    }
    let (network, mask) = base.split_at(base.len() / 2);
    let mut bytes = address.iter().zip(network).zip(mask);
    Some(address.len() == network.len() && bytes.all(|((byte, network), mask)| byte & mask == network & mask))
}

/// Returns whether a common name counts as a DNS name under constraints: as in OpenSSL, if it is a host name with at
/// least two labels.
pub(crate) fn is_qualified_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.contains('.') && name.split('.').all(is_label)
}
