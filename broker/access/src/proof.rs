//! What a client has proved about itself.

use std::sync::Arc;

use bytes::Bytes;

use super::{ClientAttributes, DeviceIdentity, Policy};

#[derive(Clone, Debug, Default)]
pub struct Proof {
    /// The user's entry in the registry at the moment when the client showed the password.
    pub account: Option<Bytes>,
    /// Somebody else vouches for the client, for example the issuer of its token. No user in the registry is involved.
    pub is_bearer: bool,
    /// Whoever vouches for the client says that it is a superuser.
    pub is_superuser: bool,
    pub username: Option<String>,
    pub attributes: ClientAttributes,
    pub policies: Arc<[Policy]>,
    pub device: Option<Arc<dyn DeviceIdentity>>,
    /// For a client that does not know its own yet.
    pub client_id: Option<String>,
    /// Topic and payload of a message that this client gets before any other.
    pub first_word: Option<(&'static str, Bytes)>,
    /// Milliseconds since 1970.
    pub expires_at: Option<u64>,
}

impl Proof {
    /// A client that an authenticator vouches for, without a username.
    pub fn of_bearer() -> Self {
        Proof { is_bearer: true, ..Proof::default() }
    }

    /// A client that an authenticator vouches for as this user. The registry needs no entry for the user.
    pub fn of_user(username: impl Into<String>) -> Self {
        Proof { username: Some(username.into()), ..Proof::of_bearer() }
    }

    pub(super) fn of_password(username: &str, account: Bytes) -> Self {
        Proof { account: Some(account), username: Some(username.to_owned()), ..Proof::default() }
    }
}
