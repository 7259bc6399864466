//! The parts of a certificate that decide whether a chain is valid.

use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::{ServerName, UnixTime};
use x509_parser::extensions::{BasicConstraints, KeyUsage, NSCertType, ParsedExtension, X509Extension};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};
use x509_parser::time::ASN1Time;

use crate::constraints::{NameConstraints, SubjectName, is_qualified_host_name};
use crate::error::ChainError;
use crate::names::{NormalizedName, attribute_text, distinguished_name};
use crate::signature::PublicKey;

/// The length to which a subject is cut in error messages. Anyone can send a very long one.
const MAX_DISPLAYED_NAME_BYTES: usize = 200;
/// The extensions that the verification depends on: key usage, alternative names, basic constraints, name constraints,
/// extended key usage, and Netscape's certificate type.
const EVALUATED_EXTENSIONS: [&str; 6] =
    ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.30", "2.5.29.37", "2.16.840.1.113730.1.1"];
/// The extensions that are ignored even if they are critical, as OpenSSL does by default: the locations of revocation
/// lists, the four about certificate policies, and the mark of an OCSP responder's certificate.
const IGNORED_EXTENSIONS: [&str; 6] =
    ["2.5.29.31", "2.5.29.32", "2.5.29.33", "2.5.29.36", "2.5.29.54", "1.3.6.1.5.5.7.48.1.5"];
/// Marks a proxy certificate [RFC 3820], which is refused even if the extension is not critical.
const PROXY_EXTENSION: &str = "1.3.6.1.5.5.7.1.14";

/// A parsed certificate.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub der: Vec<u8>,
    /// The subject, for error messages.
    pub name: String,
    pub subject: NormalizedName,
    pub issuer: NormalizedName,
    /// The serial number, without leading zeros.
    pub serial: Vec<u8>,
    /// `None` if the key is not supported.
    pub key: Option<PublicKey>,
    pub not_before: UnixTime,
    pub not_after: UnixTime,
    pub is_version_3: bool,
    pub extensions: CertificateExtensions,
    common_names: Vec<String>,
    subject_emails: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CertificateExtensions {
    pub basic_constraints: Option<BasicConstraints>,
    pub key_usage: Option<KeyUsage>,
    pub extended_key_usage: Option<TlsUsages>,
    pub netscape_type: Option<NSCertType>,
    pub name_constraints: Option<NameConstraints>,
    alternative_names: Vec<SubjectName>,
    key_id: Option<Vec<u8>>,
    /// The two parts of the authority key identifier.
    issuer_key_id: Option<Vec<u8>>,
    issuer_serial: Option<Vec<u8>>,
    /// The OID of an extension that makes the certificate invalid.
    pub bad_oid: Option<String>,
}

/// The roles in TLS that an extended key usage allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TlsUsages {
    pub client: bool,
    pub server: bool,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, ChainError> {
        let (rest, parsed) = X509Certificate::from_der(der).map_err(|_| ChainError::Malformed)?;
        if !rest.is_empty() || parsed.signature_algorithm != parsed.tbs_certificate.signature {
            return Err(ChainError::Malformed);
        }
        let subject = parsed.subject();
        let mut name = distinguished_name(subject);
        name.truncate(name.floor_char_boundary(MAX_DISPLAYED_NAME_BYTES));
        Ok(Certificate {
            der: der.to_vec(),
            name,
            subject: NormalizedName::new(subject),
            issuer: NormalizedName::new(parsed.issuer()),
            serial: without_leading_zeros(parsed.raw_serial()),
            key: PublicKey::new(parsed.public_key()),
            not_before: to_unix_time(parsed.validity().not_before),
            not_after: to_unix_time(parsed.validity().not_after),
            is_version_3: parsed.version() == X509Version::V3,
            extensions: CertificateExtensions::new(parsed.extensions()),
            common_names: subject.iter_common_name().filter_map(attribute_text).collect(),
            subject_emails: subject.iter_email().map(|email| attribute_text(email).unwrap_or_default()).collect(),
        })
    }

    pub fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// Returns whether its authority key identifier, if it has one, fits this certificate of its issuer.
    pub fn may_be_issued_by(&self, authority: &Certificate) -> bool {
        let key_ids = self.extensions.issuer_key_id.as_ref().zip(authority.extensions.key_id.as_ref());
        key_ids.is_none_or(|(named, actual)| named == actual)
            && self.extensions.issuer_serial.as_ref().is_none_or(|serial| *serial == authority.serial)
    }

    /// Returns whether its basic constraints declare it an authority.
    pub fn is_ca(&self) -> bool {
        self.extensions.basic_constraints.as_ref().is_some_and(|constraints| constraints.ca)
    }

    /// Returns the names that constraints apply to. The common name of an end entity stands in for a missing DNS name.
    pub fn constrained_names(&self, is_end_entity: bool) -> Vec<SubjectName> {
        let mut names = self.extensions.alternative_names.clone();
        if !self.subject.is_empty() {
            names.push(SubjectName::Directory(self.subject.clone()));
        }
        names.extend(self.subject_emails.iter().cloned().map(SubjectName::Email));
        if is_end_entity && self.dns_names().next().is_none() {
            let hosts = self.common_names.iter().map(|name| name.trim_end_matches('\0'));
            names.extend(hosts.filter(|name| is_qualified_host_name(name)).map(|name| SubjectName::Dns(name.into())));
        }
        names
    }

    /// Returns whether it names `host`. With `uses_common_name`, that name counts if there is no DNS name.
    pub fn is_valid_for(&self, host: &ServerName<'_>, uses_common_name: bool) -> bool {
        let common_name = self.common_names.first().filter(|_| uses_common_name && self.dns_names().next().is_none());
        match host {
            ServerName::DnsName(host) => {
                self.dns_names().chain(common_name).any(|pattern| matches_host_pattern(pattern, host.as_ref()))
            }
            ServerName::IpAddress(address) => {
                let address = IpAddr::from(*address);
                self.extensions.alternative_names.contains(&address.into())
                    || common_name.is_some_and(|name| name.parse() == Ok(address))
            }
            _ => false,
        }
    }

    /// Lists the hosts that it names, for error messages.
    pub fn describe_hosts(&self) -> Vec<String> {
        let describe = |name: &SubjectName| match name {
            SubjectName::Dns(name) => Some(name.escape_debug().to_string()),
            SubjectName::Ip(bytes) => {
                let address = <[u8; 4]>::try_from(&**bytes).map(IpAddr::from);
                Some(address.or_else(|_| <[u8; 16]>::try_from(&**bytes).map(IpAddr::from)).ok()?.to_string())
            }
            _ => None,
        };
        self.extensions.alternative_names.iter().filter_map(describe).collect()
    }

    fn dns_names(&self) -> impl Iterator<Item = &String> {
        let names = self.extensions.alternative_names.iter();
        names.filter_map(|name| if let SubjectName::Dns(name) = name { Some(name) } else { None })
    }
}

