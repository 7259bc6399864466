//! The result of a successful authentication.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use super::{ClientAttributes, DeviceIdentity, Policy};

/// The identity, attributes and policies that authentication has established for a client. The default value is an
/// anonymous client.
#[derive(Clone, Debug, Default)]
pub struct Proof {
    /// The user's serialized account at the time when its password was verified.
    pub account: Option<Bytes>,
    /// Whether a third party, such as a token issuer, vouches for the client. No user in the registry is involved.
    pub is_bearer: bool,
    /// Whether the third party that vouches for the client declares it a superuser.
    pub is_superuser: bool,
    pub username: Option<String>,
    pub attributes: ClientAttributes,
    pub policies: Arc<[Policy]>,
    /// The device that the client has authenticated as, if any.
    pub device: Option<Arc<dyn DeviceIdentity>>,
    /// The client id to assign to the client, instead of the one in its CONNECT.
    pub client_id: Option<String>,
    /// The topic and payload of a message that the client receives before any other.
    pub initial_message: Option<(&'static str, Bytes)>,
    /// When the authentication expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

/// The attribute that has the tenant. No variable of a policy or template can name it. It is no field, because programs that
/// embed the broker may list all fields of a [`Proof`].
const TENANT_ATTRIBUTE: &str = "$tenant";

impl Proof {
    /// Puts the client into a tenant. An invalid name refuses it.
    #[must_use]
    pub fn with_tenant(mut self, name: impl Into<String>) -> Self {
        self.attributes.insert(TENANT_ATTRIBUTE.to_owned(), name.into());
        self
    }

    /// Like [`Self::with_tenant`], for the field of a JSON answer. Null is invalid, so that it cannot make a client the platform's.
    pub(crate) fn with_tenant_field(self, field: Option<Value>) -> Self {
        match field {
            None => self,
            Some(Value::String(name)) => self.with_tenant(name),
            Some(Value::Number(number)) => self.with_tenant(number.to_string()),
            Some(_) => self.with_tenant(""),
        }
    }

    pub(crate) fn tenant(&self) -> Option<&str> {
        self.attributes.get(TENANT_ATTRIBUTE).map(String::as_str)
    }

    /// Creates a proof for a client that an authenticator vouches for, without a username.
    pub fn of_bearer() -> Self {
        Proof { is_bearer: true, ..Proof::default() }
    }

    /// Creates a proof for a client that an authenticator vouches for as this user. The user need not exist in the
    /// registry.
    pub fn of_user(username: impl Into<String>) -> Self {
        Proof { username: Some(username.into()), ..Proof::of_bearer() }
    }

    pub(super) fn of_password(username: &str, account: Bytes) -> Self {
        Proof { account: Some(account), username: Some(username.to_owned()), ..Proof::default() }
    }
}
