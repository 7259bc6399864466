//! Registered clients: their state, the certificate that they must present, and their attributes.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::certificate::PeerCertificate;
use super::policy::ClientAttributes;

/// Whether a registered client may connect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ClientState {
    #[default]
    Enabled,
    /// The client may not connect, and is disconnected if it is online.
    Disabled,
}

impl ClientState {
    pub fn as_str(self) -> &'static str {
        match self {
            ClientState::Enabled => "Enabled",
            ClientState::Disabled => "Disabled",
        }
    }
}

/// Which part of a client's certificate must match its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = Scheme))]
pub enum ValidationScheme {
    SubjectMatchesAuthenticationName,
    DnsMatchesAuthenticationName,
    UriMatchesAuthenticationName,
    IpMatchesAuthenticationName,
    EmailMatchesAuthenticationName,
    /// The certificate must be listed in `allowed_thumbprints`. Its issuer does not matter.
    ThumbprintMatch,
}

/// The certificate that a registered client must present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schema(as = ClientCertificate))]
pub struct CertificateRequirement {
    pub validation_scheme: ValidationScheme,
    /// SHA-256 hashes of the allowed certificates, in hexadecimal. Up to two, so that a certificate can be rotated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_thumbprints: Vec<String>,
}

/// The settings of a registered client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClientDefinition {
    #[serde(default)]
    pub state: ClientState,
    /// Attributes for client groups and topic spaces. Values are strings, integers or lists of strings, up to 4 KiB in
    /// total.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub attributes: Map<String, Value>,
    /// The certificate that the client must present. Without it, the client proves its name with a password or a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateRequirement>,
}

/// A registered client as stored in the registry, under its lowercase name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientEntry {
    /// The name in its original case.
    pub name: String,
    /// When the client was created, in milliseconds since the Unix epoch.
    pub created_at: u64,
    pub updated_at: u64,
    pub client: ClientDefinition,
}

/// The maximum size of a client's attributes as JSON.
const MAX_ATTRIBUTES_BYTES: usize = 4 << 10;
const MAX_THUMBPRINTS: usize = 2;

/// Why the definition of a registered client is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientDefinitionError {
    #[error(
        "attributes: {name:?}: a name has letters, digits, _ and -, a value is a text, a whole number or a list of texts"
    )]
    InvalidAttribute { name: String },
    #[error("attributes: they have {size_bytes} bytes, and may have {MAX_ATTRIBUTES_BYTES}")]
    AttributesTooLarge { size_bytes: usize },
    #[error("certificate: allowed_thumbprints go with ThumbprintMatch: one or two SHA-256 in hexadecimal")]
    InvalidThumbprints,
}

/// Returns the registry key of a client. Client names are case-insensitive.
pub fn client_key(name: &str) -> String {
    name.to_lowercase()
}

impl ClientDefinition {
    /// Validates the attributes and thumbprints.
    ///
    /// # Errors
    /// Returns the first problem found.
    pub fn check(&self) -> Result<(), ClientDefinitionError> {
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-');
        let is_value = |value: &Value| match value {
            Value::String(_) => true,
            Value::Number(number) => number.is_i64(),
            Value::Array(items) => items.iter().all(Value::is_string),
            Value::Null | Value::Bool(_) | Value::Object(_) => false,
        };
        if let Some((name, _)) = self.attributes.iter().find(|(name, value)| !is_name(name) || !is_value(value)) {
            return Err(ClientDefinitionError::InvalidAttribute { name: name.clone() });
        }
        let size_bytes = serde_json::to_vec(&self.attributes).map_or(usize::MAX, |text| text.len());
        if size_bytes > MAX_ATTRIBUTES_BYTES {
            return Err(ClientDefinitionError::AttributesTooLarge { size_bytes });
        }
        let Some(certificate) = &self.certificate else { return Ok(()) };
        let thumbprints = &certificate.allowed_thumbprints;
        let by_thumbprint = certificate.validation_scheme == ValidationScheme::ThumbprintMatch;
        let is_hash = |text: &String| text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit());
        if by_thumbprint == thumbprints.is_empty()
            || thumbprints.len() > MAX_THUMBPRINTS
            || !thumbprints.iter().all(is_hash)
        {
            return Err(ClientDefinitionError::InvalidThumbprints);
        }
        Ok(())
    }
}

impl CertificateRequirement {
    /// Returns whether `certificate` identifies the client called `name` under this validation scheme.
    pub(super) fn is_satisfied_by(&self, name: &str, certificate: &PeerCertificate) -> bool {
        let has_alternative_name = |kind: &str| {
            certificate
                .alternative_names
                .iter()
                .any(|(actual_kind, actual)| *actual_kind == kind && actual.eq_ignore_ascii_case(name))
        };
        match self.validation_scheme {
            ValidationScheme::SubjectMatchesAuthenticationName => certificate.common_name.eq_ignore_ascii_case(name),
            ValidationScheme::DnsMatchesAuthenticationName => has_alternative_name("dns"),
            ValidationScheme::UriMatchesAuthenticationName => has_alternative_name("uri"),
            ValidationScheme::IpMatchesAuthenticationName => has_alternative_name("ip"),
            ValidationScheme::EmailMatchesAuthenticationName => has_alternative_name("email"),
            ValidationScheme::ThumbprintMatch => {
                self.allowed_thumbprints.iter().any(|allowed| allowed.eq_ignore_ascii_case(&certificate.fingerprint))
            }
        }
    }
}

impl ClientEntry {
    /// Returns the values of the `${client.…}` variables in policies and topic spaces.
    pub fn variables(&self) -> ClientAttributes {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let attributes = self.client.attributes.iter();
        let mut variables: ClientAttributes =
            attributes.map(|(name, value)| (format!("client.attributes.{name}"), text(value))).collect();
        variables.insert("client.authenticationName".into(), self.name.clone());
        variables
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn attributes_and_thumbprints_are_validated() {
        let is_valid =
            |json: Value| serde_json::from_value::<ClientDefinition>(json).is_ok_and(|client| client.check().is_ok());
        let hash = "0".repeat(64);
        assert!(is_valid(json!({ "attributes": { "type": "pump", "floor": 3, "tags": ["a"] } })));
        let certificate = json!({ "validation_scheme": "ThumbprintMatch", "allowed_thumbprints": [hash] });
        assert!(is_valid(json!({ "state": "Disabled", "certificate": certificate })));
        for bad in [
            json!({ "attributes": { "a.b": 1 } }),
            json!({ "attributes": { "a": { "b": 1 } } }),
            json!({ "attributes": { "a": "x".repeat(5_000) } }),
            json!({ "state": "enabled" }),
            json!({ "certificate": { "validation_scheme": "ThumbprintMatch" } }),
            json!({ "certificate": { "validation_scheme": "DnsMatchesAuthenticationName", "allowed_thumbprints": [hash] } }),
        ] {
            assert!(!is_valid(bad.clone()), "{bad}");
        }
    }
}