impl From<IpAddr> for SubjectName {
    fn from(address: IpAddr) -> Self {
        SubjectName::Ip(match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        })
    }
}

impl CertificateExtensions {
    fn new(all: &[X509Extension<'_>]) -> Self {
        let mut extensions = CertificateExtensions::default();
        let mut evaluated = Vec::new();
        for extension in all {
            extensions.add_key_identifier(extension.parsed_extension());
            let oid = extension.oid.to_id_string();
            let is_valid = if EVALUATED_EXTENSIONS.contains(&&*oid) {
                let is_repeated = evaluated.contains(&oid);
                evaluated.push(oid.clone());
                !is_repeated && extensions.add(extension.parsed_extension()).is_some()
            } else {
                oid != PROXY_EXTENSION && (!extension.critical || IGNORED_EXTENSIONS.contains(&&*oid))
            };
            if !is_valid {
                extensions.bad_oid = Some(oid.chars().take(MAX_DISPLAYED_NAME_BYTES).collect());
                break;
            }
        }
        extensions
    }

    fn add_key_identifier(&mut self, extension: &ParsedExtension<'_>) {
        match extension {
            ParsedExtension::SubjectKeyIdentifier(id) => self.key_id = Some(id.0.to_vec()),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                self.issuer_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                self.issuer_serial = id.authority_cert_serial.map(without_leading_zeros);
            }
            _ => {}
        }
    }

    /// Stores one of the [`EVALUATED_EXTENSIONS`]. Returns `None` if it is malformed.
    fn add(&mut self, extension: &ParsedExtension<'_>) -> Option<()> {
        match extension {
            ParsedExtension::BasicConstraints(constraints) => self.basic_constraints = Some(constraints.clone()),
            ParsedExtension::KeyUsage(usage) => self.key_usage = Some(*usage),
            ParsedExtension::ExtendedKeyUsage(usage) => {
                self.extended_key_usage = Some(TlsUsages { client: usage.client_auth, server: usage.server_auth });
            }
            ParsedExtension::NSCertType(kind) => self.netscape_type = Some(*kind),
            ParsedExtension::NameConstraints(constraints) => {
                self.name_constraints = Some(NameConstraints::new(constraints));
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                self.alternative_names = names.general_names.iter().map(SubjectName::new).collect();
            }
            _ => return None,
        }
        Some(())
    }
}

pub(crate) fn without_leading_zeros(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}

fn to_unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
}

/// Compares a host with a DNS name, whose first label may be `*` if at least two labels follow [RFC 9525 §6.3].
fn matches_host_pattern(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match pattern.strip_prefix("*.") {
        Some(parent) => {
            parent.contains('.') && host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => pattern.eq_ignore_ascii_case(host),
    }
}
