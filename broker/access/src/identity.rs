//! Who a client says it is, and who it is once it has logged in.
//!
//! A [`ClaimedIdentity`] serves to find credentials and to report a refusal. Rights and sessions are looked up with a
//! [`ProvedIdentity`], which only [`ClaimedIdentity::settle`] creates.

use std::net::IpAddr;

use crate::{LoginError, PeerCertificate, Proof};

/// The names under which a client asks to log in. Nothing but the certificate is verified.
#[derive(Clone, Copy)]
pub struct ClaimedIdentity<'a> {
    /// The client id in the CONNECT. Only credentials that are issued for one id are compared with it.
    pub(crate) sent_client_id: &'a str,
    pub(crate) username: Option<&'a str>,
    pub(crate) username_origin: UsernameOrigin,
    /// The listener's setting of that name.
    pub(crate) client_id_from_username: bool,
    pub(crate) address: IpAddr,
    pub(crate) certificate: Option<&'a PeerCertificate>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UsernameOrigin {
    Connect,
    /// The CONNECT has a token in its place, which must not be logged or displayed.
    Token,
    Certificate,
}

/// The names of a client that has logged in.
#[derive(Clone, Copy)]
pub struct ProvedIdentity<'a> {
    client_id: &'a str,
    username: Option<&'a str>,
    pub(crate) address: IpAddr,
    pub(crate) certificate: Option<&'a PeerCertificate>,
}

impl<'a> ClaimedIdentity<'a> {
    /// Returns the client id of the session that the client asks for.
    pub fn client_id(self) -> &'a str {
        let replacement = self.displayed_username().filter(|name| self.client_id_from_username && !name.is_empty());
        replacement.unwrap_or(self.sent_client_id)
    }

    /// Returns the username, unless it is a secret.
    pub fn displayed_username(self) -> Option<&'a str> {
        self.username.filter(|_| self.username_origin != UsernameOrigin::Token)
    }

    /// Decides the client's names. `registered_name` is the registry's spelling, if it is a registered client.
    ///
    /// # Errors
    /// Fails if there is no username to use as the client id, or the password is not that of the certificate's user.
    pub fn settle(self, proof: &'a Proof, registered_name: Option<&'a str>) -> Result<ProvedIdentity<'a>, LoginError> {
        // SCRAM names its user itself.
        let is_other_user = proof.account.is_some() && proof.username.as_deref() != self.username;
        if is_other_user && self.username_origin == UsernameOrigin::Certificate {
            return Err(LoginError::CertificateMismatch);
        }
        let username = registered_name.or(proof.username.as_deref());
        let client_id = match proof.client_id.as_deref() {
            Some(client_id) => client_id,
            None if self.client_id_from_username => {
                // The registry ignores case, so its spelling may be the name of another login.
                let name = proof
                    .username
                    .as_deref()
                    .or(registered_name)
                    .or(self.displayed_username())
                    .filter(|name| !name.is_empty());
                name.ok_or(LoginError::UsernameRequired)?
            }
            None => self.sent_client_id,
        };
        Ok(ProvedIdentity { client_id, username, address: self.address, certificate: self.certificate })
    }
}

impl<'a> ProvedIdentity<'a> {
    /// Returns the client id of its session. That is the client's own choice, unless the listener binds it to the login.
    pub fn client_id(self) -> &'a str {
        self.client_id
    }

    /// Returns `None` if the client has proved no username, even if it has sent one.
    pub fn username(self) -> Option<&'a str> {
        self.username
    }
}
